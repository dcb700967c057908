"""The choice of a gateway, retries and failover (H11 to H13)."""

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
from .scheduler import Flag, Scheduler

Json = dict[str, Any]

_MIN_LOOKUP_INTERVAL = 1
_ATTEMPT_TIMEOUT = 10  # after wait_ms
_USUAL_LATENESS = 1.0  # unless all calls are slow
_MAX_LATENESS = 4  # lets a call still find a gateway that has recovered
_MAX_ROUND_TIME = 12  # likewise, among many gateways
_RETRY_STEPS = 4  # within which a late renewal reaches every gateway


@dataclass(eq=False)
class Gateway:
    """One address of an endpoint."""

    endpoint: Endpoint
    address: str
    failed_at: float = -math.inf
    """The start of the latest attempt that failed or was late. Connections idle since before then are not reused."""

    def __str__(self) -> str:
        url = self.endpoint.url
        return url if self.address == self.endpoint.host else f"{url} ({self.address})"


@dataclass(frozen=True)
class Response:
    status: int
    cluster_id: str
    body: Any


@dataclass(eq=False)
class Attempt:
    """The effect of sending one request. The driver passes the result, or a timeout, to Transport.finish."""

    gateway: Gateway
    method: str
    fields: Json
    cluster_id: str
    sent: float
    expires: float
    finished: Flag  # shared by the attempts of a call
    result: Json | MortiseError | None = None


@dataclass(frozen=True)
class Abort:
    """The effect of closing the connection of an attempt."""

    attempt: Attempt


@dataclass(frozen=True)
class Lookup:
    """The effect of resolving a host name. The driver passes the result to Transport.resolved."""

    endpoint: Endpoint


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


def _is_transient(error: MortiseError) -> bool:
    return isinstance(error, UnavailableError) or (isinstance(error, QuotaError) and error.retry_after > 0)


