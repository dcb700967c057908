"""The rules H15 to H19, with a simulated clock and gateway."""

import math

import pytest
from test_session import TTL, World

import mortise
from mortise import _options

DEADLINE = 0.97 * TTL - 0.025  # of a lock that is granted at time 0


@pytest.fixture
def w():
    return World()


def suspend(w, *names, **options):
    """Acquire locks, and start an outage that lasts beyond their deadline."""
    holds = [w.lock(name, **{"max_suspend": 100, **options}) for name in names]
    w.go_down()
    w.run_until(TTL)
    return holds


def test_holds_resume_by_tag_with_one_log_line_each_way(w):
    events = []
    hooks = {key: lambda _, key=key: events.append(key) for key in ("on_suspend", "on_resume")}
    first, second = suspend(w, "a1", "b2", on_lost=lambda e: events.append(e.reason), **hooks)
    term = first.period.stopped
    w.run_until(60)
    assert (first.stop_reason(60), first.remaining(60)) == ("suspended", 0)
    w.come_back()
    w.run_until(60 + TTL)
    assert (w.status(first), w.status(second), term.is_set, first.period.stopped.is_set) == ("", "", True, False)
    assert events == ["on_suspend", "suspended"] * 2 + ["on_resume"] * 2
    assert [line for line in w.log if line.startswith("lock")] == ["locks suspended: 2", "locks resumed: 2"]
    assert {a.method for a in w.attempts[3:]} == {"KeepAlive"}
    assert not any("holds" in a.fields for a in w.attempts)


def test_response_to_a_renewal_from_before_the_deadline_does_not_resume(w):
    (hold,) = suspend(w, "a")
    w.changes["a"] = ("n", [])
    w.answer(next(a for a in w.sent("KeepAlive") if a.sent == 8))
    w.run_until(TTL)
    assert (w.status(hold), hold.deadline) == ("suspended", DEADLINE)
    w.come_back()
    w.run_until(TTL + 3)
    assert (w.status(hold), w.renewals()[-1][1]) == ("", "n")


def test_response_with_little_lease_does_not_resume(w):
    (hold,) = suspend(w, "a")
    w.run_until(21)
    w.answer(next(a for a in w.sent("KeepAlive") if a.sent == 15))
    w.run_until(21)
    assert w.status(hold) == "suspended"


@pytest.mark.parametrize(
    ("change", "status"), [(("n", [2]), ""), (("n", [1]), "unconfirmed"), (("", []), "unconfirmed")]
)
def test_affected_hold_is_lost_and_never_named(w, change, status):
    (hold,) = suspend(w, "a", lock_delay=2)
    w.changes["a"] = change
    w.come_back()
    w.run_until(20)
    assert w.status(hold) == status
    assert not any("holds" in a.fields for a in w.sent("KeepAlive"))
    assert [(a.sent, a.fields["token"]) for a in w.sent("Release")] == ([(17, 1)] if status else [])
    assert not w.sent("Cancel")


def test_change_that_arrives_after_a_pause_is_not_named(w):
    hold = w.lock("a", max_suspend=100)
    w.go_down()
    w.run_until(8)
    w.changes["a"] = ("", [])
    w.answer(w.sent("KeepAlive")[-1])
    w.engine.scheduler.now = TTL
    w.run_until(TTL)
    assert w.status(hold) == "unconfirmed"


def test_hold_that_awaits_naming_at_its_deadline_is_lost(w):
    hold = w.lock("a", max_suspend=100)
    w.changes["a"] = ("", [])
    w.run_until(TTL)
    assert w.status(hold) == "deadline"


@pytest.mark.parametrize("state", [{"state": "held", "tag": "x"}, {"state": "lost", "reason": "forced"}])
def test_naming_in_flight_is_ignored(w, state):
    hold = w.lock("a", max_suspend=100)
    w.changes["a"] = ("", [])
    w.ignores = lambda attempt: "holds" in attempt.fields
    w.run_until(6)
    first, *_, last = (a for a in w.sent("KeepAlive") if "holds" in a.fields)
    w.states["a"] = {"state": "held", "tag": "n"}
    w.go_down()
    w.answer(first)
    w.run_until(13)
    w.states["a"] = state
    w.answer(last)
    w.run_until(16)
    assert (w.status(hold), w.renewals()[-1][1]) == ("suspended", "n")


@pytest.mark.parametrize(
    ("options", "end", "reason"),
    [({"max_suspend": 20}, DEADLINE + 19.4, "deadline"), ({"max_hold": 15}, 15, "max_hold")],
)
def test_suspension_ends(w, options, end, reason):
    reasons = []
    suspend(w, "a", on_lost=lambda e: reasons.append(e.reason), **options)
    w.run_until(end - 0.01)
    assert reasons == ["suspended"]
    w.run_until(end + 0.01)
    assert reasons == ["suspended", reason]


def test_release_while_suspended_is_a_loss(w):
    (hold,) = suspend(w, "a")
    waiting = w.start(lambda engine: engine.resumed(hold, math.inf))
    assert pytest.raises(mortise.LostError, w.release, hold).value.reason == "deadline"
    assert (waiting.error.reason, len(w.sent("Release"))) == ("deadline", 1)


def test_hold_of_a_block_does_not_resume_after_close(w: World) -> None:
    (hold,) = suspend(w, "a", lock_delay=5)
    hold.scoped = True
    w.start(lambda engine: engine.close())
    w.come_back()
    w.run_until(2 * TTL)
    w.start(lambda engine: engine.released(hold))
    w.run_until(3 * TTL)
    assert [a.sent for a in w.sent("Release")] == [2 * TTL + 5]


def test_fenced_hold_stays_usable(w):
    (hold,) = suspend(w, "a", max_suspend=20, continue_fenced=True, on_lost=pytest.fail)
    assert (w.status(hold), hold.remaining(TTL), hold.period.stopped.is_set) == ("suspended", TTL, False)
    w.run_until(25)
    assert hold.remaining(25) == pytest.approx(DEADLINE + 19.4 - 25)
    w.come_back()
    assert w.start(lambda engine: engine.released(hold)).result() is False
    w.run_until(25 + TTL)
    assert (hold.reason, len(w.sent("Release"))) == ("released", 1)


def test_options():
    for options in (
        {"max_suspend": 601},
        {"max_suspend": 1, "tier": "fast"},
        {"lock_delay": 1, "tier": "fast"},
        {"continue_fenced": True, "max_suspend": 0},
        {"continue_fenced": True, "mode": "shared"},
        {"continue_fenced": True, "tier": "fast"},
    ):
        pytest.raises(mortise.InvalidError, _options.lock_options, options, 60)
    effective = [_options.lock_options(o, 60).get("max_suspend") for o in ({}, {"max_suspend": 0}, {"tier": "fast"})]
    assert effective == [60, 0, None]
