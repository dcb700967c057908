"""Repeats a cancellation that a task has swallowed.

asyncio delivers a cancellation once, and a library can lose it. Repeating every cancellation would interrupt `finally`
clauses, so only a task that no longer handles its CancelledError is cancelled again. asyncio has no public way to see
that, or to see which tasks a task awaits.
"""

import asyncio
import gc
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterator
from typing import Any, cast

from ._errors import LostError

INTERVAL = 0.1
"""The time between two checks. With the default TTL, it is a third of the margin of a deadline (H2)."""


def _inspect(task: asyncio.Task[Any]) -> tuple[list[object], list[object]]:
    """Return the variables of a task's suspended frames, and a list that has the exceptions that they are handling."""
    found: list[object] = [task.get_coro()]
    handled: list[object] = []
    seen: set[int] = set()
    for value in found:
        if issubclass(type(value), Coroutine | Generator | AsyncGenerator) and id(value) not in seen:
            seen.add(id(value))
            referents = gc.get_referents(value)
            found += referents
            handled += referents[-1:]  # CPython visits the handled exception last; otherwise this is what it awaits
    return found, handled


def _stops_work(value: object) -> bool:
    """Return whether a value is a cancellation, a loss, or an error that has occurred while either was handled."""
    kind = type(value)  # isinstance would evaluate a lazy proxy
    if issubclass(kind, asyncio.CancelledError | LostError):
        return True
    if not issubclass(kind, BaseException):
        return False
    error = cast("BaseException", value)
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    return any(map(_stops_work, (error.__context__, *members)))


def _tasks_in(value: object) -> list[asyncio.Task[Any]]:
    """Return the tasks that a task, a TaskGroup or the result of gather stands for."""
    kind = type(value)
    if issubclass(kind, asyncio.Task):
        return [cast("asyncio.Task[Any]", value)]
    if not issubclass(kind, asyncio.Future | asyncio.TaskGroup):
        return []
    children = getattr(value, "_children", None) or getattr(value, "_tasks", ())
    return [task for child in children for task in _tasks_in(child)]


def _swallowers(task: asyncio.Task[Any], seen: set[asyncio.Task[Any]]) -> Iterator[asyncio.Task[Any]]:
    """Yield the tasks that have swallowed the cancellation of a task: itself, or those to which it has passed it."""
    seen.add(task)
    referenced, handled = _inspect(task)
    handling = any(map(_stops_work, handled))
    # The exit of a TaskGroup keeps the cancellation in a variable while it waits for its tasks.
    awaited = referenced if any(map(_stops_work, referenced)) else [getattr(task, "_fut_waiter", None)]
    cancelled = [child for value in awaited for child in _tasks_in(value) if child.cancelling() and not child.done()]
    if not handling and not cancelled:
        yield task
    for child in cancelled:
        if child not in seen:
            yield from _swallowers(child, seen)


def repeat_if_swallowed(task: asyncio.Task[Any]) -> bool:
    """Deliver the cancellation of a task again wherever it has been swallowed, and return whether it has been."""
    swallowers = [] if task.done() else list(_swallowers(task, set()))
    for swallower in swallowers:
        swallower.uncancel()  # asyncio.timeout and the exit of a block compare the count
        swallower.cancel()
    return bool(swallowers)


class _Supervisor(asyncio.Future[None]):
    """Completes when a task ends, and passes its own cancellation on to that task until then."""

    def __init__(self, task: asyncio.Task[Any], on_swallowed: Callable[[], object]) -> None:
        super().__init__()
        self._task, self._on_swallowed = task, on_swallowed
        self._children = [task]  # as in the result of gather
        self.cancellation: tuple[object, ...] | None = None  # the arguments of its CancelledError
        task.add_done_callback(lambda _: self.set_result(None))

    def cancel(self, msg: Any = None) -> bool:
        if self.cancellation is None:
            self.cancellation = () if msg is None else (msg,)
            self.get_loop().call_later(INTERVAL, self._check)
        return self._task.cancel(msg)

    def _check(self) -> None:
        if repeat_if_swallowed(self._task):
            self._on_swallowed()
        if not self._task.done():
            self.get_loop().call_later(INTERVAL, self._check)


async def supervise[T](work: Coroutine[Any, Any, T], on_swallowed: Callable[[], object]) -> T:
    """Await work so that it cannot lose the cancellation of the calling task.

    work runs in a task of its own. Within one task, the caller's cancellation could not be told from that of a timeout
    or a TaskGroup inside work, which can stay counted although work may go on.
    """
    task = asyncio.create_task(work)
    await (supervisor := _Supervisor(task, on_swallowed))
    result = task.result()
    if supervisor.cancellation is not None:
        raise asyncio.CancelledError(*supervisor.cancellation)
    return result


async def complete(wait: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Repeat a wait until it returns, and then raise the last cancellation that has interrupted it."""
    cancellation = None
    while True:
        try:
            await wait()
            break
        except asyncio.CancelledError as e:
            cancellation = e
    if cancellation:
        raise cancellation
