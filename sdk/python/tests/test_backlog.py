"""A client with more calls than it can send, with a simulated clock and gateway."""

import asyncio
from dataclasses import replace
from unittest import mock

import pytest
from conftest import NEVER_EXPIRES
from test_session import TTL, Grant, Rejection, World

import mortise
from mortise import _clock, _network
from mortise._core.engine import Operation
from mortise._core.scheduler import Task
from mortise._core.transport import Attempt


@pytest.fixture
def w():
    world = World()
    yield world
    world.engine.scheduler.run()  # a coroutine that has never started would warn


def start_acquires(w, count):
    for _ in range(count):
        w.engine.start(Operation(lambda engine: engine.acquire("b", {}, Grant), lambda _: None, cancellable=True))


def test_session_is_renewed_before_fast_locks_and_those_before_calls(w):
    for _ in range(100):
        w.lock("f", tier="fast", ttl=TTL)
    hold, scheduler = w.lock("a"), w.engine.scheduler
    start_acquires(w, 100)
    scheduler.now = TTL / 3
    scheduler.run(10)
    first, *others = [effect for effect in scheduler.effects if isinstance(effect, Attempt)]
    assert (first.method, {attempt.method for attempt in others}) == ("KeepAlive", {"Extend"})
    w.answer(first)
    scheduler.run(1)
    assert hold.deadline > TTL


def test_loss_is_signalled_before_calls(w):
    hold = w.lock("a", max_hold=1)
    waiter = w.start(lambda engine: engine.wait(hold.period.stopped))
    start_acquires(w, 100)
    w.engine.scheduler.now = 1
    w.engine.scheduler.run(10)
    assert waiter.done.is_set


def test_driver_writes_and_reads_before_the_backlog_ends(w):
    start_acquires(w, 1000)
    connections = mock.Mock()
    with mock.patch.object(_clock, "now", lambda: connections.flush.call_count):
        assert _network.run_slice(w.engine.scheduler, connections, mock.Mock()) == 1
    assert any(w.engine.scheduler.ready)


def test_backlog_delays_the_event_loop_by_ten_milliseconds_at_a_time(w):
    start_acquires(w, 10_000)
    connections = mock.Mock()
    with mock.patch.object(_clock, "now", lambda: connections.flush.call_count / 1000):
        _network.run_slice(w.engine.scheduler, connections, mock.Mock())
    assert connections.flush.call_count == 10


def test_queued_calls_take_no_steps(w):
    w.window = 4
    w.lock("a")
    w.ignores = lambda attempt: attempt.method == "Acquire"
    start_acquires(w, 1000)
    w.run_until(0)
    with mock.patch.object(Task, "step", autospec=True, side_effect=Task.step) as steps:
        w.run_until(TTL)
    assert steps.call_count < 1000


def test_caller_that_times_out_in_the_queue_learns_of_the_overload(w):
    w.window = 1
    w.rejections = [Rejection(429, "OVERLOADED")]
    start_acquires(w, 1)
    w.run_until(0)
    task = w.acquire("a", timeout=0.001)
    w.run_until(0.001)
    assert pytest.raises(mortise.QuotaError, task.result).value.reason == "OVERLOADED"
    assert len(w.sent("Acquire")) == 1


def overload(w):
    """Leave an acquire in flight at a gateway that has set a window of 1."""
    w.window = 1
    w.lock("a")
    w.ignores = lambda attempt: attempt.fields.get("name") == "b"
    return w.acquire("b")


@pytest.mark.parametrize("options", [{}, {"tier": "fast", "ttl": TTL}])
def test_try_fails_behind_other_new_work_at_an_overloaded_gateway(w, options):
    overload(w)
    first, second = (w.acquire(name, timeout=0, **options) for name in "cd")
    error = pytest.raises(mortise.QuotaError, second.result).value
    assert (error.reason, error.retry_after, first.done.is_set) == ("OVERLOADED", 2, False)
    w.answer(w.sent("Acquire")[-1])
    w.run_until(0)
    assert first.result().hold.name == "c"


@pytest.mark.parametrize("abandoned", [False, True])
def test_attempt_at_an_overloaded_gateway_keeps_its_slot_until_its_timeout(w, abandoned):
    task = overload(w)
    if abandoned:
        task.cancel(mortise.MortiseError("abandoned"))
    waiting = w.acquire("c")
    w.run_until(TTL - 0.1)
    assert ([a.fields["name"] for a in w.sent("Acquire")], w.log) == (["a", "b"], [])
    w.come_back()
    w.run_until(TTL + 1)
    assert waiting.result().hold.name == "c"


