"""Lookups, attempts and the retries of calls (H11 to H13)."""

from __future__ import annotations

import itertools
import logging
import math
import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .._errors import DeniedError, InvalidError, MortiseError, QuotaError, UnavailableError
from .._options import Config, Endpoint
from .failover import HEDGE_DELAY, RECHECK_DELAY, Failover, Gateway
from .scheduler import Flag, Scheduler

Json = dict[str, Any]

_MIN_LOOKUP_INTERVAL = 1
_MIN_BACKOFF = 0.02
_MAX_BACKOFF = 1
_WARNING_INTERVAL = 30


@dataclass(frozen=True)
class Response:
    status: int
    cluster_id: str
    body: Any


@dataclass(eq=False)
class Attempt:
    """The effect of sending one request. The driver passes the result, or a TimeoutError, to Transport.finish."""

    gateway: Gateway
    method: str
    fields: Json
    cluster_id: str
    sent: float
    expires: float
    finished: Flag  # shared by the attempts of a call
    is_hedge: bool
    result: Json | MortiseError | None = None
    broken: bool = False  # it has found its gateway broken

    @property
    def is_renewal(self) -> bool:
        return self.method in ("KeepAlive", "Extend")


@dataclass(frozen=True)
class Abort:
    """The effect of closing the connection of an attempt."""

    attempt: Attempt


@dataclass(frozen=True)
class Lookup:
    """The effect of resolving a host name. The driver passes the result to Transport.resolved."""

    endpoint: Endpoint


def aborted() -> MortiseError:
    """Return the result of an attempt that the client itself has ended."""
    return UnavailableError("the request was aborted")


def _rejection(status: int, error: Json) -> MortiseError:
    kind = MortiseError
    if status in (401, 403):
        kind = DeniedError
    elif status == 429:
        kind = QuotaError
    elif (status >= 499 and status != 501) or error["reason"] in ("CALL_SUPERSEDED", "WRONG_CLUSTER"):
        kind = UnavailableError
    elif error["code"] == "INVALID_ARGUMENT":
        kind = InvalidError
    return kind(error["message"], error["reason"], error["retry_after_ms"] / 1000)


def _is_pushback(error: MortiseError) -> bool:
    return error.reason == "OVERLOADED" or (isinstance(error, QuotaError) and error.retry_after > 0)


def is_transient(error: MortiseError) -> bool:
    return isinstance(error, UnavailableError) or _is_pushback(error)


def _breaks_gateway(method: str, error: MortiseError) -> bool:
    """Classify an error response (H11). Unlike KeepAlive, Extend also fails if only its shard is unavailable."""
    if error.reason in ("WRONG_CLUSTER", "SHUTTING_DOWN"):
        return True
    if method == "OpenSession":
        return is_transient(error)
    return method == "KeepAlive" and not _is_pushback(error)


