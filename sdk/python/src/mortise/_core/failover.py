"""The choice of a gateway for every request. It follows the section Failover of the client protocol."""

import logging
import math
from collections.abc import Callable
from dataclasses import dataclass

from .._options import Endpoint
from .scheduler import Flag, Scheduler

_MAX_PERIOD = 30  # keeps the failover of a long TTL prompt
_MIN_TIMEOUT = 6  # a working gateway responds sooner, even if a shard does not
HEDGE_DELAY = 3  # after which a call is late; an election takes less
RECHECK_DELAY = 0.5  # after which a call that got no gateway is due again
BUDGET = 5  # the number of gateways that can get hedges within one period
DEFAULT_WINDOW = 4  # until a gateway has set the window of its connection


class Timing:
    """The durations that follow from a TTL."""

    def __init__(self, ttl: float) -> None:
        self.period = min(ttl, _MAX_PERIOD)
        self.step = math.ceil(self.period * 1000 / 9) / 1000  # rounded up, so that a tag is late in its third step
        self.timeout = max(self.period, _MIN_TIMEOUT)


@dataclass(eq=False)
class Gateway:
    """One way to reach the cluster. Gateways can share an address, but never a connection."""

    endpoint: Endpoint
    address: str
    hedged_at: float = -math.inf
    responded_at: float = -math.inf
    window: int = DEFAULT_WINDOW

    def __str__(self) -> str:
        url = self.endpoint.url
        return url if self.address == self.endpoint.host else f"{url} ({self.address})"


class Failover:
    """The ring of gateways and the budget of one client."""

    def __init__(self, scheduler: Scheduler, ttl: float) -> None:
        self.timing = Timing(ttl)
        self.ring: list[Gateway] = []
        self.preferred: Gateway | None = None  # None from its timeout until any gateway responds
        self.window_changed = Flag()
        self._cursor: Gateway | None = None  # None until the first call
        self._in_use: Gateway | None = None  # the latest one that has responded while it was preferred
        self._recent: set[Gateway] = set()
        self._next_call_hedge_at = -math.inf
        self._backend_failing_since = math.inf
        self._scheduler = scheduler

    @property
    def window(self) -> int:
        return self.preferred.window if self.preferred else DEFAULT_WINDOW

    def set_window(self, gateway: Gateway, window: int) -> None:
        gateway.window = window
        self.window_changed.set()

    def set_addresses(self, addresses: list[tuple[Endpoint, str]]) -> None:
        """Rebuild the ring.

        A gateway that leaves the ring still counts against the budget, and can stay preferred. Otherwise a host name
        whose addresses differ in each lookup would cause a dial each time.
        """
        if 0 < len(addresses) <= 2:  # they may be load balancers, where another connection reaches another server
            addresses = addresses * ((1 + BUDGET) // len(addresses))
        ring: list[Gateway] = []
        for address in addresses:
            kept = (g for g in self.ring if (g.endpoint, g.address) == address and g not in ring)
            ring.append(next(kept, Gateway(*address)))
        self.ring = ring

    def _ring_after(self, gateway: Gateway | None) -> list[Gateway]:
        start = self.ring.index(gateway) + 1 if gateway in self.ring else 0
        return self.ring[start:] + self.ring[:start]

    def prefer(self, gateway: Gateway) -> None:
        if gateway is not self.preferred:
            self.preferred = self._cursor = gateway
            self.window_changed.set()

    def hedge(self, has_all_items: Callable[[Gateway], bool] = lambda _: False) -> Gateway | None:
        """Return the gateway for a hedge. A recent one has been dialed already, and so needs no budget."""
        now = self._scheduler.now
        self._recent = recent = {g for g in self._recent if now - g.hedged_at < self.timing.period}
        for gateway in self._ring_after(self._cursor):
            affordable = gateway in recent or len(recent) < BUDGET
            if affordable and gateway is not self.preferred and not has_all_items(gateway):
                if gateway not in recent or gateway.responded_at > gateway.hedged_at:
                    gateway.hedged_at = now
                recent.add(gateway)
                self._cursor = gateway
                return gateway
        return None

    def hedge_call(self) -> Gateway | None:
        """Like hedge, but serve one call per HEDGE_DELAY. The other late calls follow that one if it succeeds."""
        if self._scheduler.now < self._next_call_hedge_at:
            return None
        if gateway := self.hedge():
            self._next_call_hedge_at = self._scheduler.now + HEDGE_DELAY
        return gateway

    def route(self, home: Gateway | None, home_ended: bool, may_hedge: bool) -> Gateway | None:
        """Return the gateway for a call that is due, or None if it must wait. The ring must not be empty."""
        if not self._cursor:
            self.preferred = self._cursor = self.ring[0]
        if self.preferred and home is not self.preferred:
            return self.preferred
        if (may_hedge or not self.preferred) and (gateway := self.hedge_call()):
            return gateway
        return self.preferred if home_ended else None

    def on_response(self, gateway: Gateway) -> None:
        gateway.responded_at = self._scheduler.now
        if not self.preferred:
            self.prefer(gateway)
        if gateway is self.preferred and gateway is not self._in_use:
            if self._in_use:
                self._scheduler.log(logging.INFO, "switched to the gateway %s", gateway)
            self._in_use = gateway

    def on_backend_failure(self) -> None:
        """Take the place of a hedge for calls that end too soon for one, since only their gateway may fail (H20)."""
        now = self._scheduler.now
        self._backend_failing_since = min(self._backend_failing_since, now)
        if now - self._backend_failing_since >= HEDGE_DELAY and (gateway := self.hedge_call()):
            self.prefer(gateway)

    def on_fast_success(self) -> None:
        self._backend_failing_since = math.inf

    def on_broken(self, gateway: Gateway) -> None:
        if self.preferred in (gateway, None):
            self.prefer(self._ring_after(gateway)[0])

    def on_timeout(self, gateway: Gateway, sent: float) -> None:
        if gateway is self.preferred and gateway.responded_at <= sent:
            self.preferred = None
            self.window_changed.set()
