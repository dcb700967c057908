"""Several acquires of one fast lock, with a simulated clock and gateway."""

import pytest
from test_session import TTL, World

import mortise
from mortise._core.transport import Attempt, Json

FAST = {"tier": "fast", "ttl": TTL}


class OneLock(World):
    """The gateway has a single fast lock."""

    token = 0  # of the holder

    def respond(self, attempt: Attempt) -> Json:
        if attempt.method == "Release" and self.token == attempt.fields["token"]:
            self.token = 0
        elif attempt.method == "Acquire":
            if self.token:
                return {"granted": False, "holder": "holder"}
            self.token = attempt.fields["token"]
        return super().respond(attempt)


@pytest.fixture
def w() -> OneLock:
    return OneLock()


def test_release_is_followed_by_the_attempt_of_the_oldest_waiter(w: OneLock) -> None:
    hold = w.lock("f", **FAST)
    for waiter in [w.acquire("f", **FAST) for _ in range(50)]:
        w.release(hold)
        hold = waiter.result().hold
    w.release(hold)
    assert [a.method for a in w.attempts] == ["Acquire"] * 51 + ["Release", "Acquire"] * 50 + ["Release"]
    assert not w.engine.leases.lines


def test_handovers_pause_for_other_clients(w: OneLock) -> None:
    hold, gaps = w.lock("f", **FAST), []
    for i, waiter in enumerate([w.acquire("f", **FAST) for _ in range(4)]):
        w.release(hold)
        w.run_until(i + 1)
        hold = waiter.result().hold
        gaps.append(w.sent("Acquire")[-1].sent - i)
    assert gaps == [0, 0.25, 0, 0.25]


@pytest.mark.parametrize(("timeout", "sent"), [(None, 1.25), (0.2, 1), (0, 1)])
def test_new_waiter_keeps_the_pause_unless_its_limit_is_short(w: OneLock, timeout: float | None, sent: float) -> None:
    hold = w.lock("f", **FAST)
    first, _ = (w.acquire("f", **FAST) for _ in range(2))
    w.release(hold)
    w.run_until(1)
    w.release(first.result().hold)
    before = len(w.sent("Acquire"))
    w.acquire("f", timeout=timeout, **FAST)
    w.run_until(1.5)
    assert [a.sent for a in w.sent("Acquire")[before:][:2]] == [sent, 1.25]


def test_one_waiter_polls_the_lock_of_another_client(w: OneLock) -> None:
    w.token = 1
    first, second, third = (w.acquire("f", timeout=timeout, **FAST) for timeout in (2, 1, None))
    assert [a.blocks for a in w.attempts] == [False, True, False, False]
    w.run_until(1)
    pytest.raises(mortise.HeldError, second.result)
    w.token = 0
    w.run_until(2)
    pytest.raises(mortise.HeldError, first.result)
    w.release(third.result().hold)
    assert not w.engine.leases.lines
