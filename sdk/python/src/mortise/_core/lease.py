"""The timers of holds that are renewed together, and the leases of the fast tier."""

import logging
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from .._errors import DeniedError, MortiseError, QuotaError
from .call import Call
from .failover import Gateway
from .hold import Hold, lease_end
from .renewal import Item, Renewer, Requests
from .scheduler import Flag, Priority, Scheduler, Task
from .transport import Attempt, Json, Transport
from .window import Work

_RESTART_DELAY = 0.1  # of the renewals, after a fault
_CLEANUP_PATIENCE = 2  # with a backend that fails (H20)
_CAPACITY = 1_000_000_000  # for the load of a client's holds (H22)

# Awaits and applies the response to a renewal. It raises MortiseError unless all items have a result.
_Handler = Callable[[Attempt], Coroutine[Any, Any, None]]


class Leases:
    """The leases of a client that are being renewed. Each fast lock has one, so no call may iterate over them."""

    def __init__(self) -> None:
        self.running: dict[Lease, None] = {}
        self.holds_by_name: dict[str, dict[Hold, None]] = {}
        self.load = 0
        self.draining = Flag()  # the application waits for the cleanup, so no cancel is postponed (H9)

    def check_capacity(self, lease: Lease) -> None:
        """Raise unless the client can renew another hold of the lease."""
        if self.load + lease.load_per_hold > _CAPACITY:
            raise QuotaError(
                "the client cannot renew more fast locks: its limit is 250 per second of their TTL, "
                "and at most 7,500; raise the TTL, or use strict locks",
                "LIMIT_REACHED",
            )

    def __iter__(self) -> Iterator[Lease]:
        return iter(list(self.running))


class Lease(ABC):
    """A set of holds that are renewed together (H5)."""

    priority = Priority.HOLD  # of its renewals

    def __init__(self, scheduler: Scheduler, transport: Transport, leases: Leases, ttl: float) -> None:
        self.scheduler, self.transport, self.ttl = scheduler, transport, ttl
        self.holds: dict[Hold, None] = {}
        self.stopped = False
        self.failure: MortiseError | None = None  # since the last renewal: the latest denial, or else error
        self.unlogged_suspensions = self.unlogged_resumptions = 0
        self._renewer = Renewer(self)
        self._leases = leases
        self._tasks: dict[Task[None], None] = {}
        self._changed = Flag()
        self._next_check = math.inf  # no hold has an earlier warning, suspension or expiry
        self._warned = False  # the log has reported the current outage

    @property
    def load_per_hold(self) -> int:
        return 0

    def _spawn(
        self, coroutine: Coroutine[Any, Any, None], daemon: bool = True, priority: Priority = Priority.CALL
    ) -> None:
        """Start a task that ends with the lease."""
        task = self.scheduler.spawn(coroutine, daemon, priority)
        self._tasks[task], task.on_done = None, self._tasks.pop

    def start(self) -> None:
        if self not in self._leases.running:
            self._leases.running[self] = None
            self._keep_running()

    def _keep_running(self, failed: Task[None] | None = None) -> None:
        """Run the renewals until the lease stops, also after a fault such as MemoryError."""
        if not self.stopped:
            run = self._run(_RESTART_DELAY if failed else 0)
            self.scheduler.spawn(run, daemon=True, priority=self.priority).on_done = self._keep_running

    def add(self, hold: Hold) -> None:
        self.start()
        self.holds[hold] = None
        self._leases.load += self.load_per_hold
        self._leases.holds_by_name.setdefault(hold.name, {})[hold] = None
        timers = self._next_check, self._renewer.renew_by
        self._check(hold)
        if timers != (self._next_check, self._renewer.renew_by):
            self._changed.set()
        if hold.limit < math.inf:
            self._spawn(self._enforce_limit(hold), priority=Priority.HOLD)

    async def _enforce_limit(self, hold: Hold) -> None:
        """End a hold at its maximum. That time differs for each hold, so _check_holds would take quadratic time."""
        while hold.check():
            await self.scheduler.wait(hold.limit, hold.ended)

    def remove(self, hold: Hold) -> None:
        by_name = self._leases.holds_by_name
        del self.holds[hold], by_name[hold.name][hold]
        self._leases.load -= self.load_per_hold
        if not by_name[hold.name]:
            del by_name[hold.name]
        self._renewer.missing.pop(hold, None)

    def must_name(self, hold: Hold) -> bool:
        """Return whether a hold lacks a current tag (H6). Any thread may call this."""
        return hold in self._renewer.missing

    def stop(self) -> None:
        """Stop renewing, and lose the remaining holds."""
        self.stopped = True
        self._changed.set()
        self._leases.running.pop(self, None)
        for hold in list(self.holds):
            hold.lose("closed")
        for task in list(self._tasks):
            task.cancel(MortiseError("the lease has ended"))

    async def _run(self, delay: float) -> None:
        """Signal losses and start renewals. It never waits for the network (H3)."""
        await self.scheduler.wait(self.scheduler.now + delay)
        self._check_holds()
        while not self.stopped:
            self._changed.is_set = False
            if self._next_check <= self.scheduler.now:
                self._check_holds()
            await self.scheduler.wait(min(self._renewer.tick(), self._next_check), self._changed)

    def _check_holds(self) -> None:
        """End the holds whose time has run out, and check the others."""
        self._renewer.renew_by = self._next_check = math.inf
        late = False
        for hold in list(self.holds):
            if hold.check():
                self._check(hold)
                hold.check_dropped()
                late |= hold.suspect
        self._warned = late
        if self.unlogged_suspensions:
            self.scheduler.log(logging.WARNING, "locks suspended: %d", self.unlogged_suspensions)
        if self.unlogged_resumptions:
            self.scheduler.log(logging.INFO, "locks resumed: %d", self.unlogged_resumptions)
        self.unlogged_suspensions = self.unlogged_resumptions = 0

    def _check(self, hold: Hold) -> None:
        """Warn if a hold has at most a quarter of the TTL left, and make the timers cover it."""
        warning = hold.deadline - self.ttl / 4
        warned, hold.suspect = hold.suspect, warning <= self.scheduler.now
        if hold.suspect and not warned:
            hold.trace.suspect()
            hold.notify(hold.options.get("on_suspect"), hold.grant_for_callback)
        if hold.suspect and not self._warned:
            self.scheduler.log(logging.WARNING, "renewals are late: %s", self.failure or "no response")
            self._warned = True
        if not hold.suspended and self.item_of(hold) not in self._renewer.missing:
            self._renewer.renew_by = min(self._renewer.renew_by, hold.deadline - 0.6 * self.ttl)
        end = hold.suspension_end if hold.suspended else hold.deadline
        self._next_check = min(self._next_check, end if hold.suspect else warning)

    def _request(self, gateway: Gateway, method: str, fields: Json, handle: _Handler) -> Attempt:
        """Send one request of a renewal."""
        attempt = self.transport.send(gateway, method, fields, Flag())
        self._spawn(self._run_request(attempt, handle), priority=self.priority)
        return attempt

    async def _run_request(self, attempt: Attempt, handle: _Handler) -> None:
        try:
            await handle(attempt)
        except MortiseError as e:
            if isinstance(e, DeniedError) or not isinstance(self.failure, DeniedError):  # H14
                self.failure = e
        else:
            self.failure = None
        finally:
            self._renewer.on_end(attempt)
        self._check_holds()
        self._changed.set()

    @abstractmethod
    def item_of(self, hold: Hold) -> Item:
        """Return the item whose result renews a hold."""

    @abstractmethod
    def begin_round(self) -> Sequence[Item]:
        """Return the items of a new round."""

    @abstractmethod
    def send(self, gateway: Gateway, items: Sequence[Item]) -> Requests:
        """Start the requests that renew the items."""

    @abstractmethod
    async def release(self, hold: Hold) -> bool:
        """Release a hold that has just ended, and return whether the service confirmed that."""

    @abstractmethod
    def discard(self, request: Json, token: int | None, delay: float = 0) -> None:
        """End an acquire in the background, after a delay (H9). token is None unless the application has seen it."""

    @abstractmethod
    def close(self) -> None:
        """Free the locks in the background, except those that running work may use. Stop once none remains."""


