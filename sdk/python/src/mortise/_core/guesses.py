"""What the callers of lock_any in one client share."""

import math
from collections.abc import Iterable
from typing import Any

from .scheduler import Task

_FOREIGN_MEMORY = 1  # the longest time for which guesses avoid a name that another guess has found foreign


class Guesses:
    """Keeps callers that arrive together from repeating each other's reads, and from choosing the same name."""

    def __init__(self) -> None:
        self.reads: dict[str, Task[Any]] = {}  # those in flight
        self.taken: set[str] = set()  # the names that a guess tries, or has won and still holds
        self._foreign: set[str] = set()
        self._foreign_until = -math.inf

    def untaken(self, names: Iterable[str]) -> list[str]:
        return [name for name in names if name not in self.taken]

    def learn_foreign(self, now: float, found: Iterable[str], names: Iterable[str]) -> set[str]:
        """Record the names that a sample has found foreign, and return the known foreign names among names."""
        if now >= self._foreign_until:
            self._foreign, self._foreign_until = set(), now + _FOREIGN_MEMORY
        self._foreign.update(found)
        return self._foreign.intersection(names)
