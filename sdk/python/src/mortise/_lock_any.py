"""The acquire of some names of a pool. docs/internals/sets.md defines the algorithm, which all SDKs share."""

import copy
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from . import _lock_all
from ._core.engine import BLOCK_MS, Acquired, AcquiredAll, Engine
from ._core.hold import Hold, no_grant
from ._core.scheduler import Flag, Task
from ._core.transport import Json, is_transient
from ._errors import HeldError, LostError, MortiseError, QuotaError, UnavailableError, exceeds_holds
from ._hook import Hook
from ._options import LockOptions, turn_of

_PAUSE = 0.1  # between the reads of a try that waits for the turn, and after a try that has failed


class Pool:
    """One call for count of the sorted names."""

    def __init__(
        self,
        names: Sequence[str],
        count: int,
        options: LockOptions,
        wrap: Callable[[Hold], object],
        wrap_all: Callable[[list[Any]], object],
        until: float,
        hook: Hook | None,
    ) -> None:
        self._names, self._count, self._options, self._until, self._hook = names, count, options, until, hook
        self._turn, self._waits = turn_of(names), options.get("timeout") != 0
        self._query: Json = {"names": names, "count": count}
        # The acquires have no owner, so a name of an enclosing block is only busy. Another name can become free.
        self._lock = partial(_lock_all.acquire, wrap=wrap, wrap_all=wrap_all, hook=hook, has_turn=True)
        self._obstacle: MortiseError | None = None  # explains a timeout
        self._contended, self._is_contended = "", Flag()

    async def acquire(self, engine: Engine, owner: object) -> AcquiredAll:
        engine.check_nesting(self._names, self._options, owner, spare=len(self._names) - self._count)
        turn = engine.fork(partial(self._enter, queued=(queued := Flag())), self._until)
        tasks: list[Task[AcquiredAll]] = []
        try:
            await self._await_turn(engine, turn, queued)
            tasks.append(engine.fork(self._take_free, self._until))
            await engine.wait_any([tasks[0].done, self._is_contended])
            if not tasks[0].done.is_set:  # callers that queue at the names could keep all of them from becoming free
                queue = partial(self._lock, names=[self._contended], options=self._options, until=self._until)
                tasks.append(engine.fork(queue, self._until))
                await engine.wait_any([task.done for task in tasks])
            tasks.remove(winner := max(tasks, key=lambda task: (task.value is not None, task.done.is_set)))
            won = winner.result()
        except MortiseError as e:
            error = self._obstacle if self._obstacle and is_transient(e) and not exceeds_holds(e) else e
            if isinstance(error, HeldError):
                few, verb = (f"fewer than {self._count}", "are") if self._count > 1 else ("none", "is")
                error.args = (f"{few} of the {len(self._names)} names {verb} free: {error}",)
            raise error from None
        finally:
            if turn.value:
                engine.release(turn.value.hold)
            engine.discard(turn)
            for task in tasks:
                engine.discard(task)
        for hold in won.holds:
            hold.owner = owner
        return won

    def _busy(self) -> HeldError:
        """Return an error that names the first name, because the caller does not know the turn."""
        return HeldError(f"lock {self._names[0]!r} is held")

    async def _enter(self, engine: Engine, queued: Flag) -> Acquired:
        options: LockOptions = {"max_suspend": self._options.get("max_suspend")}
        enter = partial(engine.acquire, self._turn, wrap=no_grant, until=self._until, hook=self._hook)
        if not self._waits:  # only a try passes a full quota of waiters
            with suppress(HeldError):
                return await enter({**options, "timeout": 0})
        return await enter(options, queued=queued)

    async def _await_turn(self, engine: Engine, turn: Task[Any], queued: Flag) -> None:
        """Wait for the turn. A try leaves the queue once too few names are free."""
        await engine.wait_any([turn.done] if self._waits else [turn.done, queued])
        while not turn.done.is_set:
            if len((await engine.read("FindFree", self._query, self._until))["free"]) < self._count:
                raise self._busy()
            await engine.wait_any([turn.done], engine.scheduler.now + _PAUSE)
        if turn.error:
            raise self._busy() if isinstance(turn.error, HeldError) else turn.error

    async def _take_free(self, engine: Engine) -> AcquiredAll:
        """Try free names until the tries succeed. The first read shows whether the caller has to wait."""
        query = {**self._query, "turn": self._turn, "wait_ms": 1} if self._waits else self._query
        attempt = partial(self._lock, engine, options={**self._options, "timeout": 0})
        while True:
            found = await engine.read("FindFree", query, self._until)
            free, contended, until = found["free"], found.get("contended"), engine.transport.soon(self._until)
            if len(free) >= self._count:
                try:
                    return await attempt(sorted(free[: self._count]), until=until)
                except HeldError as e:  # a traceback would keep frames alive, and so hide a dropped grant
                    self._obstacle, contended = copy.copy(e), free[0]
                except (UnavailableError, QuotaError, LostError) as e:
                    if exceeds_holds(e) or not self._waits:
                        raise
                    self._obstacle = copy.copy(e)
                    await engine.scheduler.wait(min(engine.scheduler.now + _PAUSE, self._until))
            elif not self._waits:  # the error of a try describes a holder
                freed = await attempt([min(set(self._names).difference(free))], until=until)
                with suppress(LostError):  # without this wait, the next read would count the name as busy
                    await engine.released(*freed.holds, until=self._until)
            else:
                self._obstacle, query = self._busy(), {**query, "wait_ms": BLOCK_MS}
            if contended and self._waits and self._count == 1 and not self._contended:
                self._contended = contended
                self._is_contended.set()
