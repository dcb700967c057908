"""The schedule of renewals. It follows H5 and the section Failover of the client protocol."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from .failover import Gateway, Timing
from .hold import Hold
from .scheduler import Scheduler
from .transport import Attempt, Transport

Item = str | Hold  # a tag, an affected hold, or the hold of a fast lock
Requests = dict[Attempt, Sequence[Item]]

# In seconds. It keeps the step of a long TTL from delaying the notice of a second loss.
_MAX_HINT_SPACING = 1.5


@dataclass
class Missing:
    """The state of an item that needs a result."""

    since: float
    late: bool = False
    omitted: bool = False  # a gateway has responded without it since its latest result


class Renewable(Protocol):
    """What a Renewer needs from its Lease."""

    scheduler: Scheduler
    transport: Transport
    ttl: float
    holds: dict[Hold, None]

    def item_of(self, hold: Hold) -> Item: ...

    def begin_round(self) -> Sequence[Item]: ...

    def send(self, gateway: Gateway, items: Sequence[Item]) -> Requests: ...


class Renewer:
    """Decides when and where the items of one lease are renewed."""

    def __init__(self, lease: Renewable) -> None:
        self.missing: dict[Item, Missing] = {}
        self.renew_by = math.inf  # the time at which a hold whose item is not missing needs an early round
        self._lease, self._scheduler, self._failover = lease, lease.scheduler, lease.transport.failover
        timing = Timing(lease.ttl)
        self._interval, self._step = timing.period / 3, timing.step
        self._round_at = self._scheduler.now
        self._next_round_at = self._round_at + self._interval
        self._hinted_at = -math.inf  # the latest time for which a hint has scheduled a round
        self._hint_due = math.inf  # unless a hint has arrived since the latest round
        self._step_at = math.inf  # while no item is missing
        self._retry_at = math.inf  # unless a request of ask has found its gateway broken, or a response was partial
        self._in_flight: Requests = {}
        self._named_at: dict[Item, float] = {}  # see _name_omitted
        self._hedging = False  # an item was late in the previous step
        self._failures = 0  # since the latest result

    def tick(self) -> float:
        """Send what is due, and return the time of the next tick."""
        now = self._scheduler.now
        self._schedule_step()
        if self._next_tick() <= now:
            if self._next_round() <= now:
                self._begin_round()
            self._retry_at = math.inf
            if self._step_at <= now:
                self._name_omitted()
            self.ask(self.missing)
            if self._step_at <= now:
                self._step_at = math.inf
                self._lease.transport.look_up()
                self._hedge_late_items()
            self._schedule_step()
        return self._next_tick()

    def on_hint(self) -> None:
        """Bring the next round forward. Hints start at most one round per step, or per _MAX_HINT_SPACING."""
        if self._hinted_at <= self._scheduler.now:
            self._hinted_at = max(self._scheduler.now, self._hinted_at + min(self._step, _MAX_HINT_SPACING))
        self._hint_due = min(self._hint_due, self._hinted_at)

    def _next_tick(self) -> float:
        return min(self._next_round(), self._step_at, self._retry_at)

    def _next_round(self) -> float:
        return min(self._next_round_at, self._hint_due, max(self.renew_by, self._round_at + self._step))

    def _schedule_step(self) -> None:
        if not self.missing:
            self._step_at, self._hedging = math.inf, False
        elif self._step_at == math.inf:
            self._step_at = self._scheduler.now + self._step

    def _begin_round(self) -> None:
        now = self._scheduler.now
        self.missing = {item: self.missing.get(item, Missing(now)) for item in self._lease.begin_round()}
        self._round_at, self.renew_by, self._hint_due = now, math.inf, math.inf
        if self._next_round_at <= now:
            self._next_round_at = now + self._interval - (now - self._next_round_at) % self._interval

    def ask(self, items: Iterable[Item]) -> None:
        """Send the preferred gateway those of the items on which it is not working already."""
        if gateway := self._failover.preferred:
            self._send(gateway, items)

    def _not_in_flight(self, gateway: Gateway, items: Iterable[Item]) -> list[Item]:
        in_flight = {item for attempt, sent in self._in_flight.items() if attempt.gateway is gateway for item in sent}
        return [item for item in items if item not in in_flight]

    def _send(self, gateway: Gateway, items: Iterable[Item]) -> None:
        if unsent := self._not_in_flight(gateway, items):
            self._in_flight |= self._lease.send(gateway, unsent)

    def _hedge_late_items(self) -> None:
        lease, now = self._lease, self._scheduler.now
        expiring = {lease.item_of(hold) for hold in lease.holds if hold.deadline - now <= lease.ttl / 3}
        for item, state in self.missing.items():
            state.late |= now >= state.since + self._interval or item in expiring
        if late := [item for item, state in self.missing.items() if state.late]:
            for _ in range(2 if self._hedging else 1):
                if gateway := self._failover.hedge(lambda g: not self._not_in_flight(g, late)):
                    self._send(gateway, late)
        self._hedging = bool(late)

    def _name_omitted(self) -> None:
        """Name the holds of late tags, because they may have migrated away from a shard that can no longer say so."""
        lease, now = self._lease, self._scheduler.now
        self._named_at = {tag: at for tag, at in self._named_at.items() if now - at < lease.ttl}
        tags = {tag for tag, state in self.missing.items() if state.late and state.omitted} - self._named_at.keys()
        if tags and (gateway := self._failover.preferred):
            self._named_at |= dict.fromkeys(tags, now)
            holds = [h for h in lease.holds if lease.item_of(h) in tags and not h.status(now)]  # H18
            tag_of: dict[Item, Item] = {hold: lease.item_of(hold) for hold in holds}
            for attempt, named in lease.send(gateway, holds).items():
                self._in_flight[attempt] = [tag_of[hold] for hold in named]

    def settle(self, item: Item, attempt: Attempt) -> None:
        """Record a result for an item. One that was requested before this round does not count for the round."""
        self._failures = 0
        if not (state := self.missing.get(item)):
            return
        if state.late:
            self._failover.prefer(attempt.gateway)
        if attempt.sent < self._round_at:
            self.missing[item] = Missing(self._round_at)
        else:
            del self.missing[item]

    def on_end(self, attempt: Attempt) -> None:
        """Record that a request is no longer in flight."""
        items = self._in_flight.pop(attempt, ())
        if "holds" in attempt.fields and not isinstance(attempt.result, dict):
            for tag in items:  # a naming that fails does not count, so the next step repeats it
                self._named_at.pop(tag, None)
        if attempt.broken and not attempt.is_hedge:
            self._retry_at = min(self._retry_at, self._scheduler.now + self._lease.transport.backoff(self._failures))
            self._failures += 1
