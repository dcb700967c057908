"""The operations of a client."""

from __future__ import annotations

import logging
import math
import random
from collections.abc import Callable, Coroutine
from typing import Any, Generic, NamedTuple, TypeVar

from .._errors import HeldError, MortiseError, UnavailableError
from .._options import Config, LockOptions
from .hold import Hold, lease_end
from .lease import FastLease, Lease
from .scheduler import Flag, Scheduler, Task
from .session import SESSION_OVER, Session
from .transport import Json, Transport

T = TypeVar("T")

_ACQUIRE_OVER = ("HOLD_ENDED", "STALE_REQUEST", "CANCELLED")


class Operation(Generic[T]):
    """A call of the application. If it is cancellable, closing the client ends it."""

    def __init__(
        self, run: Callable[[Engine], Coroutine[Any, Any, T]], on_done: Callable[[Task[T]], object], cancellable: bool
    ) -> None:
        self.run, self.on_done, self.cancellable = run, on_done, cancellable
        self.task: Task[T] | None = None


class Acquired(NamedTuple):
    hold: Hold
    grant: Any  # the hold has only a weak reference


def _ms(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


class Engine:
    """The state of one client. rng must be unpredictable, because it supplies request IDs."""

    def __init__(self, config: Config, name: str, rng: random.Random) -> None:
        self.scheduler = Scheduler()
        self.transport = Transport(self.scheduler, config, rng)
        self.leases: dict[Lease, None] = {}
        self.closed = False
        self._config, self._name, self._rng = config, name, rng
        self._operations: dict[Task[Any], Operation[Any]] = {}
        self._session: Session | None = None  # the latest
        self._opening: Task[None] | None = None  # lets concurrent acquires share a new session
        self._closing: Task[None] | None = None

    def start(self, operation: Operation[T]) -> None:
        def on_done(task: Task[T]) -> None:
            del self._operations[task]
            operation.on_done(task)

        operation.task = task = self.scheduler.spawn(operation.run(self))
        self._operations[task], task.on_done = operation, on_done
        if operation.cancellable and self.closed:
            task.cancel(MortiseError("the client is closed"))

    def abandon(self, operation: Operation[Any]) -> None:
        """Undo an operation whose result did not reach the application, whether or not it has started or ended."""
        if task := operation.task:
            task.cancel(MortiseError("the call was abandoned"))
            if isinstance(task.value, Acquired) and not (hold := task.value.hold).reason:
                hold.end("released")
                hold.lease.discard(hold.request, None)  # H9

    async def acquire(self, name: str, options: LockOptions, wrap: Callable[[Hold], object]) -> Acquired:
        """Return the hold of a lock, whose handle wrap creates."""
        timeout, tier, started = options.get("timeout"), options.get("tier", "strict"), self.scheduler.now
        fields: Json = {key: options.get(key) for key in ("mode", "permits", "limit", "value")}
        fields.update(ttl_ms=_ms(options.get("ttl")), min_hold_ms=_ms(options.get("min_hold")))
        fields.update(lock_delay_ms=_ms(options.get("lock_delay")), poll=tier == "strict" and timeout != 0)
        fields["provisional"] = bool(fields["min_hold_ms"] or fields["lock_delay_ms"]) or None
        wait_until = math.inf if timeout is None else started + timeout
        until = max(wait_until + 1, self.transport.soon())
        while True:
            request = {**fields, "name": name, "tier": tier}
            if tier == "fast":
                lease: Lease = FastLease(self.scheduler, self.transport, self.leases, options.get("ttl") or 8)
                request["request_id"] = self._rng.randbytes(16).hex()
            else:
                lease = await self._current_session(until)
                request["seq"] = lease.begin(name)
            try:
                token, deadline = await self._acquire(lease, request, wait_until, until)
            except HeldError:
                if self.scheduler.now >= wait_until:
                    raise
            except MortiseError as e:
                # A new session cannot help if the one that this call opened is already rejected.
                renewable = isinstance(lease, Session) and (e.reason == "SESSION_ENDED" or lease.opened < started)
                if isinstance(lease, Session) and renewable and e.reason in SESSION_OVER:
                    lease.retired = True  # H8
                elif e.reason not in _ACQUIRE_OVER or isinstance(e, UnavailableError):  # status 499 is CANCELLED too
                    raise
            else:
                hold = Hold(lease, request, options, token, deadline, wrap)
                grant = hold.grant()
                lease.add(hold)
                shown = token if tier == "strict" else 0  # the token alone releases a fast lock
                self.scheduler.log(logging.DEBUG, "lock %r granted with token %d", name, shown)
                return Acquired(hold, grant)

    async def _current_session(self, until: float) -> Session:
        """Return the session for new acquires, which it opens if necessary."""
        while not self._session or self._session.retired:
            if not self._opening or self._opening.done.is_set:
                self._opening = self.scheduler.spawn(self._open_session())
            opening = self._opening
            await self.scheduler.wait(until, opening.done)
            error = opening.error if opening.done.is_set else UnavailableError("OpenSession timed out")
            if error:
                retry_at = self.scheduler.now + max(getattr(error, "retry_after", 0), 0.1)
                transient = isinstance(error, UnavailableError) or getattr(error, "reason", "") == "OVERLOADED"
                if not (transient and self.transport.connected and retry_at < until):
                    raise error
                await self.scheduler.wait(retry_at)
        return self._session

    async def _open_session(self) -> None:
        ttl = self._config.ttl
        response, sent = await self.transport.call("OpenSession", lambda: {"client": self._name, "ttl_ms": _ms(ttl)})
        self._session = Session(self.scheduler, self.transport, self.leases, ttl, response["session_id"], sent)
        self._session.start()

    async def _acquire(self, lease: Lease, request: Json, wait_until: float, until: float) -> tuple[int, float]:
        """Run one seq or request ID to its end, or return the token and deadline of its grant."""
        scheduler, session = self.scheduler, lease if isinstance(lease, Session) else None
        block = False  # the next attempt waits at the gateway; any other shows at once whether the gateway works (H8)
        pending = True  # the service may have a hold or wait
        token: int | None = None  # of the provisional grant that the next attempt confirms (H7)
        stale_until = math.inf

        def body() -> Json:
            nonlocal block
            wait, block = min(wait_until - scheduler.now, self._config.ttl / 3, 10) if block else 0, False
            fields = {**request, "token": token, "wait_ms": max(math.ceil(wait * 1000), int(request["poll"]))}
            return session.sign(fields) if session else fields

        try:
            while True:
                response, sent = await self.transport.call("Acquire", body, until)
                if session:
                    session.answered(request["seq"], response.get("tag", ""))
                busy = block = response.get("queued", not session and not response["granted"])
                if response["granted"] and request["provisional"] and not token:
                    token = response["token"]
                elif response["granted"]:
                    deadline = lease_end(sent, response["lease_for_ms"])
                    if deadline - scheduler.now > lease.ttl / 3:  # H7
                        return response["token"], deadline
                    stale_until = self.transport.soon(stale_until)
                    if scheduler.now >= stale_until:
                        raise UnavailableError("every grant arrived with too little of its lease left; raise the ttl")
                elif not busy or scheduler.now >= wait_until:
                    pending, holder = response.get("queued", False), response["holder"]
                    by = f" by {holder!r}" if holder else ""
                    raise HeldError(f"lock {request['name']!r} is held{by}", holder, response.get("value", ""))
        except Exception:
            if pending:
                lease.discard(request, None)  # H9
            elif session:
                session.forget(request["seq"])
            raise

    def release(self, hold: Hold) -> None:
        """Start the release of a hold, unless it has ended."""
        if hold.check() and hold.suspended and not hold.continues:
            hold.lose("deadline")
        if not hold.reason:
            hold.end("released")  # H10
            hold.releasing = self.scheduler.spawn(hold.lease.release(hold))
            self.scheduler.log(logging.DEBUG, "lock %r released", hold.name)

    async def released(self, hold: Hold) -> bool:
        """Release a hold, and return whether the service confirmed it. Later calls return False."""
        self.release(hold)
        task, hold.releasing = hold.releasing, None
        if task:
            await self.scheduler.wait(math.inf, task.done)
        if hold.reason != "released":
            raise hold.error(hold.reason)
        return task.result() if task else False

    async def wait(self, flag: Flag, within: float = math.inf) -> None:
        await self.scheduler.wait(self.scheduler.now + within, flag)

    async def resumed(self, hold: Hold, within: float) -> bool:
        """Wait while a hold is suspended, and return whether it is within its lease. Raise if it has ended."""
        until = self.scheduler.now + within
        while hold.check() and not hold.closing:
            if not hold.suspended or self.scheduler.now >= until:
                return not hold.suspended
            await self.scheduler.wait(until, hold.period.over)
        raise hold.error(hold.reason or "closed")

    async def read(self, method: str, query: Json, until: float | None = None) -> Json:
        return (await self.transport.call(method, lambda: query, until))[0]

    async def close(self) -> None:
        """End all grants and waits, and wait for the cleanup. That continues if this operation is abandoned."""
        if not self._closing:
            self.closed = True
            cancellable = [task for task, operation in self._operations.items() if operation.cancellable]
            for task in filter(None, [*cancellable, self._opening]):
                task.cancel(MortiseError("the client is closed"))
            for lease in list(self.leases):
                for hold in lease.holds:
                    hold.close()
                lease.close()
            self._closing = self.scheduler.spawn(self._drain())  # runs after the cancelled tasks
        await self.scheduler.wait(math.inf, self._closing.done)

    async def _drain(self) -> None:
        until = self.transport.soon()
        for task in list(self.scheduler.tasks):
            if not task.daemon and task is not self._closing and task not in self._operations:
                await self.scheduler.wait(until, task.done)