def test_queue_uses_the_window_of_a_new_preferred_gateway(w):
    overload(w)
    waiting, failover = w.acquire("c"), w.engine.transport.failover
    failover.prefer(failover.ring[1])
    w.run_until(0)
    assert waiting.result().hold.name == "c"


def test_renewals_and_listings_pass_an_overloaded_window(w):
    hold = w.lock("f", tier="fast", ttl=TTL)
    overload(w)
    assert w.start(lambda engine: engine.read("List", {})).done.is_set
    w.run_until(TTL / 2)
    assert hold.deadline > TTL


def test_overdue_call_passes_the_backlog(w):
    w.lock("a")
    start_acquires(w, 1000)
    operation = Operation(lambda e: e.acquire("c", {}, Grant, until=1), lambda _: None, cancellable=True, until=1)
    w.engine.start(operation)
    w.engine.scheduler.now = 1
    w.engine.scheduler.run(10)
    pytest.raises(mortise.UnavailableError, operation.task.result).match("behind the client's other calls")


LIMITED_CALLS = {
    "lock": lambda client, timeout: client.lock("a", timeout=timeout),
    "lock_all": lambda client, timeout: client.lock_all(["a", "b"], timeout=timeout),
    "lock_any": lambda client, timeout: client.lock_any(["a", "b"], timeout=timeout),
    "reserve": lambda client, timeout: client.reserve("a", 1, timeout=timeout),
    "connect": lambda client, timeout: client.connect(timeout),
    "try": lambda client, _: client.lock("a", timeout=0),
    "describe": lambda client, _: client.describe("a"),
}


@pytest.mark.parametrize("call", LIMITED_CALLS)
def test_limit_passes_while_a_batch_is_starting(call):
    """The limit passes at once, so the call must end after a few iterations of the loop, each of which starts 128."""
    batch_size, timeout = 10_000, 0.001

    async def main():
        async with mortise.AsyncClient(["http://127.0.0.1:1"], request_timeout=timeout) as client:
            batch = [asyncio.create_task(client.lock("batch")) for _ in range(batch_size)]
            with pytest.raises(mortise.UnavailableError):
                await asyncio.create_task(LIMITED_CALLS[call](client, timeout))
            started = len(client._driver.engine.scheduler.tasks)
        await asyncio.gather(*batch, return_exceptions=True)
        return started

    assert asyncio.run(main()) < batch_size


LIMITED_GRANT_CALLS = {
    "wait_resumed": lambda grant, timeout: grant.wait_resumed(timeout),
    "release": lambda grant, _: grant.release(),
}


@pytest.mark.parametrize("call", LIMITED_GRANT_CALLS)
def test_limit_of_a_grant_passes_while_a_batch_is_starting(call, name):
    batch_size, timeout = 10_000, 0.001

    async def main():
        async with mortise.AsyncClient.from_env(ttl=NEVER_EXPIRES) as client:
            grant = await client.lock(name)
            client._driver.config = replace(client._driver.config, request_timeout=timeout)  # too short to connect
            batch = [asyncio.create_task(client.lock(name)) for _ in range(batch_size)]
            await asyncio.create_task(LIMITED_GRANT_CALLS[call](grant, timeout))
            started = len(client._driver.engine.scheduler.tasks)
        await asyncio.gather(*batch, return_exceptions=True)
        return started

    assert asyncio.run(main()) < batch_size


def test_queued_acquires_move_to_the_next_session(w):
    w.window = 4
    w.latency = lambda _: 0.01
    w.rejections = [Rejection(409, "SESSION_ENDED")] * 4
    tasks = [w.acquire("a") for _ in range(20)]
    w.run_until(1)
    assert {task.result().hold.lease._id for task in tasks} == {"session2"}


def test_listings_that_wait_for_a_dead_shard_delay_no_acquire(w):
    w.window = 4
    w.ignores = lambda attempt: attempt.method == "List"
    for _ in range(10):
        w.start(lambda engine: engine.read("List", {}))
    assert w.acquire("a").done.is_set
    assert len(w.sent("List")) == 10
