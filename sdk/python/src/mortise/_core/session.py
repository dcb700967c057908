"""The session of the strict tier: numbered acquires, their renewal by tag, and their cleanup."""

from __future__ import annotations

import json
import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from .._errors import InvalidError, MortiseError, UnavailableError
from .hold import Hold, lease_end
from .lease import Lease, Renewal
from .scheduler import Flag, Scheduler
from .transport import Json, Transport

T = TypeVar("T")

SESSION_OVER = ("SESSION_ENDED", "SESSION_INVALID", "SESSION_FOREIGN")

# The limits of one KeepAlive or CloseSession. The rest of 1 MiB is for its other fields.
_MAX_BATCH_ITEMS = 16_384
_MAX_BATCH_BYTES = 1_000_000
_ITEM_OVERHEAD = 40  # bytes for the token or sum, the keys and the punctuation

_CLEANUP_TTLS = 2  # afterwards an ended acquire has expired, or is reported as an orphan


def _batches(items: Iterable[T], text: Callable[[T], str]) -> Iterator[list[T]]:
    """Split items into non-empty lists that each fit one request. text returns the name or tag of an item."""
    batch: list[T] = []
    size = 0
    for item in items:
        item_size = len(json.dumps(text(item))) + _ITEM_OVERHEAD
        if batch and (len(batch) == _MAX_BATCH_ITEMS or size + item_size > _MAX_BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(item)
        size += item_size
    if batch:
        yield batch


@dataclass(slots=True)
class _Acquire:
    """An acquire for which the service may have a hold or wait."""

    seq: int
    name: str
    tag: str = ""  # the latest
    hold: Hold | None = None
    live: bool = True  # it is in flight, waiting or held
    delayed: bool = False  # it is lost, and its lock-delay has not passed
    discarded: bool = False  # only its cleanup remains, which closing the session completes too


class Session(Lease):
    """A unary session. It closes itself after one TTL without use."""

    def __init__(
        self, scheduler: Scheduler, transport: Transport, leases: dict[Lease, None], ttl: float, id: str, sent: float
    ) -> None:
        super().__init__(scheduler, transport, leases, ttl)
        self.opened = sent
        self.retired = False  # it takes no new acquires (H8)
        self._id = id
        self._used = scheduler.now
        self._acquires: dict[int, _Acquire] = {}  # by seq
        self._next_seq = 1
        # Unlike a dict, an OrderedDict finds its first key in constant time after deletions.
        self._incomplete: OrderedDict[int, None] = OrderedDict()
        self._recent_tags: dict[str, None] = {}  # received since the latest regular renewal
        self._latest_name = ""  # of the latest acquire that had a response
        self._checksum_below = 0  # of the latest regular renewal and its retries
        self._next_checksum_below = 0
        self._last_turn: dict[str, Flag] = {}  # by queue, the completion of the last cleanup
        self._closing = False

    def _first_incomplete(self) -> int:
        return next(iter(self._incomplete), self._next_seq)

    def sign(self, fields: Json) -> Json:
        """Return the body of an Acquire, Release or Cancel."""
        return {**fields, "session_id": self._id, "first_incomplete_seq": self._first_incomplete()}

    def begin(self, name: str) -> int:
        """Add an acquire, and return its seq (H8)."""
        seq = self._next_seq
        self._next_seq += 1
        self._acquires[seq] = _Acquire(seq, name)
        self._incomplete[seq] = None
        self._used = self.scheduler.now
        return seq

    def answered(self, seq: int, tag: str) -> None:
        """Record a response to an acquire. It has a tag if the acquire holds or waits."""
        acquire = self._acquires[seq]
        acquire.tag = tag
        self._incomplete.pop(seq, None)
        self._latest_name = acquire.name
        if tag:
            self._recent_tags[tag] = None

    def add(self, hold: Hold) -> None:
        self._acquire_of(hold).hold = hold
        super().add(hold)

    def forget(self, seq: int) -> None:
        """Record that the service has no hold or wait for an acquire."""
        self._acquires.pop(seq, None)
        if self._closing and not self._acquires:
            self.stop()

    def _acquire_of(self, hold: Hold) -> _Acquire:
        return self._acquires[hold.request["seq"]]

    def _tagged(self) -> list[_Acquire]:
        """Return the live holds and waits."""
        return [acquire for acquire in self._acquires.values() if acquire.live and acquire.tag]

    def _is_pending(self, hold: Hold) -> bool:
        return hold in self._pending or self._acquire_of(hold).tag in self._pending

    def _affected(self) -> list[Hold]:
        return [key for key in self._pending if isinstance(key, Hold)]

    def _begin_regular(self) -> None:
        if not all(acquire.discarded for acquire in self._acquires.values()):
            self._used = self.scheduler.now
        elif self.retired or self.scheduler.now - self._used > self.ttl:
            self._close_session()
            return
        affected = self._affected()
        self._pending = dict.fromkeys([*(acquire.tag for acquire in self._tagged()), *self._recent_tags, *affected])
        self._recent_tags = {}
        self._checksum_below, self._next_checksum_below = self._next_checksum_below, self._first_incomplete()

    def _renew(self, renewal: Renewal) -> None:
        sums = {key: 0 for key in self._pending if isinstance(key, str)}
        for acquire in self._tagged():
            if acquire.seq < self._checksum_below and acquire.tag in sums:
                sums[acquire.tag] += acquire.seq
        for tags in _batches(sums, str):
            body = {"tags": {tag: sums[tag] for tag in tags}, "checksum_below": self._checksum_below}
            self._spawn(self._run_request(partial(self._renew_tags, renewal, body)))
        self._name(renewal, self._affected())

    def _name(self, renewal: Renewal, holds: list[Hold]) -> None:
        for batch in _batches(holds, lambda hold: hold.name):
            self._spawn(self._run_request(partial(self._renew_holds, renewal, batch)))

    async def _keep_alive(self, renewal: Renewal, body: Json) -> tuple[Json, float]:
        try:
            response, sent = await self._attempt(renewal, "KeepAlive", {**body, "session_id": self._id})
        except MortiseError as e:
            self.retired |= e.reason in SESSION_OVER
            raise
        self._id = response.get("session_id", self._id)
        return response, sent

    async def _renew_tags(self, renewal: Renewal, body: Json) -> None:
        """Renew by tag (H5), and follow the changes (H6).

        A result applies to whichever acquires have the tag when it arrives. That is safe in any order of responses,
        because a tag states a fact that stays true.
        """
        response, sent = await self._keep_alive(renewal, body)
        deadline = lease_end(sent, response["lease_for_ms"])
        renewed = set(response["renewed_tags"])
        changed = {change["tag"]: (change["next_tag"], set(change["affected"])) for change in response["changed_tags"]}
        unnamed: list[Hold] = []
        for acquire in self._tagged():
            if acquire.tag in renewed:
                self._confirm(acquire, acquire.tag, deadline, sent)
            elif acquire.tag in changed:
                next_tag, affected = changed[acquire.tag]
                if next_tag and acquire.seq not in affected:
                    self._confirm(acquire, next_tag, deadline, sent)
                elif (hold := acquire.hold) and hold.check():  # a wait gets its tag from its next poll
                    if hold.suspended:
                        hold.lose("unconfirmed")  # H18
                    elif hold not in self._pending:
                        self._pending[hold] = None
                        unnamed.append(hold)
        self._name(renewal, unnamed)
        self._add_orphans(response["orphans"])
        if sent >= self._regular:
            self._settle(renewal, renewed | changed.keys())
        complete = len(renewed) + len(changed) >= len(body["tags"])
        if renewed or changed:
            self._observe(renewal, complete)
        if not complete:
            raise UnavailableError("the gateway did not reach all shards of the session")

    async def _renew_holds(self, renewal: Renewal, holds: list[Hold]) -> None:
        """Renew affected holds by name (H6). One without a result keeps its old tag, and stays pending."""
        response, sent = await self._keep_alive(renewal, {"holds": [{"name": h.name, "token": h.token} for h in holds]})
        deadline = lease_end(sent, response["lease_for_ms"])
        results = [(h, s) for h, s in zip(holds, response["holds"], strict=True) if s["state"] in ("held", "lost")]
        # A hold that has reached its deadline without a tag is lost, so this check must precede _settle (H15, H18).
        current = [(hold, status) for hold, status in results if hold.check() and not hold.suspended]
        self._settle(renewal, [hold for hold, _ in results])
        for hold, status in current:
            if status["state"] == "held":
                self._confirm(self._acquire_of(hold), status["tag"], deadline, sent)
            else:
                hold.lose("expired" if status["reason"] == "unspecified" else status["reason"])
        if len(results) < len(holds):
            raise UnavailableError("the gateway did not reach the shards of all affected locks")

    @staticmethod
    def _confirm(acquire: _Acquire, tag: str, deadline: float, sent: float) -> None:
        acquire.tag = tag
        if acquire.hold:
            acquire.hold.extend(deadline, sent)

    def _add_orphans(self, orphans: list[Json]) -> None:
        for orphan in orphans:
            if (seq := orphan["seq"]) not in self._acquires:  # H9
                acquire = self._acquires[seq] = _Acquire(seq, orphan["name"], live=False)
                self._spawn(self._clean_up(acquire, None, "orphans", 0))

    async def _end(self, acquire: _Acquire, token: int | None, until: float, repeat: bool = True) -> None:
        body = {"name": acquire.name, "seq": acquire.seq, "token": token}
        await self.transport.call("Release" if token else "Cancel", lambda: self.sign(body), until, repeat)

    async def release(self, hold: Hold) -> bool:
        acquire = self._acquire_of(hold)
        acquire.live = False
        try:
            await self._end(acquire, hold.token, self.transport.soon(hold.deadline))
        except Exception as e:
            self.discard(hold.request, hold.token)
            if not isinstance(e, MortiseError):
                raise
            leased = self.scheduler.now < hold.deadline and not self.stopped
            if leased and e.reason in ("TOKEN_NOT_CURRENT", "SESSION_ENDED"):
                raise hold.error("forced") from e  # only another party can end a hold within its lease
            return False
        self.forget(acquire.seq)
        return True

    def discard(self, request: Json, token: int | None, delay: float = 0) -> None:
        if not self.stopped:
            acquire = self._acquires[request["seq"]]
            acquire.live, acquire.delayed = False, delay > 0
            self._incomplete.pop(acquire.seq, None)
            cleanup = self._clean_up(acquire, token, acquire.tag, delay) if token else self._cancel(acquire)
            self._spawn(cleanup, daemon=acquire.delayed)

    async def _cancel(self, acquire: _Acquire) -> None:
        """Cancel an abandoned acquire. Only the first attempt starts at once."""
        acquire.discarded = True
        try:
            await self._end(acquire, None, self.transport.soon(), repeat=False)
        except MortiseError:
            await self._clean_up(acquire, None, acquire.tag, 0)
        finally:
            self.forget(acquire.seq)

    async def _clean_up(self, acquire: _Acquire, token: int | None, queue: str, delay: float) -> None:
        """Release or cancel an acquire that has no caller, after the earlier ones in its queue (H9).

        An outage leaves any number of them. They must not add to an overload, nor wait for another shard.
        """
        scheduler = self.scheduler
        await scheduler.wait(scheduler.now + delay)
        acquire.delayed, acquire.discarded = False, True
        # The cancel of an orphan would end a minimum hold.
        has_min_hold = acquire.hold and acquire.hold.options.get("min_hold")
        give_up = math.inf if has_min_hold else scheduler.now + _CLEANUP_TTLS * self.ttl
        try:
            while scheduler.now < give_up:
                try:
                    await self._end_in_turn(acquire, token, queue, give_up)
                    return
                except MortiseError as e:
                    self.retired |= e.reason in SESSION_OVER
                    if isinstance(e, InvalidError) or e.reason in (*SESSION_OVER, "TOKEN_NOT_CURRENT", "ACCESS_DENIED"):
                        return
                await scheduler.wait(scheduler.now + self.ttl / 10)
        finally:
            self.forget(acquire.seq)

    async def _end_in_turn(self, acquire: _Acquire, token: int | None, queue: str, give_up: float) -> None:
        done = Flag()
        previous, self._last_turn[queue] = self._last_turn.get(queue), done
        try:
            if previous:
                await self.scheduler.wait(math.inf, previous)
            await self._end(acquire, token, min(self.scheduler.now + self.ttl, give_up))
        finally:
            if self._last_turn.get(queue) is done:
                del self._last_turn[queue]
            done.set()

    def close(self) -> None:
        if not any(hold.scoped for hold in self.holds) and not any(a.delayed for a in self._acquires.values()):
            self._close_session()
            return
        self.retired = self._closing = True
        for hold in list(self.holds):
            if not hold.scoped:
                hold.lose("closed")

    def _close_session(self) -> None:
        """Close the session in the shards where it may hold or wait (H10). What that misses expires."""
        self.retired = True
        self.stop()
        tags = dict.fromkeys([*(a.tag for a in self._acquires.values() if a.tag), *self._recent_tags])
        names = dict.fromkeys([self._latest_name, *(a.name for a in self._acquires.values() if not a.tag)])
        for batch in _batches(filter(None, {**tags, **names}), str):
            body = {"tags": [x for x in batch if x in tags], "names": [x for x in batch if x in names]}
            self.scheduler.spawn(self.transport.call("CloseSession", partial(dict, body, session_id=self._id)))
