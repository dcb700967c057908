"""Renewal of leases, and cleanup of the acquires that have ended."""

from __future__ import annotations

import hashlib
import json
import logging
import math
from abc import ABC, abstractmethod
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from .._errors import DeniedError, InvalidError, LostError, MortiseError, UnavailableError
from .._options import LockOptions
from .scheduler import Callback, Flag, Scheduler, Task
from .transport import Attempt, Gateway, Json, Transport

SESSION_OVER = ("SESSION_ENDED", "SESSION_INVALID", "SESSION_FOREIGN")
_MAX_NAMED_BYTES = 1_000_000  # per session, so that one KeepAlive can name all its holds (H5)


def lease_end(sent: float, lease_for_ms: int) -> float:
    """Return the deadline that the response to a request sent at the given time establishes (H2)."""
    return sent + 0.97 * lease_for_ms / 1000 - 0.025


class Hold:
    """The state of a grant. Any thread may call remaining and error."""

    def __init__(self, lease: Lease, request: Json, options: LockOptions, token: int, deadline: float) -> None:
        self.lease, self.request, self.options, self.token, self.deadline = lease, request, options, token, deadline
        self.name: str = request["name"]
        self.digest = int.from_bytes(hashlib.sha256(f"{token} {self.name}".encode()).digest()[:6], "big")
        self.limit = lease.scheduler.now + (options.get("max_hold") or math.inf)
        self.grant: Any = None  # the application's handle
        self.suspect = False
        self.ended = Flag()
        self.releasing: Task[bool] | None = None
        self.reason = ""  # why it ended
        self._detail = ""
        self._lapsed = False

    def remaining(self, now: float) -> float:
        left = min(self.deadline, self.limit) - now  # H3
        if left <= 0:
            self._lapsed = True  # H4, also against a renewal that another thread is applying
        return 0 if self._lapsed or self.reason else left

    def _lapse(self) -> tuple[str, str]:
        """Return the reason and detail for a hold whose time has run out."""
        if self.limit <= self.deadline:
            return "max_hold", ""
        failure = self.lease.failure
        return "denied" if isinstance(failure, DeniedError) else "deadline", f" (last renewal: {failure})" * bool(
            failure
        )

    def error(self, reason: str = "") -> LostError:
        reason, detail = (reason or self.reason, self._detail) if reason or self.reason else self._lapse()
        return LostError(f"lock {self.name!r} is no longer held: {reason}{detail}", reason)

    def check(self) -> bool:
        """Lose the hold if its time has run out, and return whether it is valid."""
        if not self.remaining(self.lease.scheduler.now):
            self.lose(*self._lapse())
        return not self.reason

    def extend(self, deadline: float) -> None:
        if self.check():
            self.deadline = max(self.deadline, deadline)

    def end(self, reason: str) -> None:
        self.reason = reason
        del self.lease.holds[self]
        self.ended.set()

    def lose(self, reason: str, detail: str = "") -> None:
        if self.reason:
            return
        self._detail = detail
        self.end(reason)
        if on_lost := self.options.get("on_lost"):
            self.lease.scheduler.effects.append(Callback(on_lost, self.error()))
        if reason != "closed":
            self.lease.scheduler.log(logging.WARNING, "%s", self.error())
            self.lease.discard(self.request, self.token, self.options.get("lock_delay") or 0)


