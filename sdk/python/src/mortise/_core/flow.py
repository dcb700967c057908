"""The windows of a client, and the tasks that hand out their slots."""

from __future__ import annotations

import copy
import math
from typing import Protocol

from .._errors import MortiseError
from .scheduler import Flag, Scheduler, Task
from .window import Window

_BASE = 4
_STALLED_BASE = 1


class Waiter(Protocol):
    def on_slot(self) -> None:
        """Take a slot, which lasts until the call sets its end."""


class ScheduledWindow(Window[Waiter]):
    """A window with one task that serves its queue, so that a queued call needs no timer."""

    def __init__(self, scheduler: Scheduler, base: int) -> None:
        super().__init__(base)
        self.latest_overload: MortiseError | None = None
        self.changed = Flag()  # a call sets it when it has changed the slots or the credits
        self._scheduler = scheduler
        self._serving = False

    def overload(self) -> MortiseError | None:
        """Return the rejection that keeps new work waiting, if there is one."""
        return copy.copy(self.latest_overload) if self.has_resting_slot(self._scheduler.now) else None

    def enqueue(self, call: Waiter, started: bool, now: float) -> None:
        super().enqueue(call, started, now)
        if started:  # it can use a resting slot
            self.changed.set()
        if not self._serving:
            self._keep_serving()

    def _keep_serving(self, _: Task[None] | None = None) -> None:
        """Serve for as long as there is a queue, also after a fault."""
        self._serving = self.has_queue
        if self._serving:
            self._scheduler.spawn(self._serve(), daemon=True).on_done = self._keep_serving

    async def _serve(self) -> None:
        while self.has_queue:
            if self.has_room(self._scheduler.now):
                call = self.dequeue(self._scheduler.now)
                self.occupy(call, math.inf)
                call.on_slot()
            else:
                self.changed.is_set = False
                await self._scheduler.wait(self.next_slot_end, self.changed)


class Windows:
    def __init__(self, scheduler: Scheduler) -> None:
        self.strict, self.fast = ScheduledWindow(scheduler, _BASE), ScheduledWindow(scheduler, _BASE)
        self.listings = ScheduledWindow(scheduler, _BASE)  # a List waits for every shard
        self.lost = ScheduledWindow(scheduler, _BASE)  # new work must not wait for the releases of many lost holds
        self._stalled: dict[int, ScheduledWindow] = {}
        self._scheduler = scheduler

    def of_stalled(self, shard: int) -> ScheduledWindow:
        now = self._scheduler.now
        if shard not in self._stalled or self._stalled[shard].is_idle(now):
            self._stalled = {other: window for other, window in self._stalled.items() if not window.is_idle(now)}
            self._stalled[shard] = ScheduledWindow(self._scheduler, _STALLED_BASE)
        return self._stalled[shard]
