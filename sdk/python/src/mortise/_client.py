"""The client: acquires and reads."""

from __future__ import annotations

import math
import os
import secrets
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from . import _clock
from ._errors import HeldError, InvalidError, LostError, MortiseError, UnavailableError
from ._grant import Grant
from ._lease import FastLease, Lease, Scheduler, Session
from ._transport import Credentials, Json, Transport

Mode = Literal["exclusive", "shared", "counted"]
Tier = Literal["strict", "fast"]


@dataclass(frozen=True)
class Holder:
    """One hold of a lock. token is 0 in the fast tier."""

    client: str
    token: int
    mode: Mode
    permits: int
    held_for: float
    value: str


@dataclass(frozen=True)
class LockInfo:
    """The state of a lock. delayed is the remaining lock-delay or minimum hold of an ended hold."""

    holders: tuple[Holder, ...]
    waiters: int
    limit: int
    delayed: float


def _lock_info(r: Json) -> LockInfo:
    holders = tuple(
        Holder(h["holder"], h["token"], h["mode"], h["permits"], h["held_for_ms"] / 1000, h.get("value", ""))
        for h in r["holders"]
    )
    return LockInfo(holders, r["waiters"], r["limit"], r["delayed_ms"] / 1000)


def _ms(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


class _Stalled(Exception):
    """An acquire must start again in another session (H10)."""


class Client:
    """A client of one cluster. It is thread-safe, connects on first use, and cannot be used after a fork.

    Args:
        endpoints: URLs of the gateways' HTTP ports.
        name: Shown to admins and waiters. Default: "hostname/pid".
        ttl: The lease of strict locks, 1 to 600. A crashed client's locks stay held for about this long.
        request_timeout: How long a call that does not wait for a lock is retried.
        token: A bearer token, or a thread-safe function that is called for every request.
        ca_file: The CAs to trust for https. Default: those of the system.
        cert_file, key_file: A client certificate. The files are read again for every new connection.
        cluster_id: The expected cluster. Default: the first one that responds.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        name: str | None = None,
        ttl: float = 10,
        request_timeout: float = 10,
        token: str | Callable[[], str] | None = None,
        ca_file: str | None = None,
        cert_file: str | None = None,
        key_file: str | None = None,
        cluster_id: str | None = None,
    ) -> None:
        if not 1 <= ttl <= 600:
            raise InvalidError(f"ttl must be 1 to 600 seconds (is {ttl})")
        if not request_timeout > 0:
            raise InvalidError(f"request_timeout must be positive (is {request_timeout})")
        credentials = Credentials(token, ca_file, cert_file, key_file)
        if ca_file or cert_file:
            try:
                credentials.tls_context()
            except OSError as e:
                raise InvalidError(f"cannot load ca_file, cert_file or key_file: {e}") from e
        self._transport = Transport(endpoints, credentials, cluster_id or "", ttl, request_timeout)
        self._name, self._ttl = name or f"{socket.gethostname()}/{os.getpid()}", ttl
        self._scheduler = Scheduler()
        self._opening = threading.Lock()  # lets concurrent acquires share a new session
        self._closed = False

    @classmethod
    def from_env(cls, **options: Any) -> Client:
        """Return a client configured by the environment. options are those of Client, and take precedence.

        MORTISE_HTTP_ENDPOINTS lists URLs, separated by commas; the default is port 7421 of 127.0.0.1. The other
        variables are MORTISE_CA_FILE, MORTISE_CERT_FILE, MORTISE_KEY_FILE, MORTISE_CLUSTER_ID, and
        MORTISE_AUTH_TOKEN_FILE (read for every request) or MORTISE_AUTH_TOKEN.
        """
        env = os.environ.get
        found: Json = {key: env(f"MORTISE_{key.upper()}") or None for key in ("ca_file", "cert_file", "key_file")}
        local = "https://127.0.0.1:7421" if any(found.values()) else "http://127.0.0.1:7421"
        found["endpoints"] = (env("MORTISE_HTTP_ENDPOINTS") or local).replace(",", " ").split()
        found["cluster_id"] = env("MORTISE_CLUSTER_ID")
        token_file = env("MORTISE_AUTH_TOKEN_FILE")
        found["token"] = Path(token_file).read_text if token_file else env("MORTISE_AUTH_TOKEN")
        return cls(**{**found, **options})

    def lock(
        self,
        name: str,
        *,
        timeout: float | None = None,
        mode: Mode = "exclusive",
        permits: int | None = None,
        limit: int | None = None,
        tier: Tier = "strict",
        ttl: float | None = None,
        lock_delay: float | None = None,
        min_hold: float | None = None,
        value: str | None = None,
        on_lost: Callable[[LostError], object] | None = None,
    ) -> Grant:
        """Acquire a lock. Locks are not reentrant.

        Args:
            timeout: How long to wait for a busy lock. 0 does not queue. None waits without limit, also through an
                outage. If no gateway responds, the call lasts at least request_timeout.
            permits, limit: For mode "counted": the permits to take (default 1), and the semaphore's capacity.
            tier: A "fast" lock is exclusive and not fenced, and can have two holders after a failover.
            ttl: The lease of a fast lock, 0.1 to 600. Default: 8.
            lock_delay: How long the lock stays unavailable if its lease is lost, at most 60.
            min_hold: How long after the grant the lock stays unavailable, even if it is released. At most 3,600.
            value: Up to 1,024 bytes that describe and HeldError show to other clients.
            on_lost: Called on a new thread if the grant ends other than by release.

        Raises:
            HeldError: The lock was busy until the timeout.
            MortiseError: Any other failure. The acquire is then cancelled, as it is after KeyboardInterrupt.
        """
        self._transport.check_process()
        if timeout is not None and not timeout >= 0:
            raise InvalidError(f"timeout must be None or at least 0 (is {timeout})")
        fields: Json = {
            "name": name, "mode": mode, "permits": permits, "limit": limit, "tier": tier, "ttl_ms": _ms(ttl),
            "lock_delay_ms": _ms(lock_delay), "min_hold_ms": _ms(min_hold), "value": value,
            "poll": tier == "strict" and timeout != 0,
        }
        wait_until = math.inf if timeout is None else _clock.now() + timeout
        until = max(wait_until + 1, _clock.now() + self._transport.request_timeout)
        while True:
            request = {**fields, "request_id": secrets.token_hex(16)}  # H7
            if tier == "fast":
                lease: Lease = FastLease(self._scheduler, self._transport, ttl or 8)
            else:
                lease = self._session_for(request, until)
            try:
                return self._acquire(lease, request, wait_until, until, on_lost)
            except _Stalled:
                continue
            except HeldError:
                if _clock.now() >= wait_until:
                    raise
            except MortiseError as e:
                if isinstance(lease, Session) and e.reason == "SESSION_ENDED":
                    lease.retired = True  # H10
                elif e.reason != "HOLD_ENDED":
                    raise

    def _session_for(self, request: Json, until: float) -> Session:
        """Return a session that has admitted the request."""
        while True:
            opening = self._opening.acquire(timeout=0.1)
            try:
                with self._scheduler.lock:
                    self._check_open()
                    for lease in self._scheduler.leases:
                        if isinstance(lease, Session) and lease.admit(request):
                            return lease
                if opening:
                    session = Session(self._scheduler, self._transport, self._ttl, self._name, self._soon(until))
                    with self._scheduler.lock:
                        self._check_open()
                        self._scheduler.add(session)
                elif _clock.now() >= until:
                    raise UnavailableError("OpenSession timed out")
            except UnavailableError:
                if not self._transport.connected or _clock.now() + 1 >= until:
                    raise
            finally:
                if opening:
                    self._opening.release()

    def _soon(self, until: float) -> float:
        return min(until, _clock.now() + self._transport.request_timeout)

    def _acquire(
        self, lease: Lease, request: Json, wait_until: float, until: float,
        on_lost: Callable[[LostError], object] | None,
    ) -> Grant:
        """Run one request ID to its grant or its end."""

        def body() -> Json:
            self._check_open()
            if isinstance(lease, Session) and lease.stalled and not queued:
                raise _Stalled
            wait = min(wait_until - _clock.now(), self._ttl / 2, 10)
            return lease.sign({**request, "wait_ms": max(math.ceil(wait * 1000), int(request["poll"]))})

        pending = True  # the service may have a hold or wait that no Grant represents
        queued = False  # the acquire has a position to lose
        stale_until = math.inf
        try:
            while True:
                response, sent = self._transport.call("Acquire", body, until)
                queued = response.get("queued", False)
                if response["granted"]:
                    deadline = _clock.lease_end(sent, response["lease_for_ms"])
                    with self._scheduler.lock:
                        self._check_open()
                        if lease.stopped.is_set():
                            raise MortiseError("the session has ended", "SESSION_ENDED")
                        if deadline - _clock.now() > lease.ttl / 3:  # H6
                            grant = Grant(lease, request, response["token"], deadline, on_lost)
                            lease.add(grant)
                            pending = False
                            return grant
                    stale_until = self._soon(stale_until)
                    if _clock.now() >= stale_until:
                        raise UnavailableError("every grant arrived with too little of its lease left; raise the ttl")
                elif not queued or _clock.now() >= wait_until:
                    pending, holder = queued, response["holder"]
                    if not pending:
                        lease.forget(request)
                    by = f" by {holder!r}" if holder else ""
                    raise HeldError(f"lock {request['name']!r} is held{by}", holder, response.get("value", ""))
        finally:
            if pending:
                self._scheduler.spawn(lease.discard, request, None)  # H8

    def describe(self, name: str, *, tier: Tier = "strict") -> LockInfo:
        """Return the state of a lock. In the strict tier the read is linearizable."""
        return _lock_info(self._describe({"name": name, "tier": tier}))

    def watch(self, name: str) -> Iterator[LockInfo]:
        """Yield the state of a strict lock now and whenever its holders change. Brief holds may be skipped."""
        query: Json = {"name": name}
        while True:
            response = self._describe(query, math.inf)
            if response["version"] != query.get("version"):
                yield _lock_info(response)
            query = {"name": name, "version": response["version"], "wait_ms": 10_000}

    def _describe(self, query: Json, until: float | None = None) -> Json:
        def body() -> Json:
            self._check_open()
            return query

        return self._transport.call("Describe", body, until)[0]

    def _check_open(self) -> None:
        if self._closed:
            raise MortiseError("the client is closed")

    def close(self) -> None:
        """End all grants and waits. Locks that cannot be released within request_timeout expire instead."""
        self._transport.check_process()
        with self._scheduler.lock:
            self._closed = True
            leases = {lease: list(lease.grants) for lease in self._scheduler.leases}
            for lease in leases:
                lease.stop("closed")  # H9
        until = self._soon(math.inf)
        for lease, grants in leases.items():
            lease.close(grants, until)
        self._transport.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
