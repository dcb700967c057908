"""The blocking API."""

from __future__ import annotations

import inspect
import itertools
import math
from collections.abc import Callable, Iterator
from functools import partial
from opcode import opmap
from typing import TYPE_CHECKING, Any, NoReturn, Self, TypeVar, Unpack, cast

from . import _base, _options
from ._base import BaseClient, BaseGrant, Holder, ListedLock, LockInfo
from ._core.hold import Hold
from ._core.transport import Json
from ._errors import InvalidTypeError, LostError, UnavailableError
from ._options import LockOptions, Tier
from ._thread_driver import ThreadDriver

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


def _no_signal_on_entry(function: F) -> F:
    """Keep CPython from running signal handlers when a function starts, where no try statement can cover them.

    The first instruction, RESUME, runs them unless its argument says that it follows a `yield from`.
    """
    code = function.__code__
    if code.co_code[0] == opmap.get("RESUME"):
        function.__code__ = code.replace(co_code=bytes([code.co_code[0], 2]) + code.co_code[2:])
    return function


def _reject_coroutines(**functions: object) -> None:
    for argument, function in functions.items():
        if inspect.iscoroutinefunction(function):
            raise InvalidTypeError(f"{argument} must not be a coroutine function; use AsyncClient")


def _lock_options(options: LockOptions, max_suspend: float) -> LockOptions:
    options = _options.lock_options(options, max_suspend)
    _reject_coroutines(**options)
    return options


class Grant(BaseGrant):
    """One period of holding a lock. It is renewed until it is released or lost, and is thread-safe.

    It is a context manager for one block, and releases the lock on exit, whenever a signal handler raises. If the lock
    was lost and the block raised nothing, the exit raises LostError.
    """

    def __init__(self, driver: ThreadDriver, hold: Hold) -> None:
        super().__init__(hold)
        self._driver = driver
        self._start_release = partial(driver.mailbox.queue.put, partial(driver.engine.release, hold))

    @_no_signal_on_entry
    def __enter__(self) -> Self:
        if self._hold.scoped:
            raise self._reentry_error()
        self._hold.scoped = True
        if self._hold.closing or self._hold.reason:  # the lock may be free, so the block must not run
            self._start_release()
            raise self._hold.error(self._hold.reason or "closed")
        return self

    @_no_signal_on_entry
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._start_release()  # atomic, and before any point at which a signal handler can run
        try:
            self.release()
        except LostError:
            if kind is None:
                raise

    if not TYPE_CHECKING:

        async def __aenter__(self) -> NoReturn:
            self.__exit__(TypeError)
            raise InvalidTypeError("a Client blocks the event loop; use AsyncClient with `async with` and `await`")

        async def __aexit__(self, *_: object) -> None:
            pass

        def __await__(self) -> NoReturn:
            return self.__aenter__().__await__()

    def release(self) -> bool:
        """Release the lock, and return whether the service confirmed it in this call.

        An unconfirmed release continues in the background. Raises LostError if the lock was lost earlier.
        """
        self._check_process()
        return bool(self._driver.clean_up(lambda engine: engine.released(self._hold)))

    def wait(self, timeout: float | None = None) -> bool:
        """Block until the grant becomes invalid or the timeout passes, and return whether it became invalid."""
        limit, term = _base.time_limit(timeout), self._term
        if self.valid:
            self._driver.run(lambda engine: engine.wait(term, limit), cancellable=False)
        return not self._continues(term)

    def wait_resumed(self, timeout: float | None = None) -> bool:
        """Block while the grant is suspended, and return False after the timeout. Raises LostError if it ends."""
        limit = _base.time_limit(timeout)
        self._check_process()
        return self._driver.run(lambda engine: engine.resumed(self._hold, limit), cancellable=False)


