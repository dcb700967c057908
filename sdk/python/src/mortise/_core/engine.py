"""The operations of a client."""

import itertools
import logging
import math
import random
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._errors import HeldError, InvalidError, MortiseError, UnavailableError
from .._hook import NO_TRACE, AcquireInfo, Hook, Trace
from .._kinds import reservation_of
from .._options import Config, LockOptions
from .acquire import AcquireCall, PendingAcquire
from .call import Call
from .failover import HEDGE_DELAY
from .hold import Group, Hold, lease_end
from .lease import FastLease, Lease, Leases
from .scheduler import Callback, Flag, Scheduler, Task
from .session import SESSION_OVER, SESSION_REPLACEABLE, Session
from .transport import Json, Transport, is_transient
from .window import Work

Undo = Callable[[float], Coroutine[Any, Any, object]]  # takes the time at which it must end

BLOCK_MS = 10_000  # how long one read waits for a change
MAX_FIND_NAMES = 1000  # in one FindFree
_ACQUIRE_OVER = ("HOLD_ENDED", "STALE_REQUEST", "CANCELLED")
_MAX_FAST_TOKEN = 1 << 50
_OUTLASTED = "the claim of %r has outlasted its reservation by %.1f s; reserve for longer, or extend the reservation"


class Operation[T]:
    """A call of the application. If it is cancellable, closing the client ends it.

    Any other takes its first step when it starts, so that a release or close takes effect even if it is abandoned.
    run must end by the time until. From then on no backlog of other calls delays it. The exit of the process cancels
    an operation that has_min_hold.
    """

    def __init__(
        self,
        run: Callable[[Engine], Coroutine[Any, Any, T]],
        on_done: Callable[[Task[T]], object],
        cancellable: bool,
        until: float = math.inf,
        has_min_hold: bool = False,
    ) -> None:
        self.run, self.on_done, self.cancellable, self.until = run, on_done, cancellable, until
        self.has_min_hold = has_min_hold
        self.task: Task[T] | None = None


class Acquired(NamedTuple):
    hold: Hold
    grant: Any  # the hold has only a weak reference


class AcquiredAll(NamedTuple):
    holds: list[Hold]
    grants: Any


@dataclass
class _Wait:
    """The state of one call for one lock, which can take several seqs and sessions."""

    until: float  # the call ends then, whatever it is waiting for
    queues: bool  # it is not a try
    trace: Trace
    owner: object  # the calling thread or task, or None
    tier: str
    queued: Flag | None  # set once the service has reported the lock as busy
    busy: HeldError | None = None  # the latest such response
    tries: int = 0  # of a claim that found the lock busy


def _holds_of(result: object) -> list[Hold]:
    return [result.hold] if isinstance(result, Acquired) else result.holds if isinstance(result, AcquiredAll) else []


def hand_over[T](task: Task[T]) -> T:
    """Return the result of an operation for the application, on any thread.

    It raises if that has a grant whose minimum hold and lock-delay the engine has already voided (H9).
    """
    result = task.result()
    holds = _holds_of(result)
    if holds and not holds[0].use():
        lost = next((hold for hold in holds if hold.reason not in ("", "closed")), None)
        raise lost.error(lost.reason) if lost else MortiseError("the client is closed")
    return result


class _StaleGrantsError(UnavailableError):
    """An acquire has been repeated for as long as H7 allows."""


