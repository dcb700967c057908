"""The slots and the queue of a window. It follows the section Flow control of the client protocol."""

import math
from collections import OrderedDict
from collections.abc import Callable
from enum import Enum, auto
from typing import Protocol

SLOT_TIME = 2
# Bounds the slots of a backlog of started work, whose releases would outlast their leases in a window of 1.
MAX_BACKLOG_SLOTS = 8


class Work(Enum):
    """The queue in which a call waits for a slot."""

    NEW = auto()
    STARTED = auto()  # a release, a cancel, a SetMinHold, or an acquire that may exist
    LOST = auto()  # the release of a lost hold; an outage causes so many that new work must not wait for all


class Waiter(Protocol):
    def on_slot(self) -> None:
        """Take a slot, which lasts until the call sets its end."""

    def keeps_slot(self) -> bool:
        """Return whether the call's slot continues beyond its end."""

    def on_stall_end(self) -> None:
        """Join the queue of the ordinary window."""


class Window:
    """Decides which calls may make an attempt. A call has at most one slot, and size returns the number of slots."""

    def __init__(self, size: Callable[[], int]) -> None:
        self.next_slot_end = math.inf  # no slot ends earlier by itself
        self._size = size
        self._slots: dict[Waiter, float] = {}  # with their ends
        # The queues have the time of each call's arrival. An OrderedDict finds both its ends in constant time.
        self.queues: dict[Work, OrderedDict[Waiter, float]] = {work: OrderedDict() for work in Work}
        self._lost_turn = False
        self._patience, self._patience_end = 0.0, -math.inf

    @property
    def has_queue(self) -> bool:
        return any(self.queues.values())

    def has_room(self, now: float) -> bool:
        if self.next_slot_end <= now:
            kept = {call: now + SLOT_TIME for call, end in self._slots.items() if end <= now and call.keeps_slot()}
            self._slots = {call: end for call, end in self._slots.items() if end > now} | kept
            self.next_slot_end = min(self._slots.values(), default=math.inf)
        return len(self._slots) < self._size()

    def occupy(self, call: Waiter, until: float) -> None:
        self._slots[call] = math.inf
        self.shorten(call, until)

    def shorten(self, call: Waiter, until: float) -> None:
        """End the call's slot, if it has a slot, no later than the given time."""
        if self._slots.get(call, until) > until:
            self._slots[call] = until
            self.next_slot_end = min(self.next_slot_end, until)

    def vacate(self, call: Waiter) -> None:
        """Remove a call from its slot or its queue."""
        for calls in (self._slots, *self.queues.values()):
            calls.pop(call, None)

    def on_abandoned(self, call: Waiter, now: float) -> None:
        """Record that the application has given up a queued call."""
        waited = now - self.queues[Work.NEW].get(call, now)
        if now + waited > self._patience_end:
            self._patience, self._patience_end = waited, now + waited

    def dequeue(self, now: float) -> Waiter:
        """Remove and return the call that gets the next slot.

        While callers give up in the queue, the oldest is about to do so too, unless it has waited much longer.
        """
        new, started, lost = self.queues.values()
        if started:
            return started.popitem(last=False)[0]
        self._lost_turn = bool(lost) and not (self._lost_turn and new)
        if self._lost_turn:
            return lost.popitem(last=False)[0]
        longest_wait = now - next(iter(new.values()))
        return new.popitem(last=now < self._patience_end and longest_wait < 2 * self._patience)[0]
