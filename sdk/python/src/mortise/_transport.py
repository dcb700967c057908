"""HTTP calls with retries and failover between gateways (H11 to H14)."""

import http.client
import ipaddress
import json
import os
import random
import ssl
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode, urlsplit

from . import _clock
from ._errors import DeniedError, InvalidError, MortiseError, QuotaError, UnavailableError

Json = dict[str, Any]

_CLUSTER_HEADER = "Mortise-Cluster-Id"
_MAX_IDLE_CONNECTIONS = 8  # per gateway


@dataclass(frozen=True)
class Credentials:
    token: str | Callable[[], str] | None
    ca_file: str | None
    cert_file: str | None
    key_file: str | None

    def tls_context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca_file)
        if self.cert_file:
            context.load_cert_chain(self.cert_file, self.key_file)
        return context

    def headers(self) -> dict[str, str]:
        if not self.token:
            return {}
        try:
            token = (self.token() if callable(self.token) else self.token).strip()
        except Exception as e:
            raise DeniedError(f"cannot get the bearer token: {e}") from e
        if not (token.isascii() and token.isprintable()):  # http.client would quote it in an exception
            raise DeniedError("the bearer token must be printable ASCII")
        return {"Authorization": f"Bearer {token}"}


class _Gateway:
    """One endpoint and its idle connections."""

    def __init__(self, url: str, credentials: Credentials) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.path.strip("/"):
            raise InvalidError(f"an endpoint must be a URL such as http://127.0.0.1:7421 (is {url!r})")
        self.url, self._address, self._tls = url, parts.netloc, parts.scheme == "https"
        if not self._tls and (credentials.ca_file or credentials.cert_file):
            raise InvalidError(f"ca_file and cert_file require https endpoints (got {url})")
        if not self._tls and credentials.token and not _is_loopback(parts.hostname):
            raise InvalidError(f"a bearer token requires https, unless the endpoint is on loopback (got {url})")
        self._credentials = credentials
        self._lock = threading.Lock()
        self._idle: list[http.client.HTTPConnection] = []

    def send(self, method: str, body: Json, headers: dict[str, str], timeout: float) -> tuple[int, str, Any]:
        """Return the status, cluster ID and decoded body of the response."""
        with self._lock:
            conn = self._idle.pop() if self._idle else None
        if conn is None and self._tls:  # the files are read again, so that they can be rotated
            conn = http.client.HTTPSConnection(self._address, context=self._credentials.tls_context())
        conn = conn or http.client.HTTPConnection(self._address)
        try:
            conn.timeout = timeout
            if conn.sock:
                conn.sock.settimeout(timeout)
            if method == "Describe":
                conn.request("GET", f"/v1/LockService/{method}?{urlencode(body)}", headers=headers)
            else:
                payload = json.dumps(body, ensure_ascii=False).encode(errors="backslashreplace")
                conn.request("POST", f"/v1/LockService/{method}", payload, headers)
            response = conn.getresponse()
            content = response.read()
            if response.getheader("Content-Type") != "application/json":
                raise ValueError(f"status {response.status} is not from a gateway's HTTP port: {content[:100]!r}")
            decoded = json.loads(content)
        except BaseException:
            conn.close()
            self.close_idle()  # they have probably failed too
            raise
        with self._lock:
            if conn.sock and len(self._idle) < _MAX_IDLE_CONNECTIONS:
                self._idle.append(conn)
            else:
                conn.close()
        return response.status, response.getheader(_CLUSTER_HEADER, ""), decoded

    def close_idle(self) -> None:
        with self._lock:
            while self._idle:
                self._idle.pop().close()


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _rejection(status: int, error: Json) -> MortiseError:
    kind = MortiseError
    if status in (401, 403):
        kind = DeniedError
    elif status == 429:
        kind = QuotaError
    elif status >= 499 and status != 501 or error["reason"] in ("CALL_SUPERSEDED", "WRONG_CLUSTER"):
        kind = UnavailableError
    elif error["code"] == "INVALID_ARGUMENT":
        kind = InvalidError
    return kind(error["message"], error["reason"], error["retry_after_ms"] / 1000)


class Transport:
    """Calls the gateways of one cluster. It is thread-safe."""

    def __init__(
        self, endpoints: Sequence[str], credentials: Credentials, cluster_id: str, ttl: float, request_timeout: float
    ) -> None:
        if not endpoints or isinstance(endpoints, str):
            raise InvalidError("endpoints must be a list of at least one URL")
        self._gateways = [_Gateway(url, credentials) for url in random.sample(endpoints, len(endpoints))]
        self._credentials, self._cluster_id = credentials, cluster_id
        self.preferred = 0  # index of the gateway that responded last
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._attempt_timeout = min(max(ttl / 2, 1), 5.5)  # H12
        self._max_backoff = min(ttl / 10, 1)
        self.request_timeout = request_timeout
        self.connected = False  # a gateway has responded at least once

    def check_process(self) -> None:
        if os.getpid() != self._pid:
            raise InvalidError("a Client cannot be used after fork; create one in the child process")

    def call(self, method: str, body: Callable[[], Json], until: float | None = None) -> tuple[Json, float]:
        """Return the response, and the time before its request was sent.

        body is called for each attempt, and may raise to end the call. Transient failures are retried up to the
        time until, by default for request_timeout.
        """
        self.check_process()
        default = _clock.now() + self.request_timeout
        # A client that has never reached a gateway is probably misconfigured, and must not retry silently.
        until = default if until is None else until if self.connected else min(until, default)
        index, backoff = self.preferred, 0.02
        error: MortiseError = UnavailableError(f"{method} timed out")
        while (left := until - _clock.now()) > 0:
            fields = {key: value for key, value in body().items() if value is not None}
            timeout = fields.get("wait_ms", 0) / 1000 + self._attempt_timeout
            try:
                result = self.attempt(index, method, fields, min(timeout, left))
                self.preferred = index
                return result
            except (UnavailableError, QuotaError) as e:
                if isinstance(e, QuotaError) and not e.retry_after:
                    raise
                error = e
            index = (index + 1) % len(self._gateways)
            delay = error.retry_after + backoff * random.uniform(0.5, 1)
            if _clock.now() + delay >= until:
                break
            time.sleep(delay)
            backoff = min(2 * backoff, self._max_backoff)
        raise error

    def attempt(self, index: int, method: str, fields: Json, timeout: float) -> tuple[Json, float]:
        """Like call, but send one request, to the gateway whose index is given modulo their number."""
        gateway, sent = self._gateways[index % len(self._gateways)], _clock.now()
        headers = {"Content-Type": "application/json", **self._credentials.headers()}
        if self._cluster_id:
            headers[_CLUSTER_HEADER] = self._cluster_id
        try:
            status, cluster_id, response = gateway.send(method, fields, headers, timeout)
            error = None if status == 200 else _rejection(status, response["error"])
        except (OSError, http.client.HTTPException, ValueError, LookupError, TypeError) as e:
            raise UnavailableError(f"{method} at {gateway.url}: {e!r}") from e
        with self._lock:
            self._cluster_id = self._cluster_id or cluster_id
        if cluster_id == self._cluster_id != "":
            self.connected = True
        elif error is None:
            error = UnavailableError(f"{gateway.url} does not serve cluster {self._cluster_id}", "WRONG_CLUSTER")
        if error:
            raise error
        return response, sent

    def close(self) -> None:
        for gateway in self._gateways:
            gateway.close_idle()