class Transport:
    """Calls the gateways of one cluster."""

    def __init__(self, scheduler: Scheduler, config: Config, rng: random.Random) -> None:
        self.connected = False  # a gateway has responded at least once
        self._scheduler, self._config, self._rng = scheduler, config, rng
        self._cluster_id = config.cluster_id
        endpoints = rng.sample(config.endpoints, len(config.endpoints))
        self._addresses = {e: [Gateway(e, e.host)] if e.is_address else [] for e in endpoints}
        self._next_lookup = {e: -math.inf for e in endpoints if not e.is_address}
        self._lookup_error = "the lookup of the endpoints has not finished"
        self._preferred: Gateway | None = None
        self._slowest = 0.0  # the longest recent response time beyond wait_ms
        self._slowest_until = -math.inf  # the time up to which it is recent
        self._latency = 0.0  # see common_latency
        self._latency_until = -math.inf  # an idle client has no renewals that could lower it
        self._confirmed = -math.inf  # the start of the newest renewal that had a result

    def soon(self, until: float = math.inf) -> float:
        """Return the earlier of until and the end of a request timeout that starts now."""
        return min(until, self._scheduler.now + self._config.request_timeout)

    def _gateways(self) -> list[Gateway]:
        """Alternate between the endpoints, because the addresses of one may fail together."""
        return [g for row in itertools.zip_longest(*self._addresses.values()) for g in row if g]

    def _look_up(self) -> None:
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
        kept = [g for g in self._addresses[endpoint] if g.address in addresses]
        added = sorted(set(addresses) - {g.address for g in kept})
        self._addresses[endpoint] = kept + [Gateway(endpoint, a) for a in self._rng.sample(added, len(added))]

    def report_late(self, gateway: Gateway, sent: float) -> None:
        """Refresh the connections and addresses after a request that failed or is late."""
        gateway.failed_at = max(gateway.failed_at, sent)
        self._look_up()

    def choose(self, failed: Attempt | None) -> Gateway:
        """Return the gateway for a first attempt, or for the one after an attempt that failed or is late."""
        if failed:
            self.report_late(failed.gateway, failed.sent)
        elif not self._preferred:
            self._look_up()
        if not (gateways := self._gateways()):
            raise UnavailableError(self._lookup_error)
        if self._preferred is None or self._preferred not in gateways:
            self._preferred = gateways[0]
        if not failed or failed.gateway not in gateways:
            return self._preferred
        return gateways[(gateways.index(failed.gateway) + 1) % len(gateways)]

    def alternatives(self, after: Gateway | None, steps: int) -> list[Gateway]:
        """Return, for each step, the next quarter of the gateways other than the preferred one (H5)."""
        gateways = self._gateways()
        start = gateways.index(after) + 1 if after in gateways else 0
        others = [g for g in gateways[start:] + gateways[:start] if g is not self._preferred]
        return others[: steps * math.ceil(len(others) / _RETRY_STEPS)]

    def prefer(self, gateway: Gateway) -> None:
        """Start later calls and renewals at a gateway that has succeeded where another did not."""
        if gateway is not self._preferred:
            self._scheduler.log(logging.INFO, "switched to the gateway %s", gateway)
            self._preferred = gateway

    def send(self, gateway: Gateway, method: str, fields: Json, timeout: float, finished: Flag) -> Attempt:
        now, fields = self._scheduler.now, {key: value for key, value in fields.items() if value is not None}
        attempt = Attempt(gateway, method, fields, self._cluster_id, now, now + timeout, finished)  # H2
        self._scheduler.effects.append(attempt)
        return attempt

    def finish(self, attempt: Attempt, response: Response | BaseException) -> None:
        """Take the result of an Attempt."""
        if attempt.result is not None:
            return
        try:
            if isinstance(response, BaseException):
                raise response
            attempt.result = self._interpret(attempt.gateway, response)
        except MortiseError as e:
            attempt.result = e
        except BaseException as e:
            attempt.result = UnavailableError(f"{attempt.method} at {attempt.gateway}: {e!r}")
        if isinstance(attempt.result, MortiseError):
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
            attempt.result = UnavailableError(f"{attempt.method} at {attempt.gateway}: timed out")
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

    def _observe(self, attempt: Attempt) -> None:
        """Record the response time of a call's successful attempt."""
        now = self._scheduler.now
        latency = now - attempt.sent - attempt.fields.get("wait_ms", 0) / 1000
        if latency >= self._slowest or now > self._slowest_until:
            self._slowest, self._slowest_until = latency, now + self._config.ttl / 3

    def observe_renewal(self, sent: float, retry: bool) -> None:
        """Record a result. Only a retry raises the latency, so that a gateway's own slowness postpones no retry."""
        now = self._scheduler.now
        self._latency = self.common_latency()
        if now - sent < self._latency or (retry and sent > self._confirmed):
            self._latency = now - sent
        self._confirmed, self._latency_until = max(self._confirmed, sent), now + self._config.ttl

    def common_latency(self) -> float:
        """Return how slow the cluster is at every gateway, as far as the client knows (H5, H12)."""
        return self._latency if self._scheduler.now <= self._latency_until else 0

    def _late_after(self, earlier_attempts: int) -> float:
        """Return the time after its wait_ms at which an attempt is late (H12).

        It grows with the response times, because repeats only add load if all calls are slow.
        """
        gateways = len(self._gateways())
        doubled = min(_USUAL_LATENESS * 2.0 ** min(earlier_attempts // gateways, 8), _MAX_ROUND_TIME / gateways)
        slowest = self._slowest if self._scheduler.now <= self._slowest_until else 0
        return max(min(max(doubled, 2 * slowest), _MAX_LATENESS), _USUAL_LATENESS + self.common_latency())

    async def call(
        self, method: str, body: Callable[[], Json], until: float | None = None, repeat: bool = True
    ) -> tuple[Json, float]:
        """Return the first definite response, and the time before its request was sent.

        body is called for each attempt, and may raise to end the call. Transient failures are retried up to the
        time until, by default for request_timeout. Without repeat, the call ends when a second attempt is due.
        """
        scheduler, finished = self._scheduler, Flag()
        # A client that has never reached a gateway is probably misconfigured, and must not retry silently.
        give_up, until = self.soon(), self.soon() if until is None else until
        attempts: list[Attempt] = []  # in flight
        first = latest = None
        count, due, backoff = 0, scheduler.now, 0.02
        error: MortiseError = UnavailableError(f"{method} timed out")

        def retry_time() -> float:
            nonlocal backoff
            delay, backoff = backoff * self._rng.uniform(0.5, 1), min(2 * backoff, self._config.ttl / 10, 1)
            return scheduler.now + error.retry_after + delay

        try:
            while True:
                finished.is_set = False
                for attempt in list(attempts):
                    if attempt.expires <= scheduler.now:
                        self._abort(attempt)
                    if isinstance(attempt.result, MortiseError):
                        attempts.remove(attempt)
                        if not _is_transient(error := attempt.result):
                            raise error
                        if attempt is latest:  # an earlier one may have failed only because this one superseded it
                            due = retry_time()
                    elif attempt.result is not None:
                        self._observe(attempt)
                        if attempt is not first:
                            self.prefer(attempt.gateway)
                        return attempt.result, attempt.sent
                end = until if self.connected else min(until, give_up)
                if end <= (scheduler.now if attempts else max(due, scheduler.now)):
                    raise error
                if due <= scheduler.now:
                    if count and not repeat:
                        raise error
                    fields = body()
                    try:
                        gateway = self.choose(latest)
                    except UnavailableError as e:
                        error = e
                        due = retry_time()
                    else:
                        wait = fields.get("wait_ms", 0) / 1000
                        attempts.append(latest := self.send(gateway, method, fields, wait + _ATTEMPT_TIMEOUT, finished))
                        first = first or latest
                        due, count = scheduler.now + wait + self._late_after(count), count + 1
                await scheduler.wait(min(due, end, *(a.expires for a in attempts)), finished)
        finally:
            # A connection is expensive to replace. A poll ends when it is cancelled, and other attempts end soon.
            for attempt in attempts:
                if "version" in attempt.fields or attempt.fields.get("tier") == "fast":
                    self._abort(attempt)
