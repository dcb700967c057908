"""The windows of a client, and the tasks that hand out their slots."""

import math
from collections.abc import Callable

from .failover import Failover
from .scheduler import Flag, Scheduler, Task
from .window import MAX_BACKLOG_SLOTS, Waiter, Window, Work


class ScheduledWindow(Window):
    """A window with one task that serves its queue, so that a queued call needs no timer."""

    def __init__(self, scheduler: Scheduler, size: Callable[[], int], changed: Flag) -> None:
        super().__init__(size)
        self.changed = changed  # it is set when the slots or the size have changed
        self._scheduler = scheduler
        self._serving = False

    def enqueue(self, call: Waiter, work: Work) -> None:
        self.queues[work][call] = self._scheduler.now
        if work is Work.STARTED:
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
    """The ordinary window, and a window of one slot for each stalled shard, whose calls must not take all slots."""

    def __init__(self, scheduler: Scheduler, failover: Failover) -> None:
        def size() -> int:
            return max(failover.window, min(len(self.ordinary.queues[Work.STARTED]), MAX_BACKLOG_SLOTS))

        self.ordinary: ScheduledWindow = ScheduledWindow(scheduler, size, failover.window_changed)
        self._stalled: dict[int, ScheduledWindow] = {}
        self._scheduler = scheduler

    def of_stalled(self, shard: int) -> ScheduledWindow:
        if shard not in self._stalled:
            now = self._scheduler.now
            self._stalled = {other: w for other, w in self._stalled.items() if w.has_queue or not w.has_room(now)}
            self._stalled[shard] = ScheduledWindow(self._scheduler, lambda: 1, Flag())
        return self._stalled[shard]

    def end_stall(self, shard: int) -> None:
        if window := self._stalled.get(shard):
            while window.has_queue:
                window.dequeue(self._scheduler.now).on_stall_end()
            window.changed.set()
