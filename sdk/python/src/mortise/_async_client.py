"""The asyncio API."""

from __future__ import annotations

import asyncio
import math
import types
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from functools import partial
from typing import Any, Self, TypeVar, Unpack

from . import _base, _options
from ._asyncio_driver import AsyncioDriver
from ._base import BaseClient, BaseGrant, Holder, ListedLock, LockInfo
from ._core.engine import Operation
from ._core.hold import Hold
from ._core.scheduler import Flag
from ._core.transport import Json
from ._errors import LostError
from ._options import LockOptions, Tier

T = TypeVar("T")


def _suspend_task(awaited: object) -> Generator[Any, None, BaseException | None]:
    """Pass what a coroutine has yielded to the current task, and return the exception with which the task continues."""
    try:
        yield awaited
    except BaseException as e:
        return e
    return None


class AsyncGrant(BaseGrant):
    """One period of holding a lock. It is renewed until it is released or lost.

    It is a context manager for one block, and releases the lock on exit. If the grant becomes invalid, the block is
    cancelled and the exit raises LostError, in the way that asyncio.timeout raises TimeoutError.
    """

    def __init__(self, driver: AsyncioDriver, hold: Hold) -> None:
        super().__init__(hold)
        self._driver = driver
        self._task: asyncio.Task[Any] | None = None  # while it runs the block
        self._cancelling = 0  # its count of cancellations on entry
        self._watched: Flag | None = None  # the term whose end cancels it
        self._awaited: Flag | None = None  # the latest term for which an operation waits
        self._interrupted = False

    async def release(self) -> bool:
        """Release the lock, and return whether the service confirmed it in this call.

        An unconfirmed or cancelled release continues in the background. Raises LostError if the lock was lost earlier.
        """
        self._check_process()
        return await self._driver.run(lambda engine: engine.released(self._hold), cancellable=False)

    async def wait(self) -> None:
        """Return once the grant has become invalid."""
        term = self._term
        if self.valid:
            await self._driver.run(lambda engine: engine.wait(term), cancellable=False)

    async def wait_resumed(self, timeout: float | None = None) -> bool:  # noqa: ASYNC109
        """Like Grant.wait_resumed.

        To outlast a suspension, an `async with` block catches the CancelledError and calls this method. That raises
        CancelledError again if the task was also cancelled for another reason.
        """
        limit, task = _base.time_limit(timeout), asyncio.current_task()
        self._check_process()
        in_block = task is self._task
        if task and in_block:
            self._unwatch()
        try:
            if task and in_block and task.cancelling() > self._cancelling:
                raise asyncio.CancelledError
            return await self._driver.run(lambda engine: engine.resumed(self._hold, limit), cancellable=False)
        finally:
            if in_block and not self._hold.reason:
                self._watch()

    async def __aenter__(self) -> Self:
        if self._hold.scoped:
            raise self._reentry_error()
        if self._hold.closing or self._hold.reason:
            raise self._hold.error(self._hold.reason or "closed")
        self._hold.scoped = True
        self._task = asyncio.current_task()
        self._cancelling = self._task.cancelling() if self._task else 0
        self._watch()
        return self

    def _watch(self) -> None:
        driver, term = self._driver, self._term
        self._watched = term
        if term.is_set or term is not self._awaited:
            self._awaited = term
            wait = Operation(lambda e: e.wait(term), lambda _: driver.loop.call_soon(self._interrupt, term), False)
            driver.step(partial(driver.engine.start, wait))

    def _unwatch(self) -> bool:
        """Stop cancelling the block, and return whether this grant alone has cancelled it."""
        interrupted, self._interrupted, self._watched = self._interrupted, False, None
        return interrupted and self._task is not None and self._task.uncancel() <= self._cancelling

    def _interrupt(self, term: Flag) -> bool:
        """Cancel the block at the end of its term, and return whether this call did so."""
        if not self._task or term is not self._watched or self._interrupted or self._hold.reason == "released":
            return False
        self._interrupted = self._task.cancel()
        return self._interrupted

    @types.coroutine
    def _guard(self, work: Awaitable[T]) -> Generator[Any, None, T]:
        """Await work in the block, and compare the clock before each of its steps (H3).

        After synchronous work or a pause, the event loop runs the tasks that are ready before the timers.
        """

        async def run() -> T:
            return await work

        steps = run()
        error: BaseException | None = None
        while True:
            try:
                awaited = steps.send(None) if error is None else steps.throw(error)
            except StopIteration as e:
                result: T = e.value
                return result
            error = yield from _suspend_task(awaited)
            term = self._watched
            if term and not isinstance(error, GeneratorExit) and not self._continues(term) and self._interrupt(term):
                error = yield from _suspend_task(None)  # receives the cancellation

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        interrupted = self._unwatch() and kind is asyncio.CancelledError
        self._task = None
        try:
            await self.release()
        except LostError:
            if kind is None or interrupted:
                raise
        else:
            if interrupted:  # the grant resumed while the block was ending
                raise self._hold.error("suspended")


