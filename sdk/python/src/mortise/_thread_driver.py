"""Runs an Engine on a thread of its own.

A signal handler can raise an exception in the main thread whenever a Python function starts, a C function returns or a
loop repeats. The application's threads therefore take no lock and change no state of the client. They only put
messages into a SimpleQueue, which is atomic, and wait for another.

A process can be unable to start threads: at its limit, or while the interpreter shuts down. A client that is in use
therefore needs no new thread to renew, to release, to close or to report a loss.

gevent can replace the threads and queues after this module is imported, so it looks them up on each use.
"""

from __future__ import annotations

import _thread
import atexit
import queue
import sys
import threading
import time
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from . import _base, _clock, _network
from ._connections import Connections
from ._core.engine import Engine, Operation
from ._core.scheduler import Callback, Log, Task
from ._core.transport import Abort, Attempt, Lookup, Response, aborted
from ._errors import UnavailableError
from ._http import Codec
from ._options import Config

T = TypeVar("T")


_drivers: weakref.WeakKeyDictionary[ThreadDriver, object] = weakref.WeakKeyDictionary()  # with the process of each


@atexit.register
def _finish_cleanup() -> None:
    """Withdraw the waits that have just ended. Otherwise the service would grant them to a process that has exited."""
    until = _clock.now() + _clock.CLEANUP_WAIT
    for reference in _drivers.keyrefs():
        if (driver := reference()) and _drivers[driver] == _base.process() and driver.mailbox.serving.locked():
            driver.clean_up(lambda engine: engine.drain(until - _clock.now()))


class _Mailbox:
    """A queue of functions, with a thread that exists only while serve runs."""

    def __init__(self, serve: Callable[[], None]) -> None:
        self.queue: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()
        self.serving = _thread.allocate_lock()
        self._serve = serve

    def start(self) -> bool:
        """Start the thread if necessary, and return whether it exists."""
        if not self.serving.locked():
            try:
                _thread.start_new_thread(self.run, ())  # Thread.start would take locks in Python code
            except RuntimeError:
                return False
        return True

    def run(self) -> None:
        while self.serving.acquire(blocking=False):
            try:
                self._serve()
            finally:
                self.serving.release()
            if self.queue.empty():
                return

    def drain(self) -> None:
        """Call the queued functions on the current thread."""
        with suppress(queue.Empty):
            for _ in range(self.queue.qsize()):
                self.queue.get_nowait()()


def _start_thread(target: Callable[[], object]) -> bool:
    try:
        threading.Thread(target=target, name="mortise", daemon=True).start()
    except RuntimeError:
        return False
    return True


def _call_back(callback: Callback) -> None:
    function = partial(callback.function, callback.argument)
    if not _start_thread(function):
        try:
            function()
        except BaseException:
            sys.excepthook(*sys.exc_info())


