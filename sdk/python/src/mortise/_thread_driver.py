"""Runs an Engine on a thread of its own.

A signal handler can raise an exception in the main thread whenever a Python function starts, a C function returns or a
loop repeats. The application's threads therefore take no lock and change no state of the client. They only put
messages into a SimpleQueue, which is atomic, and wait for another.
"""

from __future__ import annotations

import _thread
import os
import socket
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

from . import _clock, _network
from ._core.engine import Engine, Operation
from ._core.scheduler import Callback, Log, Task
from ._core.transport import Abort, Attempt, Lookup, Response
from ._options import Config

T = TypeVar("T")


class _Mailbox:
    """A queue of functions, with a thread that exists only while serve runs."""

    def __init__(self, serve: Callable[[], None]) -> None:
        self.queue: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._serve, self._serving = serve, _thread.allocate_lock()

    def post(self, message: Callable[[], object]) -> None:
        self.queue.put(message)
        self.wake()

    def wake(self) -> None:
        if not self._serving.locked():
            _thread.start_new_thread(self._run, ())  # Thread.start would take locks in Python code

    def _run(self) -> None:
        while not self.queue.empty() and self._serving.acquire(blocking=False):
            try:
                self._serve()
            finally:
                self._serving.release()


@dataclass
class _Exchange:
    """An attempt in flight. Only the engine's thread closes the socket, so it can also shut it down safely."""

    socket: socket.socket | None
    aborted: bool = False


def _start_thread(target: Callable[..., object], *args: object) -> None:
    threading.Thread(target=target, args=args, name="mortise", daemon=True).start()


class ThreadDriver:
    """The engine's thread does no I/O (H3): each request, lookup and callback has a thread, and so has the log."""

    def __init__(self, config: Config, tls: _network.TLSFiles) -> None:
        self.pid = os.getpid()
        self.engine = _network.new_engine(config)
        self.mailbox, self._log = _Mailbox(self._serve), _Mailbox(self._serve_log)
        self._config, self._tls = config, tls
        self._pool: _network.Pool[socket.socket] = _network.Pool(lambda connection: connection.close())
        self._exchanges: dict[Attempt, _Exchange] = {}
        self._callbacks = _Mailbox(self._start_callbacks)

    def run(self, run: Callable[[Engine], Coroutine[Any, Any, T]], cancellable: bool = True) -> T:
        """Return the result of an operation. It is undone if this call raises, whatever the cause."""
        reply: SimpleQueue[Task[T]] = SimpleQueue()
        operation = Operation(run, reply.put, cancellable)
        abandon = partial(self.engine.abandon, operation)
        try:
            self.mailbox.post(partial(self.engine.start, operation))
            return reply.get().result()
        except BaseException:
            self.mailbox.queue.put(abandon)  # the first call of this handler, so a second signal cannot prevent it
            with suppress(RuntimeError):
                self.mailbox.wake()
            raise

    def flush(self) -> None:
        """Wait briefly until the pending callbacks have started and the log records are written."""
        for mailbox in (self._callbacks, self._log):
            flushed: SimpleQueue[None] = SimpleQueue()
            mailbox.post(partial(flushed.put, None))
            with suppress(Empty):
                flushed.get(timeout=1)

    def _serve_log(self) -> None:
        while not self._log.queue.empty():
            self._log.queue.get()()

    def _start_callbacks(self) -> None:
        """Start a thread for each callback. For thousands of holds that takes longer than a renewal can wait."""
        while not self._callbacks.queue.empty():
            callback = self._callbacks.queue.get()
            try:
                _start_thread(callback)
            except RuntimeError:  # this thread may be the last that the process can have
                callback()

    def _serve(self) -> None:
        scheduler, wake = self.engine.scheduler, 0.0
        while True:
            try:
                message = self.mailbox.queue.get(timeout=min(max(wake - _clock.now(), 0), _clock.MAX_SLEEP))
            except Empty:
                message = None
            scheduler.now = _clock.now()
            if message:
                message()
            wake = scheduler.run()
            while scheduler.effects:
                self._perform(scheduler.effects.popleft())
            if not self._callbacks.queue.empty():
                with suppress(RuntimeError):  # the next iteration tries again
                    self._callbacks.wake()
            if self.engine.closed and not scheduler.tasks:
                self._pool.clear()
                for attempt in self._exchanges:
                    self._perform(Abort(attempt))
            if not (scheduler.tasks or self._exchanges) and self._callbacks.queue.empty():
                return

    def _perform(self, effect: object) -> None:
        match effect:
            case Attempt():
                exchange = self._exchanges[effect] = _Exchange(self._pool.take(effect.gateway, effect.sent))
                try:
                    _start_thread(self._send, effect, exchange)
                except RuntimeError as e:
                    self.mailbox.queue.put(partial(self._finish, effect, e, False))
            case Abort(attempt) if attempt in self._exchanges:
                exchange = self._exchanges[attempt]
                exchange.aborted = True
                if exchange.socket:
                    with suppress(OSError):
                        socket.socket.shutdown(exchange.socket, socket.SHUT_RDWR)  # without touching the TLS state
            case Lookup(endpoint):
                resolved = partial(self.engine.transport.resolved, endpoint)
                try:
                    _start_thread(lambda: self.mailbox.queue.put(partial(resolved, _network.look_up(endpoint))))
                except RuntimeError as e:
                    resolved(e)
            case Callback(function, argument):
                self._callbacks.queue.put(partial(function, argument))
            case Log(level, message, args) if level >= _network.logger.getEffectiveLevel():
                with suppress(RuntimeError):  # the next record starts the thread
                    self._log.post(partial(_network.logger.log, level, message, *args))

    def _send(self, attempt: Attempt, exchange: _Exchange) -> None:
        decoder = _network.Decoder()
        result: Response | BaseException | None = None
        try:
            with _network.fetching_token():
                token = self._config.token() if callable(self._config.token) else self._config.token
            request, timeout = _network.encode(attempt, token), attempt.expires - attempt.sent
            connection = exchange.socket or self._connect(attempt, exchange, timeout)
            if exchange.aborted:
                raise TimeoutError
            connection.settimeout(timeout)
            connection.sendall(request)
            while not result:
                result = decoder.feed(connection.recv(1 << 16))
        except BaseException as e:
            result = e
        self.mailbox.queue.put(partial(self._finish, attempt, result, decoder.reusable))

    def _connect(self, attempt: Attempt, exchange: _Exchange, timeout: float) -> socket.socket:
        endpoint, address = attempt.gateway.endpoint, attempt.gateway.address
        context = self._tls.context() if endpoint.tls else None
        connection = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
        if context:
            connection = context.wrap_socket(connection, server_hostname=endpoint.host)
        exchange.socket = connection
        connection.settimeout(timeout)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.connect((address, endpoint.port))
        return connection

    def _finish(self, attempt: Attempt, result: Response | BaseException, reusable: bool) -> None:
        exchange = self._exchanges.pop(attempt)
        if exchange.socket and reusable and not exchange.aborted:
            self._pool.put(attempt.gateway, exchange.socket, self.engine.scheduler.now)
        elif exchange.socket:
            exchange.socket.close()
        self.engine.transport.finish(attempt, result)
