"""The asyncio API."""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from functools import partial
from typing import Any, Self, TypeVar, Unpack

from . import _base, _options
from ._asyncio_driver import AsyncioDriver
from ._base import BaseClient, BaseGrant, Holder, ListedLock, LockInfo
from ._core.engine import Operation
from ._core.lease import Hold
from ._core.transport import Json
from ._errors import LostError
from ._options import LockOptions, Tier

T = TypeVar("T")


class AsyncGrant(BaseGrant):
    """One period of holding a lock. It is renewed until it is released or lost.

    As a context manager it releases the lock on exit. If the lock is lost, the block is cancelled and the exit raises
    LostError, in the way that asyncio.timeout raises TimeoutError.
    """

    def __init__(self, driver: AsyncioDriver, hold: Hold) -> None:
        super().__init__(hold)
        self._driver = driver
        self._task: asyncio.Task[Any] | None = None  # while it runs the block
        self._cancelling = 0  # its count of cancellations on entry
        self._interrupted = False

    async def release(self) -> bool:
        """Release the lock, and return whether the service confirmed it in this call.

        An unconfirmed or cancelled release continues in the background. Raises LostError if the lock was lost earlier.
        """
        self._check_process()
        return await self._driver.run(lambda engine: engine.released(self._hold), cancellable=False)

    async def wait(self) -> None:
        """Return once the grant has ended."""
        if self.valid:
            await self._driver.run(lambda engine: engine.ended(self._hold), cancellable=False)

    async def __aenter__(self) -> Self:
        self._task = asyncio.current_task()
        self._cancelling = self._task.cancelling() if self._task else 0
        driver = self._driver
        ended = Operation(lambda e: e.ended(self._hold), lambda _: driver.loop.call_soon(self._interrupt), False)
        driver.step(partial(driver.engine.start, ended))
        return self

    def _interrupt(self) -> None:
        if self._task and self._hold.reason != "released":
            self._interrupted = self._task.cancel()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        task, self._task = self._task, None
        only_ours = self._interrupted and task is not None and task.uncancel() <= self._cancelling
        try:
            await self.release()
        except LostError:
            if kind is None or (kind is asyncio.CancelledError and only_ours):
                raise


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
        driver: AsyncioDriver | None = self._drivers.get(os.getpid())
        if driver is None or (driver.loop.is_closed() and not driver.engine.closed):
            driver = self._drivers[os.getpid()] = AsyncioDriver(self._config, self._tls)
        return driver

    def lock(self, name: str, **options: Unpack[LockOptions]) -> Acquire:
        """Like Client.lock, for `async with` or `await`. Cancelling the task withdraws the acquire."""
        return Acquire(self._lock(_options.text("name", name), _options.lock_options(options)))

    async def _lock(self, name: str, options: LockOptions) -> AsyncGrant:
        driver = self._driver
        hold = await driver.run(lambda engine: engine.acquire(name, options, partial(AsyncGrant, driver)))
        grant: AsyncGrant = hold.grant
        return grant

    async def campaign(
        self, name: str, lead: Callable[[AsyncGrant], Awaitable[T]], **options: Unpack[LockOptions]
    ) -> T:
        """Like Client.campaign. lead is cancelled if the lock is lost, and cancelling the task ends the campaign."""
        _base.check_election(lead, options)
        while True:
            leading = False
            try:
                async with self.lock(name, **options) as grant:
                    try:
                        result = await lead(grant)
                    finally:
                        leading = grant.valid
                    if leading:
                        return result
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
