"""The schedule of renewals, and the leases of the fast tier."""

from __future__ import annotations

import logging
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from .._errors import DeniedError, MortiseError
from .hold import Hold, lease_end
from .scheduler import Flag, Scheduler, Task
from .transport import Gateway, Json, Transport

_RESTART_DELAY = 0.1  # of the renewals, after a fault


@dataclass
class Renewal:
    """A regular renewal or a retry. All its requests go to one gateway."""

    gateway: Gateway
    sent: float
    may_prefer: bool  # the latest regular renewal had no result yet
    retry: bool  # it seeks another gateway than the preferred one
    responded: bool = False


class Lease(ABC):
    """A set of holds that are renewed together (H5).

    A regular renewal makes everything pending. Retries repeat what is still pending, and go round the gateways
    whichever of them the calls prefer. They do not postpone the next regular renewal. Earlier requests stay in flight.
    """

    def __init__(self, scheduler: Scheduler, transport: Transport, leases: dict[Lease, None], ttl: float) -> None:
        self.scheduler, self.transport, self.ttl = scheduler, transport, ttl
        self.holds: dict[Hold, None] = {}
        self.stopped = False
        self.failure: MortiseError | None = None  # since the last renewal: the latest denial, or else error
        self.unlogged_suspensions = self.unlogged_resumptions = 0
        self._interval = min(ttl / 3, 10)
        self._leases = leases  # those of the client that are being renewed
        self._tasks: dict[Task[None], None] = {}
        self._changed = Flag()
        self._pending: dict[str | Hold, None] = {}  # the tags, and the holds to renew by name, that have no result
        self._deadline = math.inf  # no hold that is not pending has an earlier one
        self._next_check = math.inf  # no hold has an earlier warning, suspension or loss
        self._regular = scheduler.now  # start of the latest regular renewal
        self._retry_at = math.inf
        self._pending_since = scheduler.now  # start of the oldest regular renewal whose results are still awaited
        self._postponed = 0  # steps of retries, which the next one makes up for
        self._answered = False  # the latest regular renewal or one of its retries has had a result
        self._latest: dict[Gateway, Renewal] = {}  # since the latest regular renewal
        self._cursor: Gateway | None = None  # the next retries go to the gateways after this one
        self._warned = False  # the log has reported the current outage

    def _spawn(self, coroutine: Coroutine[Any, Any, None], daemon: bool = True) -> None:
        """Start a task that ends with the lease."""
        task = self.scheduler.spawn(coroutine, daemon)
        self._tasks[task], task.on_done = None, self._tasks.pop

    def start(self) -> None:
        if self not in self._leases:
            self._leases[self] = None
            self._keep_running()

    def _keep_running(self, failed: Task[None] | None = None) -> None:
        """Run the renewals until the lease stops, also after a fault such as MemoryError."""
        if not self.stopped:
            self.scheduler.spawn(self._run(_RESTART_DELAY if failed else 0), daemon=True).on_done = self._keep_running

    def add(self, hold: Hold) -> None:
        self.start()
        self.holds[hold] = None
        self._check(hold)
        self._changed.set()

    def remove(self, hold: Hold) -> None:
        del self.holds[hold]
        self._pending.pop(hold, None)

    def must_name(self, hold: Hold) -> bool:
        """Return whether a hold lacks a current tag (H6). Any thread may call this."""
        return hold in self._pending

    def stop(self) -> None:
        """Stop renewing, and lose the remaining holds."""
        self.stopped = True
        self._changed.set()
        self._leases.pop(self, None)
        for hold in list(self.holds):
            hold.lose("closed")
        for task in list(self._tasks):
            task.cancel(MortiseError("the lease has ended"))

    async def _run(self, delay: float) -> None:
        """Signal losses and start renewals. It never waits for the network (H3)."""
        await self.scheduler.wait(self.scheduler.now + delay)
        self._check_holds()
        while not self.stopped:
            now, spacing = self.scheduler.now, self._interval / 3
            if self._next_check <= now:
                self._check_holds()
            retry = self._retry_at if self._pending else math.inf
            regular = min(self._regular + self._interval, max(self._deadline - 0.6 * self.ttl, self._regular + spacing))
            if min(retry, regular) <= now:
                self._start_renewals(regular <= now)
            else:
                self._changed.is_set = False
                await self.scheduler.wait(min(retry, regular, self._next_check), self._changed)

    def _check_holds(self) -> None:
        """End the holds whose time has run out, and check the others."""
        self._deadline = self._next_check = math.inf
        late = False
        for hold in list(self.holds):
            if hold.check():
                self._check(hold)
                hold.report_if_abandoned()
                late |= hold.suspect
        self._warned = late
        if self.unlogged_suspensions:
            self.scheduler.log(logging.WARNING, "locks suspended: %d", self.unlogged_suspensions)
        if self.unlogged_resumptions:
            self.scheduler.log(logging.INFO, "locks resumed: %d", self.unlogged_resumptions)
        self.unlogged_suspensions = self.unlogged_resumptions = 0

    def _check(self, hold: Hold) -> None:
        """Warn if a hold has less than half a TTL, and make the timers cover it."""
        warning = hold.deadline - self.ttl / 2
        warned, hold.suspect = hold.suspect, warning <= self.scheduler.now
        if hold.suspect and not warned:
            hold.notify(hold.options.get("on_suspect"), hold.grant)
        if hold.suspect and not self._warned:
            self.scheduler.log(logging.WARNING, "renewals are late: %s", self.failure or "no response")
            self._warned = True
        if hold.deadline < self._deadline and not self._is_pending(hold):
            self._deadline = hold.deadline
        end = hold.suspension_end if hold.suspended else hold.deadline
        self._next_check = min(self._next_check, end if hold.suspect else warning, hold.limit)

    def _is_pending(self, hold: Hold) -> bool:
        return hold in self._pending

    def _affected(self) -> list[Hold]:
        """Return the holds that must be named (H6)."""
        return []

    def _start_renewals(self, regular: bool) -> None:
        """Retry what is pending, and then start a regular renewal if one is due."""
        now, step = self.scheduler.now, self._interval / 3
        self._retry_at = now + step
        late_at = self._pending_since + step + self.transport.common_latency()
        preferred = self.transport.choose(None)  # the lease began with a response, and addresses are kept
        alternatives: list[Gateway] = []
        late = False
        if not self._pending:
            self._pending_since, self._postponed, self._cursor = now, 0, preferred
        elif now < late_at and self._awaits(preferred) and not self._affected():
            # A retry would only add to the load that is the likely cause.
            self._retry_at = min(self._retry_at, late_at)
            if late_at - now > step / 2:
                self._postponed += 1
        else:
            for renewal in self._latest.values():
                self.transport.report_late(renewal.gateway, renewal.sent)
            alternatives = self.transport.alternatives(self._cursor, 1 + self._postponed)
            late, self._postponed, self._cursor = True, 0, alternatives[-1] if alternatives else preferred
        if regular:
            self._latest = {}
        for gateway in alternatives:
            self._start_renewal(gateway, retry=True)
        if regular:
            self._regular, self._deadline, self._answered = self.scheduler.now, math.inf, False
            self._begin_regular()
        # An only gateway may be a load balancer, where another connection reaches another gateway.
        if late and not alternatives:
            self._start_renewal(preferred, retry=True)
        elif not self._awaits(preferred):
            self._start_renewal(preferred, retry=False)

    def _awaits(self, gateway: Gateway) -> bool:
        return gateway in self._latest and not self._latest[gateway].responded

    def _start_renewal(self, gateway: Gateway, retry: bool) -> None:
        if self._pending and not self.stopped:
            self._latest[gateway] = Renewal(gateway, self.scheduler.now, may_prefer=not self._answered, retry=retry)
            self._renew(self._latest[gateway])

    async def _run_request(self, request: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run one request of a renewal. The request raises MortiseError unless all that it lists has a result."""
        try:
            await request()
        except MortiseError as e:
            if isinstance(e, DeniedError) or not isinstance(self.failure, DeniedError):  # H14
                self.failure = e
        else:
            self.failure = None
        self._check_holds()
        self._changed.set()

    async def _attempt(self, renewal: Renewal, method: str, fields: Json) -> tuple[Json, float]:
        """Send a request of a renewal, and return the response and the time before the send."""
        attempt = self.transport.send(renewal.gateway, method, fields, min(self.ttl, 30), Flag())
        try:
            return await self.transport.response(attempt), attempt.sent
        finally:
            renewal.responded = True

    def _observe(self, renewal: Renewal, complete: bool) -> None:
        """Record that a response has results. If it has all, only the latest regular renewal can still be late."""
        self.transport.observe_renewal(renewal.sent, renewal.retry)
        if complete:
            self._pending_since = self._regular

    def _settle(self, renewal: Renewal, results: Iterable[str | Hold]) -> None:
        """Record that some tags or holds have a result. The gateway that gives the first one becomes preferred."""
        settled = [key for key in results if key in self._pending]
        for key in settled:
            del self._pending[key]
        if settled and renewal.may_prefer and not self._answered:
            self._answered = True
            self.transport.prefer(renewal.gateway)

    @abstractmethod
    def _begin_regular(self) -> None:
        """Make everything pending that a regular renewal covers."""

    @abstractmethod
    def _renew(self, renewal: Renewal) -> None:
        """Start the requests for what is pending."""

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

    def _begin_regular(self) -> None:
        self._pending = dict.fromkeys(self.holds)

    def _renew(self, renewal: Renewal) -> None:
        for hold in self.holds:  # at most one
            self._spawn(self._run_request(partial(self._extend, renewal, hold)))

    async def _extend(self, renewal: Renewal, hold: Hold) -> None:
        body = {"name": hold.name, "token": hold.token, "ttl_ms": round(self.ttl * 1000)}
        try:
            response, sent = await self._attempt(renewal, "Extend", body)
        except MortiseError as e:
            if e.reason not in ("TOKEN_NOT_CURRENT", "STRICT_ONLY"):
                raise
            hold.lose("expired")
            return
        self._observe(renewal, complete=True)
        hold.extend(lease_end(sent, response["lease_for_ms"]), sent)
        if sent >= self._regular:
            self._settle(renewal, [hold])

    async def _release(self, request: Json, token: int | None, until: float | None = None) -> bool:
        self.stop()
        with suppress(MortiseError):
            token = token or (await self.transport.call("Acquire", lambda: request))[0].get("token")
            if token:
                body = {"name": request["name"], "token": token, "tier": "fast"}
                await self.transport.call("Release", lambda: body, until)
                return True
        return False

    async def release(self, hold: Hold) -> bool:
        return await self._release(hold.request, hold.token, self.transport.soon(hold.deadline))

    def discard(self, request: Json, token: int | None, delay: float = 0) -> None:
        self.scheduler.spawn(self._release(request, token))

    def close(self) -> None:
        for hold in list(self.holds):
            if not hold.scoped:
                hold.lose("closed")
