"""Lookups, attempts and the classification of their results (H11, H13)."""

import copy
import itertools
import logging
import math
import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._errors import DeniedError, InvalidError, MortiseError, QuotaError, ReservationEndedError, UnavailableError
from .._options import Config, Endpoint
from .failover import Failover, Gateway
from .flow import Windows
from .scheduler import Flag, Scheduler

Json = dict[str, Any]

_MIN_LOOKUP_INTERVAL = 1
_MIN_BACKOFF = 0.02
_MAX_BACKOFF = 1
_WARNING_INTERVAL = 30


class Response(NamedTuple):
    status: int
    cluster_id: str
    body: Any
    is_refusal: bool = False  # of the handshake for which the request has waited
    more: bool = False  # it is the interim reply to a poll
    window: int = 0  # that it sets, if any


@dataclass(eq=False, slots=True)
class Attempt:
    """The effect of sending one request. The driver passes the result, or a TimeoutError, to Transport.finish."""

    gateway: Gateway
    method: str
    fields: Json
    sent: float
    expires: float
    finished: Flag  # shared by the attempts of a call
    is_hedge: bool
    fail_fast: bool = False
    queued: bool = False  # it has had an interim reply
    unsent: bool = False  # it waits for its connection, or has failed meanwhile
    on_result: Callable[[Attempt], None] | None = None
    on_queued: Callable[[Attempt, Json], None] | None = None
    result: Json | MortiseError | None = None
    broken: bool = False  # it has found its gateway broken
    status: int = 0  # of the response, if there was one
    shard: int = 0  # that an error response has named

    @property
    def wait_ms(self) -> int:
        """The time for which the gateway may be silent. A poll gets that time only with its interim reply (H8)."""
        return 0 if self.fields.get("poll") and not self.queued else int(self.fields.get("wait_ms", 0))

    @property
    def blocks(self) -> bool:
        return self.wait_ms > 1

    @property
    def rejected(self) -> bool:
        """Whether it has failed without any effect (H8)."""
        error = self.result
        if self.queued or not isinstance(error, MortiseError):
            return False
        backend_was_down = error.reason == "FAST_BACKEND" and error.retry_after > 0
        return self.unsent or backend_was_down or self.status == 429 or error.reason == "SHARD_STALLED"

    @property
    def overloaded(self) -> bool:
        reason = self.result.reason if isinstance(self.result, MortiseError) else ""
        return reason == "OVERLOADED" or (reason == "LIMIT_REACHED" and not self.shard)


@dataclass(frozen=True)
class Abort:
    """The effect of aborting an attempt. Unless it has timed out, the driver still reports its result."""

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
    if status in (401, 403) or error["reason"] == "NOT_HOLDER":
        kind = DeniedError
    elif error["reason"] == "RESERVATION_ENDED":
        kind = ReservationEndedError
    elif status == 429:
        kind = QuotaError
    elif (status >= 499 and status != 501) or error["reason"] in ("CALL_SUPERSEDED", "WRONG_CLUSTER"):
        kind = UnavailableError
    elif error["code"] == "INVALID_ARGUMENT" or error["reason"] == "LIMIT_MISMATCH":
        kind = InvalidError
    rejection = kind(error["message"], error["reason"], error["retry_after_ms"] / 1000)
    if isinstance(rejection, QuotaError):
        rejection.limit_name = error.get("limit_name", "")
    return rejection


def is_pushback(error: MortiseError) -> bool:
    return error.reason == "OVERLOADED" or (isinstance(error, QuotaError) and error.retry_after > 0)


def is_transient(error: MortiseError) -> bool:
    return isinstance(error, UnavailableError) or is_pushback(error)


def _breaks_gateway(method: str, response: Response, error: MortiseError) -> bool:
    """Classify an error response (H11). Unlike KeepAlive, Extend also fails if only its shard is unavailable."""
    if error.reason in ("WRONG_CLUSTER", "SHUTTING_DOWN"):
        return True
    if (method == "OpenSession" or response.is_refusal) and is_transient(error):
        return True
    return method == "KeepAlive" and not is_pushback(error)


