"""The slots, retries and hedges of a call (H11, H12)."""

import math
from collections.abc import Callable

from .._errors import MortiseError, QuotaError, UnavailableError
from .failover import HEDGE_DELAY, RECHECK_DELAY
from .flow import ScheduledWindow
from .scheduler import Flag
from .transport import Attempt, Json, Transport, is_pushback, is_transient
from .window import SLOT_TIME, Work


def _overload() -> QuotaError:
    """Return the rejection that a call would get if it did not wait in the client."""
    return QuotaError("the cluster is overloaded; retry later", "OVERLOADED", SLOT_TIME)


class Call:
    """Any request but a renewal, with its attempts.

    body is called for each attempt, and may raise to end the call. work is None if the call needs no slots. For
    backend_patience, the call is retried even if the backend of the fast tier fails (H20).
    """

    def __init__(
        self,
        transport: Transport,
        method: str,
        body: Callable[[], Json],
        work: Work | None,
        backend_patience: float = 0,
    ) -> None:
        self._transport, self._scheduler = transport, transport.scheduler
        self._method, self._body, self._work = method, body, work
        self._backend_until = self._scheduler.now + backend_patience
        self._changed = Flag()
        self._in_flight: list[Attempt] = []
        self._latest: Attempt | None = None
        self._home: Attempt | None = None  # the latest attempt that was not a hedge
        self._decisive: Attempt | None = None  # the attempt whose result ends the call
        self._error: MortiseError | None = None  # the latest failure
        self._failures = 0
        self._advanced = False  # otherwise its limit has passed before the engine reached it
        self._ended = False
        self._due, self._look_up_at = self._scheduler.now, math.inf
        # The age of a call excludes its wait_ms. Otherwise a poll that fails in an election would be hedged at once.
        self._hedge_at = math.inf
        self._stalled_shard = 0
        self._slot: ScheduledWindow | None = None  # in which it has, awaits or last had a slot
        self._queued = False  # from its entry into the queue until it uses its slot
        self._admitted = False  # the queue has given it a slot

    def _queue(self) -> Work:
        return self._work or Work.NEW

    def _is_new_try(self) -> bool:
        return False

    def _skips_slot(self) -> bool:
        return not self._work

    def _note_queued(self, response: Json) -> None:
        """Take the body of an interim reply."""

    def _retries(self, attempt: Attempt, error: MortiseError) -> bool:
        if error.reason == "FAST_BACKEND":
            return self._scheduler.now < self._backend_until
        return is_transient(error)

    async def run(self, until: float | None = None) -> tuple[Json, float]:
        """Return the first definite response, and the time before its request was sent.

        Transient failures are retried up to the time until, by default for request_timeout.
        """
        scheduler, transport = self._scheduler, self._transport
        until = transport.soon() if until is None else until
        try:
            while True:
                for attempt in list(self._in_flight):
                    if attempt.expires <= scheduler.now:
                        transport.abort(attempt)
                if self._decisive:
                    return self._result(self._decisive)
                if until <= scheduler.now or (until <= self._due and self._pushed_back and not self._in_flight):
                    raise transport.with_proxy_hint(self._cause())
                if self._hedge_at <= scheduler.now and self._work in (Work.NEW, None) and not self.keeps_slot():
                    transport.warn_unavailable(transport.with_proxy_hint(self._cause()), until)
                self._changed.is_set = False
                await scheduler.wait(min(self._advance(), until), self._changed)
        finally:
            self._end()

    @property
    def _pushed_back(self) -> bool:
        return self._error is not None and is_pushback(self._error)

    def _result(self, attempt: Attempt) -> tuple[Json, float]:
        if isinstance(attempt.result, MortiseError):
            raise attempt.result
        if attempt.is_hedge and not attempt.queued:
            self._transport.failover.prefer(attempt.gateway)
        return attempt.result or {}, attempt.sent

    def _cause(self) -> MortiseError:
        """Return why the call has no result yet."""
        if self._error or (self._advanced and not self._queued):
            return self._error or UnavailableError(f"{self._method} timed out")
        if self._is_overloaded():
            return _overload()
        detail = f": {self._transport.failure}" if self._transport.failure else ""
        return UnavailableError(f"{self._method} timed out behind the client's other calls{detail}")

    def _advance(self) -> float:
        """Do what is due, and return the time at which to continue."""
        now, transport = self._scheduler.now, self._transport
        self._advanced = True
        if self._look_up_at <= now or not transport.connected:
            self._look_up_at = now + transport.failover.timing.step
            transport.look_up()
        if self._admitted or (self._due <= now and not self._queued and self._get_slot()):
            self._attempt()
        wake = math.inf if self._queued else min(self._due, self._look_up_at)
        for attempt in self._in_flight:
            wake = min(wake, attempt.expires)
        return wake

    def _is_overloaded(self) -> bool:
        """Return whether the call uses the ordinary window, and the preferred gateway has set that window to 1."""
        return self._slot is self._transport.windows.ordinary and self._transport.failover.window == 1

    def keeps_slot(self) -> bool:
        """Return whether its attempt waits at an overloaded gateway, where more attempts would lengthen the queue."""
        latest = self._latest
        if not (latest and self._is_overloaded()) or latest.result is not None or latest.unsent or self._queued:
            return False
        return latest.gateway is self._transport.failover.preferred and self._scheduler.now < latest.expires

    def _get_slot(self) -> bool:
        """Return whether the call may make an attempt now. Otherwise it joins a queue, or keeps its slot."""
        now, home, windows = self._scheduler.now, self._home, self._transport.windows
        if self.keeps_slot():
            self._due = now + SLOT_TIME
            return False
        self._vacate()
        only_hedges = home and home.result is None and home.gateway is self._transport.failover.preferred
        if only_hedges or self._skips_slot():
            return True
        self._slot = window = windows.of_stalled(self._stalled_shard) if self._stalled_shard else windows.ordinary
        if window.has_queue or not window.has_room(now):
            if self._is_new_try() and self._is_overloaded() and window.queues[Work.NEW]:
                raise _overload()
            self._queued = True
            window.enqueue(self, self._queue())
        return not self._queued

    def on_stall_end(self) -> None:
        self._stalled_shard, self._slot = 0, self._transport.windows.ordinary
        self._slot.enqueue(self, self._queue())

    def _end_stall(self) -> None:
        shard, self._stalled_shard = self._stalled_shard, 0
        self._transport.windows.end_stall(shard)

    def on_slot(self) -> None:
        self._admitted = True
        self._changed.set()

    def _vacate(self) -> None:
        if self._slot:
            self._slot.vacate(self)
            self._slot.changed.set()
            self._slot = None

    def _attempt(self) -> None:
        now, transport, failover, home = self._scheduler.now, self._transport, self._transport.failover, self._home
        may_hedge = self._hedge_at <= now and not self._pushed_back
        if not failover.ring:
            self._error = transport.failure = UnavailableError(transport.lookup_error)
            self._back_off(self._error)
        elif gateway := failover.route(home.gateway if home else None, home not in self._in_flight, may_hedge):
            self._track(transport.send(gateway, self._method, self._body(), self._changed))
        else:
            self._due = now + RECHECK_DELAY
        if self._slot:
            self._slot.occupy(self, min(self._due, now + SLOT_TIME))
            self._slot.changed.set()
        self._queued = self._admitted = False

    def _track(self, attempt: Attempt) -> None:
        attempt.on_result, attempt.on_queued = self._on_result, self._on_queued
        self._in_flight.append(attempt)
        if not attempt.is_hedge:
            self._home = attempt
            attempt.fail_fast = self._slot is self._transport.windows.ordinary
        self._await(attempt)

    def _await(self, attempt: Attempt) -> None:
        """Make an attempt the latest, and the call due when that attempt is late."""
        self._latest, expected = attempt, attempt.sent + attempt.wait_ms / 1000
        self._due, self._look_up_at = expected + HEDGE_DELAY, expected + self._transport.failover.timing.step
        self._hedge_at = min(self._hedge_at, self._due)

    def _on_queued(self, attempt: Attempt, response: Json) -> None:
        """Apply an interim reply, after which the call depends on that attempt alone."""
        is_first, attempt.queued = not attempt.queued, True
        if is_first:
            attempt.expires += attempt.wait_ms / 1000
        self._end_stall()
        if self._ended or self._decisive:
            if attempt is self._latest:
                self._vacate()
            self._changed.set()  # a cancel may be waiting for this reply (H9)
            return
        if is_first and attempt.is_hedge:
            self._transport.failover.prefer(attempt.gateway)
        self._vacate()
        self._queued = self._admitted = False
        self._home, self._hedge_at = attempt, math.inf
        self._error, self._failures = None, 0
        self._await(attempt)
        self._changed.set()
        self._note_queued(response)

    def _on_result(self, attempt: Attempt) -> None:
        """Apply the end of an attempt. The call may have ended, but its slot has not."""
        error = attempt.result if isinstance(attempt.result, MortiseError) else None
        self._in_flight.remove(attempt)
        is_current = attempt is self._latest and not self._queued
        if not error or (attempt.status and not is_transient(error)):
            self._end_stall()
        if error:
            self._on_failure(attempt, error, is_current)
        if not (self._decisive or (error and self._retries(attempt, error))):
            self._decisive = attempt
            if error and error.reason == "FAST_BACKEND":
                self._transport.failover.on_backend_failure()
        if not error and self._work and attempt.fields.get("tier") == "fast":
            self._transport.failover.on_fast_success()
        if is_current and self._slot and (attempt.broken or attempt.overloaded):  # other calls would fail too
            self._slot.shorten(self, self._due)
            self._slot.changed.set()
        elif is_current:
            self._vacate()

    def _on_failure(self, attempt: Attempt, error: MortiseError, is_current: bool) -> None:
        self._error = error
        if not is_current:  # it may have failed only because a later attempt superseded it
            self._due = max(self._due, self._scheduler.now + error.retry_after)
            return
        if attempt.status == 503 and attempt.shard:
            self._stalled_shard = attempt.shard
        if error.reason == "SHARD_STALLED" and attempt.shard:
            self._due = self._scheduler.now
        else:
            self._back_off(error)

    def _back_off(self, error: MortiseError) -> None:
        now = self._scheduler.now
        self._hedge_at = min(self._hedge_at, now + HEDGE_DELAY)
        self._due = now + error.retry_after + self._transport.backoff(self._failures)
        self._failures += 1

    def _end(self) -> None:
        self._ended = True
        if self._queued and self._slot:
            self._slot.on_abandoned(self, self._scheduler.now)
            self._vacate()
            self._queued = False
        for attempt in list(self._in_flight):
            if attempt.blocks or attempt.unsent:
                self._transport.abort(attempt)
