"""The rules H5 to H12, with a simulated clock and gateway."""

import bisect
import gc
import itertools
import json
import logging
import random
from contextlib import suppress
from itertools import groupby

import pytest

from mortise import LostError, _options
from mortise._core.engine import Engine, Operation
from mortise._core.scheduler import Callback, Log
from mortise._core.transport import Attempt, Response

TTL = 9  # regular renewals start every 3 s, and retries 1 s after the previous renewal
MAX_REQUEST_BYTES = 1 << 20


class Rejection(Exception):
    def __init__(self, status, reason):
        self.response = Response(
            status, "c", {"error": {"code": "", "reason": reason, "message": reason, "retry_after_ms": 0}}
        )


class Grant:
    def __init__(self, hold):
        self.hold = hold


class World:
    """An engine and its gateways. The first letter of a lock's name is its first tag, and its seq is its token."""

    def __init__(self, gateways=2):
        config = _options.config([f"http://10.0.0.{i}" for i in range(gateways)], {"ttl": TTL})
        self.engine = Engine(config, "client", random.Random(1))
        self.attempts = []
        self.grants = []
        self.log = []
        self.faults = []
        self.late = set()  # tags without a result
        self.changes = {}  # by tag: the next tag and the affected seqs
        self.states = {}  # by name: the result of naming the hold
        self.orphans = []
        self.busy = set()  # names whose acquires queue
        self.rejections = []  # of the next acquires
        self.ignores = lambda attempt: False  # such an attempt gets no response
        self.latency = lambda attempt: 0
        self.delayed = []  # the time of each response that is under way, and its attempt

    def respond(self, attempt):
        q = attempt.fields
        assert len(json.dumps(q)) < MAX_REQUEST_BYTES
        match attempt.method:
            case "OpenSession":
                return {"session_id": f"session{len(self.sent('OpenSession'))}"}
            case "Acquire" if self.rejections:
                raise self.rejections.pop(0)
            case "Acquire" if q["name"] in self.busy:
                return {"granted": False, "holder": "", "queued": True, "tag": q["name"][0]}
            case "Acquire":
                return {"granted": True, "token": q["seq"], "lease_for_ms": TTL * 1000, "tag": q["name"][0]}
            case "KeepAlive":
                assert q.get("tags") or q.get("holds")
                tags = [tag for tag in q.get("tags", ()) if tag not in self.late]
                changes = [(tag, *self.changes[tag]) for tag in tags if tag in self.changes]
                return {
                    "lease_for_ms": TTL * 1000,
                    "renewed_tags": [tag for tag in tags if tag not in self.changes],
                    "changed_tags": [{"tag": t, "next_tag": n, "affected": a} for t, n, a in changes],
                    "orphans": self.orphans,
                    "holds": [{**h, **self.states.get(h["name"], {"state": "unknown"})} for h in q.get("holds", ())],
                }
        return {}

    def answer(self, attempt):
        try:
            response = Response(200, "c", self.respond(attempt))
        except Rejection as e:
            response = e.response
        self.engine.transport.finish(attempt, response)

    def run_until(self, end):
        scheduler = self.engine.scheduler
        while True:
            wake = scheduler.run()
            effects = list(scheduler.effects)
            scheduler.effects.clear()
            for effect in effects:
                if isinstance(effect, Log) and effect.fault:
                    self.faults.remove(effect.fault)  # only those that the test has caused
                elif isinstance(effect, Log) and effect.level >= logging.INFO:
                    self.log.append(effect.message % effect.args)
                elif isinstance(effect, Callback):
                    effect.function(effect.argument)
                elif isinstance(effect, Attempt):
                    self.attempts.append(effect)
                    blocks = effect.fields.get("wait_ms", 0) > 1
                    if blocks or self.ignores(effect):
                        continue
                    if latency := self.latency(effect):
                        bisect.insort(self.delayed, (scheduler.now + latency, effect), key=lambda entry: entry[0])
                    else:
                        self.answer(effect)
            if effects:
                continue
            if self.delayed and self.delayed[0][0] <= min(wake, end):
                scheduler.now, attempt = self.delayed.pop(0)
                self.answer(attempt)
            else:
                scheduler.now = min(wake, end)
                if wake > end:
                    return

    def start(self, run):
        operation = Operation(run, lambda _: None, cancellable=False)
        self.engine.start(operation)
        self.run_until(self.engine.scheduler.now)
        return operation.task

    def acquire(self, name, **options):
        return self.start(lambda engine: engine.acquire(name, options, Grant))

    def lock(self, name, **options):
        hold, grant = self.acquire(name, **options).result()
        self.grants.append(grant)
        return hold

    def status(self, hold):
        return hold.status(self.engine.scheduler.now)

    def go_down(self):
        self.ignores = lambda _: True

    def come_back(self):
        self.ignores = lambda _: False

    def release(self, hold):
        assert self.start(lambda engine: engine.released(hold)).result()

    def sent(self, method):
        return [attempt for attempt in self.attempts if attempt.method == method]

    def renewals(self):
        """Return the time of each KeepAlive, with its tags or the names of its holds."""
        return [
            (a.sent, "".join(a.fields.get("tags", ())) or [hold["name"] for hold in a.fields["holds"]])
            for a in self.sent("KeepAlive")
        ]