class Transport:
    """Calls the gateways of one cluster."""

    def __init__(self, scheduler: Scheduler, config: Config, rng: random.Random) -> None:
        self.connected = False  # a gateway has responded at least once
        self.failure: MortiseError | None = None  # of the latest attempt or lookup, for messages
        self._next_warning = -math.inf
        self.failover = Failover(scheduler, config.ttl)
        self._scheduler, self._config, self._rng = scheduler, config, rng
        self._cluster_id = config.cluster_id
        endpoints = rng.sample(config.endpoints, len(config.endpoints))
        self._addresses = {e: [e.host] if e.is_address else [] for e in endpoints}
        self._next_lookup = {e: -math.inf for e in endpoints if not e.is_address}
        self._lookup_error = "the lookup of the endpoints has not finished"
        self._update_ring()

    def soon(self, until: float = math.inf) -> float:
        """Return the earlier of until and the end of a request timeout that starts now."""
        return min(until, self._scheduler.now + self._config.request_timeout)

    def backoff(self, failures: int) -> float:
        """Return the delay after a failure, given the number of earlier ones (H11)."""
        return min(_MIN_BACKOFF * 2.0 ** min(failures, 16), _MAX_BACKOFF) * self._rng.uniform(0.5, 1)

    def warn_unavailable(self, cause: object, until: float) -> None:
        """Log why a call with the given limit makes no progress, unless it will soon fail with that cause."""
        if until > self.soon() and self._scheduler.now >= self._next_warning:
            self._next_warning = self._scheduler.now + _WARNING_INTERVAL
            self._scheduler.log(logging.WARNING, "waiting for the service, which is unavailable: %s", cause)

    def _update_ring(self) -> None:
        """Alternate between the endpoints, because the addresses of one may fail together."""
        columns = [[(endpoint, a) for a in addresses] for endpoint, addresses in self._addresses.items()]
        self.failover.set_addresses([a for row in itertools.zip_longest(*columns) for a in row if a])

    def look_up(self) -> None:
        """Refresh the addresses of the host names in the background."""
        for endpoint, at in self._next_lookup.items():
            if at <= self._scheduler.now:
                self._next_lookup[endpoint] = math.inf
                self._scheduler.effects.append(Lookup(endpoint))

    def resolved(self, endpoint: Endpoint, addresses: list[str] | Exception) -> None:
        """Take the result of a Lookup. A failure keeps the cached addresses."""
        self._next_lookup[endpoint] = self._scheduler.now + _MIN_LOOKUP_INTERVAL
        if isinstance(addresses, Exception):
            self._lookup_error = f"cannot resolve {endpoint.host}: {addresses}"
            return
        kept = [a for a in self._addresses[endpoint] if a in addresses]
        added = sorted(set(addresses) - set(kept))
        self._addresses[endpoint] = kept + self._rng.sample(added, len(added))
        self._update_ring()

    def send(self, gateway: Gateway, method: str, fields: Json, finished: Flag) -> Attempt:
        """Start an attempt. It is a hedge unless it goes to the preferred gateway."""
        now, fields = self._scheduler.now, {key: value for key, value in fields.items() if value is not None}
        is_hedge = gateway is not self.failover.preferred
        if is_hedge and fields.get("wait_ms"):
            fields["wait_ms"] = 1  # the gateway gets no further hedge until it responds
        timeout = self.failover.timing.timeout * (2 if method == "OpenSession" else 1)
        expires = now + fields.get("wait_ms", 0) / 1000 + timeout
        attempt = Attempt(gateway, method, fields, self._cluster_id, now, expires, finished, is_hedge)  # H2
        self._scheduler.effects.append(attempt)
        return attempt

    def finish(self, attempt: Attempt, response: Response | BaseException) -> None:
        """Take the result of an Attempt. A MortiseError is the client's own failure, and not the gateway's."""
        if attempt.result is not None:
            return
        try:
            if isinstance(response, BaseException):
                raise response
            attempt.result = self._interpret(attempt.gateway, response)
        except MortiseError as e:
            attempt.result = e
            attempt.broken = isinstance(response, Response) and _breaks_gateway(attempt.method, e)
        except TimeoutError:
            attempt.result = UnavailableError(f"{attempt.method} at {attempt.gateway}: timed out")
            self.failover.on_timeout(attempt.gateway, attempt.sent)
            self.look_up()
        except BaseException as e:
            cause = e if type(e) is ValueError else repr(e)  # only its class says that a connection was refused
            attempt.result = UnavailableError(f"{attempt.method} at {attempt.gateway}: {cause}")
            attempt.broken = True
        if attempt.broken:
            self.failover.on_broken(attempt.gateway)
            self.look_up()
        elif isinstance(response, Response):
            self.failover.on_response(attempt.gateway)
        self.failure = attempt.result if isinstance(attempt.result, MortiseError) else None
        if self.failure:
            self._scheduler.log(logging.DEBUG, "%s failed: %s", attempt.method, attempt.result)
        attempt.finished.set()

    def _interpret(self, gateway: Gateway, response: Response) -> Json:
        self._cluster_id = self._cluster_id or response.cluster_id
        same_cluster = response.cluster_id == self._cluster_id != ""
        self.connected |= same_cluster
        if response.status != 200:
            raise _rejection(response.status, response.body["error"])
        if not same_cluster:  # H13
            raise UnavailableError(f"{gateway} does not serve cluster {self._cluster_id}", "WRONG_CLUSTER")
        return dict(response.body)

    def _abort(self, attempt: Attempt) -> None:
        if attempt.result is None:
            self.finish(attempt, TimeoutError() if attempt.expires <= self._scheduler.now else aborted())
            self._scheduler.effects.append(Abort(attempt))

    async def response(self, attempt: Attempt) -> Json:
        """Wait for a single attempt."""
        try:
            await self._scheduler.wait(attempt.expires, attempt.finished)
        finally:
            self._abort(attempt)
        if isinstance(attempt.result, MortiseError):
            raise attempt.result
        return attempt.result or {}

    async def call(
        self, method: str, body: Callable[[], Json], until: float | None = None, repeat: bool = True
    ) -> tuple[Json, float]:
        """Return the first definite response, and the time before its request was sent.

        body is called for each attempt, and may raise to end the call. Transient failures are retried up to the
        time until, by default for request_timeout. Without repeat, the call ends when a second attempt is due.
        """
        scheduler, call = self._scheduler, _Call(self, self._scheduler, method, body)
        until = self.soon() if until is None else until
        try:
            while True:
                for attempt in call.in_flight:
                    if attempt.expires <= scheduler.now:
                        self._abort(attempt)
                if result := call.collect():
                    return result
                pushed_back = _is_pushback(call.error) and not call.in_flight
                if until <= scheduler.now or (pushed_back and until <= call.due):
                    raise call.error
                if call.is_late:
                    self.warn_unavailable(call.error, until)
                if call.look_up_at <= scheduler.now or not self.connected:
                    call.look_up_at = scheduler.now + self.failover.timing.step
                    self.look_up()
                if call.due <= scheduler.now:
                    if call.latest and not repeat:
                        raise call.error
                    if self.failover.ring:
                        call.attempt()
                    else:
                        self.failure = UnavailableError(self._lookup_error)
                        call.on_failure(self.failure, is_latest=True)
                wake = min(call.due, call.look_up_at, until, *(a.expires for a in call.in_flight))
                await scheduler.wait(wake, call.finished)
        finally:
            # A connection is expensive to replace. A poll ends when it is cancelled, and other attempts end soon.
            for attempt in call.in_flight:
                if "version" in attempt.fields or attempt.fields.get("tier") == "fast":
                    self._abort(attempt)


