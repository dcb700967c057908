"""A worker's share of a group's partitions. docs/internals/sets.md defines the algorithm, which all SDKs share."""

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from . import _clock
from ._base import Holder, Listing, Watch, log_late_error
from ._core.engine import Engine
from ._core.hold import Hold, no_grant
from ._core.scheduler import Callback, Flag
from ._errors import HeldError, InvalidError, MortiseError, QuotaError, UnavailableError
from ._hook import Hook
from ._options import LockOptions

MAX_PARTITIONS = 10_000
_MAX_PAUSE = 1  # bounds how long a free partition can go unnoticed
_GRACE = 10  # how long a function that does not return can keep the worker's other partitions without an owner
_TRANSIENT = (HeldError, UnavailableError, QuotaError)

type Outcome[T] = tuple[T] | BaseException | None  # None if the grant has ended before the function


def quota_of(partitions: int, members: Sequence[Holder], token: int) -> int:
    """Older members get the remainder, so no quota rises in a join and no quota falls in an exit."""
    tokens = sorted(member.token for member in members)
    return math.ceil((partitions - tokens.index(token)) / len(tokens)) if token in tokens else 0


@dataclass(eq=False)
class Term:
    """A try of one partition's lock, and the call of the application's function under that lock."""

    partition: int
    grant: Any = None
    stop_reason: str = ""
    stopping: Flag = field(default_factory=Flag)
    returned: Flag = field(default_factory=Flag)
    outcome: Outcome[Any] = None

    def finish(self, outcome: Outcome[Any]) -> None:
        self.outcome = outcome
        self.returned.set()


@dataclass(eq=False)
class Share[T]:
    """One call of share. Its methods run in the engine. The callback start must lead to Term.finish."""

    name: str
    partitions: int
    options: LockOptions
    wrap: Callable[[Hold], object]
    hook: Hook | None
    start: Callable[[Term], object]
    stop: Callable[[Term], object]
    outcome: Outcome[T] = None
    ended: Flag = field(default_factory=Flag)
    _left: Flag | None = None

    async def join(self, engine: Engine) -> T:
        """Work until the call ends. leave must follow, also after an error."""
        self._left = engine.scheduler.spawn(self._run(engine), daemon=True).done
        try:
            await engine.wait_any([self.ended, self._left])
        finally:
            self.ended.set()
        if not isinstance(self.outcome, tuple):
            raise self.outcome or MortiseError("share has ended after an internal error")
        return self.outcome[0]

    async def leave(self, engine: Engine) -> None:
        """Wait until every function has returned and its lock has been released."""
        if self._left:
            await engine.wait(self._left)

    def end(self, outcome: tuple[T] | BaseException) -> None:
        if not self.ended.is_set:
            self.outcome = outcome
            self.ended.set()

    async def _run(self, engine: Engine) -> None:
        while not self.ended.is_set:
            member = _Member(engine, self)
            serving = engine.fork(member.serve)
            await engine.wait_any([serving.done, self.ended])
            engine.discard(serving)
            if error := serving.error:
                self.end(self.mismatch() if getattr(error, "reason", "") == "LIMIT_MISMATCH" else error)
            await member.leave()

    def mismatch(self) -> InvalidError:
        message = f"this worker has {self.partitions} partitions, but the group {self.name!r} runs with another number"
        return InvalidError(f"{message}; stop all its workers before you change the number", "LIMIT_MISMATCH")


