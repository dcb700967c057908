"""The acquire of any one name of a set. docs/internals/sets.md defines the algorithm, which all SDKs share."""

import copy
import hashlib
import math
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache, partial

from ._base import LockInfo, lock_info
from ._core.engine import PERMIT_WAIT, Acquired, Engine
from ._core.hold import Hold, no_grant
from ._core.transport import is_transient
from ._errors import HeldError, InvalidError, MortiseError, exceeds_holds
from ._hook import Hook
from ._options import MAX_NAME_BYTES, LockOptions, lock_names

_MAX_NAMES = 1000  # a Describe lists no more holders
_ROSTER, _TURN = "-busy", "-turn"
_GUESSES = 16  # how often a caller follows the roster, before it assumes that unlisted names are in use
_BLIND_GUESSES = 2  # the number of a caller's first guesses that can omit the roster
_SAMPLE_SIZE = 32  # the number of unlisted names that a guess describes, if an earlier guess has failed
_LISTING_DELAY = 1  # the age from which an unlisted hold is assumed to be that of another program
_PROBE_LIMIT = 1  # how long a shard that does not answer can keep a caller from the names of other shards


@lru_cache(maxsize=1)
def _remembered(names: tuple[str, ...]) -> Sequence[str]:
    return lock_names(names, _MAX_NAMES)


def checked_names(names: Iterable[str]) -> Sequence[str]:
    """Like lock_names, but remember the latest result, because all callers of a pool pass the same names."""
    if isinstance(names, Iterable) and not isinstance(names, str):
        names = tuple(names)
        with suppress(TypeError):  # lock_names explains a name that is not a str
            return _remembered(names)
    return lock_names(names, _MAX_NAMES)


def pool_name(names: Sequence[str]) -> str:
    """Return the semaphore's name. It begins with the first name, so that the same access rules and quotas cover it."""
    suffix = f"#pool-{hashlib.sha256('\n'.join(names).encode()).hexdigest()[:16]}"
    return names[0].encode()[: MAX_NAME_BYTES - len(suffix + _ROSTER)].decode(errors="ignore") + suffix


def _in_use(state: LockInfo) -> bool:
    return bool(state.holders or state.waiters or state.delayed or state.reservation)


def _is_foreign(state: LockInfo) -> bool:
    """Return whether another program seems to hold or reserve a name that the roster has not listed."""
    return bool(state.reservation) or any(holder.held_for > _LISTING_DELAY for holder in state.holders)


async def _read_for_guesses(engine: Engine, name: str, until: float) -> LockInfo | None:
    try:
        response = await engine.read("Describe", {"name": name}, until)
        return lock_info(response) if response else None
    finally:
        del engine.guesses.reads[name]


