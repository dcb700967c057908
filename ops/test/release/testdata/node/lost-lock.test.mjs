import assert from "node:assert/strict";
import { test } from "node:test";
import { DevServer } from "mortise-lock/testing";

test("a forced release loses the lock", async (t) => {
  const server = await DevServer.start();
  t.after(() => server.close());
  const grant = await server.client().lock("invoice/INV-7");
  await server.forceRelease("invoice/INV-7");
  assert.equal(grant.valid, false);
});
