"""What both drivers need of connections, TLS and DNS."""

from __future__ import annotations

import bisect
import logging
import os
import random
import socket
import ssl
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from typing import Generic, TypeVar

from ._core.engine import Engine
from ._core.failover import Failover, Gateway
from ._core.scheduler import Log
from ._core.transport import Attempt
from ._errors import DeniedError
from ._options import Config, Endpoint

C = TypeVar("C")

logger = logging.getLogger("mortise")

_MAX_IDLE_TIME = 60  # a gateway closes a connection after twice this, which only the next request would notice
_KEPT_CONNECTIONS = 8  # per gateway, for _MAX_IDLE_TIME
_SURPLUS_IDLE_TIME = 1  # of the others; many polls can end together, and the next ones need their connections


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
