"""Renewal of leases, and cleanup of the acquires that have ended."""

from __future__ import annotations

import math
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from . import _clock
from ._errors import InvalidError, MortiseError, UnavailableError
from ._grant import Grant
from ._transport import Json, Transport

MAX_REQUESTS = 50  # per session, so that one KeepAlive can name all its holds (H5)
_MAX_SLEEP = 0.1  # timers stop during suspend, so the scheduler reads the clock at least this often


def _start_thread(target: Callable[..., object], *args: Any) -> None:
    threading.Thread(target=target, args=args, name="mortise", daemon=True).start()


class Scheduler:
    """Signals losses and starts renewals, on a thread that does no I/O (H3). lock guards all leases and grants."""

    def __init__(self) -> None:
        self.lock = threading.Condition(threading.RLock())
        self.leases: set[Lease] = set()
        self._running = False
        self._deferred: list[tuple[Callable[..., object], tuple[Any, ...]]] = []

    def spawn(self, target: Callable[..., object], *args: Any) -> None:
        """Call target on a new thread. At the process's thread limit, the scheduler retries the start."""
        try:
            _start_thread(target, *args)
        except RuntimeError:
            with self.lock:
                self._deferred.append((target, args))

    def add(self, lease: Lease) -> None:
        """Schedule a lease that is new or has a new grant."""
        with self.lock:
            self.leases.add(lease)
            self.lock.notify()
            if not self._running:
                _start_thread(self._run)
                self._running = True

    def _run(self) -> None:
        with self.lock:
            while self.leases or self._deferred:
                deferred, self._deferred = self._deferred, []
                for target, args in deferred:
                    self.spawn(target, *args)
                wake = min((lease.tick() for lease in list(self.leases)), default=math.inf)
                self.lock.wait(min(wake - _clock.now(), _MAX_SLEEP))
            self._running = False


class Lease(ABC):
    """A set of grants that one call renews."""

    def __init__(self, scheduler: Scheduler, transport: Transport, ttl: float) -> None:
        self.scheduler, self.transport, self.ttl = scheduler, transport, ttl
        self.grants: set[Grant] = set()
        self.stopped = threading.Event()
        self.failure: MortiseError | None = None  # of the latest renewal attempt
        self._attempted = _clock.now()  # start of the latest renewal
        self._confirmed = True  # that renewal has succeeded for all grants
        self._gateway = transport.preferred

    def tick(self) -> float:
        """End expired grants, start a renewal if one is due, and return the time of the next such event."""
        deadline = min((g._deadline for g in list(self.grants) if g.valid), default=math.inf)
        interval = min(self.ttl / 3, 10)
        due = min(self._attempted + interval, deadline - 0.6 * self.ttl) if self._confirmed else 0
        due = max(due, self._attempted + interval / 3)
        if due > _clock.now():
            return min(due, deadline)
        if not self._confirmed:  # H5: earlier renewals stay in flight
            self._gateway += 1
        self._attempted, self._confirmed = _clock.now(), False
        try:
            _start_thread(self._run_renewal, self._attempted, self._gateway, list(self.grants))
        except RuntimeError as e:  # the thread limit; the next renewal replaces this one
            self.failure = UnavailableError(str(e))
        return min(self._attempted + interval / 3, deadline)

    def _run_renewal(self, started: float, gateway: int, grants: list[Grant]) -> None:
        try:
            self._renew(gateway, grants)
        except MortiseError as e:
            self.failure = e
            return
        with self.scheduler.lock:
            self.failure = None
            self._confirmed |= started == self._attempted

    def stop(self, reason: str) -> None:
        """Stop renewing, and lose the remaining grants."""
        with self.scheduler.lock:
            self.stopped.set()
            self.scheduler.leases.discard(self)
            for grant in list(self.grants):
                grant._lose(reason)

    def sign(self, fields: Json) -> Json:
        """Return a request body with the fields that identify the lease."""
        return fields

    def forget(self, request: Json) -> None:
        """Record that the service has no hold or wait for an acquire."""

    @abstractmethod
    def _renew(self, gateway: int, grants: list[Grant]) -> None:
        """Send one renewal. Raise MortiseError if it leaves the state of a grant unknown."""

    @abstractmethod
    def release(self, grant: Grant) -> bool:
        """Implement Grant.release for a grant that has just ended."""

    @abstractmethod
    def discard(self, request: Json, token: int | None, delay: float = 0) -> None:
        """End an acquire after a delay (H8). token is None unless the application has seen the grant."""

    @abstractmethod
    def close(self, grants: list[Grant], until: float) -> None:
        """Free the locks of a stopped lease, if that is possible up to the given time."""


