"""What the callers of lock_any in one client share."""

import math
from collections.abc import Iterable, Sequence
from typing import Any

from .scheduler import Task

_MEMORY = 1  # the longest time for which guesses rely on what another guess has found
_SHORT_ROSTER = 32  # the number of entries up to which a roster is always read


class Guesses:
    """Keeps callers that arrive together from repeating each other's reads, and from choosing the same name."""

    def __init__(self) -> None:
        self.reads: dict[str, Task[Any]] = {}  # those in flight
        self.taken: set[str] = set()  # the names that a guess tries, or has won and still holds
        self._foreign: set[str] = set()
        self._foreign_until = -math.inf
        self._own_pool = ""  # the pool whose roster has listed only the client's own names
        self._own_until = -math.inf

    def untaken(self, names: Iterable[str]) -> list[str]:
        return [name for name in names if name not in self.taken]

    def learn_roster(self, now: float, pool: str, names: Sequence[str], unlisted: Sequence[str]) -> None:
        """Record whether later guesses need the roster of a pool, from the names that the roster has not listed."""
        if len(names) - len(unlisted) > _SHORT_ROSTER and self.taken.issuperset(set(names).difference(unlisted)):
            self._own_pool, self._own_until = pool, now + _MEMORY
        elif self._own_pool == pool:
            self._own_pool = ""

    def needs_roster(self, now: float, pool: str) -> bool:
        return self._own_pool != pool or now >= self._own_until

    def learn_foreign(self, now: float, found: Iterable[str], names: Iterable[str]) -> set[str]:
        """Record the names that a sample has found foreign, and return the known foreign names among names."""
        if now >= self._foreign_until:
            self._foreign, self._foreign_until = set(), now + _MEMORY
        self._foreign.update(found)
        return self._foreign.intersection(names)
