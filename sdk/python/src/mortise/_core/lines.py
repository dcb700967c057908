"""The acquires of one fast lock, of which only one polls. It follows the section Fast locks of the client protocol."""

import math
from collections import OrderedDict
from dataclasses import dataclass, field

from .scheduler import Flag, Scheduler

_MAX_HANDOVER_TIME = 1  # for which a lock passes from one waiter of the client to the next without a pause
_PAUSE = 0.25  # the longest time between the polls of another client
_MIN_PATIENCE = 1  # the shortest time limit with which a new acquire waits for the end of a pause


@dataclass(slots=True)
class _Line:
    front: Place  # it holds the lock, or else polls it
    waiters: OrderedDict[Place, None] = field(default_factory=OrderedDict)
    since: float = math.inf  # the first handover after the latest pause or poll
    pause_end: float = -math.inf


Lines = dict[str, _Line]  # by name


class Place:
    """The place of one acquire in the line of its lock."""

    def __init__(self, scheduler: Scheduler, lines: Lines, name: str) -> None:
        self._scheduler, self._lines, self._name = scheduler, lines, name
        self._at_front = Flag()

    async def keep_pause(self, until: float) -> None:
        """Precede a wait. A caller that repeats its acquire would otherwise take the lock in every pause."""
        line, now = self._lines.get(self._name), self._scheduler.now
        if line and now < line.pause_end and until - now >= _MIN_PATIENCE:
            await self._scheduler.wait(line.pause_end)

    def take_front(self) -> None:
        """Record a grant. An acquire that loses the front joins the waiters when it next finds the lock busy."""
        self._lines.setdefault(self._name, _Line(self)).front = self

    async def wait(self, until: float) -> bool:
        """Wait for the front after finding the lock busy. Return False if the acquire can poll at once."""
        line = self._lines.setdefault(self._name, _Line(self))
        if line.front is self:
            line.since = math.inf
            return False
        line.waiters[self], self._at_front.is_set = None, False
        await self._scheduler.wait(until, self._at_front)
        if self._scheduler.now < line.pause_end:
            await self._scheduler.wait(min(until, line.pause_end))
        return True

    def leave(self) -> None:
        """Leave the line, if the acquire is in it. If it is at the front, the oldest waiter may try."""
        if not (line := self._lines.get(self._name)):
            return
        if line.front is not self:
            line.waiters.pop(self, None)
        elif not line.waiters:
            del self._lines[self._name]
        else:
            now = self._scheduler.now
            line.front, line.since = line.waiters.popitem(last=False)[0], min(line.since, now)
            if now - line.since >= _MAX_HANDOVER_TIME:  # other clients would otherwise never find the lock free
                line.since, line.pause_end = math.inf, now + _PAUSE
            line.front._at_front.set()
