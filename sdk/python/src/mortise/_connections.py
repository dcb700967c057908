"""HTTP exchanges on non-blocking sockets, for a single thread."""

from __future__ import annotations

import os
import selectors
import socket
import ssl
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from . import _clock, _network
from ._core.failover import Failover
from ._core.transport import Attempt, Response, aborted
from ._http import Codec

T = TypeVar("T")
_Steps = Generator[int, None, T]  # yields the event of the socket for which it waits


@dataclass(eq=False)
class _Exchange:
    attempt: Attempt
    socket: socket.socket | None
    reusable: bool = False  # the socket can carry another request
    registered: bool = False  # the selector has the socket
    steps: _Steps[Response] | None = None  # None until the request is known


def _when_ready(operation: Callable[[], T], event: int) -> _Steps[T]:
    while True:
        try:
            return operation()
        except ssl.SSLWantReadError:
            needed = selectors.EVENT_READ
        except ssl.SSLWantWriteError:
            needed = selectors.EVENT_WRITE
        except BlockingIOError:
            needed = event
        yield needed


def _connect(exchange: _Exchange, tls: ssl.SSLContext | None) -> _Steps[socket.socket]:
    endpoint, address = exchange.attempt.gateway.endpoint, exchange.attempt.gateway.address
    connection = exchange.socket = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    connection.setblocking(False)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with suppress(BlockingIOError):
        connection.connect((address, endpoint.port))
    yield selectors.EVENT_WRITE
    if code := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(code, os.strerror(code))
    if tls:
        connection = tls.wrap_socket(connection, server_hostname=endpoint.server_name, do_handshake_on_connect=False)
        exchange.socket = connection
        yield from _when_ready(connection.do_handshake, selectors.EVENT_READ)
    return connection


def _converse(exchange: _Exchange, codec: Codec, tls: ssl.SSLContext | None) -> _Steps[Response]:
    connection = exchange.socket or (yield from _connect(exchange, tls))
    unsent = memoryview(codec.request)
    while unsent:
        sent = yield from _when_ready(partial(connection.send, unsent), selectors.EVENT_WRITE)
        unsent = unsent[sent:]
    while True:
        yield selectors.EVENT_READ  # before every read, so that a long response does not delay the renewals
        data = yield from _when_ready(partial(connection.recv, 1 << 16), selectors.EVENT_READ)
        if response := codec.feed(data):
            exchange.reusable = codec.reusable
            return response


class _WakeSocket(socket.socket):
    """Any thread may use it at any time, also after close, so the garbage collector closes it without a warning."""

    def __del__(self) -> None:
        self.close()


class Connections:
    """The attempts in flight, and the idle connections. Only wake is thread-safe."""

    def __init__(self, failover: Failover, finish: Callable[[Attempt, Response | BaseException], None]) -> None:
        self.exchanges: dict[Attempt, _Exchange] = {}
        self._finish = finish
        self._pool: _network.Pool[socket.socket] = _network.Pool(failover, lambda connection: connection.close())
        self._next_sweep = 0.0
        self._selector = selectors.DefaultSelector()
        self._wake_reader, self._wake_writer = (_WakeSocket(fileno=end.detach()) for end in socket.socketpair())
        self._wake_reader.setblocking(False)
        self._wake_writer.setblocking(False)
        self._selector.register(self._wake_reader, selectors.EVENT_READ)

    def wake(self) -> None:
        """End the current or next poll."""
        with suppress(BlockingIOError):
            self._wake_writer.send(b"\0")

    def begin(self, attempt: Attempt) -> bool:
        """Add an attempt, and return whether it needs a new connection."""
        exchange = self.exchanges[attempt] = _Exchange(attempt, self._pool.take(attempt))
        return not exchange.socket

    def send(self, attempt: Attempt, codec: Codec, tls: ssl.SSLContext | None) -> None:
        if exchange := self.exchanges.get(attempt):
            exchange.steps = _converse(exchange, codec, tls)
            self._advance(exchange)

    def end(self, attempt: Attempt, result: Response | BaseException) -> None:
        """Report the result of an attempt, unless it has ended."""
        if not (exchange := self.exchanges.pop(attempt, None)):
            return
        if connection := exchange.socket:
            if exchange.registered:
                self._selector.unregister(connection)
            if exchange.reusable:
                self._pool.put(attempt, connection, _clock.now())
            else:
                connection.close()
        self._finish(attempt, result)

    def poll(self, timeout: float) -> None:
        """Wait for a socket or for wake, and continue the exchanges that are ready."""
        for key, _ in self._selector.select(timeout):
            if key.data:
                self._selector.unregister(key.fileobj)
                key.data.registered = False
                self._advance(key.data)
            else:
                self._wake_reader.recv(1 << 16)
        if (now := _clock.now()) >= self._next_sweep:  # a call that has ended leaves its other attempts in flight
            self._next_sweep = now + _clock.MAX_SLEEP
            for attempt in [a for a in self.exchanges if a.expires <= now]:
                self.end(attempt, TimeoutError("timed out"))

    def _advance(self, exchange: _Exchange) -> None:
        assert exchange.steps
        try:
            event = next(exchange.steps)
            assert exchange.socket
            self._selector.register(exchange.socket, event, exchange)
            exchange.registered = True
        except StopIteration as e:
            self.end(exchange.attempt, e.value)
        except Exception as e:
            self.end(exchange.attempt, e)

    def clear(self) -> None:
        for attempt in list(self.exchanges):
            self.end(attempt, aborted())
        self._pool.clear()