class FastLease(Lease):
    """The lease of one acquire in the fast tier. Its cleanup is best effort, because nothing else renews the hold."""

    @property
    def load_per_hold(self) -> int:
        return 4 * _CAPACITY // round(min(self.ttl, 30) * 1000)

    def item_of(self, hold: Hold) -> Item:
        return hold

    def begin_round(self) -> Sequence[Item]:
        return list(self.holds)

    def send(self, gateway: Gateway, items: Sequence[Item]) -> Requests:
        (hold,) = self.holds
        body = {"name": hold.name, "token": hold.token, "ttl_ms": round(self.ttl * 1000)}
        return {self._request(gateway, "Extend", body, partial(self._extend, hold)): items}

    async def _extend(self, hold: Hold, attempt: Attempt) -> None:
        try:
            response = await self.transport.response(attempt)
        except MortiseError as e:
            if e.reason not in ("TOKEN_NOT_CURRENT", "STRICT_ONLY"):
                raise
            hold.lose("strict_only" if e.reason == "STRICT_ONLY" else "expired")
            return
        self._renewer.settle(hold, attempt)
        hold.extend(lease_end(attempt.sent, response["lease_for_ms"]), attempt.sent)

    def _release_call(self, body: Callable[[], Json], patience: float) -> Call:
        return Call(self.transport, "Release", body, Work.STARTED, backend_patience=patience)

    async def release(self, hold: Hold) -> bool:
        attempts = 0

        def body() -> Json:
            nonlocal attempts
            attempts += 1
            return {"name": hold.name, "token": hold.token, "tier": "fast"}

        self.stop()
        try:
            await self._release_call(body, 0).run(self.transport.soon(hold.deadline))
        except MortiseError as e:
            if e.reason == "FAST_BACKEND":
                self.discard(hold.request, hold.token)
            elif e.reason == "TOKEN_NOT_CURRENT" and attempts == 1:  # H21
                raise hold.error("expired") from e
            return False
        return True

    def discard(self, request: Json, token: int | None, delay: float = 0) -> None:
        self.scheduler.spawn(self._clean_up(request))

    async def _clean_up(self, request: Json) -> None:
        self.stop()
        body = {"name": request["name"], "token": request["token"], "tier": "fast"}
        with suppress(MortiseError):
            await self._release_call(lambda: body, _CLEANUP_PATIENCE).run()

    def close(self) -> None:
        for hold in list(self.holds):
            if not hold.scoped:
                hold.lose("closed")
