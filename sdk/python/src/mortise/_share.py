"""A worker's share of a group's partitions. docs/internals/sets.md defines the algorithm, which all SDKs share."""

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from . import _clock
from ._base import Holder, Watch, log_late_error
from ._core.engine import BLOCK_MS, MAX_FIND_NAMES, Engine
from ._core.hold import Hold, no_grant
from ._core.scheduler import Callback, Flag, Log
from ._errors import HeldError, MortiseError, QuotaError, UnavailableError
from ._hook import Hook
from ._options import LockOptions

MAX_PARTITIONS = 10_000
_JOIN_PAUSE = 0.05  # workers that start together would otherwise take partitions that must move at once
_SAMPLE_PAUSE = 0.1  # follows a read that has found nothing, and could not name all partitions
_REJECTION_PAUSE = 1  # follows a rejection by a quota, and a join with another number of partitions
_MIN_RETRY_PAUSE, _MAX_RETRY_PAUSE = 1, 30
_HEALTHY_RUN = 60  # a function that has run for this long starts a new row of failures
_MAX_FAILURES = 3  # twice as many below the quota, because others may still be stopping work on healthy partitions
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
    on_failure: Callable[[BaseException, int], object]
    grant: Any = None
    stop_reason: str = ""
    stopping: Flag = field(default_factory=Flag)
    returned: Flag = field(default_factory=Flag)
    outcome: Outcome[Any] = None
    failures: int = 0  # in a row
    failing_until: float = 0  # in the future from _MAX_FAILURES failures until a healthy run

    async def pause(self, error: BaseException, started: float, stopped: Flag, engine: Engine) -> bool:
        """Report a failure of the function, and wait until it may run again. Return False if it was told to stop."""
        if self.stopping.is_set or stopped.is_set:
            return False
        now = engine.scheduler.now
        self.failures = 1 if now - started >= _HEALTHY_RUN else self.failures + 1
        pause = min(_MIN_RETRY_PAUSE * 2 ** min(self.failures - 1, 8), _MAX_RETRY_PAUSE)
        message = "the work on the partition %r has failed, and runs again in %g s: %r"
        engine.scheduler.effects.append(Log(logging.ERROR, message, (self.grant.name, pause, error), error))
        self.failing_until = now + pause + _HEALTHY_RUN if self.failures >= _MAX_FAILURES else 0
        self.on_failure(error, self.failures)
        await engine.scheduler.wait(now + pause, stopped)
        return True

    def finish(self, outcome: Outcome[Any]) -> None:
        self.outcome = outcome
        self.returned.set()


@dataclass(eq=False)
class Share[T]:
    """One call of share. Its coroutines and stop run in the engine. The callback start must lead to Term.finish."""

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

    async def join(self, engine: Engine) -> None:
        """Work until the call ends. leave must follow, also after an error."""
        self._left = engine.scheduler.spawn(self._run(engine), daemon=True).done
        try:
            await engine.wait_any([self.ended, self._left])
        finally:
            self.ended.set()

    def result(self) -> T:
        """Follows join on the caller's thread, because the engine would take the exception of a function as a fault."""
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
                self.end(error)
            await member.leave()


