"""The streams of the blocking client: non-blocking sockets, which a single thread serves."""

import os
import selectors
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from selectors import EVENT_READ, EVENT_WRITE

from ._connections import Connection

_READ_BYTES = 1 << 16  # more than a TLS record, so that none stays in a buffer that the selector cannot see
_MAX_READS = 64  # in one poll, so that an endless response does not delay the renewals
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class _WakeSocket(socket.socket):
    """Any thread may use it at any time, also after close, so the garbage collector closes it without a warning."""

    def __del__(self) -> None:
        self.close()


class Poller:
    """Waits for streams. Only wake is thread-safe."""

    def __init__(self) -> None:
        self.selector = selectors.DefaultSelector()
        self._wake_reader, self._wake_writer = (_WakeSocket(fileno=end.detach()) for end in socket.socketpair())
        self._wake_reader.setblocking(False)
        self._wake_writer.setblocking(False)
        self.selector.register(self._wake_reader, EVENT_READ, self._woken)

    def wake(self) -> None:
        """End the current or next poll."""
        with suppress(BlockingIOError):
            self._wake_writer.send(b"\0")

    def _woken(self) -> None:
        self._wake_reader.recv(_READ_BYTES)

    def poll(self, timeout: float) -> list[Callable[[], None]]:
        """Wait for a socket or for wake, and return the handlers to call."""
        return [key.data for key, _ in self.selector.select(timeout)]


class SocketStream:
    """Implements Stream. prepare fetches the credentials, and then calls connect or ends the connection."""

    def __init__(
        self,
        poller: Poller,
        prepare: Callable[[SocketStream], None],
        refresh: Callable[[Connection], None],
        connection: Connection,
    ) -> None:
        self.connection = connection
        self._selector, self._prepare, self._refresh = poller.selector, prepare, refresh
        self._socket: socket.socket | None = None
        self._tls: ssl.SSLContext | None = None
        self._established = False  # including the handshake of TLS
        self._events = 0  # for which the socket is registered
        self._unsent = memoryview(b"")

    def dial(self) -> None:
        self._prepare(self)

    def refresh(self) -> None:
        self._refresh(self.connection)

    def connect(self, token: object, tls: ssl.SSLContext | None) -> None:
        if self.connection.ended:
            return
        gateway, self._tls = self.connection.gateway, tls
        try:
            self.connection.start(token)
            self._socket = socket.socket(socket.AF_INET6 if ":" in gateway.address else socket.AF_INET)
            self._socket.setblocking(False)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with suppress(BlockingIOError):
                self._socket.connect((gateway.address, gateway.endpoint.port))
            self._wait_for(EVENT_WRITE)
        except Exception as e:
            self.connection.end(e)

    def _wait_for(self, events: int) -> None:
        if not self._socket or events == self._events:
            return
        if self._events:
            self._selector.unregister(self._socket)
            self._events = 0
        if events:
            self._selector.register(self._socket, events, self._on_ready)
            self._events = events

    def _on_ready(self) -> None:
        try:
            if self._established:
                self._read()
            else:
                self._establish()
        except Exception as e:
            self.connection.end(e)

    def _establish(self) -> None:
        assert self._socket
        if code := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))
        try:
            if self._tls:
                if not isinstance(self._socket, ssl.SSLSocket):
                    self._wait_for(0)
                    name = self.connection.gateway.endpoint.server_name
                    self._socket = self._tls.wrap_socket(
                        self._socket, server_hostname=name, do_handshake_on_connect=False
                    )
                self._socket.do_handshake()
            self._established = True
        except ssl.SSLWantReadError:
            self._wait_for(EVENT_READ)
        except ssl.SSLWantWriteError:
            self._wait_for(EVENT_WRITE)

    def _read(self) -> None:
        for _ in range(_MAX_READS):
            if not self._socket:
                return
            try:
                data = self._socket.recv(_READ_BYTES)
            except _WOULD_BLOCK:
                return
            self.connection.receive(data)
            if len(data) < _READ_BYTES and not self._tls:  # TLS returns one record at a time
                return

    def flush(self) -> None:
        if not (self._established and self._socket):
            return
        try:
            self._wait_for(self._write(self._socket))
        except Exception as e:
            self.connection.end(e)

    def _write(self, to: socket.socket) -> int:
        """Write until that would block, and return the events to wait for."""
        try:
            while True:
                self._unsent = self._unsent or memoryview(self.connection.take())
                if not self._unsent:
                    return EVENT_READ
                self._unsent = self._unsent[to.send(self._unsent) :]
        except ssl.SSLWantReadError:
            return EVENT_READ
        except _WOULD_BLOCK:
            return EVENT_READ | EVENT_WRITE

    def close(self) -> None:
        if self._socket:
            self._wait_for(0)
            with self._socket, suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)  # a forked child may have the descriptor too
            self._socket = None
