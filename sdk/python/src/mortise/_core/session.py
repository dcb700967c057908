"""The session of the strict tier: numbered acquires, their renewal by tag, and their cleanup."""

import json
import math
import random
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from .._errors import DeniedError, MortiseError, UnavailableError
from .call import Call
from .failover import Gateway
from .hold import Hold, Period, lease_end
from .lease import Lease, Leases
from .renewal import Item, Missing, Requests
from .scheduler import Priority, Scheduler
from .transport import Attempt, Json, Transport
from .window import Work

SESSION_REPLACEABLE = ("SESSION_ENDED", "SESSION_COPIED")  # a new session is certain to help
SESSION_OVER = (*SESSION_REPLACEABLE, "SESSION_INVALID", "SESSION_FOREIGN")
_FINAL_DENIALS = (*SESSION_OVER, "ACCESS_DENIED", "NOT_HOLDER")
_MAX_NONCE = 2**53 - 1

# The limits of one KeepAlive or CloseSession. The rest of 1 MiB is for its other fields.
_MAX_BATCH_ITEMS = 16_384
_MAX_BATCH_BYTES = 1_000_000
_ITEM_OVERHEAD = 40  # bytes for the token or sum, the keys and the punctuation


def _batches[T](items: Iterable[T], text: Callable[[T], str]) -> Iterator[list[T]]:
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
    lost: bool = False  # its hold has ended without a release by the application
    discarded: bool = False  # only its cleanup remains, which closing the session completes too
    # The service may have confirmed its grant, and no work is known to have begun. A Release or CloseSession would then
    # leave a minimum hold, so only a Cancel may end it (H9).
    unused: bool = False