@pytest.fixture
def w():
    return World()


def test_renewal_lists_live_and_recent_tags(w):
    w.lock("a1")
    w.lock("a2")
    w.busy.add("b3")
    w.acquire("b3")
    w.release(w.lock("c4"))
    w.run_until(3)
    w.lock("a5")
    w.run_until(6)
    assert [(a.fields["tags"], a.fields["checksum_below"]) for a in w.sent("KeepAlive")] == [
        ({"a": 0, "b": 0, "c": 0}, 0),
        ({"a": 1 + 2, "b": 3}, 5),
    ]


def test_idle_session_sends_no_renewal_and_closes_without_a_search(w):
    w.release(w.lock("a"))
    w.run_until(100)
    assert w.renewals() == [(3, "a")]
    assert [a.fields for a in w.sent("CloseSession")] == [{"session_id": "session1", "tags": [], "names": ["a"]}]
    assert w.lock("a").request["seq"] == 1
    assert w.sent("Acquire")[-1].fields["session_id"] == "session2"


@pytest.mark.parametrize("option", ["min_hold", "lock_delay"])
def test_provisional_grant_is_returned_after_its_confirmation(w, option):
    w.ignores = lambda attempt: "token" in attempt.fields
    task = w.acquire("a", **{option: 1})
    w.rejections.append(Rejection(400, "STALE_REQUEST"))
    for _ in range(2):
        assert not task.done.is_set
        w.answer(w.sent("Acquire")[-1])
        w.run_until(0)
    assert task.result().hold.token == 2
    assert all(a.fields["provisional"] for a in w.sent("Acquire"))
    assert [(a.fields["seq"], a.fields.get("token")) for a in w.sent("Acquire")] == [
        (1, None),
        (1, 1),
        (2, None),
        (2, 2),
    ]
    assert [a.fields["seq"] for a in w.sent("Cancel")] == [1]


def test_watermark_passes_only_answered_and_abandoned_acquires(w):
    w.ignores = lambda attempt: attempt.fields.get("name") == "slow"
    w.busy.add("queued")
    w.acquire("queued")
    slow = w.acquire("slow")
    w.release(w.lock("a"))
    assert w.sent("Release")[-1].fields["first_incomplete_seq"] == 2
    slow.cancel(Exception())
    w.lock("b")
    assert w.sent("Cancel")[-1].fields["seq"] == 2
    assert w.sent("Acquire")[-1].fields["first_incomplete_seq"] == 4


