"""What both drivers need of HTTP, TLS and DNS."""

from __future__ import annotations

import bisect
import json
import logging
import os
import random
import socket
import ssl
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from typing import Generic, TypeVar
from urllib.parse import urlencode

from ._core.engine import Engine
from ._core.failover import Failover, Gateway
from ._core.scheduler import Log
from ._core.transport import Attempt, Response
from ._errors import DeniedError
from ._options import Config, Endpoint

C = TypeVar("C")

logger = logging.getLogger("mortise")

_MAX_IDLE_TIME = 60  # a gateway closes a connection after twice this, which only the next request would notice
_KEPT_CONNECTIONS = 8  # per gateway, for _MAX_IDLE_TIME
_SURPLUS_IDLE_TIME = 1  # of the others; many polls can end together, and the next ones need their connections
_MAX_RESPONSE_BYTES = 64 << 20


def new_engine(config: Config) -> Engine:
    return Engine(config, config.name or f"{socket.gethostname()}/{os.getpid()}", random.SystemRandom())


def log(record: Log) -> None:
    with suppress(Exception):  # of the application's filters and handlers
        logger.log(record.level, record.message, *record.args, exc_info=record.fault)


def look_up(endpoint: Endpoint) -> list[str] | Exception:
    """Return the addresses of an endpoint, or the failure. It blocks."""
    try:
        return [str(info[4][0]) for info in socket.getaddrinfo(endpoint.host, None, type=socket.SOCK_STREAM)]
    except Exception as e:
        return e


