"""The asyncio API."""

import asyncio
import inspect
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from contextvars import copy_context
from functools import partial
from operator import itemgetter
from typing import Any, Self, Unpack

from . import _base, _cancellation, _clock, _lock_all, _lock_any, _options, _reservations, _share
from ._async_grants import Acquire, AsyncGrant, AsyncGrants, AsyncHandle, campaign_owners, current_owner
from ._asyncio_driver import AsyncioDriver, LoopDrivers
from ._base import BaseClient, Holder, ListedLock, LockInfo
from ._call_sites import check_use
from ._core.engine import MAX_FIND_NAMES
from ._core.scheduler import Callback
from ._core.transport import Json
from ._errors import LostError
from ._kinds import Tier
from ._options import LockOptions


async def _lead[T](
    block: AbstractAsyncContextManager[AsyncGrant],
    lead: Callable[[AsyncGrant], Awaitable[T]],
    is_cancelled: Callable[[], bool],
) -> tuple[T] | None:
    """Await lead under one grant, and again after each suspension. Return None if the grant ends before lead does."""
    leading = False
    try:
        async with block as grant:
            while True:
                term = grant._term
                try:
                    grant.check()
                    result = await grant._guard(lead(grant))
                except Exception as e:
                    if leading := grant._continues(term):
                        raise
                    _base.log_late_error(grant.name, e)
                except asyncio.CancelledError:
                    if not grant._interrupts:
                        raise
                else:
                    if leading := grant._continues(term):
                        return (result,)
                if not is_cancelled():
                    grant._uncancel_leftovers()
                await grant.wait_resumed()
    except LostError:
        if leading:  # the error concerns another lock, or lead has finished
            raise
    return None


async def _work_on[T](term: _share.Term, work: Callable[[int, AsyncGrant], Awaitable[T]]) -> tuple[T] | None:
    """Await the function of share for one partition. Cancelling this task stops it, as it would stop a campaign."""
    task = asyncio.current_task()

    async def persist(grant: AsyncGrant) -> T:
        grant._hold.use()
        stopped, own = grant._term, asyncio.current_task()
        while grant._continues(stopped):
            started = _clock.now()
            try:
                result = work(term.partition, grant)
                return await result if inspect.isawaitable(result) else result
            except (Exception, asyncio.CancelledError) as e:
                # Without a cancellation of this task, CancelledError is the failure of something that work has awaited.
                is_cancelled = isinstance(e, asyncio.CancelledError) and own and own.cancelling()
                if is_cancelled or not grant._continues(stopped):
                    raise
                if not await grant._driver.run(partial(term.pause, e, started, stopped), cancellable=False):
                    raise
        raise grant._hold.error("suspended")  # _lead ignores the reason

    leading = _lead(term.grant, persist, lambda: not task or task.cancelling() > 0)
    return await _cancellation.supervise(leading, lambda: term.grant._invalidate(term.stop_reason or "closed"))