def test_late_shard_is_retried_alone(w):
    kept, late = w.lock("a"), w.lock("b")
    w.late.add("b")
    w.run_until(12)
    assert [at for at, tags in w.renewals() if "a" in tags] == [3, 6, 9, 12]
    assert [at for at, tags in w.renewals() if tags == "b"] == [4, 4, 5, 5, 6, 7, 7, 8, 8, 9]
    assert len({a.gateway for a in w.sent("KeepAlive") if "a" in a.fields["tags"]}) == 1
    assert (kept.reason, late.reason) == ("", "deadline")


@pytest.mark.parametrize("gateways", [2, 3, 5, 12, 30])
def test_retries_reach_every_gateway_in_four_steps_and_prefer_the_one_that_works(gateways):
    for position in range(1, gateways):
        w = World(gateways)
        hold = w.lock("a")
        working = w.engine.transport._gateways()[position]
        w.ignores = lambda attempt, working=working: attempt.gateway is not working
        w.run_until(7)
        assert hold.deadline > TTL
        assert w.engine.transport.choose(None) is working


def test_retry_goes_to_the_preferred_gateway_only_once_it_has_responded():
    w = World(gateways=9)
    w.lock("a")
    w.late.add("a")
    w.ignores = lambda _: True
    w.run_until(4)
    w.answer(w.sent("KeepAlive")[0])
    w.run_until(5)
    order = w.engine.transport._gateways()
    steps = [(a.sent, order.index(a.gateway)) for a in w.sent("KeepAlive")]
    assert steps == [(3, 0), (4, 1), (4, 2), (5, 3), (5, 4), (5, 0)]


def test_only_gateway_is_retried_on_another_connection():
    w = World(gateways=1)
    w.lock("a")
    w.ignores = lambda _: True
    w.run_until(7)
    assert [at for at, _ in w.renewals()] == [3, 4, 5, 6, 7]
    assert w.attempts[0].gateway.failed_at == 6


@pytest.mark.parametrize("gateways", [1, 3, 5, 12])
@pytest.mark.parametrize("latency", [0.15, 0.3, 0.5, 0.8])
def test_uniform_slowness_causes_no_retries(gateways, latency):
    w, rounds = World(gateways), 30
    hold = w.lock("a", max_suspend=600)
    w.latency = lambda _: latency * TTL
    w.run_until(3 * TTL)
    before = len(w.renewals())
    w.run_until((3 + rounds / 3) * TTL)
    assert len(w.renewals()) - before <= 1.2 * rounds
    w.latency = lambda _: 0
    w.run_until(w.engine.scheduler.now + 2 * TTL)
    assert not hold.reason
    assert not hold.suspended


def test_slowing_gateway_is_left():
    w = World(gateways=3)
    hold, slow = w.lock("a"), w.engine.transport.choose(None)
    for step in range(21):
        w.latency = lambda attempt, step=step: TTL / 100 * 1.25**step if attempt.gateway is slow else 0
        w.run_until((step + 1) * TTL / 3)
    assert not hold.reason
    assert w.engine.transport.choose(None) is not slow


@pytest.mark.parametrize("position", range(1, 12))
def test_slow_cluster_still_reaches_every_gateway(position):
    w = World(gateways=12)
    hold = w.lock("a")
    w.latency = lambda _: 0.12 * TTL
    w.run_until(2 * TTL - 0.1)
    working = w.engine.transport._gateways()[position]
    w.ignores = lambda attempt: attempt.gateway is not working
    w.run_until(4 * TTL)
    assert not hold.reason


@pytest.mark.parametrize("latency", [0.2, 0.3, 0.4, 0.5])
def test_one_slow_gateway_does_not_hide_the_others(latency):
    w = World(gateways=5)
    hold = w.lock("a")
    preferred, slow, silent = w.engine.transport._gateways()[:3]
    w.latency = lambda attempt: {preferred: 0.12, slow: latency}.get(attempt.gateway, 0) * TTL
    w.ignores = lambda attempt: attempt.gateway is silent or (attempt.gateway is preferred and attempt.sent > TTL / 3)
    w.run_until(3 * TTL)
    assert not hold.reason