class _Call:
    """The attempts of one call, and the time at which the next is due (H12)."""

    def __init__(self, transport: Transport, scheduler: Scheduler, method: str, body: Callable[[], Json]) -> None:
        self.in_flight: list[Attempt] = []
        self.finished = Flag()
        self.due, self.look_up_at = scheduler.now, math.inf
        self.latest: Attempt | None = None
        self.error: MortiseError = UnavailableError(f"{method} timed out")  # the latest failure
        self._home: Attempt | None = None  # the latest attempt that was not a hedge
        # The age of a call excludes its wait_ms. Otherwise a poll that fails in an election would be hedged at once.
        self._hedge_at = math.inf
        self._failures = 0
        self._transport, self._scheduler, self._method, self._body = transport, scheduler, method, body

    @property
    def is_late(self) -> bool:
        return self._scheduler.now >= self._hedge_at

    def attempt(self) -> None:
        now, failover, home = self._scheduler.now, self._transport.failover, self._home
        may_hedge = self.is_late and not _is_pushback(self.error)
        gateway = failover.route(home.gateway if home else None, home not in self.in_flight, may_hedge)
        if not gateway:
            self.due = now + RECHECK_DELAY
            return
        self.latest = self._transport.send(gateway, self._method, self._body(), self.finished)
        self.in_flight.append(self.latest)
        if not self.latest.is_hedge:
            self._home = self.latest
        expected = now + self.latest.fields.get("wait_ms", 0) / 1000
        self.due, self.look_up_at = expected + HEDGE_DELAY, expected + failover.timing.step
        self._hedge_at = min(self._hedge_at, self.due)

    def collect(self) -> tuple[Json, float] | None:
        """Handle the attempts that have ended. Return or raise the first definite result, if there is one."""
        self.finished.is_set = False
        for attempt in list(self.in_flight):
            if isinstance(attempt.result, MortiseError):
                self.in_flight.remove(attempt)
                self.on_failure(attempt.result, attempt is self.latest)
            elif attempt.result is not None:
                if attempt.is_hedge:
                    self._transport.failover.prefer(attempt.gateway)
                return attempt.result, attempt.sent
        return None

    def on_failure(self, error: MortiseError, is_latest: bool) -> None:
        if not is_transient(error):
            raise error
        self.error, earliest = error, self._scheduler.now + error.retry_after
        self._hedge_at = min(self._hedge_at, self._scheduler.now + HEDGE_DELAY)
        if is_latest:
            self.due = earliest + self._transport.backoff(self._failures)
            self._failures += 1
        else:  # it may have failed only because a later attempt superseded it
            self.due = max(self.due, earliest)