class AsyncClient(BaseClient):
    """Like Client, for asyncio.

    Any number of event loops and threads may share it. Each loop has its own connection and session, which it opens on
    first use. A grant belongs to the loop that has acquired it, and is renewed only while that loop runs.

    Code can swallow CancelledError. The client then repeats its own cancellations, and the cancellation of a campaign,
    within 0.1 s, but does not interrupt cleanup in `finally`, `except` or the exit of a context manager. It logs a
    warning if the work still runs after 5 s. If your own cancellation of an `async with` block is swallowed, the block
    continues under its lock, because asyncio cannot tell that from a timeout inside the block.

    A cancelled TaskGroup whose task raises another error cancels the block again, which interrupts the next `await`,
    even in `finally`.
    """

    @property
    def _loops(self) -> LoopDrivers:
        if (process := _base.process()) not in self._drivers:
            self._drivers.setdefault(process, LoopDrivers(self._config, self._tls))
        loops: LoopDrivers = self._drivers[process]
        return loops

    @property
    def _driver(self) -> AsyncioDriver:
        return self._loops.current()

    async def connect(self, timeout: float | None = None) -> None:  # noqa: ASYNC109
        """Like Client.connect, for the running loop."""
        until = _base.time_limit(timeout)
        await self._driver.run(lambda engine: engine.connect(until), until=until)

    def lock(self, name: str, **options: Unpack[LockOptions]) -> Acquire[AsyncGrant]:
        """Like Client.lock, for `async with` or `await`. Cancelling the task withdraws the acquire."""
        check_use(blocking=False)
        name, options = _options.text("name", name), _options.lock_options(options, self._config.max_suspend)
        return Acquire(self._lock(name, options))

    async def _lock(self, name: str, options: LockOptions) -> AsyncGrant:
        driver, owner, until = self._driver, current_owner(), self._limit(options.get("timeout"))
        wrap, hook = partial(AsyncGrant, driver), self._bind_hook()
        acquired = await driver.run(lambda engine: engine.acquire(name, options, wrap, owner, until, hook), until=until)
        grant: AsyncGrant = acquired.grant
        return grant

    def lock_all(self, names: Iterable[str], **options: Unpack[LockOptions]) -> Acquire[AsyncGrants]:
        """Like Client.lock_all, for `async with` or `await`."""
        check_use(blocking=False)
        options = _options.lock_options(options, self._config.max_suspend)
        _options.require_exclusive("lock_all", options, strict=False)
        return Acquire(self._lock_all(_options.lock_names(names, _lock_all.MAX_NAMES), options))

    async def _lock_all(self, names: Sequence[str], options: LockOptions) -> AsyncGrants:
        driver, owner, until = self._driver, current_owner(), self._limit(options.get("timeout"))
        wrap, wrap_all, hook = partial(AsyncGrant, driver), partial(AsyncGrants, driver), self._bind_hook()
        acquired = await driver.run(
            lambda engine: _lock_all.acquire(engine, names, options, wrap, wrap_all, owner, until, hook), until=until
        )
        grants: AsyncGrants = acquired.grants
        return grants

    def lock_any(self, names: Iterable[str], **options: Unpack[LockOptions]) -> Acquire[AsyncGrant]:
        """Like Client.lock_any, for `async with` or `await`."""
        check_use(blocking=False)
        return self._lock_some("lock_any", names, 1, options, itemgetter(0))

    def lock_some(self, names: Iterable[str], count: int, **options: Unpack[LockOptions]) -> Acquire[AsyncGrants]:
        """Like Client.lock_some, for `async with` or `await`."""
        check_use(blocking=False)
        return self._lock_some("lock_some", names, count, options, lambda some: AsyncGrants(some[0]._driver, some))

    def _lock_some[H: AsyncHandle](
        self, call: str, names: Iterable[str], count: int, options: LockOptions, wrap_all: Callable[[Any], H]
    ) -> Acquire[H]:
        options = _options.lock_options(options, self._config.max_suspend)
        _options.require_exclusive(call, options, strict=True)
        ordered = _options.lock_names(names, MAX_FIND_NAMES)
        count = _options.count("count", count, len(ordered))

        async def acquire() -> H:
            driver, until = self._driver, self._limit(options.get("timeout"))
            wrap = partial(AsyncGrant, driver)
            pool = _lock_any.Pool(ordered, count, options, wrap, wrap_all, until, self._bind_hook())
            result: H = (await driver.run(partial(pool.acquire, owner=current_owner()), until=until)).grants
            return result

        return Acquire(acquire())

    async def reserve(self, name: str, duration: float, *, timeout: float | None = None) -> str:  # noqa: ASYNC109
        """Like Client.reserve."""
        check_use(blocking=False, reserves=True)
        options = _reservations.reserving(duration, timeout)
        driver, until = self._driver, self._limit(options.get("timeout"))
        grant = await self._lock(_options.text("name", name), options)
        try:
            await grant._release(until)
        except LostError:
            pass  # the reservation outlasts this hold
        except asyncio.CancelledError:
            driver.post(partial(_reservations.undo, driver.engine, grant._hold, partial(AsyncGrant, driver)))
            raise
        return _reservations.format_handle(grant.name, grant.token, options["reservation_key"])

    def claim(self, handle: str, **options: Unpack[LockOptions]) -> Acquire[AsyncGrant]:
        """Like Client.claim, for `async with` or `await`."""
        check_use(blocking=False)
        name, options = _reservations.claiming(handle, _options.lock_options(options, self._config.max_suspend))
        return Acquire(self._lock(name, options))

    async def unreserve(self, handle: str, *, timeout: float | None = None) -> bool:  # noqa: ASYNC109
        """Like Client.unreserve."""
        name, options = _reservations.claiming(handle, _options.lock_options({"timeout": timeout}))
        driver, until = self._driver, self._limit(options.get("timeout"))
        end = partial(_reservations.end, name, options, partial(AsyncGrant, driver), until)
        return await driver.run(partial(end, owner=current_owner(), hook=self._bind_hook()), until=until)

    async def campaign[T](
        self, name: str, lead: Callable[[AsyncGrant], Awaitable[T]], **options: Unpack[LockOptions]
    ) -> T:
        """Like Client.campaign. lead runs in a separate task, which is cancelled once the grant is invalid.

        Cancelling the calling task cancels lead, and ends the campaign. If lead swallows that cancellation, it is
        cancelled again, and its grant becomes invalid with the reason "closed".
        """
        _base.check_leader("lead", lead)
        _options.require_exclusive("an election", options, strict=True)
        owner, caller = current_owner(), asyncio.current_task()
        cancelling = caller.cancelling() if caller else 0
        latest: AsyncGrant | None = None

        def begin(grant: AsyncGrant) -> Awaitable[T]:
            nonlocal latest
            latest = grant
            return lead(grant)

        def is_cancelled() -> bool:
            return not caller or caller.cancelling() > cancelling

        async def run() -> T:
            if task := asyncio.current_task():
                campaign_owners[task] = owner
            while True:
                if result := await _lead(self.lock(name, **options), begin, is_cancelled):
                    return result[0]

        return await _cancellation.supervise(run(), lambda: latest._invalidate() if latest else None)

    async def share[T](
        self,
        name: str,
        partitions: int,
        work: Callable[[int, AsyncGrant], Awaitable[T]],
        **options: Unpack[LockOptions],
    ) -> T:
        """Like Client.share. Each call of work has its own task, which is cancelled once its grant is invalid.

        The task is also cancelled when its partition is to move, and when share ends or is cancelled. Its grant then
        stays valid for the cleanup, unless work swallows the cancellation or the client is closed. The fences accept
        the grant even then.
        """
        name = _options.lock_name("name", name)
        partitions = _options.count("partitions", partitions, _share.MAX_PARTITIONS)
        _base.check_leader("work", work)
        options = _options.lock_options(options, self._config.max_suspend)
        _options.require_exclusive("share", options, strict=True)
        driver, context = self._driver, copy_context()
        tasks: dict[_share.Term, asyncio.Task[tuple[T] | None]] = {}

        def finish(term: _share.Term, task: asyncio.Task[tuple[T] | None]) -> None:
            del tasks[term]
            outcome = asyncio.CancelledError() if task.cancelled() else task.exception() or task.result()
            driver.post(partial(term.finish, outcome))

        def start(term: _share.Term) -> None:
            tasks[term] = asyncio.create_task(_work_on(term, work), name=term.grant.name, context=context.copy())
            tasks[term].add_done_callback(partial(finish, term))

        def interrupt(term: _share.Term) -> None:
            if term.grant._interrupts:  # a second cancellation would interrupt the cleanup
                term.grant._invalidate(term.stop_reason)
            elif term in tasks:
                tasks[term].cancel()

        def stop(term: _share.Term) -> None:
            driver.engine.scheduler.effects.append(Callback(interrupt, term))  # start may still be among the effects

        share = _share.Share[T](name, partitions, options, partial(AsyncGrant, driver), self._bind_hook(), start, stop)
        try:
            await driver.run(share.join)
            return share.result()
        finally:
            await _cancellation.complete(lambda: driver.run(share.leave, cancellable=False))

    def observe(self, name: str) -> AsyncIterator[Holder | None]:
        """Like Client.observe."""
        leaders = _base.Leaders()
        return (leader async for info in self.watch(name) for leader in leaders.advance(info))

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
        until = self._limit(0) if until is None else until
        return await self._driver.run(lambda engine: engine.read(method, query, until), until=until)

    async def close(self) -> None:
        """Like Client.close. Other event loops close their parts when they next run, and it does not wait for that."""
        self._loops.close_others()
        await self._driver.run(lambda engine: engine.close(), cancellable=False)
        if observer := self._observers.get(_base.process()):
            await observer.async_flush()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
