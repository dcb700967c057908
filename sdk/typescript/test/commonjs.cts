// Uses the packed SDK from CommonJS. The conformance suite compiles it with `--module commonjs` and runs it in Jest.

import { Client, HeldError } from "mortise-lock";
import { DevServer } from "mortise-lock/testing";

declare function test(name: string, body: () => Promise<void>, timeoutMs: number): void;
declare function expect(value: unknown): any;
declare const jest: any;

test(
  "lock in Jest, with fake timers",
  async () => {
    jest.useFakeTimers();
    await using server = await DevServer.start();
    const client: Client = server.client({ ttlMs: 60_000 });
    await using grant = await client.lock("typescript/jest");
    jest.advanceTimersByTime(3_600_000);
    expect(grant.signal.aborted).toBe(false);
    await expect(client.lock(grant.name, { timeoutMs: 0 })).rejects.toBeInstanceOf(HeldError);
  },
  60_000,
);
