"""Runs an Engine on an event loop."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from . import _clock, _network
from ._core.engine import Engine, Operation
from ._core.scheduler import Callback, Log, Task
from ._core.transport import Abort, Attempt, Lookup, Response, aborted
from ._errors import InvalidError
from ._http import Codec
from ._options import Config, Endpoint

T = TypeVar("T")
_Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def _close(connection: _Connection) -> None:
    connection[1].transport.abort()


def _advance(generator: AsyncGenerator[None]) -> None:
    """Run a step of a generator that awaits nothing in that step."""
    with suppress(StopIteration, StopAsyncIteration):
        generator.asend(None).send(None)


class AsyncioDriver:
    """The engine runs in callbacks, so it survives the cancellation of all tasks."""

    def __init__(self, config: Config, tls: _network.TLSFiles) -> None:
        self.loop = asyncio.get_running_loop()
        self.engine = _network.new_engine(config)
        self._config, self._tls = config, tls
        self._pool = _network.Pool(self.engine.transport.failover, _close)
        self._exchanges: dict[Attempt, asyncio.Task[Response]] = {}
        self._callbacks: set[asyncio.Future[Any]] = set()  # the loop has only weak references
        self._timer: asyncio.TimerHandle | None = None
        self._shutting_down = False
        self._shutdown_hook = self._clean_up_at_shutdown()
        _advance(self._shutdown_hook)

    async def _clean_up_at_shutdown(self) -> AsyncGenerator[None]:
        """Withdraw the waits that were cancelled as the loop ends, which the service would otherwise still grant.

        An event loop has no exit handlers, but asyncio.run closes its async generators after all tasks have ended.
        """
        try:
            yield
        except GeneratorExit:
            self._shutting_down = True
            await self.run(lambda engine: engine.drain(_clock.CLEANUP_WAIT), cancellable=False)
            self._disconnect()
            await asyncio.gather(*self._exchanges.values(), return_exceptions=True)

    def _disconnect(self) -> None:
        self._pool.clear()
        for task in self._exchanges.values():
            task.cancel()

    def check_loop(self) -> None:
        if self.loop is not asyncio.get_running_loop():
            if not (self.engine.closed and self.loop.is_closed()):
                raise InvalidError("the AsyncClient is in use on another event loop")
            self.loop = asyncio.get_running_loop()  # a closed client reports that on any loop

    async def run(self, run: Callable[[Engine], Coroutine[Any, Any, T]], cancellable: bool = True) -> T:
        """Return the result of an operation. It starts before the first suspension, and is undone if this raises."""
        self.check_loop()
        reply: asyncio.Future[Task[T]] = self.loop.create_future()
        operation = Operation(run, lambda task: None if reply.done() else reply.set_result(task), cancellable)
        try:
            self.step(partial(self.engine.start, operation))
            return (await reply).result()
        except BaseException:
            if not self.loop.is_closed():
                self.step(partial(self.engine.abandon, operation))
            raise

    def step(self, event: Callable[[], object] | None = None) -> None:
        """Pass an event to the engine, and perform the effects."""
        scheduler, delay = self.engine.scheduler, _clock.MAX_SLEEP
        try:
            scheduler.now = _clock.now()
            if event:
                event()
            wake = scheduler.run()
            while scheduler.effects:
                self._perform(scheduler.effects.popleft())
            delay = min(wake - _clock.now(), delay)
        finally:  # the next step continues after a fault
            if self._timer:
                self._timer.cancel()
            if scheduler.tasks:
                self._timer = self.loop.call_later(delay, self.step)
        if self.engine.closed and not scheduler.tasks:
            self._disconnect()
            if not self._shutting_down:
                _advance(self._shutdown_hook)  # ends it, so that the loop needs no task to close it

    def _perform(self, effect: object) -> None:
        match effect:
            case Attempt():
                task = self._exchanges[effect] = self.loop.create_task(self._send(effect), name="mortise")
                timeout = self.loop.call_later(effect.expires - effect.sent + _clock.MAX_SLEEP, task.cancel)
                task.add_done_callback(lambda _: timeout.cancel())
                task.add_done_callback(partial(self._finish, effect))
            case Abort(attempt) if attempt in self._exchanges:
                self._exchanges[attempt].cancel()
            case Lookup(endpoint):
                try:  # the application may have filled the loop's executor
                    threading.Thread(target=self._look_up, args=(endpoint,), name="mortise", daemon=True).start()
                except RuntimeError as e:
                    self.engine.transport.resolved(endpoint, e)
            case Callback():
                self.loop.call_soon(self._call, effect)
            case Log():
                _network.log(effect)

    def _look_up(self, endpoint: Endpoint) -> None:
        resolved = partial(self.engine.transport.resolved, endpoint, _network.look_up(endpoint))
        with suppress(RuntimeError):  # the loop has been closed
            self.loop.call_soon_threadsafe(self.step, resolved)

    def _call(self, callback: Callback) -> None:
        if inspect.isawaitable(result := callback.function(callback.argument)):
            self._callbacks.add(future := asyncio.ensure_future(result))
            future.add_done_callback(self._callbacks.discard)

    async def _send(self, attempt: Attempt) -> Response:
        with _network.fetching_token():
            token = self._config.token() if callable(self._config.token) else self._config.token
            token = await token if inspect.isawaitable(token) else token
        codec, gateway = Codec(attempt, token), attempt.gateway
        connection = self._pool.take(attempt)
        if not connection:
            endpoint = gateway.endpoint
            tls, name = (self._tls.context(), endpoint.server_name) if endpoint.tls else (None, None)
            connection = await asyncio.open_connection(gateway.address, endpoint.port, ssl=tls, server_hostname=name)
        try:
            connection[1].write(codec.request)
            while not (response := codec.feed(await connection[0].read(1 << 16))):
                pass
            return response
        finally:
            if codec.reusable:
                self._pool.put(attempt, connection, _clock.now())
            else:
                _close(connection)

    def _finish(self, attempt: Attempt, task: asyncio.Task[Response]) -> None:
        del self._exchanges[attempt]
        cancellation = TimeoutError() if _clock.now() >= attempt.expires else aborted()
        result = cancellation if task.cancelled() else task.exception() or task.result()
        self.step(partial(self.engine.transport.finish, attempt, result))