class Transport:
    """Calls the gateways of one cluster."""

    def __init__(self, scheduler: Scheduler, config: Config, rng: random.Random) -> None:
        self.connected = False  # a gateway has responded at least once
        self.failure: MortiseError | None = None  # of the latest attempt or lookup, for messages
        self.hint_handlers: dict[str, Callable[[], None]] = {}  # by every token that a running session has had
        self._next_warning = -math.inf
        self.failover = Failover(scheduler, config.ttl)
        self.windows = Windows(scheduler, self.failover)
        self.scheduler, self._config, self._rng = scheduler, config, rng
        self.cluster_id = config.cluster_id
        endpoints = rng.sample(config.endpoints, len(config.endpoints))
        self._addresses = {e: [e.host] if e.is_address else [] for e in endpoints}
        self._next_lookup = {e: -math.inf for e in endpoints if not e.is_address}
        self.lookup_error = "the lookup of the endpoints has not finished"
        self._update_ring()

    def soon(self, until: float = math.inf) -> float:
        """Return the earlier of until and the end of a request timeout that starts now."""
        return min(until, self.scheduler.now + self._config.request_timeout)

    def backoff(self, failures: int) -> float:
        """Return the delay after a failure, given the number of earlier ones (H11)."""
        return min(_MIN_BACKOFF * 2.0 ** min(failures, 16), _MAX_BACKOFF) * self._rng.uniform(0.5, 1)

    def with_proxy_hint(self, error: MortiseError) -> MortiseError:
        """Name an ignored proxy in the error of a client that has never reached a gateway, whatever the symptom."""
        variable = self._config.ignored_proxy
        if self.connected or not variable or not isinstance(error, UnavailableError) or error.reason:
            return error
        hint = f"{variable} is set, but this SDK uses no proxy; allow direct connections to the gateways"
        return UnavailableError(f"{error}; {hint}")

    def warn_unavailable(self, cause: object, until: float) -> None:
        """Log why a call with the given limit makes no progress, unless it will soon fail with that cause."""
        if until > self.soon() and self.scheduler.now >= self._next_warning:
            self._next_warning = self.scheduler.now + _WARNING_INTERVAL
            self.scheduler.log(logging.WARNING, "waiting for the service, which is unavailable: %s", cause)

    def _update_ring(self) -> None:
        """Alternate between the endpoints, because the addresses of one may fail together."""
        columns = [[(endpoint, a) for a in addresses] for endpoint, addresses in self._addresses.items()]
        self.failover.set_addresses([a for row in itertools.zip_longest(*columns) for a in row if a])

    def look_up(self) -> None:
        """Refresh the addresses of the host names in the background."""
        for endpoint, at in self._next_lookup.items():
            if at <= self.scheduler.now:
                self._next_lookup[endpoint] = math.inf
                self.scheduler.effects.append(Lookup(endpoint))

    def resolved(self, endpoint: Endpoint, addresses: list[str] | Exception) -> None:
        """Take the result of a Lookup. A failure keeps the cached addresses."""
        self._next_lookup[endpoint] = self.scheduler.now + _MIN_LOOKUP_INTERVAL
        if isinstance(addresses, Exception):
            self.lookup_error = f"cannot resolve {endpoint.host}: {addresses}"
            return
        kept = [a for a in self._addresses[endpoint] if a in addresses]
        added = sorted(set(addresses) - set(kept))
        self._addresses[endpoint] = kept + self._rng.sample(added, len(added))
        self._update_ring()

    def send(self, gateway: Gateway, method: str, fields: Json, finished: Flag) -> Attempt:
        """Start an attempt. It is a hedge unless it goes to the preferred gateway."""
        now, fields = self.scheduler.now, {key: value for key, value in fields.items() if value is not None}
        is_hedge = gateway is not self.failover.preferred
        if is_hedge and fields.get("wait_ms") and not fields.get("poll"):
            fields["wait_ms"] = 1  # so that it shows at once whether the gateway works
        timeout = self.failover.timing.timeout * (2 if method == "OpenSession" else 1)
        attempt = Attempt(gateway, method, fields, now, now + timeout, finished, is_hedge)  # H2
        attempt.expires += attempt.wait_ms / 1000
        self.scheduler.effects.append(attempt)
        return attempt

    def on_hint(self, session_id: str) -> None:
        """Take a gateway's hint that a session may have lost a hold."""
        if handler := self.hint_handlers.get(session_id):
            handler()

    def on_queued(self, attempt: Attempt, body: Json) -> None:
        """Take an interim reply. An attempt gets another whenever its tag changes."""
        if attempt.result is not None:
            return
        self.failure = None
        self.failover.on_response(attempt.gateway)
        if attempt.on_queued:
            attempt.on_queued(attempt, body)

    def finish(self, attempt: Attempt, response: Response | BaseException) -> None:
        """Take the result of an Attempt. A MortiseError is the client's own failure, and not the gateway's."""
        if attempt.result is not None:
            return
        try:
            if isinstance(response, BaseException):
                raise response.with_traceback(None)  # all requests of a connection share the exception
            attempt.result = self._interpret(attempt, response)
        except MortiseError as e:
            attempt.result = copy.copy(e)
            attempt.broken = isinstance(response, Response) and _breaks_gateway(attempt.method, response, e)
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
            self.scheduler.log(logging.DEBUG, "%s failed: %s", attempt.method, attempt.result)
        attempt.finished.set()
        on_result, attempt.on_result, attempt.on_queued = attempt.on_result, None, None  # avoids a reference cycle
        if on_result:
            on_result(attempt)

    def join(self, cluster_id: str) -> bool:
        """Return whether a gateway that has responded with the given ID serves the client's cluster (H13)."""
        self.cluster_id = self.cluster_id or cluster_id
        same_cluster = cluster_id == self.cluster_id != ""
        self.connected |= same_cluster
        return same_cluster

    def _interpret(self, attempt: Attempt, response: Response) -> Json:
        same_cluster = self.join(response.cluster_id)
        attempt.status = response.status
        if response.status > 200:
            attempt.shard = response.body["error"].get("shard", 0)
            raise _rejection(response.status, response.body["error"])
        if not same_cluster:  # H13
            raise UnavailableError(f"{attempt.gateway} does not serve cluster {self.cluster_id}", "WRONG_CLUSTER")
        return dict(response.body)

    def abort(self, attempt: Attempt) -> None:
        if attempt.result is None:
            if attempt.expires <= self.scheduler.now:
                self.finish(attempt, TimeoutError())
            self.scheduler.effects.append(Abort(attempt))

    async def response(self, attempt: Attempt) -> Json:
        """Wait for a single attempt."""
        await self.scheduler.wait(attempt.expires, attempt.finished)
        self.abort(attempt)
        if isinstance(attempt.result, MortiseError):
            raise attempt.result
        return attempt.result or {}