class Pool:
    """One call of lock_any, for sorted names."""

    def __init__(
        self,
        engine: Engine,
        names: Sequence[str],
        options: LockOptions,
        wrap: Callable[[Hold], object],
        until: float,
        hook: Hook | None,
    ) -> None:
        self._engine, self._names, self._options, self._until = engine, names, options, until
        self._name = pool_name(names)
        # The acquires have no owner, so a name of an enclosing block is only busy. Another name can become free.
        self._lock = partial(Engine.acquire, wrap=wrap, hook=hook)
        self._lock_internal = partial(Engine.acquire, wrap=no_grant, hook=hook)
        self._internal: LockOptions = {"timeout": options.get("timeout"), "max_suspend": options.get("max_suspend")}
        self._busy: HeldError | None = None  # the latest refusal of a try

    async def acquire(self, owner: object) -> Acquired:
        engine, waits, permit = self._engine, self._options.get("timeout") != 0, None
        self._check_nesting(owner)
        counted: LockOptions = {**self._internal, "mode": "counted", "limit": len(self._names)}
        try:
            permit = await self._enter(self._name, counted)
            won = await (self._find(permit.token) if waits else self._try_free(self._names, self._until))
        except Exception as e:
            if permit:
                engine.release(permit)
                if permit.releasing:
                    await engine.scheduler.wait(self._within(PERMIT_WAIT), permit.releasing.done)
            busy = self._busy if waits and isinstance(e, MortiseError) and is_transient(e) else e
            if isinstance(busy, HeldError):
                busy.args = (f"none of the {len(self._names)} names is free: {busy}",)
                raise busy from None
            raise
        won.hold.owner, won.hold.permit = owner, permit
        engine.scheduler.spawn(self._occupy(won.hold, permit), daemon=True)
        return won

    def _check_nesting(self, owner: object) -> None:
        """Raise if enclosing blocks of the caller hold all names."""
        for name in self._names[1:]:
            with suppress(InvalidError):
                self._engine.check_nesting(name, self._options, owner)
                return
        self._engine.check_nesting(self._names[0], self._options, owner)

    def _within(self, seconds: float) -> float:
        return min(self._engine.scheduler.now + seconds, self._until)

    async def _enter(self, name: str, options: LockOptions) -> Hold:
        """Acquire the permit or the turn. A refusal names the first name, because the caller knows neither lock."""
        try:
            return (await self._lock_internal(self._engine, name, options, until=self._until)).hold
        except HeldError:
            raise HeldError(f"lock {self._names[0]!r} is held") from None

    async def _find(self, token: int) -> Acquired:
        """Find a name for a caller whose permit has the given token. If a name is free, a guess usually succeeds."""
        if won := await self._guess(token):
            return won
        turn = await self._enter(self._name + _TURN, self._internal)
        try:
            until = self._within(2 * _PROBE_LIMIT)
            with suppress(MortiseError):
                (roster,) = await self._describe([self._name + _ROSTER], until)
                return await self._try_free(self._unlisted(roster), until)
            return await self._wait_for_all()
        finally:
            self._engine.release(turn)

    async def _guess(self, token: int) -> Acquired | None:
        """Try unlisted names. Return None if the caller needs the turn."""
        shared = self._engine.guesses
        candidates: list[str] = []  # for the sample
        foreign: set[str] = set()
        for attempt in range(_GUESSES):
            # A name that the client has won in another pool is never listed, so only a sample can find it foreign.
            candidates = shared.untaken(candidates) or candidates
            sample = self._engine.rng.sample(candidates, min(len(candidates), _SAMPLE_SIZE))
            (turn, *states), unlisted = await self._read_for_guess(attempt, sample)
            known = {name: state for name, state in zip(sample, states, strict=True) if state}
            found = (name for name, state in known.items() if _is_foreign(state))
            foreign |= shared.learn_foreign(self._engine.scheduler.now, found, unlisted)
            unlisted = [name for name in unlisted if name not in foreign]
            free = [name for name, state in known.items() if not _in_use(state)]
            # A guess must not pass the earlier callers that have found no name.
            if (turn and turn.holders) or (foreign and not unlisted and not free):
                break
            # If the turn is unknown, the reads of a sample would probably fail too.
            candidates = unlisted if turn else []
            try:
                if free := shared.untaken(free) or shared.untaken(name for name in unlisted if name not in known):
                    # Callers that arrive together have consecutive tokens, and so choose different names.
                    return await self._take(free[(token + attempt) % len(free)])
            except MortiseError as e:
                if exceeds_holds(e):
                    raise
        return None

    async def _read_for_guess(self, attempt: int, sample: list[str]) -> tuple[list[LockInfo | None], Sequence[str]]:
        """Return the states of the turn and the sample, and the unlisted names."""
        shared, scheduler, watched = self._engine.guesses, self._engine.scheduler, [self._name + _TURN, *sample]
        if attempt < _BLIND_GUESSES and not shared.needs_roster(scheduler.now, self._name):
            return await self._join_reads(watched), self._names
        roster, *states = await self._join_reads([self._name + _ROSTER, *watched])
        unlisted = self._unlisted(roster)
        shared.learn_roster(scheduler.now, self._name, self._names, unlisted)
        return states, unlisted

    async def _join_reads(self, names: Sequence[str]) -> list[LockInfo | None]:
        """Like _describe, but join the reads that are in flight. A state can thus be older than the call."""
        engine, reads = self._engine, self._engine.guesses.reads
        until = engine.scheduler.now + _PROBE_LIMIT  # not the limit of this caller, because others may join
        for name in names:
            if name not in reads:
                reads[name] = engine.fork(partial(_read_for_guesses, name=name, until=until), until)
        tasks = [reads[name] for name in names]
        for task in tasks:
            if not task.done.is_set:
                await engine.scheduler.wait(min(until, self._until), task.done)
        return [task.value for task in tasks]

    async def _take(self, name: str) -> Acquired:
        """Try a name, and keep the client's other guesses from it until the try fails or its hold ends."""
        self._engine.guesses.taken.add(name)
        try:
            return await self._try(name, self._within(_PROBE_LIMIT))
        except BaseException:
            self._engine.guesses.taken.discard(name)
            raise

    def _unlisted(self, roster: LockInfo | None) -> list[str]:
        listed = {holder.value for holder in roster.holders} if roster else set()
        return [name for index, name in enumerate(self._names) if str(index) not in listed]

    async def _describe(self, names: Sequence[str], until: float) -> list[LockInfo | None]:
        """Return the states of names, or None for those that are unknown. A caller need not have the verb read."""
        read = partial(Engine.read, method="Describe", until=until)
        tasks = [self._engine.fork(partial(read, query={"name": name}), until) for name in names]
        try:
            for task in tasks:
                await self._engine.wait(task.done)
            return [lock_info(task.value) if task.value else None for task in tasks]
        finally:
            for task in tasks:
                self._engine.discard(task)

    async def _try(self, name: str, until: float) -> Acquired:
        try:
            return await self._lock(self._engine, name, {**self._options, "timeout": 0}, until=until)
        except HeldError as e:
            self._busy = copy.copy(e)  # a traceback would keep frames alive, and so hide a dropped grant
            raise

    async def _try_free(self, names: Sequence[str], until: float) -> Acquired:
        """Try the names that may be free. It tries one at a time, because a surplus grant could fail another try."""
        states = list(zip(names, await self._describe(names, min(self._within(_PROBE_LIMIT), until)), strict=True))
        free = [name for name, s in states if s and not _in_use(s)]
        for candidates in (free, [name for name, s in states if not s]):
            for name in self._engine.rng.sample(candidates, len(candidates)):
                with suppress(HeldError):
                    return await self._try(name, until)
        return await self._try(self._names[0], until)  # its error describes a holder

    async def _wait_for_all(self) -> Acquired:
        """Wait for all names, and return the first result."""
        lock = partial(self._lock, options=self._options, until=self._until)
        tasks = [self._engine.fork(partial(lock, name=name), self._until) for name in self._names]
        try:
            await self._engine.wait_any([task.done for task in tasks])
            tasks.sort(key=lambda task: (task.value is not None, task.done.is_set))
            return tasks.pop().result()
        finally:
            for task in tasks:
                self._engine.discard(task)

    async def _occupy(self, hold: Hold, permit: Hold) -> None:
        """Keep the permit, and list the hold's name in the roster, until the hold ends."""
        engine, index = self._engine, str(self._names.index(hold.name))
        listed: LockOptions = {**self._internal, "mode": "shared", "timeout": 0, "value": index}
        # Without the entry, another caller only needs a further guess.
        entry = engine.fork(partial(self._lock_internal, name=self._name + _ROSTER, options=listed))
        await engine.scheduler.wait(math.inf, hold.ended)
        engine.guesses.taken.discard(hold.name)
        engine.release(permit)
        engine.discard(entry)
