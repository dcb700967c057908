"""The slots and the queue of a window. It follows the section Flow control of the client protocol."""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from typing import Generic, TypeVar

C = TypeVar("C")

SLOT_TIME = 2
_CREDIT_TIME = 0.5
_MAX_SLOTS = 1024


class Window(Generic[C]):
    """Decides which calls may make an attempt. A call has at most one slot."""

    def __init__(self, base: int) -> None:
        self.next_slot_end = math.inf  # no slot ends earlier by itself
        self._base = base
        self._slots: dict[C, float] = {}  # with their ends
        self._resting: set[C] = set()  # the calls whose slots wait out an overload of new work
        self._credits: deque[float] = deque(maxlen=_MAX_SLOTS - base)  # their ends, ascending
        # The queues have the time of each call's arrival. An OrderedDict finds both its ends in constant time.
        self._started: OrderedDict[C, float] = OrderedDict()
        self._new: OrderedDict[C, float] = OrderedDict()
        self._patience, self._patience_end = 0.0, -math.inf

    @property
    def has_queue(self) -> bool:
        return bool(self._started or self._new)

    def _expire(self, now: float) -> None:
        while self._credits and self._credits[0] <= now:
            self._credits.popleft()
        if self.next_slot_end <= now:
            self._slots = {call: end for call, end in self._slots.items() if end > now}
            self._resting.intersection_update(self._slots)
            self.next_slot_end = min(self._slots.values(), default=math.inf)

    def has_room(self, now: float) -> bool:
        """Return whether there is a slot for the next queued call, or for new work if there is no queue."""
        self._expire(now)
        ignored = len(self._resting) if self._started else 0
        return len(self._slots) - ignored < self._base + len(self._credits)

    def has_resting_slot(self, now: float) -> bool:
        self._expire(now)
        return bool(self._resting)

    def is_idle(self, now: float) -> bool:
        self._expire(now)
        return not (self._slots or self.has_queue)

    def credit(self, now: float) -> None:
        self._credits.append(now + _CREDIT_TIME)

    def occupy(self, call: C, until: float) -> None:
        """Give a call a slot, or change the end of its slot."""
        self._slots[call] = until
        self.next_slot_end = min(self.next_slot_end, until)

    def rest(self, call: C) -> None:
        """Let started work ignore the slot of a call, because the servers shed only new work."""
        self._resting.add(call)

    def vacate(self, call: C) -> None:
        self._resting.discard(call)
        self._slots.pop(call, None)

    def enqueue(self, call: C, started: bool, now: float) -> None:
        (self._started if started else self._new)[call] = now

    def remove(self, call: C) -> None:
        """Remove a call from the queue, if it is there."""
        self._started.pop(call, None)
        self._new.pop(call, None)

    def abandon(self, call: C, now: float) -> None:
        """Like remove, for a call that the application has given up."""
        waited = now - self._new.get(call, now)
        self.remove(call)
        if now + waited > self._patience_end:
            self._patience, self._patience_end = waited, now + waited

    def dequeue(self, now: float) -> C:
        """Remove and return the call that gets the next slot.

        While callers give up in the queue, the oldest is about to do so too, unless it has waited much longer.
        """
        if self._started:
            return self._started.popitem(last=False)[0]
        longest_wait = now - next(iter(self._new.values()))
        return self._new.popitem(last=now < self._patience_end and longest_wait < 2 * self._patience)[0]
