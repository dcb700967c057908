"""The handle of a held lock."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from . import _clock
from ._errors import DeniedError, LostError
from ._transport import Json

if TYPE_CHECKING:
    from ._lease import Lease


class Grant:
    """One period of holding a lock. It is renewed until it is released or lost, and is thread-safe.

    As a context manager it releases the lock on exit. If the lock was lost and the block raised nothing, the exit
    raises LostError.
    """

    name: str
    token: int
    """The fencing token. It exceeds all earlier tokens of the lock if fenced is true, and is random otherwise."""
    fenced: bool

    def __init__(
        self, lease: Lease, request: Json, token: int, deadline: float, on_lost: Callable[[LostError], object] | None
    ) -> None:
        self.name, self.token, self.fenced = request["name"], token, request["tier"] == "strict"
        self._lease, self._request, self._deadline, self._on_lost = lease, request, deadline, on_lost
        self._lock = lease.scheduler.lock
        self._reason = ""  # why the grant ended
        self._detail = ""
        self._ended = threading.Event()

    @property
    def remaining(self) -> float:
        """Seconds for which the lock is held without another renewal; 0 once the grant has ended."""
        self._lease.transport.check_process()  # a forked child would not see the parent's release
        with self._lock:
            left = self._deadline - _clock.now()  # H3
            if left <= 0:
                self._lose("deadline")
            return 0 if self._reason else left

    @property
    def valid(self) -> bool:
        """Whether the lock is still held. Once false, it stays false."""
        return self.remaining > 0

    def check(self) -> None:
        """Raise LostError unless the lock is still held."""
        if not self.valid:
            raise self._error()

    def wait(self, timeout: float | None = None) -> bool:
        """Block until the grant ends or the timeout passes, and return whether it has ended."""
        if self.valid:
            self._ended.wait(timeout)
        return not self.valid

    def release(self) -> bool:
        """Release the lock, and return whether the service confirmed it in this call.

        An unconfirmed release continues in the background. Raises LostError if the lock was lost earlier.
        """
        self._lease.transport.check_process()
        with self._lock:
            if self.valid:
                self._end("released")  # H9
            elif self._reason == "released":
                return False
            else:
                raise self._error()
        return self._lease.release(self)

    def __enter__(self) -> Grant:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            self.release()
        except LostError:
            if kind is None:
                raise

    def _error(self, reason: str = "") -> LostError:
        reason = reason or self._reason
        return LostError(f"lock {self.name!r} is no longer held: {reason}{self._detail}", reason)

    def _extend(self, deadline: float) -> None:
        with self._lock:
            if self.valid:  # H4
                self._deadline = max(self._deadline, deadline)

    def _end(self, reason: str) -> None:
        self._reason = reason
        if reason == "deadline" and (failure := self._lease.failure):
            self._reason = "denied" if isinstance(failure, DeniedError) else reason
            self._detail = f" (last renewal: {failure})"
        self._lease.grants.discard(self)
        self._ended.set()

    def _lose(self, reason: str) -> None:
        with self._lock:
            if self._reason:
                return
            self._end(reason)
            if self._on_lost:
                self._lease.scheduler.spawn(self._on_lost, self._error())
            if reason != "closed":
                delay = (self._request["lock_delay_ms"] or 0) / 1000
                self._lease.scheduler.spawn(self._lease.discard, self._request, self.token, delay)