@pytest.mark.parametrize(("idle", "attempts"), [(0, 1), (2 * TTL, 4)])
def test_calls_allow_the_latency_of_recent_renewals(w, idle, attempts):
    hold = w.lock("a")
    w.latency = lambda attempt: TTL / 2 if attempt.method == "KeepAlive" else 0
    w.run_until(3 * TTL)
    w.release(hold)
    w.run_until(3 * TTL + idle)
    w.go_down()
    w.start(lambda engine: engine.transport.call("Describe", dict))
    w.run_until(3 * TTL + idle + 5)
    assert len(w.sent("Describe")) == attempts


def test_gateway_that_renews_only_the_late_tags_is_not_preferred(w):
    holds = [w.lock("a"), w.lock("b")]
    preferred = w.engine.transport.choose(None)

    def divide_shards(attempt):
        w.late = {"b" if attempt.gateway is preferred else "a"}

    w.ignores = divide_shards
    w.run_until(4)
    assert w.engine.transport.choose(None) is preferred
    w.run_until(3 * TTL)
    assert not any(hold.reason for hold in holds)


def test_calls_that_change_the_preferred_gateway_hide_none_from_the_retries():
    for moves in itertools.product(range(5), repeat=4):
        w = World(gateways=5)
        w.lock("a")
        w.ignores = lambda _: True
        order = w.engine.transport._gateways()
        for step, move in enumerate(moves):
            w.run_until(3.5 + step)
            w.engine.transport.prefer(order[move])
        w.run_until(7)
        assert {a.gateway for a in w.sent("KeepAlive")} == set(order)


def test_only_affected_holds_are_named(w):
    holds = [w.lock(name) for name in ("a1", "a2", "a3", "a4")]
    w.busy.add("a5")
    w.acquire("a5")
    w.changes["a"] = ("n", [2, 3, 4, 5])
    w.states = {"a2": {"state": "held", "tag": "m"}, "a3": {"state": "lost", "reason": "forced"}}
    w.run_until(4)
    assert w.renewals() == [(3, "a"), (3, ["a2", "a3", "a4"]), (4, ["a4"]), (4, ["a4"])]
    assert [hold.deadline > TTL for hold in holds] == [True, True, False, False]
    assert holds[2].reason == "forced"
    w.run_until(6)
    assert w.renewals()[-2:] == [(6, "nma"), (6, ["a4"])]
    assert holds[3].deadline < TTL
    w.states["a4"] = {"state": "held", "tag": "m"}
    w.run_until(20)
    assert not holds[3].reason
    assert all(isinstance(listed, str) for at, listed in w.renewals() if at > 7)


def test_naming_fits_the_size_limit(w):
    holds = [w.lock(f"a{i}" + '"' * 500) for i in range(2500)]
    w.changes["a"] = ("", [])
    w.states = {hold.name: {"state": "held", "tag": "n"} for hold in holds}
    w.run_until(3)
    assert all(hold.deadline > TTL for hold in holds)
    assert len(w.sent("OpenSession")) == 1


def test_renewal_extends_a_grant_that_arrives_while_it_is_in_flight(w):
    early = w.lock("a1")
    w.ignores = lambda _: True
    slow = w.acquire("a2")
    w.run_until(3.1)
    for attempt in (w.sent("Acquire")[1], w.sent("KeepAlive")[0]):
        w.answer(attempt)
        w.run_until(3.1)
    assert slow.result().hold.deadline == early.deadline > TTL