class _Member:
    """A worker during one hold of the group's semaphore."""

    def __init__(self, engine: Engine, share: Share[Any]) -> None:
        self._engine, self._scheduler, self._share, self._name = engine, engine.scheduler, share, share.name
        self._membership: Hold | None = None
        self._running: dict[int, Flag] = {}  # by partition: set when its function has returned and its lock is released
        self._kept: dict[Term, None] = {}  # those that are not stopping, oldest first
        self._free: list[int] = []  # found by the last search, and yet to be tried
        self._quota, self._leaving = 0, False
        self._pause = self._min_pause = 0.0
        self._short, self._reset = Flag(), Flag()

    async def serve(self, engine: Engine) -> None:
        """Join the group, and keep the share until the membership ends."""
        share, name = self._share, f"{self._name}/members"
        # A lock-delay or a maximum hold of the membership would stop the whole group.
        options: LockOptions = {"timeout": share.options.get("timeout"), "mode": "counted", "limit": share.partitions}
        options["max_suspend"] = share.options.get("max_suspend")
        self._membership = hold = (await engine.acquire(name, options, no_grant, hook=share.hook)).hold
        hold.scoped = True  # a close must not release it before the functions have returned
        tasks = [engine.fork(partial(self._watch, hold)), engine.fork(self._search)]
        try:
            await engine.wait_any([hold.ended, *(task.done for task in tasks)])
            if error := tasks[0].error or tasks[1].error:
                raise error
        finally:
            for task in tasks:
                engine.discard(task)

    async def leave(self) -> None:
        """End the membership last, so that workers with another number of partitions cannot start beside a function."""
        self._leaving, running, grace = True, list(self._running.values()), self._scheduler.now + _GRACE
        self._balance()
        for done in running:
            await self._scheduler.wait(grace, done)
        if self._membership:
            await self._release(self._membership)
        for done in running:
            await self._engine.wait(done)

    async def _release(self, hold: Hold) -> None:
        with suppress(MortiseError):  # an unconfirmed release continues in the background
            await self._engine.released(hold, until=self._scheduler.now + _clock.CLEANUP_WAIT)

    async def _watch(self, membership: Hold, engine: Engine) -> None:
        watch, partitions = Watch(membership.name), self._share.partitions
        while True:
            for info in watch.advance(await engine.read("Describe", watch.query, math.inf)):
                quota = quota_of(partitions, info.holders, membership.token)
                if quota and info.limit != partitions:  # an admin has changed the semaphore's limit
                    raise self._share.mismatch()
                # Workers that start together all search, so the pause grows with their number.
                self._min_pause = min(max(0.002 * len(info.holders), 0.05), 0.4)
                has_risen, self._quota = quota > self._quota, quota
                if has_risen:
                    self._reset_search(self._min_pause)
                self._balance()

    async def _search(self, engine: Engine) -> None:
        while True:
            while len(self._kept) >= self._quota:
                self._short.is_set = False
                await engine.wait(self._short)
            self._reset.is_set = False
            await self._scheduler.wait(self._scheduler.now + self._pause * engine.rng.uniform(0.5, 1), self._reset)
            if self._reset.is_set:
                continue
            listing, used = Listing(f"{self._name}/"), set[str]()
            with suppress(*_TRANSIENT):  # an incomplete list costs only some tries
                while not listing.done:
                    used.update(lock.name for lock in listing.advance(await engine.read("List", listing.query)))
            others = (p for p in range(self._share.partitions) if p not in self._running)
            self._free = [p for p in others if f"{self._name}/{p}" not in used]
            self._pause = self._min_pause if self._free else min(2 * self._pause, _MAX_PAUSE)
            self._balance()

    def _reset_search(self, pause: float) -> None:
        """Forget the last search, and restart the pause before the next search."""
        self._pause, self._free = pause, []
        self._reset.set()

    def _balance(self) -> None:
        """Stop the newest terms above the quota, and start terms below it."""
        quota = 0 if self._leaving else self._quota
        while len(self._kept) > quota:
            term, _ = self._kept.popitem()
            term.stop_reason = "closed" if self._share.ended.is_set else "rebalanced"
            term.stopping.set()
        while len(self._kept) < quota and self._free:
            term = Term(self._free.pop(self._engine.rng.randrange(len(self._free))))
            self._kept[term] = None
            self._running[term.partition] = self._scheduler.spawn(self._run(term), daemon=True).done
        if len(self._kept) < quota:
            self._short.set()

    async def _run(self, term: Term) -> None:
        engine, share, name = self._engine, self._share, f"{self._name}/{term.partition}"
        options: LockOptions = {**share.options, "timeout": 0}
        trying = engine.fork(partial(Engine.acquire, name=name, options=options, wrap=share.wrap, hook=share.hook))
        await engine.wait_any([trying.done, term.stopping])
        if term.stopping.is_set or share.ended.is_set:
            engine.discard(trying)
        elif trying.value:
            hold, term.grant = trying.value
            await self._work(term, hold)
            await self._release(hold)
            self._reset_search(self._min_pause)
        elif isinstance(trying.error, QuotaError):
            self._scheduler.log(logging.WARNING, "the partition %r has no worker: %s", name, trying.error)
            self._reset_search(_MAX_PAUSE)  # the quota would reject the other free partitions too
        elif trying.error and not isinstance(trying.error, _TRANSIENT):
            share.end(trying.error)
        del self._running[term.partition]
        self._kept.pop(term, None)
        self._balance()

    async def _work(self, term: Term, hold: Hold) -> None:
        self._scheduler.effects.append(Callback(self._share.start, term))
        await self._engine.wait_any([term.returned, term.stopping])
        if not term.returned.is_set:
            self._scheduler.effects.append(Callback(self._share.stop, term))
            await self._scheduler.wait(self._scheduler.now + _GRACE, term.returned)
            if not (term.returned.is_set or hold.reason):
                self._scheduler.log(logging.ERROR, "the work on %r is still running after its term", hold.name)
            await self._engine.wait(term.returned)
        if term.outcome is not None and not (term.stopping.is_set or self._share.ended.is_set):
            self._share.end(term.outcome)
        elif isinstance(term.outcome, Exception):
            self._scheduler.effects.append(Callback(partial(log_late_error, hold.name), term.outcome))
