"""The blocking API."""

import inspect
import itertools
import math
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial, wraps
from operator import itemgetter
from types import MethodType
from typing import TYPE_CHECKING, Any, NoReturn, Self, Unpack, cast

from . import _base, _clock, _lock_all, _lock_any, _options, _reservations, _share
from ._base import BaseClient, BaseGrant, BaseGrants, Handle, Holder, ListedLock, LockInfo
from ._call_sites import NOT_AWAITABLE, check_use
from ._core.engine import MAX_FIND_NAMES, Engine
from ._core.transport import Json
from ._errors import InvalidTypeError, LostError, UnavailableError
from ._kinds import Tier
from ._options import LockOptions
from ._statement import SignalSafeContext
from ._thread_driver import ThreadDriver

_current_owner: ContextVar[tuple[int, object]] = ContextVar("mortise_owner")


def _owner() -> object:
    """Identify the calling thread within its context.

    The thread alone is not enough. FastAPI, for example, enters a dependency's block on a thread of a pool, which then
    serves other requests, each in a context of its own.
    """
    owner = _current_owner.get(None)
    if owner is None or owner[0] != threading.get_ident():
        owner = threading.get_ident(), object()
        _current_owner.set(owner)
    return owner


def _reject_coroutines(**functions: object) -> None:
    for argument, function in functions.items():
        if inspect.iscoroutinefunction(function):
            raise InvalidTypeError(f"{argument} must not be a coroutine function; use AsyncClient")


def _finished[T](argument: str, result: T) -> T:
    """Return the result of a leader, unless it is work that would run after the release."""
    if inspect.iscoroutine(result):
        result.close()
        raise InvalidTypeError(f"{argument} must not return a coroutine; use AsyncClient")
    return result


def _lock_options(options: LockOptions, max_suspend: float) -> LockOptions:
    options = _options.lock_options(options, max_suspend)
    _reject_coroutines(**options)
    return options


class _BlockingHandle(Handle, SignalSafeContext):
    _driver: ThreadDriver

    def __enter__(self) -> Self:
        self._begin_block(_owner())
        for hold in self._holds:
            # A concurrent close may not have seen the block, and frees the lock. The holds share one handover.
            if hold.closing or (hold is self._holds[-1] and not hold.use()):
                self._start_release()
                raise hold.error(hold.reason or hold.closing or "closed")
        return self

    def _exit(self, kind: type[BaseException] | None) -> None:
        try:
            self._release(_base.release_limit(kind))
        except LostError:
            if kind is None:
                raise

    def _statement_ended(self) -> None:
        if not any(hold.refused for hold in self._holds):
            self._start_release()

    def _start_release(self) -> None:
        if not all(hold.reason for hold in self._holds):
            self._driver.mailbox.queue.put(partial(self._driver.engine.release, *self._holds))

    def _release(self, limit: float) -> bool:
        self._check_process()
        self._start_release()  # an interrupt undoes the operation below if that has not started yet
        until = min(limit, _clock.now() + self._driver.config.request_timeout)
        return bool(self._driver.clean_up(lambda engine: engine.released(*self._holds, until=until), until))

    if not TYPE_CHECKING:

        async def __aenter__(self) -> NoReturn:
            self._exit(TypeError)
            raise InvalidTypeError(NOT_AWAITABLE)

        async def __aexit__(self, *_: object) -> None:
            pass

        def __await__(self) -> NoReturn:
            return self.__aenter__().__await__()

    def release(self) -> bool:
        """Release the lock, and return whether the service confirmed it in this call.

        An unconfirmed release continues in the background. Raises LostError if the lock was lost earlier.
        """
        return self._release(math.inf)

    def wait(self, timeout: float | None = None) -> bool:
        """Block until the grant becomes invalid or the timeout passes, and return whether it became invalid."""
        until, terms = _base.time_limit(timeout), self._terms
        if self.valid:
            self._driver.run(lambda engine: engine.wait_any(terms, until), cancellable=False, until=until)
        return not self.valid or any(term.is_set for term in terms)