class Lease(ABC):
    """A set of holds that one call renews."""

    def __init__(self, scheduler: Scheduler, transport: Transport, leases: dict[Lease, None], ttl: float) -> None:
        self.scheduler, self.transport, self.ttl = scheduler, transport, ttl
        self.holds: dict[Hold, None] = {}
        self.stopped = False
        self.failure: MortiseError | None = None  # since the last renewal: the latest denial, or else error
        self.interval = min(ttl / 3, 10)
        self._leases = leases  # those of the client that are being renewed
        self._tasks: dict[Task[None], None] = {}
        self._changed = Flag()
        self._deadline = self._next_check = math.inf  # no hold has an earlier deadline; or warning
        self._attempted = scheduler.now  # start of the latest renewal
        self._latest: Attempt | None = None  # its request
        self._confirmed = True  # it has succeeded for all holds
        self._warned = False  # the log has reported the current outage

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Start a task that ends with the lease."""
        task = self.scheduler.spawn(coroutine)
        self._tasks[task], task.on_done = None, self._tasks.pop

    def start(self) -> None:
        if self not in self._leases:
            self._leases[self] = None
            self._spawn(self._run())

    def add(self, hold: Hold) -> None:
        self.start()
        self.holds[hold] = None
        self._deadline = min(self._deadline, hold.deadline)
        self._next_check = min(self._next_check, hold.deadline - self.ttl / 2)
        self._changed.set()
        if hold.limit < math.inf:
            self._spawn(self._limit(hold))

    async def _limit(self, hold: Hold) -> None:
        await self.scheduler.wait(hold.limit, hold.ended)
        hold.check()

    def stop(self, reason: str) -> None:
        """Stop renewing, and lose the remaining holds."""
        self.stopped = True
        self._leases.pop(self, None)
        for hold in list(self.holds):
            hold.lose(reason)
        for task in list(self._tasks):
            task.cancel(MortiseError("the lease has ended"))

    async def _run(self) -> None:
        """Signal losses and start renewals. It never waits for the network (H3)."""
        while True:
            now = self.scheduler.now
            if self._next_check <= now:
                self._check_holds()
            regular = min(self._attempted + self.interval, self._deadline - 0.6 * self.ttl)
            due = max(regular if self._confirmed else -math.inf, self._attempted + self.interval / 3)
            if due <= now:  # H5: earlier renewals stay in flight
                self._spawn(self._run_renewal(now, retry=not self._confirmed))
                self._attempted, self._confirmed = now, False
            else:
                self._changed.is_set = False
                await self.scheduler.wait(min(due, self._next_check), self._changed)

    def _check_holds(self) -> None:
        """End the holds whose time has run out, and warn about those with less than half a TTL."""
        self._deadline = self._next_check = math.inf
        late = False
        for hold in list(self.holds):
            if not hold.check():
                continue
            warning = hold.deadline - self.ttl / 2
            warned, hold.suspect = hold.suspect, warning <= self.scheduler.now
            if hold.suspect and not warned and (on_suspect := hold.options.get("on_suspect")):
                self.scheduler.effects.append(Callback(on_suspect, hold.grant))
            late |= hold.suspect
            self._deadline = min(self._deadline, hold.deadline)
            self._next_check = min(self._next_check, hold.deadline if hold.suspect else warning)
        if late and not self._warned:
            self.scheduler.log(logging.WARNING, "renewals are late: %s", self.failure or "no response")
        self._warned = late

    async def _run_renewal(self, started: float, retry: bool) -> None:
        try:
            gateway = self.transport.choose(self._latest if retry else None)
            await self._renew(gateway, retry)
        except MortiseError as e:
            if isinstance(e, DeniedError) or not isinstance(self.failure, DeniedError):  # H14
                self.failure = e
        else:
            self.failure = None
            if started == self._attempted:
                self._confirmed = True
                if retry:
                    self.transport.prefer(gateway)
        self._check_holds()
        self._changed.set()

    async def _attempt(self, gateway: Gateway, method: str, fields: Json, first: bool = True) -> tuple[Json, float]:
        """Send the first or a further request of a renewal, and return the response and its deadline."""
        attempt = self.transport.send(gateway, method, fields, min(self.ttl, 30), Flag())
        if first:
            self._latest = attempt
        response = await self.transport.response(attempt)
        return response, lease_end(attempt.sent, response["lease_for_ms"])

    def sign(self, fields: Json) -> Json:
        """Return a request body with the fields that identify the lease."""
        return fields

    @abstractmethod
    async def _renew(self, gateway: Gateway, retry: bool) -> None:
        """Renew at one gateway, and raise MortiseError if another should be tried. retry is set if one has been."""

    @abstractmethod
    async def release(self, hold: Hold) -> bool:
        """Release a hold that has just ended, and return whether the service confirmed that."""

    @abstractmethod
    def discard(self, request: Json, token: int | None, delay: float = 0) -> None:
        """End an acquire in the background, after a delay (H8). token is None unless the application has seen it."""

    @abstractmethod
    def close(self) -> None:
        """Stop the lease, and free its locks in the background."""


class Session(Lease):
    """A unary session. It closes itself after one TTL without use."""

    def __init__(
        self, scheduler: Scheduler, transport: Transport, leases: dict[Lease, None], ttl: float, id: str, sent: float
    ) -> None:
        super().__init__(scheduler, transport, leases, ttl)
        self.opened = self._attempted = sent
        self.retired = False  # it takes no new acquires (H10)
        self._id = id
        self._used = self._root_renewed = scheduler.now
        self._requests: dict[str, int] = {}  # by request ID: the bytes that its hold takes in a KeepAlive
        self._named_bytes = 0  # their sum
        self._discarded: set[str] = set()  # the requests of which only the cleanup remains

    @property
    def stalled(self) -> bool:
        """Whether the root shard, which every acquire needs, has missed a renewal (H10)."""
        return self.scheduler.now - self._root_renewed > 2 * self.interval

    def admit(self, request: Json) -> bool:
        """Add an acquire if the session can take it."""
        size = min(len(json.dumps(request["name"])) + 40, _MAX_NAMED_BYTES)  # the gateway rejects a longer name
        if self.retired or self.stalled or self._named_bytes + size > _MAX_NAMED_BYTES:
            return False
        self._requests[request["request_id"]], self._used = size, self.scheduler.now
        self._named_bytes += size
        return True

    def sign(self, fields: Json) -> Json:
        return {**fields, "session_id": self._id}

    def forget(self, request: Json) -> None:
        """Record that the service has no hold or wait for an acquire."""
        self._named_bytes -= self._requests.pop(request["request_id"], 0)
        self._discarded.discard(request["request_id"])

    async def _renew(self, gateway: Gateway, retry: bool) -> None:
        if len(self._requests) > len(self._discarded):
            self._used = self.scheduler.now
        elif self.retired or self.scheduler.now - self._used > self.ttl:
            return self.close()
        try:
            if not await self._keep_alive(gateway, by_name=retry, first=True) and not retry:
                await self._keep_alive(gateway, by_name=True, first=False)
        except MortiseError as e:
            if e.reason not in SESSION_OVER:
                raise
            self.stop("expired")

    async def _keep_alive(self, gateway: Gateway, by_name: bool, first: bool) -> bool:
        """Send one KeepAlive (H5), and return whether the session's holds are exactly the client's."""
        holds = list(self.holds)
        body = {"holds": [{"name": h.name, "token": h.token} for h in holds], "find_orphans": True} if by_name else {}
        response, deadline = await self._attempt(gateway, "KeepAlive", self.sign(body), first)
        matches = response["checksum"] == sum(hold.digest for hold in holds) % 2**48
        states = ["held"] * len(holds) if matches else [hold["state"] for hold in response.get("holds", [])]
        reasons = {(lost["name"], lost["token"]): lost["reason"] for lost in response["lost"]}
        self._id = response.get("session_id", self._id)
        for hold, state in zip(holds, states, strict=False):
            if state == "held":
                hold.extend(deadline)
            elif state == "lost":
                hold.lose(reasons.get((hold.name, hold.token), "expired"))
        for orphan in response.get("orphans", []):
            if orphan["request_id"] not in self._requests:  # H8
                self.discard(orphan, None)
        if response.get("root_unavailable"):
            raise UnavailableError("the gateway did not reach the session's root shard")
        self._root_renewed = self.scheduler.now
        if "unknown" in states or not (response["renewed"] or reasons or response["lost_unnamed"] or "lost" in states):
            raise UnavailableError("the gateway did not reach all shards of the session")
        return bool(matches)

    async def _end(self, request: Json, token: int | None, until: float) -> None:
        body = {"name": request["name"], "request_id": request["request_id"], "token": token}
        await self.transport.call("Release" if token else "Cancel", lambda: self.sign(body), until)

    async def release(self, hold: Hold) -> bool:
        try:
            await self._end(hold.request, hold.token, self.transport.soon(hold.deadline))
        except MortiseError as e:
            self.discard(hold.request, hold.token)
            leased = self.scheduler.now < hold.deadline and not self.stopped
            if leased and e.reason in ("TOKEN_NOT_CURRENT", "SESSION_ENDED"):
                raise hold.error("forced") from e  # only another party can end a hold within its lease
            return False
        self.forget(hold.request)
        return True

    def discard(self, request: Json, token: int | None, delay: float = 0) -> None:
        if not self.stopped:
            self._requests.setdefault(request["request_id"], 0)
            self._spawn(self._discard(request, token, delay))

    async def _discard(self, request: Json, token: int | None, delay: float) -> None:
        await self.scheduler.wait(self.scheduler.now + delay)
        self._discarded.add(request["request_id"])
        while True:
            try:
                await self._end(request, token, self.scheduler.now + self.ttl)
                break
            except MortiseError as e:
                self.retired |= e.reason in SESSION_OVER
                if isinstance(e, InvalidError) or e.reason in (*SESSION_OVER, "TOKEN_NOT_CURRENT", "ACCESS_DENIED"):
                    break
            await self.scheduler.wait(self.scheduler.now + self.ttl / 10)
        self.forget(request)

    def close(self) -> None:
        self.stop("closed")  # H9
        self.scheduler.spawn(self.transport.call("CloseSession", lambda: self.sign({})))  # or else the session expires


class FastLease(Lease):
    """The lease of one acquire in the fast tier. Its cleanup is best effort, because nothing else renews the hold."""

    async def _renew(self, gateway: Gateway, retry: bool) -> None:
        for hold in list(self.holds):  # at most one
            body = {"name": hold.name, "token": hold.token, "ttl_ms": round(self.ttl * 1000)}
            try:
                hold.extend((await self._attempt(gateway, "Extend", body))[1])
            except MortiseError as e:
                if e.reason not in ("TOKEN_NOT_CURRENT", "STRICT_ONLY"):
                    raise
                hold.lose("expired")

    async def _release(self, request: Json, token: int | None, until: float | None = None) -> bool:
        self.stop("closed")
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
        for hold in self.holds:
            self.discard(hold.request, hold.token)
        self.stop("closed")  # H9