def test_hold_that_gets_its_next_tag_from_a_late_response_is_renewed_early(w):
    hold = w.lock("a")
    w.changes["a"] = ("n", [])
    w.ignores = lambda attempt: attempt.sent < 6.5 and attempt.method == "KeepAlive"
    w.run_until(6.2)
    first, *_, latest = w.sent("KeepAlive")
    w.answer(first)
    w.answer(latest)  # no hold has its tag any more
    w.run_until(7)
    assert w.renewals()[-1] == (7, "n")
    assert hold.deadline > 15


def test_lost_holds_of_one_tag_are_released_one_at_a_time(w):
    for name in ("a1", "a2", "a3", "b4", "b5"):
        w.lock(name)
    w.ignores = lambda attempt: attempt.method == "KeepAlive" or attempt.fields.get("name") == "a1"
    w.run_until(TTL)
    assert {a.fields["name"] for a in w.sent("Release")} == {"a1", "b4", "b5"}
    w.answer(w.sent("Release")[0])
    w.run_until(TTL)
    assert [a.fields["name"] for a in w.sent("Release")[-2:]] == ["a2", "a3"]


def test_release_that_fails_lets_the_next_of_its_tag_proceed(w):
    w.lock("a1")
    w.lock("a2")
    w.busy.add("b3")
    w.acquire("b3")  # keeps the session open
    w.ignores = lambda attempt: attempt.method == "KeepAlive" or attempt.fields.get("name") == "a1"
    w.run_until(3 * TTL)
    assert [name for name, _ in groupby(a.fields["name"] for a in w.sent("Release"))] == ["a1", "a2", "a1"]


def test_unknown_orphans_are_cancelled_one_at_a_time(w):
    for _ in range(100):
        w.release(w.lock("a"))
    w.lock("a")
    w.ignores = lambda attempt: attempt.method == "Cancel"
    w.orphans = [{"name": "a", "seq": seq} for seq in range(101, 0, -1)]
    w.run_until(3)
    assert len(w.sent("Cancel")) == 1
    w.ignores = lambda _: False
    for attempt in w.sent("Cancel"):
        w.answer(attempt)
    w.run_until(3)
    assert sorted(a.fields["seq"] for a in w.sent("Cancel")) == list(range(1, 101))


@pytest.mark.parametrize(
    ("status", "reason", "session", "seq"),
    [
        (409, "HOLD_ENDED", "session1", 3),
        (409, "STALE_REQUEST", "session1", 3),
        (409, "CANCELLED", "session1", 3),
        (499, "CANCELLED", "session1", 2),
        (409, "SESSION_ENDED", "session2", 1),
    ],
)
def test_rejected_acquire_starts_again(w, status, reason, session, seq):
    old = w.lock("a")
    w.rejections.append(Rejection(status, reason))
    task = w.acquire("b")
    w.run_until(3 * TTL)
    latest = w.sent("Acquire")[-1].fields
    assert (latest["session_id"], latest["seq"]) == (session, seq)
    assert (old.reason, task.result().hold.reason) == ("", "")


def test_close_covers_every_acquire(w):
    w.lock("a")
    w.release(w.lock("b"))
    w.ignores = lambda attempt: attempt.method == "Acquire"
    w.acquire("unanswered")
    w.start(lambda engine: engine.close())
    assert [(a.fields["tags"], a.fields["names"]) for a in w.sent("CloseSession")] == [
        (["a", "b"], ["b", "unanswered"])
    ]


def test_cancels_do_not_accumulate_in_an_outage(w):
    w.lock("a", max_suspend=600)  # keeps the session open
    (session,) = w.engine.leases
    w.go_down()
    for second in range(10 * TTL):
        for _ in range(10):
            w.acquire("b").cancel(Exception())
        w.run_until(second + 1)
        assert len(session._acquires) <= 1 + 10 * (3 * TTL + 1)
    seqs = [a.fields["seq"] for a in w.sent("Cancel")]
    assert len(set(seqs)) == 100 * TTL
    assert len(seqs) - len(set(seqs)) <= 2 * 10 * TTL  # the repeats