class Grant(BaseGrant, _BlockingHandle):
    """One period of holding a lock. It is renewed until it is released or lost, and is thread-safe.

    It is a context manager for one block, and releases the lock on exit, also if a signal handler raises. Entering
    raises LostError unless the grant is valid. So does the exit, if the lock was lost and the block raised nothing.
    """

    def wait_resumed(self, timeout: float | None = None) -> bool:
        """Block while the grant is suspended, and return False after the timeout. Raises LostError if it ends."""
        until = _base.time_limit(timeout)
        self._check_process()
        return self._driver.run(lambda engine: engine.resumed(self._hold, until), cancellable=False, until=until)

    def extend_reservation(self, duration: float) -> None:
        """Make the claimed reservation last for at least duration seconds from now, up to seven days.

        Raises ReservationEndedError if it is too late, or an error of end_reservation.
        """
        duration = _reservations.checked_duration(duration)
        self._check_claim()
        self._request(partial(Engine.change_reservation, hold=self._hold, duration=duration))

    def end_reservation(self) -> None:
        """End the claimed reservation, so that the release frees the lock. It is idempotent.

        Raises LostError unless the grant is valid. After UnavailableError it may or may not take effect.
        """
        self._check_claim()
        self._request(partial(Engine.change_reservation, hold=self._hold, duration=0))

    def set_min_hold(self, duration: float) -> bool:
        """Make the grant's min_hold end after duration seconds from now, and return whether it was still running.

        A job that has failed passes 0, so that it can be retried. The grant may have ended, but the client must be
        open. Raises UnavailableError after request_timeout.
        """
        duration = self._checked_min_hold(duration)
        return self._request(partial(Engine.set_min_hold, hold=self._hold, duration=duration))

    def _request[T](self, run: Callable[..., Coroutine[Any, Any, T]]) -> T:
        """Run an operation that takes the argument until, within the request timeout."""
        until = _clock.now() + self._driver.config.request_timeout
        return self._driver.run(partial(run, until=until), until=until)


def _lead[T](acquire: Callable[[], Grant], lead: Callable[[Grant], T]) -> tuple[T] | None:
    """Call lead under one grant, and again after each suspension. Return None if the grant ends before lead does."""
    leading = False
    try:
        with acquire() as grant:
            while True:
                term = grant._term
                try:
                    grant.check()
                    result = lead(grant)
                except Exception as e:
                    if leading := grant._continues(term):
                        raise
                    _base.log_late_error(grant.name, e)
                else:
                    if leading := grant._continues(term):
                        return (result,)
                grant.wait_resumed()
    except LostError:
        if leading:  # the error concerns another lock, or lead has finished
            raise
    return None


def _work_on[T](term: _share.Term, work: Callable[[int, Grant], T], grant: Grant) -> T:
    """Call the function of share for one partition, and again after each failure until the grant is invalid."""
    stopped = grant._term
    while grant._continues(stopped):
        started = _clock.now()
        try:
            return work(term.partition, grant)
        except Exception as e:
            pause = partial(term.pause, e, started, stopped)
            if not (grant._continues(stopped) and grant._driver.run(pause, cancellable=False)):
                raise
    raise grant._hold.error("suspended")  # _lead ignores the reason


class Grants(BaseGrants[Grant], _BlockingHandle):
    """The result of lock_all or lock_some, which maps each name to its grant. Its other members cover all grants.

    Once one grant is invalid or suspended, it stays invalid, and the other locks stay held until it is released. If the
    time of that grant ran out, the others then end as lost too, and keep their lock-delay.
    """


def _as_function(acquire: MethodType) -> Callable[..., object]:
    """Return a plain function, so that no signal handler can raise between its return and a with statement.

    The interpreter runs handlers after a call of a bound method that unpacks its arguments. The grant would then be
    dropped, and stay held.
    """

    @wraps(acquire)
    def call(*args: object, **options: object) -> object:
        check_use(blocking=True)
        result: list[_BlockingHandle] = []
        try:
            result.extend(itertools.starmap(partial(acquire, **options), [args]))  # stores it before any handler runs
        except BaseException:
            for handle in result:
                handle._start_release()
                handle._driver.post(lambda: None)  # wakes the engine
            raise
        return result[0]

    return call