class ThreadDriver:
    """The engine's thread does not block (H3). Lookups, files, callbacks and the log use other threads."""

    def __init__(self, config: Config, tls: _network.TLSFiles) -> None:
        self.engine = _network.new_engine(config)
        self.mailbox = _Mailbox(self._serve)
        self._log: _Mailbox = _Mailbox(lambda: self._log.drain())
        self._callbacks = _Mailbox(self._serve_callbacks)
        self._config, self._tls = config, tls
        self._connections = Connections(self.engine.transport.failover, self._finish)
        self._thread_id: int | None = None  # of the engine
        _drivers[self] = _base.process()

    def _can_wait(self) -> bool:
        """A finalizer can run on the engine's thread, or after the exiting interpreter has stopped that thread."""
        return not sys.is_finalizing() and _thread.get_ident() != self._thread_id

    def clean_up(self, run: Callable[[Engine], Coroutine[Any, Any, T]]) -> T | None:
        """Like run, for a release or close. Where the caller cannot wait, it only queues the operation."""
        if self._can_wait():
            return self.run(run, cancellable=False)
        self.mailbox.queue.put(partial(self.engine.start, Operation(run, lambda _: None, cancellable=False)))
        return None

    def run(self, run: Callable[[Engine], Coroutine[Any, Any, T]], cancellable: bool = True) -> T:
        """Return the result of an operation. It is undone if this call raises, whatever the cause."""
        if not self._can_wait():
            raise UnavailableError("a finalizer can only release a lock or close the client")
        reply: queue.SimpleQueue[Task[T]] = queue.SimpleQueue()
        operation = Operation(run, reply.put, cancellable)
        abandon = partial(self.engine.abandon, operation)
        try:
            self._post(partial(self.engine.start, operation))
            if not self.mailbox.start():
                if cancellable:
                    raise UnavailableError("cannot start a thread: the process is at its limit, or is exiting")
                self.mailbox.run()  # an engine without a thread has no holds, so the operation ends at once
            return reply.get().result()
        except BaseException:
            self.mailbox.queue.put(abandon)  # the first call of this handler, so a second signal cannot prevent it
            self._connections.wake()
            self.mailbox.start()
            raise

    def _post(self, message: Callable[[], object]) -> None:
        self.mailbox.queue.put(message)
        self._connections.wake()

    def flush(self) -> None:
        """Wait briefly until the pending callbacks have started and the log records are written."""
        if not self._can_wait():
            return
        for mailbox in (self._callbacks, self._log):
            flushed: queue.SimpleQueue[None] = queue.SimpleQueue()
            mailbox.queue.put(partial(flushed.put, None))
            if not mailbox.start():
                mailbox.drain()
            with suppress(queue.Empty):
                flushed.get(timeout=1)

    def _serve_callbacks(self) -> None:
        """Start a thread for each callback. For thousands of holds that takes longer than a renewal can wait."""
        while self.mailbox.serving.locked() or not self._callbacks.queue.empty():
            with suppress(queue.Empty):
                self._callbacks.queue.get(timeout=1)()

    def _serve(self) -> None:
        self._thread_id = _thread.get_ident()
        try:
            self._run_engine()
        finally:
            self._thread_id = None

    def _run_engine(self) -> None:
        scheduler = self.engine.scheduler
        while True:
            try:
                wake = self._step()
                if not (scheduler.tasks or self._connections.exchanges):
                    return
                ready = scheduler.ready or not self.mailbox.queue.empty()
                self._connections.poll(0 if ready else min(max(wake - _clock.now(), 0), _clock.MAX_SLEEP))
            except Exception as e:  # such as MemoryError, which may pass
                time.sleep(_clock.MAX_SLEEP)
                scheduler.log_fault(e)

    def _step(self) -> float:
        """Pass the messages to the engine, perform the effects, and return the time of its next timer."""
        scheduler = self.engine.scheduler
        self._callbacks.start()
        scheduler.now = _clock.now()
        self.mailbox.drain()
        scheduler.now = _clock.now()  # not before any response that the tasks are about to see (H4)
        wake = scheduler.run()
        while scheduler.effects:
            self._perform(scheduler.effects.popleft())
        if self.engine.closed and not scheduler.tasks:
            self._connections.clear()
        return wake

    def _perform(self, effect: object) -> None:
        match effect:
            case Attempt():
                handshake = self._connections.begin(effect) and effect.gateway.endpoint.tls
                prepare = partial(self._prepare, effect, handshake)
                may_block = handshake or callable(self._config.token)
                if not (may_block and _start_thread(lambda: self._post(prepare()))):
                    prepare()()
            case Abort(attempt):
                self._connections.end(attempt, aborted())
            case Lookup(endpoint):
                resolved = partial(self.engine.transport.resolved, endpoint)
                if not _start_thread(lambda: self._post(partial(resolved, _network.look_up(endpoint)))):
                    resolved(RuntimeError("cannot start a thread"))
            case Callback():
                self._callbacks.queue.put(partial(_call_back, effect))
            case Log(level) if level >= _network.logger.getEffectiveLevel():
                self._log.queue.put(partial(_network.log, effect))
                self._log.start()

    def _finish(self, attempt: Attempt, result: Response | BaseException) -> None:
        self.engine.scheduler.now = _clock.now()  # a response must be later than its request, and poll has waited
        self.engine.transport.finish(attempt, result)

    def _prepare(self, attempt: Attempt, handshake: bool) -> Callable[[], None]:
        """Read the credentials of an attempt, and return the next step of the engine's thread."""
        try:
            with _network.fetching_token():
                token = self._config.token() if callable(self._config.token) else self._config.token
            tls = self._tls.context() if handshake else None
            return partial(self._connections.send, attempt, Codec(attempt, token), tls)
        except BaseException as e:
            return partial(self._connections.end, attempt, e)
