"""The interface through which an application observes its locks."""

from collections.abc import Callable
from dataclasses import dataclass

from ._kinds import Mode, Tier


@dataclass(frozen=True)
class AcquireInfo:
    """Describes an acquire to a hook. wait is False for a try. Names are unbounded, so name is no metric label."""

    name: str
    mode: Mode
    tier: Tier
    wait: bool


class Trace:
    """Receives the events of one acquire and its grant. Override the methods that you need. Durations are in seconds.

    Both clients call the hook and these methods on one thread, in the order of the events, and with the context
    variables of the acquire's caller. An exception is logged. A method that blocks delays only later events.
    """

    def queued(self, holder: str) -> None:
        """The acquire has found the lock busy, and waits. It is called at most once."""

    def acquired(self, token: int, waited: float, error: Exception | None) -> None:
        """The acquire has ended. It is called exactly once. token is 0 after an error, and in the fast tier."""

    def suspect(self) -> None:
        """Renewals are so late that only a quarter of the TTL remains."""

    def suspended(self) -> None:
        """A suspension has begun."""

    def resumed(self, suspended: float) -> None:
        """The grant has resumed after a suspension of this length."""

    def ended(self, held: float, reason: str) -> None:
        """The grant has ended. It is called exactly once for a grant. reason is "released", or that of a LostError."""


Hook = Callable[[AcquireInfo], Trace | None]

NO_TRACE = Trace()