class Client(BaseClient):
    """A client of one cluster, given the URLs of its gateways' HTTP ports. See ClientOptions for the other arguments.

    It is thread-safe, and connects on first use. In a forked child it starts afresh, without the parent's grants.
    """

    if not TYPE_CHECKING:

        def __getattribute__(self, name: str) -> Any:
            value = super().__getattribute__(name)
            return _as_function(value) if type(value) is MethodType and value.__func__ in _ACQUIRES else value

    @property
    def _driver(self) -> ThreadDriver:
        if (process := _base.process()) not in self._drivers:
            _reject_coroutines(token=self._config.token)
            try:
                self._drivers.setdefault(process, ThreadDriver(self._config, self._tls))
            except OSError as e:
                raise UnavailableError(f"cannot start the client: {e}") from e
        return cast(ThreadDriver, self._drivers[process])

    def connect(self, timeout: float | None = None) -> None:
        """Wait until a gateway has accepted the client's credentials.

        It is optional: call it at startup to find wrong settings, and to connect ahead of the first lock. It raises
        DeniedError, or UnavailableError with the cause after timeout seconds. The client stays usable either way.
        """
        until = _base.time_limit(timeout)
        self._driver.run(lambda engine: engine.connect(until), until=until)

    def lock(self, name: str, **options: Unpack[LockOptions]) -> Grant:
        """Acquire a lock. See LockOptions for the keyword arguments.

        Raises:
            HeldError: The timeout has passed, and the service has reported the lock as busy.
            UnavailableError: The timeout has passed without such a response.
            QuotaError: The timeout has passed while a quota or an overload delayed the call, or a quota rules it out.
            InvalidError: The call would wait for an enclosing block of this thread. Locks are not reentrant.
            MortiseError: Any other failure. The acquire is then cancelled, as it is after KeyboardInterrupt.
        """
        return self._lock(_options.text("name", name), _lock_options(options, self._config.max_suspend))

    def _lock(self, name: str, options: LockOptions) -> Grant:
        driver, owner, until = self._driver, _owner(), self._limit(options.get("timeout"))
        wrap, hook = partial(Grant, driver), self._bind_hook()
        acquire = partial(Engine.acquire, name=name, options=options, wrap=wrap, owner=owner, until=until, hook=hook)
        # No call may follow, because a signal handler could raise in it.
        grant: Grant = driver.run(acquire, until=until, has_min_hold=bool(options.get("min_hold"))).grant
        return grant

    def lock_all(self, names: Iterable[str], **options: Unpack[LockOptions]) -> Grants:
        """Acquire exclusive locks on all names, or on none. timeout limits the whole call.

        There must be 1 to 100,000 distinct names. Free names cost a few round trips together. It waits for one name at
        a time, in the order of their UTF-8 bytes, so concurrent calls neither deadlock nor starve. Other clients see
        the first locks held while it waits for the rest. It raises the errors of lock, or LostError if one of the first
        grants becomes invalid meanwhile, and then releases the locks that it has acquired. With several names, a full
        quota of holds raises QuotaError, whereas lock waits for room. With a timeout of up to 1 s, it takes the first
        name alone, so that one of several simultaneous calls for the same names succeeds.
        """
        options = _lock_options(options, self._config.max_suspend)
        _options.require_exclusive("lock_all", options, strict=False)
        ordered, driver, owner = _options.lock_names(names, _lock_all.MAX_NAMES), self._driver, _owner()
        wrap, wrap_all, hook = partial(Grant, driver), partial(Grants, driver), self._bind_hook()
        until = self._limit(options.get("timeout"))
        acquired = driver.run(
            lambda e: _lock_all.acquire(e, ordered, options, wrap, wrap_all, owner, until, hook),
            until=until,
            has_min_hold=bool(options.get("min_hold")),
        )
        grants: Grants = acquired.grants
        return grants

    def lock_any(self, names: Iterable[str], **options: Unpack[LockOptions]) -> Grant:
        """Acquire an exclusive lock of the strict tier on one of the names. Grant.name tells which.

        There must be 1 to 1,000 distinct names. Callers with equal sets are served in arrival order, in any SDK. They
        queue at one further lock, whose name begins with the first name in byte order. With timeout=0 it raises
        HeldError as soon as no name is free. Other errors are those of lock, but a full quota of holds raises
        QuotaError.
        """
        grant: Grant = self._lock_some("lock_any", names, 1, options, itemgetter(0))
        return grant

    def lock_some(self, names: Iterable[str], count: int, **options: Unpack[LockOptions]) -> Grants:
        """Like lock_any, for count of the names.

        It takes them together, and holds none while it waits, so it cannot deadlock as nested calls of lock_any can.
        """
        return self._lock_some("lock_some", names, count, options, partial(Grants, self._driver))

    def _lock_some[H](
        self, call: str, names: Iterable[str], count: int, options: LockOptions, wrap_all: Callable[[Any], H]
    ) -> H:
        options = _lock_options(options, self._config.max_suspend)
        _options.require_exclusive(call, options, strict=True)
        ordered, driver = _options.lock_names(names, MAX_FIND_NAMES), self._driver
        count, until = _options.count("count", count, len(ordered)), self._limit(options.get("timeout"))
        wrap = partial(Grant, driver)
        pool = _lock_any.Pool(ordered, count, options, wrap, wrap_all, until, self._bind_hook())
        acquire = partial(pool.acquire, owner=_owner())
        result: H = driver.run(acquire, until=until, has_min_hold=bool(options.get("min_hold"))).grants
        return result

    def reserve(self, name: str, duration: float, *, timeout: float | None = None) -> str:
        """Wait for a lock as lock does, reserve it for up to seven days, and return the handle for claim.

        The reservation outlives this process. The handle is ASCII, works in every SDK, and is not a secret. If the
        call is interrupted after the lock has been reserved, the client ends the reservation in the background.
        """
        check_use(blocking=True, reserves=True)
        options = _reservations.reserving(duration, timeout)
        driver, until = self._driver, self._limit(options.get("timeout"))
        grant = self._lock(_options.text("name", name), options)
        try:
            with suppress(LostError):  # the reservation outlasts this hold
                grant._release(until)
            return _reservations.format_handle(grant.name, grant.token, options["reservation_key"])
        except BaseException:
            driver.post(partial(_reservations.undo, driver.engine, grant._hold, partial(Grant, driver)))
            driver.mailbox.start()  # a closed client has no thread
            raise

    def claim(self, handle: str, **options: Unpack[LockOptions]) -> Grant:
        """Acquire a reserved lock, waiting only for other claims. The reservation continues after the grant.

        The lock must be exclusive and strict, without lock_delay or min_hold. Raises ReservationEndedError,
        InvalidError for a malformed handle, DeniedError for that of another identity, or an error of lock. If the
        reservation has expired by the release, the client logs a warning.
        """
        name, options = _reservations.claiming(handle, _lock_options(options, self._config.max_suspend))
        return self._lock(name, options)

    def unreserve(self, handle: str, *, timeout: float | None = None) -> bool:
        """End a reservation, which frees its lock, and return whether the reservation was still running.

        It claims the reservation briefly, so it waits for a running claim instead of interrupting it. It raises the
        errors of claim and Grant.end_reservation, except for ReservationEndedError.
        """
        check_use(blocking=True)
        name, options = _reservations.claiming(handle, _options.lock_options({"timeout": timeout}))
        driver, until = self._driver, self._limit(options.get("timeout"))
        end = partial(_reservations.end, name, options, partial(Grant, driver), until)
        return driver.run(partial(end, owner=_owner(), hook=self._bind_hook()), until=until)

    def campaign[T](self, name: str, lead: Callable[[Grant], T], **options: Unpack[LockOptions]) -> T:
        """Wait to become the leader, and call lead with the grant. lead must return soon once that is invalid.

        If the lock is lost, or lead resigns by releasing it, the client campaigns again. If a suspension has
        interrupted lead, it is called again when the grant resumes. In these cases an exception of lead is only logged.
        Otherwise campaign releases the lock, and returns or raises as lead did. It also raises the errors of lock, as
        it does after close.
        """
        _base.check_leader("lead", lead)
        _options.require_exclusive("an election", options, strict=True)
        _reject_coroutines(lead=lead)
        name, options = _options.text("name", name), _lock_options(options, self._config.max_suspend)
        while True:
            # Unlike a lambda, a partial would let a signal handler raise between the acquire and the with statement.
            if result := _lead(lambda: self._lock(name, options), lambda grant: _finished("lead", lead(grant))):
                return result[0]

    def share[T](
        self, name: str, partitions: int, work: Callable[[int, Grant], T], **options: Unpack[LockOptions]
    ) -> T:
        """Join a group of workers, in any SDK, and call work for each partition that this worker owns.

        partitions is 1 to 10,000. Partition i is the exclusive lock name/i, and the workers hold name/members. The
        shares differ by at most one, and a join or an exit moves only the share of that worker. A worker waits as a
        spare while the group is full or runs with another number of partitions. The options apply to each partition,
        but timeout limits only the wait of a spare.

        Each call of work has its own thread, and must return soon once its grant is invalid, as in campaign. That also
        happens when the partition is to move or share ends. The lock then stays held, and the fences accept the grant,
        until work has returned.

        If work raises an Exception, that is logged, and work is called again with the same grant after 1 to 30 s. Once
        it has failed three times in a row for each partition of this worker, share raises the last exception. If work
        returns while its grant is valid, share returns that result. It also raises the permanent errors of lock, as it
        does after close. However it ends, it first stops every call of work and waits for it.
        """
        name = _options.lock_name("name", name)
        partitions = _options.count("partitions", partitions, _share.MAX_PARTITIONS)
        _base.check_leader("work", work)
        _reject_coroutines(work=work)
        options = _lock_options(options, self._config.max_suspend)
        _options.require_exclusive("share", options, strict=True)
        driver, context = self._driver, copy_context()

        def run(term: _share.Term) -> None:
            outcome: _share.Outcome[T]
            try:
                outcome = _lead(lambda: term.grant, lambda grant: _finished("work", _work_on(term, work, grant)))
            except BaseException as e:
                outcome = e
            driver.post(partial(term.finish, outcome))

        def start(term: _share.Term) -> None:
            try:
                threading.Thread(target=context.copy().run, args=(run, term), name=term.grant.name, daemon=True).start()
            except RuntimeError as e:
                driver.post(partial(term.finish, UnavailableError(f"cannot start a thread for work: {e}")))

        def stop(term: _share.Term) -> None:
            term.grant._hold.close(reason=term.stop_reason)

        share = _share.Share[T](name, partitions, options, partial(Grant, driver), self._bind_hook(), start, stop)
        try:
            driver.run(share.join)
            return share.result()
        finally:
            driver.clean_up(share.leave)

    def observe(self, name: str) -> Iterator[Holder | None]:
        """Yield the leader of an election, or None, now and whenever it changes."""
        leaders = _base.Leaders()
        return (leader for info in self.watch(name) for leader in leaders.advance(info))

    def describe(self, name: str, *, tier: Tier = "strict") -> LockInfo:
        """Return the state of a lock. In the strict tier the read is linearizable."""
        query = {"name": _options.text("name", name), **_options.lock_options({"tier": tier})}
        return _base.lock_info(self._read("Describe", query))

    def watch(self, name: str) -> Iterator[LockInfo]:
        """Yield the state of a strict lock and each change of its holders or reservation. Brief ones may be missed."""
        watch = _base.Watch(name)
        return (i for _ in itertools.count() for i in watch.advance(self._read("Describe", watch.query, math.inf)))

    def list(self, prefix: str = "") -> Iterator[ListedLock]:
        """Yield the strict locks in use, in name order. The result is not a snapshot.

        If some shards are unreachable, it yields the locks of the others and then raises UnavailableError.
        """
        listing = _base.Listing(prefix)
        return (k for _ in iter(lambda: listing.done, True) for k in listing.advance(self._read("List", listing.query)))

    def _read(self, method: str, query: Json, until: float | None = None) -> Json:
        until = self._limit(0) if until is None else until
        return self._driver.run(lambda engine: engine.read(method, query, until), until=until)

    def close(self) -> None:
        """End all grants and waits, and free the locks. Those that take longer than request_timeout expire instead.

        The lock of a `with` block or leader that is still running stays held until that ends. close does not wait.
        """
        self._driver.clean_up(lambda engine: engine.close())
        self._driver.flush()
        if observer := self._observers.get(_base.process()):
            observer.flush()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


_ACQUIRES = Client.lock, Client.lock_all, Client.lock_any, Client.lock_some, Client.claim