class Session(Lease):
    """A unary session. It closes itself after one TTL without use."""

    def __init__(self, scheduler: Scheduler, transport: Transport, ttl: float, client: str, until: float) -> None:
        response, sent = transport.call("OpenSession", lambda: {"client": client, "ttl_ms": round(ttl * 1000)}, until)
        super().__init__(scheduler, transport, ttl)
        self._id: str = response["session_id"]
        self._attempted = self._used = sent
        self._requests: dict[str, bool] = {}  # by request ID; false if only its cleanup remains
        self.retired = False  # it takes no new acquires (H10)

    def admit(self, request: Json) -> bool:
        """Add an acquire if the session can take it. The caller holds the scheduler's lock."""
        if self.retired or len(self._requests) >= MAX_REQUESTS:
            return False
        self._requests[request["request_id"]], self._used = True, _clock.now()
        return True

    def sign(self, fields: Json) -> Json:
        return {**fields, "session_id": self._id}

    def forget(self, request: Json) -> None:
        with self.scheduler.lock:
            self._requests.pop(request["request_id"], None)

    def _renew(self, gateway: int, grants: list[Grant]) -> None:
        with self.scheduler.lock:
            if any(self._requests.values()):
                self._used = _clock.now()
            elif self.retired or _clock.now() - self._used > self.ttl:
                self.stop("closed")
        if self.stopped.is_set():
            return self.close([], _clock.now() + self.ttl)
        body = self.sign({"holds": [{"name": g.name, "token": g.token} for g in grants]})
        try:
            response, sent = self.transport.attempt(gateway, "KeepAlive", body, min(self.ttl, 30))
        except MortiseError as e:
            if e.reason not in ("SESSION_ENDED", "SESSION_INVALID", "SESSION_FOREIGN"):
                raise
            return self.stop("expired")
        self._id = response.get("session_id", self._id)
        holds = response.get("holds", [])
        reasons = {(lost["name"], lost["token"]): lost["reason"] for lost in response["lost"]}
        for grant, hold in zip(grants, holds):
            if hold["state"] == "held":  # H5
                grant._extend(_clock.lease_end(sent, response["lease_for_ms"]))
            elif hold["state"] == "lost":
                grant._lose(reasons.get((grant.name, grant.token), "expired"))
        if any(hold["state"] == "unknown" for hold in holds):
            raise UnavailableError("the gateway did not reach the shards of all locks")

    def _end(self, request: Json, token: int | None, until: float) -> None:
        body = {"name": request["name"], "request_id": request["request_id"], "token": token}
        self.transport.call("Release" if token else "Cancel", lambda: self.sign(body), until)

    def release(self, grant: Grant) -> bool:
        confirmed = False
        try:
            self._end(grant._request, grant.token, min(grant._deadline, _clock.now() + self.transport.request_timeout))
            confirmed = True
        except MortiseError as e:
            leased = _clock.now() < grant._deadline and not self.stopped.is_set()
            if leased and e.reason in ("TOKEN_NOT_CURRENT", "SESSION_ENDED"):
                raise grant._error("forced") from e  # only another party can end a hold within its lease
        finally:
            if confirmed:
                self.forget(grant._request)
            else:
                self.scheduler.spawn(self.discard, grant._request, grant.token)
        return confirmed

    def discard(self, request: Json, token: int | None, delay: float = 0) -> None:
        self.stopped.wait(delay)
        with self.scheduler.lock:
            self._requests[request["request_id"]] = False
        while not self.stopped.is_set():
            try:
                self._end(request, token, _clock.now() + self.ttl)
                break
            except MortiseError as e:
                self.retired |= e.reason == "SESSION_ENDED"
                if isinstance(e, InvalidError) or e.reason in ("SESSION_ENDED", "TOKEN_NOT_CURRENT", "ACCESS_DENIED"):
                    break
            self.stopped.wait(self.ttl / 10)
        self.forget(request)

    def close(self, grants: list[Grant], until: float) -> None:
        with suppress(MortiseError):  # the session expires instead
            self.transport.call("CloseSession", lambda: self.sign({}), until)


class FastLease(Lease):
    """The lease of one acquire in the fast tier. Its cleanup is best effort, because nothing else renews the hold."""

    def _renew(self, gateway: int, grants: list[Grant]) -> None:
        for grant in grants:  # at most one
            body = {"name": grant.name, "token": grant.token, "ttl_ms": round(self.ttl * 1000)}
            try:
                response, sent = self.transport.attempt(gateway, "Extend", body, min(self.ttl, 30))
            except MortiseError as e:
                if e.reason not in ("TOKEN_NOT_CURRENT", "STRICT_ONLY"):
                    raise
                return grant._lose("expired")
            grant._extend(_clock.lease_end(sent, response["lease_for_ms"]))

    def _release(self, name: str, token: int, until: float | None = None) -> bool:
        self.stop("closed")
        with suppress(MortiseError):
            self.transport.call("Release", lambda: {"name": name, "token": token, "tier": "fast"}, until)
            return True
        return False

    def release(self, grant: Grant) -> bool:
        until = min(grant._deadline, _clock.now() + self.transport.request_timeout)
        return self._release(grant.name, grant.token, until)

    def discard(self, request: Json, token: int | None, delay: float = 0) -> None:
        with suppress(MortiseError):
            token = token or self.transport.call("Acquire", lambda: request)[0].get("token")
        if token:
            self._release(request["name"], token)

    def close(self, grants: list[Grant], until: float) -> None:
        for grant in grants:
            self._release(grant.name, grant.token, until)