class Acquire(Coroutine[Any, Any, AsyncGrant]):
    """The result of AsyncClient.lock: a coroutine that returns the grant, and can be used in `async with` directly."""

    def __init__(self, coroutine: Coroutine[Any, Any, AsyncGrant]) -> None:
        self._coroutine = coroutine

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *args: Any) -> Any:
        return self._coroutine.throw(*args)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, Any, AsyncGrant]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> AsyncGrant:
        self._grant = await self._coroutine
        return await self._grant.__aenter__()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._grant.__aexit__(kind)


class AsyncClient(BaseClient):
    """Like Client, for asyncio. It connects on first use, and belongs to that event loop until the loop is closed."""

    @property
    def _driver(self) -> AsyncioDriver:
        driver: AsyncioDriver | None = self._drivers.get(_base.process())
        if driver is None or (driver.loop.is_closed() and not driver.engine.closed):
            driver = self._drivers[_base.process()] = AsyncioDriver(self._config, self._tls)
        return driver

    def lock(self, name: str, **options: Unpack[LockOptions]) -> Acquire:
        """Like Client.lock, for `async with` or `await`. Cancelling the task withdraws the acquire."""
        name, options = _options.text("name", name), _options.lock_options(options, self._config.max_suspend)
        return Acquire(self._lock(name, options))

    async def _lock(self, name: str, options: LockOptions) -> AsyncGrant:
        driver = self._driver
        acquired = await driver.run(lambda engine: engine.acquire(name, options, partial(AsyncGrant, driver)))
        grant: AsyncGrant = acquired.grant
        return grant

    async def campaign(
        self, name: str, lead: Callable[[AsyncGrant], Awaitable[T]], **options: Unpack[LockOptions]
    ) -> T:
        """Like Client.campaign. lead is cancelled once the grant is invalid. Cancelling the task ends the campaign."""
        _base.check_election(lead, options)
        while True:
            leading = False
            try:
                async with self.lock(name, **options) as grant:
                    while True:
                        term = grant._term
                        try:
                            result = await grant._guard(lead(grant))
                        except Exception as e:
                            if leading := grant._continues(term):
                                raise
                            _base.log_late_error(name, e)
                        except asyncio.CancelledError:
                            if not grant._interrupted:
                                raise
                        else:
                            if leading := grant._continues(term):
                                return result
                        await grant.wait_resumed()
            except LostError:
                if leading:  # the error concerns another lock, or lead has finished
                    raise

    def observe(self, name: str) -> AsyncIterator[Holder | None]:
        """Like Client.observe."""
        return (next(iter(info.holders), None) async for info in self.watch(name))

    async def describe(self, name: str, *, tier: Tier = "strict") -> LockInfo:
        """Like Client.describe."""
        query = {"name": _options.text("name", name), **_options.lock_options({"tier": tier})}
        return _base.lock_info(await self._read("Describe", query))

    async def watch(self, name: str) -> AsyncIterator[LockInfo]:
        """Like Client.watch."""
        watch = _base.Watch(name)
        while True:
            for info in watch.advance(await self._read("Describe", watch.query, math.inf)):
                yield info

    async def list(self, prefix: str = "") -> AsyncIterator[ListedLock]:
        """Like Client.list."""
        listing = _base.Listing(prefix)
        while not listing.done:
            for lock in listing.advance(await self._read("List", listing.query)):
                yield lock

    async def _read(self, method: str, query: Json, until: float | None = None) -> Json:
        return await self._driver.run(lambda engine: engine.read(method, query, until))

    async def close(self) -> None:
        """Like Client.close."""
        await self._driver.run(lambda engine: engine.close(), cancellable=False)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