def test_release_of_a_minimum_hold_is_never_given_up(w):
    w.lock("a", max_suspend=600)
    w.lock("b", min_hold=600)
    w.lock("c")
    w.go_down()
    w.run_until(10 * TTL)
    w.attempts.clear()
    w.come_back()
    w.run_until(12 * TTL)
    assert [a.fields["name"] for a in w.sent("Release")] == ["b"]


@pytest.mark.parametrize("fault", [MemoryError(), KeyboardInterrupt()])
def test_renewals_continue_after_a_fault(w, fault):
    def fail(_):
        del w.engine.transport.choose
        raise fault

    hold = w.lock("a")
    w.engine.transport.choose = fail
    w.faults.append(fault)
    with suppress(KeyboardInterrupt):
        w.run_until(3)
    w.run_until(3 * TTL)
    assert not w.status(hold)


def test_dropped_grant_is_reported_once_and_stays_held(w):
    dropped, _ = w.lock("a1"), w.lock("a2")
    del w.grants[0]
    gc.collect()
    w.run_until(3 * TTL)
    assert [line.split()[1] for line in w.log if "dropped" in line] == ["'a1'"]
    assert not w.status(dropped)


def test_close_keeps_the_lock_of_a_running_block(w):
    running, _ = w.lock("a1"), w.lock("a2")
    running.scoped = True
    assert w.start(lambda engine: engine.close()).done.is_set
    w.run_until(3 * TTL)
    assert (running.stop_reason(3 * TTL), w.status(running)) == ("closed", "")
    assert ([a.fields["name"] for a in w.sent("Release")], w.sent("CloseSession")) == (["a2"], [])
    pytest.raises(LostError, w.release, running).match("closed")
    assert w.sent("Release")[-1].fields["name"] == "a1"
    assert not w.engine.scheduler.tasks


def test_close_keeps_the_lock_delay_of_a_lost_hold(w):
    w.lock("a", max_hold=1, lock_delay=4)
    w.run_until(2)
    assert w.start(lambda engine: engine.close()).done.is_set
    w.run_until(TTL)
    assert ([a.sent for a in w.sent("Release")], w.sent("CloseSession")) == ([5], [])


def attempt_times(w, name):
    return [round(a.sent, 1) for a in w.sent("Acquire") if a.fields["name"] == name]


def test_lateness_doubles_after_each_round_up_to_four_seconds(w):
    w.ignores = lambda attempt: attempt.method == "Acquire"
    w.acquire("silent")
    w.run_until(19)
    assert attempt_times(w, "silent") == [0, 1, 2, 4, 6, 10, 14, 18]


def test_lateness_grows_less_with_many_gateways():
    w = World(gateways=6)
    w.ignores = lambda attempt: attempt.method == "Acquire"
    w.acquire("silent")
    w.run_until(21)
    assert attempt_times(w, "silent")[11:] == [16, 18, 20]


@pytest.mark.parametrize(("latency", "age", "late_after"), [(1.5, 0, 3), (2.5, 3, 4), (1.5, 3.5, 1)])
def test_lateness_allows_twice_the_slowest_recent_response(w, latency, age, late_after):
    w.ignores = lambda attempt: attempt.method == "Acquire"
    w.acquire("slow")
    w.run_until(latency)
    w.answer(w.sent("Acquire")[0])
    w.run_until(start := latency + age)
    w.acquire("next")
    w.run_until(start + late_after + 0.1)
    assert attempt_times(w, "next") == [start, start + late_after]


def test_only_a_repeat_changes_the_preferred_gateway(w):
    w.ignores = lambda attempt: attempt.method == "Acquire"
    w.acquire("a")
    w.acquire("b")
    w.run_until(1.5)
    first_of_a, _, _, repeat_of_b = w.sent("Acquire")
    for attempt in (repeat_of_b, first_of_a):
        w.answer(attempt)
        w.run_until(1.5)
    assert w.engine.transport.choose(None) is repeat_of_b.gateway
