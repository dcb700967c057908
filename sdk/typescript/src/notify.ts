const { inspect } = process.getBuiltinModule("node:util");

/** Runs a callback in a microtask. A failure must not end the process, so it becomes a process warning. */
export function notify(callback: () => unknown): void {
  Promise.resolve()
    .then(callback)
    .catch((e) => process.emitWarning(`a callback of mortise-lock failed: ${inspect(e)}`));
}