class _Member:
    """A worker during one hold of the group's semaphore."""

    def __init__(self, engine: Engine, share: Share[Any]) -> None:
        self._engine, self._scheduler, self._share, self._name = engine, engine.scheduler, share, share.name
        self._membership: Hold | None = None
        self._running: dict[int, Flag] = {}  # by partition: set when its function has returned and its lock is released
        self._kept: dict[Term, None] = {}  # those that are not stopping, oldest first
        self._quota, self._leaving = 0, False
        self._read_at = 0.0  # no search starts earlier
        self._changed = Flag()  # the quota has risen, or a term has ended

    async def serve(self, engine: Engine) -> None:
        """Join the group, and keep the share until the membership ends."""
        self._membership = hold = await self._join()
        hold.scoped = True  # a close must not release it before the functions have returned
        tasks = [engine.fork(partial(self._watch, hold)), engine.fork(self._search)]
        try:
            await engine.wait_any([hold.ended, *(task.done for task in tasks)])
            if error := tasks[0].error or tasks[1].error:
                raise error
        finally:
            for task in tasks:
                engine.discard(task)

    async def _join(self) -> Hold:
        """Acquire the membership. A worker with another number of partitions waits like a spare."""
        share, name, timeout = self._share, f"{self._name}/members", self._share.options.get("timeout")
        # A lock-delay or a maximum hold of the membership would stop the whole group.
        options: LockOptions = {"timeout": timeout, "mode": "counted", "limit": share.partitions}
        options["max_suspend"] = share.options.get("max_suspend")
        until, mismatch = self._engine.config.limit(self._scheduler.now, timeout), ""
        while True:
            try:
                return (await self._engine.acquire(name, options, no_grant, until=until, hook=share.hook)).hold
            except MortiseError as e:
                if e.reason != "LIMIT_MISMATCH":
                    raise
                if not mismatch:
                    mismatch = f"this worker has {share.partitions} partitions, but {self._name!r} has another number"
                    self._scheduler.log(logging.WARNING, "waiting as a spare: %s", mismatch)
            if timeout != 0:
                await self._scheduler.wait(min(self._scheduler.now + _REJECTION_PAUSE, until))
            if timeout == 0 or self._scheduler.now >= until:
                raise HeldError(mismatch)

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
                    return
                if not self._quota:
                    self._delay_search(_JOIN_PAUSE)
                if quota > self._quota:
                    self._changed.set()
                self._quota = quota
                self._balance()

    async def _search(self, engine: Engine) -> None:
        """Start terms for free partitions while the member is below its quota."""
        while True:
            while self._scheduler.now < self._read_at:
                await self._scheduler.wait(self._read_at)
            self._changed.is_set = False
            wanted = range(self._share.partitions if len(self._kept) < self._quota else 0)
            if not (others := [p for p in wanted if p not in self._running]):
                await engine.wait(self._changed)
                continue
            names = [f"{self._name}/{p}" for p in engine.rng.sample(others, min(len(others), MAX_FIND_NAMES))]
            is_sample = len(names) < len(others)
            query = {"names": names, "wait_ms": 1 if is_sample else BLOCK_MS}
            reading = engine.fork(partial(Engine.read, method="FindFree", query=query, until=math.inf))
            try:
                await engine.wait_any([reading.done, self._changed])
            finally:
                engine.discard(reading)
            if isinstance(reading.error, QuotaError):
                self._delay_search(_REJECTION_PAUSE)
            elif reading.done.is_set and (free := reading.result()["free"]):
                self._balance([int(name.rpartition("/")[2]) for name in free])
            elif reading.done.is_set and is_sample:
                self._delay_search(_SAMPLE_PAUSE)

    def _delay_search(self, pause: float) -> None:
        self._read_at = max(self._read_at, self._scheduler.now + pause)

    def _on_failure(self, error: BaseException, failures: int) -> None:
        """End the call if all functions keep failing, so that other workers get their partitions."""
        enough = 1 if failures >= 2 * _MAX_FAILURES else max(self._quota, 1)
        if len(self._kept) >= enough and all(self._scheduler.now < term.failing_until for term in self._kept):
            self._share.end(error)

    def _balance(self, free: Sequence[int] = ()) -> None:
        """Stop the newest terms above the quota, and start terms for free partitions below it."""
        quota = 0 if self._leaving else self._quota
        while len(self._kept) > quota:
            term, _ = self._kept.popitem()
            term.stop_reason = "closed" if self._share.ended.is_set else "rebalanced"
            term.stopping.set()
        for partition in free[: quota - len(self._kept)]:
            term = Term(partition, self._on_failure)
            self._kept[term] = None
            self._running[term.partition] = self._scheduler.spawn(self._run(term), daemon=True).done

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
        elif isinstance(trying.error, QuotaError):
            self._scheduler.log(logging.WARNING, "the partition %r has no worker: %s", name, trying.error)
            self._delay_search(_REJECTION_PAUSE)  # the quota would reject the other free partitions too
        elif trying.error and not isinstance(trying.error, _TRANSIENT):
            share.end(trying.error)
        del self._running[term.partition]
        self._kept.pop(term, None)
        self._changed.set()

    async def _work(self, term: Term, hold: Hold) -> None:
        self._scheduler.effects.append(Callback(self._share.start, term))
        await self._engine.wait_any([term.returned, term.stopping])
        if not term.returned.is_set:
            self._share.stop(term)
            await self._scheduler.wait(self._scheduler.now + _GRACE, term.returned)
            if not (term.returned.is_set or hold.reason):
                self._scheduler.log(logging.ERROR, "the work on %r is still running after its term", hold.name)
            await self._engine.wait(term.returned)
        if term.outcome is not None and not (term.stopping.is_set or self._share.ended.is_set):
            self._share.end(term.outcome)
        elif isinstance(term.outcome, Exception):
            self._scheduler.effects.append(Callback(partial(log_late_error, hold.name), term.outcome))