class TLSFiles:
    """The TLS context of a client, which is loaded again when one of its files changes."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._cached: tuple[object, ssl.SSLContext] | None = None

    def context(self) -> ssl.SSLContext:
        c = self._config
        stats = [os.stat(path) for path in (c.ca_file, c.cert_file, c.key_file) if path]
        version, cached = [(s.st_ino, s.st_ctime_ns, s.st_size) for s in stats], self._cached
        if not cached or cached[0] != version:
            context = ssl.create_default_context(cafile=c.ca_file or None)
            if c.cert_file:
                context.load_cert_chain(c.cert_file, c.key_file or None)
            self._cached = cached = version, context
        return cached[1]


@contextmanager
def fetching_token() -> Generator[None]:
    try:
        yield
    except Exception as e:
        raise DeniedError(f"cannot get the bearer token: {e}") from e


def encode(attempt: Attempt, token: object) -> bytes:
    """Return the HTTP/1.1 request of an attempt."""
    if not isinstance(token, str) or not (token.isascii() and token.strip().isprintable()):
        raise DeniedError("the bearer token must be a str of printable ASCII")
    endpoint, path = attempt.gateway.endpoint, f"/v1/LockService/{attempt.method}"
    if attempt.method in ("Describe", "List"):
        head, body = [f"GET {path}?{urlencode(attempt.fields)} HTTP/1.1"], b""
    else:
        body = json.dumps(attempt.fields, ensure_ascii=False, separators=(",", ":")).encode()
        head = [f"POST {path} HTTP/1.1", "Content-Type: application/json", f"Content-Length: {len(body)}"]
    head.append(f"Host: {f'[{endpoint.host}]' if ':' in endpoint.host else endpoint.host}:{endpoint.port}")
    if token:
        head.append(f"Authorization: Bearer {token.strip()}")
    if attempt.cluster_id:
        head.append(f"Mortise-Cluster-Id: {attempt.cluster_id}")
    return "\r\n".join([*head, "", ""]).encode() + body


def _is_from_gateway(status: str, body: object) -> bool:
    """A proxy may report its own errors in JSON too."""
    match body:
        case {"error": {"reason": str()}}:
            return True
    return status == "200" and isinstance(body, dict)


class Decoder:
    """Parses one HTTP/1.1 response."""

    def __init__(self) -> None:
        self.reusable = False  # the connection can carry another request
        self._buffer, self._size, self._eof = bytearray(), 0, False
        self._parser = self._parse()

    def feed(self, data: bytes) -> Response | None:
        """Take the result of a read, and return the response once it is complete."""
        self._buffer += data
        self._size, self._eof = self._size + len(data), not data
        if self._size > _MAX_RESPONSE_BYTES:
            raise ValueError(f"the response exceeds {_MAX_RESPONSE_BYTES} bytes")
        try:
            next(self._parser)
        except StopIteration as e:
            response: Response = e.value
            return response
        if self._eof:
            raise ConnectionError("the connection was closed")
        return None

    def _read(self, size: int) -> Generator[None, None, bytes]:
        while len(self._buffer) < size:
            yield
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def _line(self) -> Generator[None, None, str]:
        while (end := self._buffer.find(b"\n")) < 0:
            yield
        return (yield from self._read(end + 1)).decode("latin-1").strip()

    def _head(self) -> Generator[None, None, tuple[str, str, dict[str, str]]]:
        """Return the minor version, the status and the headers."""
        if (yield from self._read(7)) != b"HTTP/1.":
            raise ValueError("the response is not from a gateway's HTTP port")
        minor, status, *_ = (yield from self._line()).split()
        headers = {}
        while line := (yield from self._line()):
            key, _colon, value = line.partition(":")
            headers[key.lower()] = value.strip()
        return minor, status, headers

    def _parse(self) -> Generator[None, None, Response]:
        minor, status, headers = yield from self._head()
        while status.startswith("1"):  # an interim response of a proxy
            minor, status, headers = yield from self._head()
        body = bytearray()
        if headers.get("transfer-encoding", "").lower() == "chunked":
            while size := int((yield from self._line()).partition(";")[0], 16):
                body += (yield from self._read(size + 2))[:-2]
            while (yield from self._line()):  # trailers
                pass
        elif "content-length" in headers:
            body += yield from self._read(int(headers["content-length"]))
        else:
            while not self._eof:
                yield
            body = self._buffer
        decoded = json.loads(body) if headers.get("content-type") == "application/json" else None
        if not _is_from_gateway(status, decoded):
            raise ValueError(f"status {status} is not from a gateway's HTTP port: {bytes(body[:100])!r}")
        self.reusable = minor == "1" and not (
            self._eof or self._buffer or "close" in headers.get("connection", "").lower()
        )
        return Response(int(status), headers.get("mortise-cluster-id", ""), decoded)


class Pool(Generic[C]):
    """The idle connections of a client. It is not thread-safe.

    The connection of a gateway's latest renewal is reserved for renewals and hedges, so that a call that is stuck in
    an election does not make the next renewal dial.
    """

    def __init__(self, failover: Failover, close: Callable[[C], object]) -> None:
        self._failover, self._close = failover, close
        # By gateway and whether they are reserved. Each has the time of its last use, and a list is in that order.
        self._idle: dict[tuple[Gateway, bool], list[tuple[float, C]]] = {}

    def take(self, attempt: Attempt) -> C | None:
        self._close_stale(attempt.sent)
        reserved, others = self._idle.get((attempt.gateway, True)), self._idle.get((attempt.gateway, False))
        if reserved and (attempt.is_renewal or (attempt.is_hedge and not others)):
            return reserved.pop()[1]
        return others.pop()[1] if others else None

    def put(self, attempt: Attempt, connection: C, now: float) -> None:
        idle = self._idle.setdefault((attempt.gateway, attempt.is_renewal), [])
        if attempt.is_renewal and idle:
            bisect.insort(self._idle.setdefault((attempt.gateway, False), []), idle.pop(), key=lambda entry: entry[0])
        idle.append((now, connection))

    def _close_stale(self, now: float) -> None:
        for (gateway, reserved), idle in list(self._idle.items()):
            kept_for = _MAX_IDLE_TIME if gateway is self._failover.preferred else self._failover.timing.timeout
            while idle:
                max_idle_time = _SURPLUS_IDLE_TIME if len(idle) > _KEPT_CONNECTIONS else kept_for
                if idle[0][0] > max(gateway.failed_at, now - max_idle_time):
                    break
                self._close(idle.pop(0)[1])
            if not idle:
                del self._idle[gateway, reserved]

    def clear(self) -> None:
        while self._idle:
            for _, connection in self._idle.popitem()[1]:
                self._close(connection)