class Client(BaseClient):
    """A client of one cluster, given the URLs of its gateways' HTTP ports. See ClientOptions for the other arguments.

    It is thread-safe, and connects on first use. In a forked child it starts afresh, without the parent's grants.
    """

    @property
    def _driver(self) -> ThreadDriver:
        if (process := _base.process()) not in self._drivers:
            _reject_coroutines(token=self._config.token)
            try:
                self._drivers.setdefault(process, ThreadDriver(self._config, self._tls))
            except OSError as e:
                raise UnavailableError(f"cannot start the client: {e}") from e
        return cast(ThreadDriver, self._drivers[process])

    def lock(self, name: str, **options: Unpack[LockOptions]) -> Grant:
        """Acquire a lock. Locks are not reentrant. See LockOptions for the keyword arguments.

        Raises:
            HeldError: The lock was busy until the timeout.
            MortiseError: Any other failure. The acquire is then cancelled, as it is after KeyboardInterrupt.
        """
        name, options = _options.text("name", name), _lock_options(options, self._config.max_suspend)
        driver = self._driver
        # No call may follow, because a signal handler could raise in it.
        grant: Grant = driver.run(lambda engine: engine.acquire(name, options, partial(Grant, driver))).grant
        return grant

    def campaign(self, name: str, lead: Callable[[Grant], T], **options: Unpack[LockOptions]) -> T:
        """Wait to become the leader, and call lead with the grant. lead must return soon once that is invalid.

        If the lock is lost, or lead resigns by releasing it, the client campaigns again. If a suspension has
        interrupted lead, it is called again when the grant resumes. In these cases an exception of lead is only logged.
        Otherwise campaign releases the lock, and returns or raises as lead did. It also raises the errors of lock, as
        it does after close.
        """
        _base.check_election(lead, options)
        _reject_coroutines(lead=lead)
        name, options = _options.text("name", name), _lock_options(options, self._config.max_suspend)
        driver = self._driver
        while True:
            leading = False
            try:
                with driver.run(lambda engine: engine.acquire(name, options, partial(Grant, driver))).grant as grant:
                    while True:
                        term = grant._term
                        try:
                            result = lead(grant)
                        except Exception as e:
                            if leading := grant._continues(term):
                                raise
                            _base.log_late_error(name, e)
                        else:
                            if leading := grant._continues(term):
                                return result
                        grant.wait_resumed()
            except LostError:
                if leading:  # the error concerns another lock, or lead has finished
                    raise

    def observe(self, name: str) -> Iterator[Holder | None]:
        """Yield the leader of an election, or None, now and whenever it changes."""
        return (next(iter(info.holders), None) for info in self.watch(name))

    def describe(self, name: str, *, tier: Tier = "strict") -> LockInfo:
        """Return the state of a lock. In the strict tier the read is linearizable."""
        query = {"name": _options.text("name", name), **_options.lock_options({"tier": tier})}
        return _base.lock_info(self._read("Describe", query))

    def watch(self, name: str) -> Iterator[LockInfo]:
        """Yield the state of a strict lock now and whenever its holders change. Brief holds may be skipped."""
        watch = _base.Watch(name)
        return (i for _ in itertools.count() for i in watch.advance(self._read("Describe", watch.query, math.inf)))

    def list(self, prefix: str = "") -> Iterator[ListedLock]:
        """Yield the strict locks in use, in name order. The result is not a snapshot.

        If some shards are unreachable, it yields the locks of the others and then raises UnavailableError.
        """
        listing = _base.Listing(prefix)
        return (k for _ in iter(lambda: listing.done, True) for k in listing.advance(self._read("List", listing.query)))

    def _read(self, method: str, query: Json, until: float | None = None) -> Json:
        return self._driver.run(lambda engine: engine.read(method, query, until))

    def close(self) -> None:
        """End all grants and waits, and free the locks. Those that take longer than request_timeout expire instead.

        The lock of a `with` block or leader that is still running stays held until that ends. close does not wait.
        """
        self._driver.clean_up(lambda engine: engine.close())
        self._driver.flush()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