def _ms(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


class Engine:
    """The state of one client. rng supplies nonces and fast tokens, so it must keep no state in the process (H8)."""

    def __init__(self, config: Config, name: str, rng: random.Random) -> None:
        self.scheduler = Scheduler()
        self.transport = Transport(self.scheduler, config, rng)
        self.leases = Leases()
        self.closed = False
        self.config, self._name, self.rng = config, name, rng
        self._operations: dict[Task[Any], Operation[Any]] = {}
        self._session: Session | None = None  # the latest
        self._opening: Task[None] | None = None  # lets concurrent acquires share a new session
        self._closing: Task[None] | None = None
        self._undoing: dict[Task[Any], Undo] = {}

    def start[T](self, operation: Operation[T]) -> None:
        def on_done(task: Task[T]) -> None:
            del self._operations[task]
            operation.on_done(task)

        add = self.scheduler.spawn if operation.cancellable else self.scheduler.add
        operation.task = task = add(operation.run(self))
        self._operations[task], task.on_done = operation, on_done
        self.scheduler.set_limit(operation.until, task)
        if not operation.cancellable:
            task.step()
        elif self.closed:
            task.cancel(MortiseError("the client is closed"))

    def fork[T](self, run: Callable[[Engine], Coroutine[Any, Any, T]], until: float = math.inf) -> Task[T]:
        """Start a cancellable part of another operation, which must either use its result or discard it."""
        self.start(operation := Operation(run, lambda _: None, cancellable=True, until=until))
        assert operation.task
        return operation.task

    def abandon(self, operation: Operation[Any]) -> None:
        """Undo an operation whose result did not reach the application, whether or not it has started or ended."""
        if operation.task:
            self.discard(operation.task)

    def discard(self, task: Task[Any]) -> None:
        """Cancel a task, or end the unused holds in its result."""
        task.cancel(MortiseError("the call was abandoned"))
        for hold in _holds_of(task.value):
            if not hold.reason:
                hold.end("released")
                hold.lease.discard(hold.request, None)  # H9

    def undo(self, run: Undo, until: float) -> None:
        """Start a cleanup that acquires a lock. A close starts it again in a new session, and waits for it."""

        def on_done(task: Task[Any]) -> None:
            self._undoing.pop(task, None)
            if self.closed and self._session and not self._session.retired:
                self._session.close_if_unused()

        task = self.scheduler.spawn(run(self.transport.soon(until) if self.closed else until))
        self._undoing[task], task.on_done = run, on_done

    def check_nesting(self, names: Sequence[str], options: LockOptions, owner: object, spare: int = 0) -> None:
        """Raise if a call that needs all but spare of the names is certain to wait for its own caller."""
        own = [name for name in names if self._is_enclosed(name, options, owner)]
        if len(own) > spare:
            raise InvalidError(f"locks are not reentrant, and an enclosing block of the caller holds {own[0]!r}")

    def _is_enclosed(self, name: str, options: LockOptions, owner: object) -> bool:
        def conflicts(hold: Hold) -> bool:
            """Compare only the modes. Permits prove nothing, because a setting may raise the limit."""
            return mode == "exclusive" or hold.options.get("mode") != mode

        # The strict holds of a lock have one mode, so the many holders of a shared lock need not each visit the others.
        mode, first = options.get("mode", "exclusive"), next(iter(self.leases.holds_by_name.get(name, ())), None)
        if options.get("timeout") == 0 or first is None or not conflicts(first):
            return False
        own = self._holds_of_owner(owner, name, options.get("tier", "strict"))
        return any(hold.scoped and conflicts(hold) for hold in own)

    def _holds_of_owner(self, owner: object, name: str, tier: str) -> list[Hold]:
        holds = () if owner is None else self.leases.holds_by_name.get(name, ())
        return [hold for hold in holds if hold.owner == owner and hold.request["tier"] == tier]

    async def acquire(
        self,
        name: str,
        options: LockOptions,
        wrap: Callable[[Hold], object],
        owner: object = None,
        until: float | None = None,
        hook: Hook | None = None,
        queued: Flag | None = None,
    ) -> Acquired:
        """Return the hold of a lock, whose handle wrap creates. owner identifies the calling thread or task.

        hook and its trace run within the engine's step, so they must neither block nor raise.
        """
        started, queues, trace = self.scheduler.now, options.get("timeout") != 0, None
        if hook:
            trace = hook(AcquireInfo(name, options.get("mode", "exclusive"), options.get("tier", "strict"), queues))
        until = self.config.limit(started, options.get("timeout")) if until is None else until
        wait = _Wait(until, queues, trace or NO_TRACE, owner, options.get("tier", "strict"), queued)
        try:
            self.check_nesting([name], options, owner)
            acquired = await self._acquire_in_any_lease(name, options, wrap, wait)
        except MortiseError as e:
            busy = wait.busy if is_transient(e) else None
            wait.trace.acquired(0, self.scheduler.now - started, busy or e)
            if busy:
                raise busy from None
            raise
        except Exception:
            wait.trace.acquired(0, self.scheduler.now - started, MortiseError("the call was cancelled"))
            raise
        acquired.hold.owner = owner
        return acquired

    async def _acquire_in_any_lease(
        self, name: str, options: LockOptions, wrap: Callable[[Hold], object], wait: _Wait
    ) -> Acquired:
        """Start again with a new seq, fast token or session until the call has a result (H8)."""
        tier, started = options.get("tier", "strict"), self.scheduler.now
        fields: Json = {key: options.get(key) for key in ("mode", "permits", "limit", "value")}
        fields.update(reservation_key=options.get("reservation_key"), claim=options.get("claim"))
        fields.update(ttl_ms=_ms(options.get("ttl")), min_hold_ms=_ms(options.get("min_hold")))
        fields.update(lock_delay_ms=_ms(options.get("lock_delay")))
        fields["poll"] = tier == "strict" and wait.queues and not fields["claim"]
        fields["provisional"] = bool(fields["min_hold_ms"] or fields["lock_delay_ms"]) or None
        while True:
            request = {**fields, "name": name, "tier": tier}
            if tier == "fast":
                lease: Lease = FastLease(self.scheduler, self.transport, self.leases, options.get("ttl") or 8)
                request["token"] = self.rng.randint(1, _MAX_FAST_TOKEN)
            else:
                lease = await self._current_session(wait.until)
            try:
                response, deadline = await self._acquire(lease, request, wait)
            except HeldError:
                if not wait.queues or self.scheduler.now >= wait.until:
                    raise
                if fields["claim"]:  # it cannot queue
                    await self.scheduler.wait(min(self.scheduler.now + self.transport.backoff(wait.tries), wait.until))
                    wait.tries += 1
            except _StaleGrantsError as e:
                if self.scheduler.now >= wait.until:
                    raise
                self.transport.warn_unavailable(e, wait.until)
            except MortiseError as e:
                # A new session cannot help if the one that this call opened is already rejected.
                renewable = isinstance(lease, Session) and (e.reason in SESSION_REPLACEABLE or lease.opened < started)
                if isinstance(lease, Session) and renewable and e.reason in SESSION_OVER:
                    lease.retired = True  # H8
                elif e.reason not in _ACQUIRE_OVER or isinstance(e, UnavailableError):  # status 499 is CANCELLED too
                    raise
            else:
                token = response["token"]
                hold = Hold(lease, request, options, token, deadline, wrap, wait.trace)
                if fields["claim"]:
                    reservation = reservation_of(response)
                    hold.reserved_until = self.scheduler.now + (reservation.remaining if reservation else 0)
                grant = hold.grant()
                shown = token if tier == "strict" else 0  # the token alone releases a fast lock
                wait.trace.acquired(shown, self.scheduler.now - started, None)
                lease.add(hold)
                self.scheduler.log(logging.DEBUG, "lock %r granted with token %d", name, shown)
                return Acquired(hold, grant)

    async def _current_session(self, until: float) -> Session:
        """Return the session for new acquires, which it opens if necessary."""
        scheduler, transport = self.scheduler, self.transport
        late_at = scheduler.now + HEDGE_DELAY
        while not self._session or self._session.retired:
            cause = transport.with_proxy_hint(transport.failure or UnavailableError("no response"))
            if scheduler.now >= until:
                raise UnavailableError(f"OpenSession timed out: {cause}", cause.reason)
            if scheduler.now >= late_at:
                transport.warn_unavailable(cause, until)
            if not self._opening or self._opening.done.is_set:
                self._opening = scheduler.spawn(self._open_session(), daemon=True)
            opening = self._opening
            await scheduler.wait(min(until, scheduler.now + HEDGE_DELAY), opening.done)
            if error := opening.error:
                retry_at = scheduler.now + max(getattr(error, "retry_after", 0), 0.1)
                if not (isinstance(error, MortiseError) and is_transient(error) and retry_at < until):
                    raise error
                await scheduler.wait(retry_at)
        return self._session

    async def connect(self, until: float) -> None:
        """No shard knows a session before its first acquire, so this one needs no close.

        It has the shortest TTL, because a quota may limit the TTL, and counts the session until it expires.
        """
        body = {"client": self._name, "ttl_ms": 1000}
        await Call(self.transport, "OpenSession", lambda: body, work=None).run(until)

    async def _open_session(self) -> None:
        ttl = self.config.ttl
        body = {"client": self._name, "ttl_ms": _ms(ttl)}
        response, sent = await Call(self.transport, "OpenSession", lambda: body, work=None).run()
        token = response["session_id"]
        self._session = Session(self.scheduler, self.transport, self.leases, ttl, token, sent, self.rng)
        self._session.start()

    async def _acquire(self, lease: Lease, request: Json, wait: _Wait) -> tuple[Json, float]:
        """Run one seq or fast token to its end, or return the response and deadline of its grant."""
        acquire = PendingAcquire(lease, request, wait.queues, wait.until, min(self.config.ttl / 3, 10))
        scheduler, session = self.scheduler, acquire.session
        refused = False  # the service has responded that it has neither a hold nor a wait
        stale_until = wait.until

        def on_queued(response: Json) -> None:
            if session:
                session.answered(request["seq"], response["tag"])
            self._note_busy(wait, request["name"], response)

        call = None
        try:
            while True:
                call = AcquireCall(acquire, on_queued)
                response, sent = await call.run(wait.until)
                if session:
                    session.answered(request["seq"], response.get("tag", ""))
                acquire.just_busy = response.get("queued", not session and not response["granted"])
                if session and response["granted"] and request["provisional"] and not acquire.token:
                    session.confirming(request["seq"])
                    acquire.token = response["token"]
                elif response["granted"]:
                    deadline = lease_end(sent, response["lease_for_ms"])
                    if deadline - scheduler.now > lease.ttl / 3:  # H7
                        self.leases.check_capacity(lease)
                        return response, deadline
                    stale_until = self.transport.soon(stale_until)
                    if scheduler.now >= stale_until:
                        raise _StaleGrantsError("every grant arrived with too little of its lease left; raise the ttl")
                else:
                    error = self._note_busy(wait, request["name"], response)
                    if not (acquire.just_busy and wait.queues) or scheduler.now >= wait.until:
                        refused = not response.get("queued", False)
                        raise error
        except Exception:
            acquire.abandoned = True
            if session and call and (attempt := call.sole_unanswered()):
                session.cancel_after_reply(request, attempt)
            elif acquire.may_exist and not refused:
                lease.discard(request, None)  # H9
            elif session and refused:
                session.forget(request["seq"])
            raise
        finally:
            acquire.end()

    def _note_busy(self, wait: _Wait, name: str, response: Json) -> HeldError:
        if wait.queues and not wait.busy and self._holds_of_owner(wait.owner, name, wait.tier):
            message = "lock %r is not reentrant, and the thread or task that waits for it has acquired it before"
            self.scheduler.log(logging.WARNING, message, name)
        holder = response["holder"]
        if wait.queues and not wait.busy:
            wait.trace.queued(holder)
        if wait.queued:
            wait.queued.set()
        state, reservation = f"held by {holder!r}" if holder else "held", reservation_of(response)
        if reservation and not holder:
            state = f"reserved by {reservation.client!r} for another {math.ceil(reservation.remaining)} s"
        state = response.get("paused", state)
        wait.busy = HeldError(f"lock {name!r} is {state}", holder, response.get("value", ""), reservation)
        return wait.busy

    def release(self, *holds: Hold) -> None:
        """Start the release of the holds of one piece of work. If one was interrupted, all end as lost (H19)."""
        interruption = Group(list(holds)).interruption()
        for hold in holds:
            if interruption:
                hold.lose(interruption)
            elif not hold.reason:
                hold.release()
                self.scheduler.log(logging.DEBUG, "lock %r released", hold.name)
                if (overrun := self.scheduler.now - hold.reserved_until) >= 0:
                    self.scheduler.log(logging.WARNING, _OUTLASTED, hold.name, overrun)

    async def released(self, *holds: Hold, until: float = math.inf) -> bool:
        """Release holds, and return whether the service confirmed all of them in time. Later calls return False."""
        self.release(*holds)
        tasks = [hold.releasing for hold in holds if hold.releasing]
        for hold in holds:
            hold.releasing = None
        for task in tasks:
            await self.scheduler.wait(until, task.done)
        for hold in holds:
            if hold.reason != "released":
                raise hold.error(hold.reason)
        return sum(task.result() for task in tasks if task.done.is_set) == len(holds)

    async def set_min_hold(self, hold: Hold, duration: float, until: float | None = None) -> bool:
        """Return whether the hold's token still controls a minimum hold or reservation."""
        hold.min_hold_seq += 1
        body = {"name": hold.name, "token": hold.token, "seq": hold.min_hold_seq, "min_hold_ms": _ms(duration)}
        call = Call(self.transport, "SetMinHold", lambda: body, Work.STARTED)
        try:
            await call.run(until)
        except MortiseError as e:
            if e.reason != "TOKEN_NOT_CURRENT":
                raise
            return False
        return True

    async def change_reservation(self, hold: Hold, duration: float, until: float | None = None) -> None:
        """Extend the reservation of a claim, or end it if duration is 0."""
        if not await self.set_min_hold(hold, duration, until):
            raise hold.error(hold.stop_reason(self.scheduler.now) or "forced")
        if duration:
            hold.reserved_until = max(hold.reserved_until, self.scheduler.now + duration)
        elif self.scheduler.now < hold.reserved_until:
            hold.reserved_until = math.inf  # it has ended in time, and so never expires

    async def wait(self, flag: Flag) -> None:
        await self.wait_any([flag])

    async def wait_any(self, flags: Sequence[Flag], until: float = math.inf) -> None:
        await self.scheduler.wait(until, *flags)

    async def follow(self, hold: Hold, on_stop: Callable[[Flag], object]) -> None:
        """Call back at the end of each term of a hold, with the flag of that term."""
        while True:
            period = hold.period
            await self.wait(period.stopped)
            self.scheduler.effects.append(Callback(on_stop, period.stopped))
            await self.wait(period.over)
            if hold.period.stopped is period.stopped:  # no further term has begun
                return

    async def resumed(self, hold: Hold, until: float) -> bool:
        """Wait while a hold is suspended, and return whether it is within its lease. Raise if it has ended."""
        while hold.check() and not hold.closing:
            if not hold.suspended:
                hold.unused_since = math.inf
                return True
            if self.scheduler.now >= until:
                return False
            await self.scheduler.wait(until, hold.period.over)
        raise hold.error(hold.reason or hold.closing)

    async def read(self, method: str, query: Json, until: float | None = None) -> Json:
        blocks = method == "List" or "wait_ms" in query  # a List waits for every stalled shard
        retry = query
        if "wait_ms" in query:  # a gateway with too many blocking calls rejects a further call despite a change
            # Without any wait, a silent shard would fail a FindFree.
            retry = {**query, "wait_ms": 1} if method == "FindFree" else {"name": query["name"]}
        bodies = itertools.chain([query], itertools.repeat(retry))
        call = Call(self.transport, method, bodies.__next__, None if blocks else Work.NEW)
        return (await call.run(until))[0]

    async def close(self) -> None:
        """End all grants and waits, and wait for the cleanup. That continues if this operation is abandoned."""
        if not self._closing:
            self.closed = True
            cancellable = [task for task, operation in self._operations.items() if operation.cancellable]
            for task in filter(None, [*cancellable, *self._undoing, self._opening]):
                task.cancel(MortiseError("the client is closed"))
            groups = {hold.group for lease in self.leases for hold in lease.holds}
            interruptions = {group: group.interruption() if group else "" for group in groups}
            for lease in list(self.leases):
                for hold in list(lease.holds):
                    hold.close(interruptions[hold.group])
                lease.close()
            self._opening = None
            for run in list(self._undoing.values()):
                self.undo(run, math.inf)
            self._closing = self.scheduler.spawn(self.drain(self.config.request_timeout))
        await self.scheduler.wait(math.inf, self._closing.done)

    async def exit(self, within: float) -> None:
        """Drain, after cancelling the acquires that could leave a minimum hold for work that will not begin."""
        for task, operation in self._operations.items():
            if operation.has_min_hold:
                task.cancel(MortiseError("the process is exiting"))
        await self.drain(within)

    async def finish(self, within: float) -> None:
        """Drain, and close the unused sessions, which would count against a quota until they expire."""
        until = self.scheduler.now + within
        await self.drain(within)
        for lease in self.leases:
            if isinstance(lease, Session):
                lease.close_if_unused()
        await self.drain(until - self.scheduler.now)

    async def drain(self, within: float) -> None:
        """Wait for the releases and cancels that continue in the background."""
        until = self.scheduler.now + within
        self.leases.draining.set()
        try:
            await self.scheduler.wait(self.scheduler.now)  # lets the cancelled tasks start their cleanup
            while self.scheduler.now < until and (tasks := self._cleanups()):  # one can start another
                for task in tasks:
                    await self.scheduler.wait(until, task.done)
        finally:
            self.leases.draining.is_set = self.closed

    def _cleanups(self) -> list[Task[Any]]:
        return [t for t in self.scheduler.tasks if not (t.daemon or t is self._closing or t in self._operations)]
