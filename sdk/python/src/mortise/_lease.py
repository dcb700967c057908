"""Renewal of leases, and cleanup of the acquires that have ended."""

from __future__ import annotations

import hashlib
import json
import math
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from . import _clock
from ._errors import DeniedError, InvalidError, MortiseError, UnavailableError
from ._grant import Grant
from ._transport import Json, Transport

_MAX_NAMED_BYTES = 1_000_000  # per session, so that one KeepAlive can name all its holds (H5)
_MAX_SLEEP = 0.1  # timers stop during suspend, so the scheduler reads the clock at least this often


def _start_thread(target: Callable[..., object], *args: Any) -> None:
    threading.Thread(target=target, args=args, name="mortise", daemon=True).start()


def _checksum(grants: list[Grant]) -> int:
    digests = (hashlib.sha256(f"{g.token} {g.name}".encode()).digest() for g in grants)
    return sum(int.from_bytes(digest[:6], "big") for digest in digests) % 2**48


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
        self.failure: MortiseError | None = None  # since the last renewal: the latest denial, or else error
        self._interval = min(ttl / 3, 10)
        self._deadline = math.inf  # no grant has an earlier one
        self._attempted = _clock.now()  # start of the latest renewal
        self._confirmed = True  # that renewal has succeeded for all grants
        self._gateway = transport.preferred

    def add(self, grant: Grant) -> None:
        """Start renewing a grant. The caller holds the scheduler's lock."""
        self.scheduler.add(self)
        self.grants.add(grant)
        self._deadline = min(self._deadline, grant._deadline)

    def _check_grants(self) -> None:
        self._deadline = min((g._deadline for g in list(self.grants) if g.valid), default=math.inf)

    def tick(self) -> float:
        """End expired grants, start a renewal if one is due, and return the time of the next such event."""
        if self._deadline <= _clock.now():
            self._check_grants()
        retry = not self._confirmed
        due = 0 if retry else min(self._attempted + self._interval, self._deadline - 0.6 * self.ttl)
        due = max(due, self._attempted + self._interval / 3)
        if due > _clock.now():
            return min(due, self._deadline)
        if retry:  # H5: earlier renewals stay in flight
            self._gateway += 1
        self._attempted, self._confirmed = _clock.now(), False
        try:
            _start_thread(self._run_renewal, self._attempted, self._gateway, retry)
        except RuntimeError as e:  # the thread limit; the next renewal replaces this one
            self.failure = UnavailableError(str(e))
        return min(self._attempted + self._interval / 3, self._deadline)

    def _run_renewal(self, started: float, gateway: int, retry: bool) -> None:
        failure = None
        try:
            self._renew(gateway, retry)
        except MortiseError as e:
            failure = e
        with self.scheduler.lock:
            if not failure or isinstance(failure, DeniedError) or not isinstance(self.failure, DeniedError):  # H14
                self.failure = failure
            self._confirmed |= started == self._attempted and not failure
            self._check_grants()

    def _snapshot(self) -> list[Grant]:
        with self.scheduler.lock:
            return list(self.grants)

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
    def _renew(self, gateway: int, retry: bool) -> None:
        """Renew at one gateway, and raise MortiseError if another should be tried. retry is set if one has been."""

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
        self._home_renewed = _clock.now()
        self._requests: dict[str, int] = {}  # by request ID: the bytes that its hold takes in a KeepAlive
        self._named_bytes = 0  # their sum
        self._discarded: set[str] = set()  # the requests of which only the cleanup remains
        self.retired = False  # it takes no new acquires (H10)

    @property
    def stalled(self) -> bool:
        """Whether the home shard, which every acquire needs, has missed a renewal (H10)."""
        return _clock.now() - self._home_renewed > 2 * self._interval

    def admit(self, request: Json) -> bool:
        """Add an acquire if the session can take it. The caller holds the scheduler's lock."""
        size = min(len(json.dumps(request["name"])) + 40, _MAX_NAMED_BYTES)  # the gateway rejects a longer name
        if self.retired or self.stalled or self._named_bytes + size > _MAX_NAMED_BYTES:
            return False
        self._requests[request["request_id"]], self._used = size, _clock.now()
        self._named_bytes += size
        return True

    def sign(self, fields: Json) -> Json:
        return {**fields, "session_id": self._id}

    def forget(self, request: Json) -> None:
        with self.scheduler.lock:
            self._named_bytes -= self._requests.pop(request["request_id"], 0)
            self._discarded.discard(request["request_id"])

    def _renew(self, gateway: int, retry: bool) -> None:
        with self.scheduler.lock:
            if len(self._requests) > len(self._discarded):
                self._used = _clock.now()
            elif self.retired or _clock.now() - self._used > self.ttl:
                self.stop("closed")
        if self.stopped.is_set():
            return self.close([], _clock.now() + self.ttl)
        try:
            if retry or not self._keep_alive(gateway, by_name=False):
                self._keep_alive(gateway, by_name=True)
        except MortiseError as e:
            if e.reason not in ("SESSION_ENDED", "SESSION_INVALID", "SESSION_FOREIGN"):
                raise
            self.stop("expired")

    def _keep_alive(self, gateway: int, by_name: bool) -> bool:
        """Send one KeepAlive (H5), and return whether the session's holds are exactly the client's grants."""
        grants = self._snapshot()
        body = {"holds": [{"name": g.name, "token": g.token} for g in grants], "find_orphans": True} if by_name else {}
        response, sent = self.transport.attempt(gateway, "KeepAlive", self.sign(body), min(self.ttl, 30))
        matches = response["checksum"] == _checksum(grants)
        states = ["held"] * len(grants) if matches else [hold["state"] for hold in response.get("holds", [])]
        reasons = {(lost["name"], lost["token"]): lost["reason"] for lost in response["lost"]}
        with self.scheduler.lock:
            self._id = response.get("session_id", self._id)
            for grant, state in zip(grants, states):
                if state == "held":
                    grant._extend(_clock.lease_end(sent, response["lease_for_ms"]))
                elif state == "lost":
                    grant._lose(reasons.get((grant.name, grant.token), "expired"))
            for orphan in response.get("orphans", []):
                if orphan["request_id"] not in self._requests:  # H8
                    self._requests[orphan["request_id"]] = 0
                    self.scheduler.spawn(self.discard, orphan, None)
            if response.get("home_unavailable"):
                raise UnavailableError("the gateway did not reach the session's home shard")
            self._home_renewed = _clock.now()
        if "unknown" in states or not (response["renewed"] or reasons or response["lost_unnamed"] or "lost" in states):
            raise UnavailableError("the gateway did not reach all shards of the session")
        return bool(matches)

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
            self._requests.setdefault(request["request_id"], 0)
            self._discarded.add(request["request_id"])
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

    def _renew(self, gateway: int, retry: bool) -> None:
        for grant in self._snapshot():  # at most one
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
