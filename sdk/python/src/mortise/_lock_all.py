"""The acquire of all names of a set. docs/internals/sets.md defines the algorithm, which all SDKs share."""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ._core.engine import Acquired, AcquiredAll, Engine
from ._core.hold import Group, Handover, Hold
from ._core.scheduler import Flag, Task
from ._core.transport import is_transient
from ._errors import HeldError, MortiseError, exceeds_holds
from ._hook import Hook
from ._options import LockOptions

MAX_NAMES = 100_000
_MAX_TRIES = 4096  # at once
_SHORT_WAIT = 1  # a timeout up to this may end before a rival has discarded its surplus grants
_SINGLE_TRIES = 32  # the number of names that a call that does not wait tries one at a time


async def acquire(
    engine: Engine,
    names: Sequence[str],
    options: LockOptions,
    wrap: Callable[[Hold], object],
    wrap_all: Callable[[list[Any]], object],
    owner: object = None,
    until: float | None = None,
    hook: Hook | None = None,
    has_turn: bool = False,
) -> AcquiredAll:
    """Acquire the locks of sorted names. If that fails, release those that it has acquired."""
    engine.check_nesting(names, options, owner)
    until = engine.config.limit(engine.scheduler.now, options.get("timeout")) if until is None else until
    prefix = _Prefix(engine, options, wrap, owner, until, hook, has_turn)
    try:
        await prefix.extend_to(names)
        group = Group([acquired.hold for acquired in prefix.kept])
        for hold in group.holds:
            hold.group = group
        return AcquiredAll(group.holds, wrap_all([acquired.grant for acquired in prefix.kept]))
    except Exception:
        await prefix.undo()
        raise
    finally:
        for watcher in prefix.watchers:
            engine.discard(watcher)


class _Prefix:
    """The locks of the first names. The call waits only while it holds no later name, which rules out a deadlock."""

    def __init__(
        self,
        engine: Engine,
        options: LockOptions,
        wrap: Callable[[Hold], object],
        owner: object,
        until: float,
        hook: Hook | None,
        has_turn: bool,
    ) -> None:
        self.kept: list[Acquired] = []
        self.watchers: list[Task[None]] = []  # each ends when one of its holds becomes invalid
        self._engine, self._options, self._until, self._has_turn = engine, options, until, has_turn
        self._acquire = partial(Engine.acquire, wrap=wrap, owner=owner, hook=hook)
        self._handover = Handover()
        self._terms: list[Flag] = []  # parallel to kept
        self._watched = 0  # the number of terms that have a watcher
        self._invalid = Flag()
        self._releases: dict[str, Task[bool] | None] = {}  # the latest of each name that was given up

    async def extend_to(self, names: Sequence[str]) -> None:
        engine, batch, timeout = self._engine, _MAX_TRIES, self._options.get("timeout")
        # Simultaneous calls that cannot wait for each other could each get some names, and all fail.
        singly = 0 if self._has_turn or timeout is None or timeout > _SHORT_WAIT else 1 if timeout else _SINGLE_TRIES
        for name in names[:singly]:
            if error := await self._take([name], self._options, self._until):
                raise error
        while (start := len(self.kept)) < len(names):
            failure = None
            if len(names) > 1:
                trying: LockOptions = {**self._options, "timeout": 0}
                failure = await self._take(names[start : start + batch], trying, engine.transport.soon(self._until))
                # Under contention, the wasted tries stay proportional to the progress.
                batch = min(8 * (len(self.kept) - start + 1), _MAX_TRIES)
                if not failure:
                    continue
                is_final = exceeds_holds(failure) or (timeout == 0 and isinstance(failure, HeldError))
                if is_final or engine.scheduler.now >= self._until:
                    raise failure
            if error := await self._take([names[len(self.kept)]], self._options, self._until):
                is_late = isinstance(error, MortiseError) and is_transient(error)
                raise failure if is_late and isinstance(failure, HeldError) else error
        self._check()

    async def _take(self, names: Sequence[str], options: LockOptions, until: float) -> Exception | None:
        """Acquire names at once, keep those before the first failure, and return that failure."""
        engine, start = self._engine, len(self.kept)
        tasks = [engine.fork(partial(self._acquire, name=name, options=options, until=until), until) for name in names]
        try:
            if self._has_turn:  # the pool's next read would count a cancelled try as busy
                for task in tasks:
                    await engine.wait(task.done)
            for task in tasks:
                if not task.done.is_set:
                    await self._wait(task)
                if self._invalid.is_set:
                    self._check()
                if task.error:
                    return task.error
                self._keep(task.result())
            return None
        finally:
            for task in tasks[len(self.kept) - start :]:
                if task.value:
                    self._give_up(task.value.hold)
                engine.discard(task)

    async def _wait(self, task: Task[Acquired]) -> None:
        """Wait for a task or an invalid hold. Passing the flags of all holds each time would take quadratic time."""
        scheduler = self._engine.scheduler
        if terms := self._terms[self._watched :]:
            self.watchers.append(scheduler.spawn(self._watch(terms), daemon=True))
            self._watched += len(terms)
        await scheduler.wait(math.inf, task.done, self._invalid)

    def _keep(self, acquired: Acquired) -> None:
        acquired.hold.handover = self._handover
        self.kept.append(acquired)
        self._terms.append(acquired.hold.period.stopped)

    async def _watch(self, terms: list[Flag]) -> None:
        await self._engine.wait_any(terms)
        self._invalid.set()

    def _check(self) -> None:
        """Raise LostError unless all kept holds have been valid throughout."""
        for (hold, _), term in zip(self.kept, self._terms, strict=True):
            if (reason := hold.stop_reason(self._engine.scheduler.now)) or term.is_set:
                raise hold.error(reason or "suspended")  # it may have resumed

    def _give_up(self, hold: Hold) -> None:
        """Release an unused hold. The holds are released separately, because no work has run under them."""
        self._engine.release(hold)
        self._releases[hold.name] = hold.releasing

    async def undo(self) -> None:
        for acquired in self.kept:
            self._give_up(acquired.hold)
        for task in filter(None, self._releases.values()):
            await self._engine.scheduler.wait(self._until, task.done)
