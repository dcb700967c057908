// Recognizes `await using handle = await client.reserve(...)` before anything is reserved. The runtime rejects that
// declaration only once it has the handle, and a string cannot intercept that, so only the caller's source shows the
// mistake in time. Source that cannot be read or recognized causes no error.

const { readFileSync } = process.getBuiltinModule("node:fs");

/** The declaration as it is written, and as TypeScript and esbuild compile it. */
const declaration = String.raw`\busing\s+[\w$]+\s*(?::[^=;]+)?=|\b__(?:addDisposableResource|using)\d*\)?\([\w$]+,`;
/** The call must be the whole initializer, because `reserve(...).then(claim)` is correct. */
const call = String.raw`\s*await\s+[\w$#.!\s]+\.reserve\((?:[^()]|\([^()]*\))*\)(?!\s*(?:\.|\?|&|\|))`;
const mistake = new RegExp(`(?:${declaration})${call}`, "g");

const maxCached = 4096;
const cache = new Map<string, boolean>(); // by the frame of a stack trace

function isMistake(frame: string): boolean {
  const [, path, line, column] = /(?:\(|at (?:async )?)([^()]+):(\d+):(\d+)\)?$/.exec(frame)!;
  const source = readFileSync(path.startsWith("file:") ? new URL(path) : path, "utf8");
  let offset = 0;
  for (let i = 1; i < Number(line); i++) offset = source.indexOf("\n", offset) + 1;
  offset += Number(column) - 1;
  const start = Math.max(offset - 200, 0);
  const matches = [...source.slice(start, offset + 1000).matchAll(mistake)];
  return matches.some(({ 0: text, index }) => start + index <= offset && offset < start + index + text.length);
}

/** @internal Reports whether the caller of a running function passes its awaited result to a `using` declaration. */
export function callerDisposes(callee: (...args: never[]) => unknown): boolean {
  let frame = "";
  let result = false;
  try {
    const trace = { stack: "" };
    Error.captureStackTrace(trace, callee);
    frame = trace.stack.split("\n")[1];
    result = cache.get(frame) ?? isMistake(frame);
  } catch {
    // The caller has no file, or the stack trace has another format.
  }
  if (cache.size >= maxCached) cache.clear();
  cache.set(frame, result);
  return result;
}
