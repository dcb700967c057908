"""Coroutines that wait only for flags and for the time that a driver supplies."""

import heapq
import itertools
import logging
import math
import types
import weakref
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, cast

from .._errors import MortiseError

_Wait = tuple[float, tuple["Flag", ...]]
_Timer = tuple[float, int, "Task[Any]", _Wait | None]


@dataclass(frozen=True)
class Log:
    """The effect of writing a log record."""

    level: int
    message: str
    args: tuple[object, ...]
    fault: BaseException | None = None


@dataclass(frozen=True)
class Callback:
    """The effect of calling the application."""

    function: Callable[[Any], object]
    argument: object


class Priority(IntEnum):
    """A task runs only while none with a lower value is ready, so that no backlog displaces a renewal."""

    SESSION = 0  # the renewals of all strict holds
    HOLD = 1  # the renewal of one fast lock, or the signal that one hold has ended
    CALL = 2


class Flag:
    """A condition for which tasks can wait. Their next step has at least its priority."""

    __slots__ = ("_priority", "is_set", "waiters")

    def __init__(self, priority: Priority = Priority.CALL) -> None:
        self._priority = priority
        self.is_set = False
        self.waiters: dict[Task[Any], None] = {}  # an ordered set

    def set(self) -> None:
        self.is_set = True
        for task in list(self.waiters):
            task.wake(self._priority)


class Task[T]:
    """A running coroutine. Closing the client does not wait for a daemon.

    A task that is overdue has reached the limit of its caller. It then precedes the other tasks of its priority.
    """

    def __init__(
        self, scheduler: Scheduler, coroutine: Coroutine[Any, Any, T], daemon: bool, priority: Priority
    ) -> None:
        self.daemon, self.priority = daemon, priority
        self.overdue = False
        self.done = Flag()
        self.value: T | None = None
        self.error: Exception | None = None
        self.on_done: Callable[[Task[T]], object] | None = None
        self.waiting: _Wait | None = None
        self._scheduler, self._coroutine = scheduler, coroutine
        self._cancellation: MortiseError | None = None

    def result(self) -> T:
        """Return the value or raise the error of a task that is done."""
        if self.error:
            raise self.error
        return cast(T, self.value)

    def cancel(self, error: MortiseError) -> None:
        """End the task with an error at its current or next wait. Its handlers of MortiseError do not run."""
        self._cancellation = error
        self.wake()

    def wake(self, priority: Priority = Priority.CALL) -> None:
        if self.waiting:
            for flag in self.waiting[1]:
                del flag.waiters[self]
            self.waiting = None
            ready = self._scheduler.ready[min(priority, self.priority)]
            ready[self] = None
            if self.overdue:
                ready.move_to_end(self, last=False)

    def step(self) -> None:
        try:
            wait = self._coroutine.throw(_Cancelled()) if self._cancellation else self._coroutine.send(None)
        except StopIteration as e:
            self.value = e.value
        except _Cancelled:
            self.error = self._cancellation
        except Exception as e:
            self.error = e
            if not isinstance(e, MortiseError):
                self._scheduler.log_fault(e)
        except BaseException:  # a signal handler has raised on an event loop, which may run again
            self.error = MortiseError("the call was interrupted")
            self._finish()
            raise
        else:
            until, flags = self.waiting = wait
            for flag in flags:
                flag.waiters[self] = None
            self._scheduler.set_timer(until, self)
            if self._cancellation or any(flag.is_set for flag in flags):
                self.wake()
            return
        self._finish()

    def _finish(self) -> None:
        del self._scheduler.tasks[self]
        self.done.set()
        on_done, self.on_done = self.on_done, None  # a reference cycle would hide that a grant has been dropped
        if on_done:
            on_done(self)


class _Cancelled(Exception):
    pass


class Scheduler:
    """Runs tasks, and collects their effects."""

    def __init__(self) -> None:
        self.now = 0.0
        self.effects: deque[object] = deque()
        self.tasks: dict[Task[Any], None] = {}
        self.ready: list[OrderedDict[Task[Any], None]] = [OrderedDict() for _ in Priority]
        self._timers: list[list[_Timer]] = [[] for _ in Priority]  # heaps, which include ended waits
        # A heap. Its references are weak, because the result of a task may be a grant that is dropped.
        self._limits: list[tuple[float, int, weakref.ref[Task[Any]]]] = []
        self._sequence = itertools.count()

    @property
    def idle(self) -> bool:
        return not (self.effects or any(self.ready))

    def add[T](
        self, coroutine: Coroutine[Any, Any, T], daemon: bool = False, priority: Priority = Priority.CALL
    ) -> Task[T]:
        """Like spawn, but the caller runs the first step."""
        task = Task(self, coroutine, daemon, priority)
        self.tasks[task] = None
        return task

    def spawn[T](
        self, coroutine: Coroutine[Any, Any, T], daemon: bool = False, priority: Priority = Priority.CALL
    ) -> Task[T]:
        task = self.add(coroutine, daemon, priority)
        self.ready[priority][task] = None
        return task

    @types.coroutine
    def wait(self, until: float, *flags: Flag) -> Generator[_Wait]:
        """Suspend the current task until a time, or until one of the flags is set."""
        yield until, flags

    def set_timer(self, at: float, task: Task[Any]) -> None:
        timers = self._timers[task.priority]
        if len(timers) > 2 * len(self.tasks) + 64:
            timers[:] = sorted(timer for timer in timers if timer[2].waiting is timer[3])
        if at < math.inf:
            heapq.heappush(timers, (at, next(self._sequence), task, task.waiting))

    def set_limit(self, at: float, task: Task[Any]) -> None:
        """Make a task overdue at a time. That does not wake it, so its own waits must end by then."""
        if len(self._limits) > 2 * len(self.tasks) + 64:
            self._limits = sorted(limit for limit in self._limits if limit[2]() in self.tasks)
        if at < math.inf:
            heapq.heappush(self._limits, (at, next(self._sequence), weakref.ref(task)))

    def log(self, level: int, message: str, *args: object) -> None:
        self.effects.append(Log(level, message, args))

    def log_fault(self, fault: Exception) -> None:
        with suppress(MemoryError):
            self.effects.append(Log(logging.ERROR, "internal error", (), fault))

    def run(self, steps: float = math.inf) -> float:
        """Run tasks until all of them wait, or for a number of steps. Return the time at which to run again."""
        while steps > 0:
            if not (task := self._next_task()):
                return min([timers[0][0] for timers in self._timers if timers], default=math.inf)
            task.step()
            steps -= 1
        return self.now

    def _next_task(self) -> Task[Any] | None:
        while self._limits and self._limits[0][0] <= self.now:
            if overdue := heapq.heappop(self._limits)[2]():
                overdue.overdue = True
                if overdue in self.ready[overdue.priority]:
                    self.ready[overdue.priority].move_to_end(overdue, last=False)
        for priority, timers in enumerate(self._timers):
            while timers and timers[0][0] <= self.now:
                _, _, task, wait = timers[0]
                if task.waiting is wait:
                    task.wake()
                heapq.heappop(timers)
            if ready := self.ready[priority]:
                return ready.popitem(last=False)[0]
        return None