class Session(Lease):
    """A session, which closes itself after one TTL without use."""

    priority = Priority.SESSION

    def __init__(
        self,
        scheduler: Scheduler,
        transport: Transport,
        leases: Leases,
        ttl: float,
        id: str,
        sent: float,
        rng: random.Random,
    ) -> None:
        super().__init__(scheduler, transport, leases, ttl)
        self.opened = sent
        self.retired = False  # it takes no new acquires (H8)
        self.callers = 0  # the pending acquires, including those without a seq
        self._adopt(id)
        self._used = scheduler.now
        self._acquires: dict[int, _Acquire] = {}  # by seq
        self._next_seq = 1
        self._rng = rng
        self.nonce = 0  # tells copies of the process apart (H8)
        self._nonce_in_use = False  # the session has had an acquire at all times since the draw
        # Unlike a dict, an OrderedDict finds its first key in constant time after deletions.
        self._incomplete: OrderedDict[int, None] = OrderedDict()
        self._recent_tags: dict[str, None] = {}  # received since the latest round
        self._latest_name = ""  # of the latest acquire that had a response
        self._checksum_below = 0  # of the latest round
        self._next_checksum_below = 0
        self._closing = False
        self._cancels_until = math.inf  # how long the Cancel of an unused grant keeps the session open

    def _adopt(self, id: str) -> None:
        """Use a session token. A hint can still have an earlier token."""
        self._id = id
        self.transport.hint_handlers[id] = self._on_hint

    def _on_hint(self) -> None:
        self._renewer.on_hint()
        self._changed.set()

    def stop(self) -> None:
        handlers = self.transport.hint_handlers
        self.transport.hint_handlers = {id: handler for id, handler in handlers.items() if handler != self._on_hint}
        super().stop()

    def _first_incomplete(self) -> int:
        return next(iter(self._incomplete), self._next_seq)

    def sign(self, fields: Json) -> Json:
        """Return the body of an Acquire, Release or Cancel."""
        return {**fields, "session_id": self._id, "first_incomplete_seq": self._first_incomplete()}

    def begin(self, name: str) -> int:
        """Add an acquire, and return its seq (H8)."""
        if self.retired:
            raise MortiseError("the session has ended while the acquire waited for a slot", "SESSION_ENDED")
        if not self._nonce_in_use:
            self.nonce, self._nonce_in_use = self._rng.randint(1, _MAX_NONCE), True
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

    def confirming(self, seq: int) -> None:
        """Record that an acquire is about to confirm its grant (H7)."""
        self._acquires[seq].unused = True

    def add(self, hold: Hold) -> None:
        self._acquire_of(hold).hold = hold
        super().add(hold)

    def forget(self, seq: int) -> None:
        """Record that the service has no hold or wait for an acquire."""
        self._acquires.pop(seq, None)
        self._incomplete.pop(seq, None)
        if not self._acquires:
            self._nonce_in_use = False
            if self._closing:
                self.stop()

    def _acquire_of(self, hold: Hold) -> _Acquire:
        return self._acquires[hold.request["seq"]]

    def _tagged(self) -> list[_Acquire]:
        """Return the live holds and waits, except the affected holds."""
        return [a for a in self._acquires.values() if a.live and a.tag and a.hold not in self._renewer.missing]

    def item_of(self, hold: Hold) -> Item:
        return hold if self.must_name(hold) else self._acquire_of(hold).tag

    @property
    def _in_use(self) -> bool:
        patient = self.scheduler.now < self._cancels_until
        return self.callers > 0 or any(not a.discarded or (a.unused and patient) for a in self._acquires.values())

    def begin_round(self) -> Sequence[Item]:
        if self._in_use:
            self._used = self.scheduler.now
        elif self.retired or self.scheduler.now - self._used > self.ttl:
            self._close_session()
            return []
        affected = [item for item in self._renewer.missing if isinstance(item, Hold)]
        tags = [*(acquire.tag for acquire in self._tagged()), *self._recent_tags]
        self._recent_tags = {}
        self._checksum_below, self._next_checksum_below = self._next_checksum_below, self._next_seq
        return [*tags, *affected]

    def send(self, gateway: Gateway, items: Sequence[Item]) -> Requests:
        requests: Requests = {}
        sums = {item: 0 for item in items if isinstance(item, str)}
        for acquire in self._tagged():
            if acquire.seq < self._checksum_below and acquire.tag in sums:
                sums[acquire.tag] += acquire.seq
        for tags in _batches(sums, str):
            body = {"tags": {tag: sums[tag] for tag in tags}, "checksum_below": self._checksum_below}
            body["session_id"] = self._id
            requests[self._request(gateway, "KeepAlive", body, self._renew_tags)] = tags
        for holds in _batches([item for item in items if isinstance(item, Hold)], lambda hold: hold.name):
            body = {"holds": [{"name": hold.name, "token": hold.token} for hold in holds], "session_id": self._id}
            handle = partial(self._renew_holds, {hold: hold.period for hold in holds})
            requests[self._request(gateway, "KeepAlive", body, handle)] = holds
        return requests

    async def _keep_alive(self, attempt: Attempt) -> Json:
        try:
            response = await self.transport.response(attempt)
        except MortiseError as e:
            self.retired |= e.reason in SESSION_OVER
            raise
        self._adopt(response.get("session_id", self._id))
        return response

    async def _renew_tags(self, attempt: Attempt) -> None:
        """Renew by tag (H5), and follow the changes (H6).

        A result applies to whichever acquires have the tag when it arrives. That is safe in any order of responses,
        because a tag states a fact that stays true.
        """
        response = await self._keep_alive(attempt)
        renewer, sent = self._renewer, attempt.sent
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
                    else:
                        renewer.missing[hold] = Missing(self.scheduler.now)
                        unnamed.append(hold)
        for tag in attempt.fields["tags"]:
            if tag in renewed or tag in changed:
                renewer.settle(tag, attempt)
            elif tag in renewer.missing:
                renewer.missing[tag].omitted = True
        if unnamed:
            renewer.ask(unnamed)
        self._add_orphans(response["orphans"])
        if len(renewed) + len(changed) < len(attempt.fields["tags"]):
            raise UnavailableError("the gateway did not reach all shards of the session")

    async def _renew_holds(self, holds: dict[Hold, Period], attempt: Attempt) -> None:
        """Renew holds by name (H6), given their periods at the send. One without a result keeps its old tag."""
        response = await self._keep_alive(attempt)
        deadline = lease_end(attempt.sent, response["lease_for_ms"])
        results = [(h, s) for h, s in zip(holds, response["holds"], strict=True) if s["state"] in ("held", "lost")]
        for hold, status in results:
            # An affected hold that has reached its deadline is lost, so this check must precede settle (H15, H18).
            if not hold.check() or holds[hold].lapsed:
                continue
            self._renewer.settle(hold, attempt)
            self._renewer.missing.pop(hold, None)  # even if a round has begun, because its tag is now the item
            if status["state"] == "held":
                self._confirm(self._acquire_of(hold), status["tag"], deadline, attempt.sent)
            else:
                hold.lose("expired" if status["reason"] == "unspecified" else status["reason"])
        if len(results) < len(holds):
            raise UnavailableError("the gateway did not reach the shards of all named locks")

    @staticmethod
    def _confirm(acquire: _Acquire, tag: str, deadline: float, sent: float) -> None:
        acquire.tag = tag
        if acquire.hold:
            acquire.hold.extend(deadline, sent)

    def _add_orphans(self, orphans: list[Json]) -> None:
        """Cancel the reported acquires that are unknown (H9)."""
        for orphan in orphans:
            if (seq := orphan["seq"]) not in self._acquires:
                self._acquires[seq] = _Acquire(seq, orphan["name"], live=False)
                self._spawn(self._clean_up(self._acquires[seq], None, 0))

    async def _end(self, acquire: _Acquire, token: int | None, until: float) -> None:
        method = "Release" if token else "Cancel"
        proof = {"token": token} if token else {"nonce": self.nonce}
        body = partial(self.sign, {"name": acquire.name, "seq": acquire.seq, **proof})
        await Call(self.transport, method, body, Work.LOST if acquire.lost else Work.STARTED).run(until)

    async def release(self, hold: Hold) -> bool:
        acquire = self._acquire_of(hold)
        acquire.live, token = False, hold.release_token()
        try:
            await self._end(acquire, token, self.transport.soon(hold.deadline))
        except Exception as e:
            self.discard(hold.request, token)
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
            acquire.lost = acquire.live and token is not None
            acquire.unused &= token is None
            acquire.live, acquire.delayed = False, delay > 0
            self._incomplete.pop(acquire.seq, None)
            self._spawn(self._clean_up(acquire, token, delay), daemon=acquire.delayed)

    def cancel_after_reply(self, request: Json, attempt: Attempt) -> None:
        """Like discard, for an abandoned acquire whose only attempt has had no reply (H9).

        An overloaded gateway rejects most such attempts, and cannot shed their cancels.
        """
        if not self.stopped:
            acquire = self._acquires[request["seq"]]
            acquire.live, acquire.discarded = False, True
            self._incomplete.pop(acquire.seq, None)
            self._spawn(self._cancel_after_reply(acquire, attempt), daemon=False)

    async def _cancel_after_reply(self, acquire: _Acquire, attempt: Attempt) -> None:
        draining = self._leases.draining
        while attempt.result is None and not (attempt.queued or draining.is_set):
            attempt.finished.is_set = False  # the flag belongs to the attempt's call, which has ended
            await self.scheduler.wait(attempt.expires, attempt.finished, draining)
            if attempt.expires <= self.scheduler.now:
                self.transport.abort(attempt)
        if attempt.rejected:
            self.forget(acquire.seq)
        else:
            await self._clean_up(acquire, None, 0)

    async def _clean_up(self, acquire: _Acquire, token: int | None, delay: float) -> None:
        """Release an acquire that has no caller, or cancel it if token is None (H9).

        It is not given up while the session is open, because the renewals of its other holds would keep it alive.
        """
        scheduler = self.scheduler
        if delay:
            await scheduler.wait(scheduler.now + delay)
        acquire.delayed, acquire.discarded = False, True
        try:
            while True:
                try:
                    await self._end(acquire, token, math.inf)
                    return
                except MortiseError as e:
                    self.retired |= e.reason in SESSION_OVER
                    unauthenticated = isinstance(e, DeniedError) and e.reason not in _FINAL_DENIALS
                    if not unauthenticated:  # H14
                        return
                await scheduler.wait(scheduler.now + self.transport.failover.timing.step)
        finally:
            self.forget(acquire.seq)

    def close(self) -> None:
        for acquire in self._acquires.values():
            if acquire.hold and not acquire.discarded and acquire.hold.release_token():
                acquire.unused = False
        if not any(h.scoped for h in self.holds) and not any(a.delayed or a.unused for a in self._acquires.values()):
            self._close_session()
            return
        self.retired = self._closing = True
        self._cancels_until = self.transport.soon(math.inf)
        for hold in list(self.holds):
            if not hold.scoped:
                hold.lose("closed")

    def close_if_unused(self) -> None:
        if not self._in_use:
            self._close_session()

    def _close_session(self) -> None:
        """Close the session in the shards where it may hold or wait (H10). What that misses expires."""
        self.retired = True
        self.stop()
        tags = dict.fromkeys([*(a.tag for a in self._acquires.values() if a.tag), *self._recent_tags])
        names = dict.fromkeys([self._latest_name, *(a.name for a in self._acquires.values() if not a.tag)])
        for batch in _batches(filter(None, {**tags, **names}), str):
            body = {"tags": [x for x in batch if x in tags], "names": [x for x in batch if x in names]}
            signed: Callable[[], Json] = partial(dict, body, session_id=self._id, nonce=self.nonce)
            self.scheduler.spawn(Call(self.transport, "CloseSession", signed, work=None).run())
