"""The parts of lock_all, lock_any and share that the contract scenarios do not reach."""

import asyncio
import contextvars
import gc
import hashlib
import itertools
import math
import signal
import sqlite3
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from operator import itemgetter
from unittest import mock

import pytest
from conftest import NO_CERT, TOKEN, eventually
from test_asyncio import until, with_client
from test_session import Grant, Rejection, World

import mortise
from mortise import _lock_all, _lock_any, _options, _share, fence
from mortise._core.scheduler import Flag
from mortise._core.transport import Response
from mortise._kinds import reservation_of


def in_use(client, prefix):
    return [lock.name for lock in client.list(prefix)]


def test_an_oversized_set_is_refused_before_its_names_are_checked():
    pytest.raises(mortise.InvalidError, _options.lock_names, ["a", "\n", "b", "a"], 2).match("got 3")
    pytest.raises(mortise.InvalidError, _options.lock_names, ["a", ["b"]], 2).match("each of names must be a str")


def write_checkpoint(grant):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.execute(fence.ddl("sqlite"))
        with fence.transaction(db, grant):
            db.execute("CREATE TABLE checkpoint (position)")


@pytest.mark.parametrize(
    ("tier", "options", "method"), [("strict", {"min_hold": 60}, "Cancel"), ("fast", {"ttl": 9}, "Release")]
)
def test_lock_all_gives_up_later_grants_before_it_waits(tier, options, method):
    w, refusal = World(), {"granted": False, "holder": ""}
    respond = w.respond
    w.respond = lambda attempt: refusal if attempt.fields.get("name") == "a" else respond(attempt)
    w.latency = lambda attempt: attempt.fields.get("name") == "a"
    w.ignores = lambda attempt: attempt.fields.get("name") == "c"  # a silent shard must not prolong the grant of b
    w.start(lambda engine: _lock_all.acquire(engine, ["a", "b", "c"], {"tier": tier, **options}, Grant, list))
    w.run_until(1.5)
    ends = w.sent("Cancel") + w.sent("Release")
    assert [(a.method, a.sent) for a in ends if a.fields["name"] == "b"] == [(method, 1)]


def test_lock_all_of_several_batches(a, b, name):
    names = [f"{name}/{i:04}" for i in range(50)]
    with mock.patch.object(_lock_all, "_MAX_TRIES", 16):
        with b.lock(names[20]):
            pytest.raises(mortise.HeldError, a.lock_all, names, timeout=0)
            eventually(lambda: in_use(b, name) == [names[20]])
        with a.lock_all(names) as grants:
            assert list(grants) == in_use(b, name) == names


@pytest.mark.parametrize("timeout", [0, 0.001, 1])
def test_brief_lock_all_takes_the_first_name_alone(timeout):
    w = World()
    w.ignores = lambda attempt: attempt.fields.get("name") == "a"
    task = w.start(lambda engine: _lock_all.acquire(engine, ["a", "b", "c"], {"timeout": timeout}, Grant, list))
    (first,) = w.sent("Acquire")
    w.answer(first)
    w.run_until(0)
    assert [hold.name for hold in task.result().holds] == ["a", "b", "c"]


def test_turn_fits_and_ends_at_a_character():
    names = ["é" * 256, "\U0001f512"]
    digest = hashlib.sha256("\n".join(names).encode()).hexdigest()[:16]
    assert _options.turn_of(names) == f"{'é' * 242}#pool-{digest}-turn"


def finding(**found):
    """Return a World whose FindFree has the given result, unless it blocks."""
    w = World()
    respond = w.respond
    w.respond = lambda attempt: found if attempt.method == "FindFree" else respond(attempt)
    return w


def start_pool(w, count=1, **options):
    until = w.engine.config.limit(0, options.get("timeout"))
    pool = _lock_any.Pool(["a", "b"], count, options, Grant, itemgetter(0), until, None)
    return w.start(lambda engine: pool.acquire(engine, None))


def ended(w):
    return sorted(a.fields["name"] for a in w.sent("Cancel") + w.sent("Release"))


TURN = _options.turn_of(["a", "b"])


def reject_at_quota(w, rejects, retry_after_ms=100):
    full, respond = Rejection(429, "QUOTA_EXCEEDED"), w.respond
    full.response.body["error"].update(limit_name="client_holds", retry_after_ms=retry_after_ms)

    def respond_or_reject(attempt):
        if attempt.method == "Acquire" and rejects(attempt.fields["name"]):
            raise full
        return respond(attempt)

    w.respond = respond_or_reject


def test_full_quota_of_holds_fails_lock_any():
    w = finding(free=["b", "a"])
    reject_at_quota(w, lambda name: name in ("a", "b"))
    task = start_pool(w)
    w.run_until(2)
    assert pytest.raises(mortise.QuotaError, task.result).value.limit_name == "client_holds"
    assert ended(w) == [TURN]


def test_lock_some_discards_all_names_if_one_try_fails():
    w = finding(free=["b", "a"])
    respond, refusals = w.respond, [{"granted": False, "holder": "other"}]
    w.respond = lambda attempt: refusals.pop() if refusals and attempt.fields.get("name") == "b" else respond(attempt)
    task = start_pool(w, count=2, min_hold=60)
    assert [hold.name for hold in task.result().holds] == ["a", "b"]
    assert [a.fields["name"] for a in w.sent("Cancel")] == ["a"]  # which leaves no minimum hold


def test_lock_any_leaves_the_queue_of_a_contended_name_for_a_free_name():
    w = finding(free=[], contended="a")
    w.busy.add("a")
    task = start_pool(w)
    w.engine.transport.finish(w.sent("FindFree")[-1], Response(200, "c", {"free": ["b"]}))
    w.run_until(0)
    assert (task.result().grants.hold.name, ended(w)) == ("b", ["a", TURN])


@pytest.mark.parametrize(("method", "retry"), [("FindFree", {"name": "a", "wait_ms": 1}), ("Describe", {"name": "a"})])
def test_only_the_first_attempt_of_a_read_blocks(method, retry):
    w = World()
    task = w.start(lambda engine: engine.read(method, {"name": "a", "wait_ms": 10_000}, math.inf))
    w.engine.transport.finish(w.attempts[0], Rejection(503, "NO_LEADER").response)
    w.run_until(1)
    assert (task.result(), w.attempts[1].fields) == ({}, retry)


def test_full_quota_of_holds_fails_lock_all_at_its_last_name():
    w = World()
    reject_at_quota(w, lambda name: name == "b")
    with mock.patch.object(_lock_all, "_MAX_TRIES", 1):
        task = w.start(lambda engine: _lock_all.acquire(engine, ["a", "b"], {}, Grant, list))
        w.run_until(2)
    assert pytest.raises(mortise.QuotaError, task.result).value.limit_name == "client_holds"
    assert [a.fields["name"] for a in w.sent("Release")] == ["a"]


@pytest.mark.parametrize(("busy", "timeout"), [({TURN}, 0), ({TURN}, 1), (set(), 1)])
def test_busy_lock_any_names_its_first_name(busy, timeout):
    w = finding(free=[])
    w.busy = busy
    task = start_pool(w, timeout=timeout)
    w.run_until(timeout)
    pytest.raises(mortise.HeldError, task.result).match("^none of the 2 names is free: lock 'a' is held$")
    assert ended(w) == [TURN]


def sharing(partitions):
    """Return a World in which the worker is the only member of its group."""
    w = World()
    respond, holders = w.respond, [{"holder": "", "token": 1, "mode": "counted", "permits": 1, "held_for_ms": 0}]
    members = {"holders": holders, "waiters": 0, "limit": partitions, "delayed_ms": 0, "version": "v"}
    w.respond = lambda attempt: members if attempt.method == "Describe" else respond(attempt)
    return w


def test_share_pauses_after_a_rejection_by_a_quota():
    w = sharing(1)
    reject_at_quota(w, lambda name: name == "g/0", retry_after_ms=0)  # or a try would have two attempts
    w.start(_share.Share("g", 1, {}, Grant, None, print, print).join)
    for tenth in range(1, 40):
        w.run_until(tenth / 10)
        w.engine.transport.finish(w.sent("FindFree")[-1], Response(200, "c", {"free": ["g/0"]}))
    tries = [a.sent for a in w.sent("Acquire") if a.fields["name"] == "g/0"]
    assert len(tries) > 2
    assert all(0.99 <= later - earlier <= 1.11 for earlier, later in itertools.pairwise(tries))


def test_share_of_many_partitions_reads_new_samples():
    w = sharing(1500)
    respond = w.respond
    w.respond = lambda attempt: {"free": []} if attempt.method == "FindFree" else respond(attempt)
    w.start(_share.Share("g", 1500, {}, Grant, None, print, print).join)
    w.run_until(2)
    samples = [a.fields["names"] for a in w.sent("FindFree")]
    assert (len(samples), {len(s) for s in samples}, len(set().union(*samples))) == (20, {1000}, 1500)


def test_pause_of_a_failing_function_doubles_until_a_long_run():
    w, failing, pauses = World(), [], []
    term = _share.Term(0, lambda *_: failing.append(term.failing_until > w.engine.scheduler.now + 60), mock.Mock())
    for run in [0] * 7 + [60]:
        now, error = w.engine.scheduler.now, KeyError()
        w.faults.append(error)
        task = w.start(partial(term.pause, error, now - run, Flag()))
        while not task.done.is_set:
            w.run_until(w.engine.scheduler.now + 1)
        pauses.append(w.engine.scheduler.now - now)
    assert (pauses, failing) == ([1, 2, 4, 8, 16, 30, 30, 1], [False] * 2 + [True] * 5 + [False])


@pytest.mark.parametrize("timeout", [0, 0.2])
def test_timeout_limits_the_wait_for_another_number_of_partitions(a, b, name, timeout):
    with b.lock(f"{name}/members", mode="counted", limit=12):
        pytest.raises(mortise.HeldError, a.share, name, 16, print, timeout=timeout).match("16 partitions")


def test_lock_any_needs_no_verb_read(connect, b, name):
    client = connect(token=TOKEN, **NO_CERT)
    with b.lock(name + "1"):
        for timeout in (0, 30):
            with client.lock_any([name + "1", name + "2"], timeout=timeout) as grant:
                assert grant.name == name + "2"


def test_nested_lock_any_takes_another_name_until_none_is_left(a, b, name):
    names = [name + "1", name + "2"]
    with a.lock_any(names) as first, a.lock_any(names, timeout=30) as second:
        assert sorted([first.name, second.name]) == names
        pytest.raises(mortise.InvalidError, a.lock_any, names, timeout=5).match("not reentrant")
        pytest.raises(mortise.HeldError, a.lock_any, names, timeout=0).match("none of the 2 names is free")
    eventually(lambda: not in_use(b, name))


def test_lock_some_counts_the_names_of_enclosing_blocks(a, b, name):
    names = [name + "1", name + "2", name + "3"]
    with b.lock(names[0]):
        assert pytest.raises(mortise.HeldError, a.lock_some, names, 3, timeout=0).value.holder == "b"
    with a.lock_some(names, 2) as grants:
        assert isinstance(grants, mortise.Grants)
        assert list(grants) == sorted(grants)
        pytest.raises(mortise.InvalidError, a.lock_some, names, 2, timeout=5).match("not reentrant")
        pytest.raises(mortise.HeldError, a.lock_some, names, 2, timeout=0).match("fewer than 2 of the 3 names")
    for count in (0, 4, 1.0, True):
        pytest.raises(mortise.InvalidError, a.lock_some, names, count).match("count must be")
    eventually(lambda: not in_use(b, name))


def test_client_does_not_keep_a_dropped_grant_alive(a, b, name):
    """Otherwise it could neither report a dropped grant nor free a refused grant."""
    gc.disable()
    try:
        with b.lock(name + "1"):
            grant = weakref.ref(a.lock_any([name + "1", name + "2"], timeout=30))
            eventually(lambda: grant() is None)
    finally:
        gc.enable()


def test_jobs_share_a_pool(a, b, name):
    names, busy = [f"{name}/{i}" for i in range(20)], set()

    def job(_):
        with a.lock_any(names, timeout=60) as grant:
            assert grant.name not in busy
            busy.add(grant.name)
            time.sleep(0.02)
            busy.remove(grant.name)

    with ThreadPoolExecutor(80) as pool:
        list(pool.map(job, range(80)))
    eventually(lambda: not in_use(b, name))


def test_quotas_cover_all_partitions():
    for size in range(1, 20):
        members = [mortise.Holder("", token, "counted", 1, 0, "") for token in range(size, 0, -1)]
        quotas = [_share.quota_of(14, members, token) for token in range(1, size + 1)]
        assert quotas == sorted(quotas, reverse=True)
        assert (sum(quotas), quotas[0] - quotas[-1] <= 1) == (14, True)
        assert _share.quota_of(14, members, size + 1) == 0


def test_share_starts_no_thread_to_stop_a_function(a, name):
    """Threads start one at a time, so the last of thousands of functions would be told only after the grace period."""
    started, threads = threading.Barrier(20, timeout=30), []

    def work(partition, grant):
        started.wait()
        if partition:
            grant.wait()
        else:
            threads.append(start.call_count)

    with mock.patch.object(threading.Thread, "start", autospec=True, side_effect=threading.Thread.start) as start:
        a.share(name, 20, work)
    assert threads == [start.call_count]


@pytest.mark.parametrize("end", ["return", "exit", "interrupt"])
def test_share_stops_and_awaits_every_function(a, b, name, end):
    variable, started, reasons = contextvars.ContextVar("caller"), threading.Barrier(3, timeout=30), []
    variable.set("result")

    def work(partition, grant):
        started.wait()
        if partition == 0 and end == "return":
            return variable.get()
        if partition == 0 and end == "exit":
            raise SystemExit
        if partition == 0:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        grant.wait()
        time.sleep(0.1)
        assert {grant.name, f"{name}/members"} <= set(in_use(b, name))
        write_checkpoint(grant)
        reasons.append(pytest.raises(mortise.LostError, grant.check).value.reason)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        if end == "return":
            assert a.share(name, 3, work) == "result"
        else:
            pytest.raises(SystemExit if end == "exit" else KeyboardInterrupt, a.share, name, 3, work)
    finally:
        signal.signal(signal.SIGINT, previous)
    assert reasons == ["closed"] * (3 if end == "interrupt" else 2)
    eventually(lambda: not in_use(b, name))


@pytest.mark.parametrize("scope", ["lock", "lock_all", "campaign"])
def test_work_fences_a_last_write_after_a_close(a, name, scope):
    written = []

    def work(grant):
        a.close()
        assert not grant.valid
        write_checkpoint(grant)
        written.append(grant)

    def run():
        if scope == "campaign":
            a.campaign(name, work)
        else:
            with a.lock(name) if scope == "lock" else a.lock_all([name, name + "2"]) as grant:
                work(grant)

    pytest.raises(mortise.MortiseError, run).match("closed")
    pytest.raises(mortise.LostError, write_checkpoint, written[0])


def test_fence_refuses_the_grants_that_end_with_or_after_a_close(a, b, name):
    bare = a.lock(name + "/bare")
    with suppress(mortise.LostError), a.lock(name, max_hold=1) as grant:
        a.close()
        pytest.raises(mortise.LostError, write_checkpoint, bare)
        eventually(lambda: not b.describe(name).holders)
        pytest.raises(mortise.LostError, write_checkpoint, grant)


@pytest.mark.parametrize("scope", ["lock", "campaign", "share"])
def test_task_fences_a_last_write_after_a_close(name, scope):
    async def main():
        client, running, written = mortise.AsyncClient.from_env(), asyncio.Event(), []

        async def work(grant):
            try:
                running.set()
                await asyncio.Future()
            finally:
                await asyncio.sleep(0.25)
                write_checkpoint(grant)
                written.append(grant.valid)

        async def run():
            if scope == "lock":
                async with client.lock(name) as grant:
                    await work(grant)
            elif scope == "campaign":
                await client.campaign(name, work)
            else:
                await client.share(name, 1, lambda _, grant: work(grant))

        task = asyncio.create_task(run())
        await running.wait()
        await client.close()
        with pytest.raises(mortise.MortiseError, match="closed"):
            await task
        assert written == [False]

    asyncio.run(main())


def test_failing_function_runs_again_with_its_grant(a, name, caplog):
    grants = []

    def work(_, grant):
        grants.append(grant)
        raise KeyError(len(grants))

    with mock.patch.object(_share, "_MIN_RETRY_PAUSE", 0.01):
        pytest.raises(KeyError, a.share, name, 1, work).match("3")
    assert len(set(grants)) == 1
    eventually(lambda: "KeyError: 3" in caplog.text)
    assert "internal error" not in caplog.messages


def test_worker_below_its_quota_leaves_after_slow_failures(a, b, name):
    runs, slow = [0, 0, 0], threading.Event()

    def work(partition, grant):
        runs[partition] += 1
        if partition == 1 and runs[1] == 4:  # a running function still counts as failing
            slow.set()
            return grant.wait(30)
        if partition == 2:
            slow.wait(30)
        raise KeyError(partition)

    with b.lock(f"{name}/0"), mock.patch.object(_share, "_MIN_RETRY_PAUSE", 0.01):
        pytest.raises(KeyError, a.share, name, 3, work).match("2")
    assert runs == [0, 4, 6]


@with_client
async def test_cancellation_of_an_awaited_task_is_a_failure(a, b, name):
    futures = [asyncio.Future(), asyncio.Future()]
    futures[0].set_result("result")
    futures[1].cancel()
    with mock.patch.object(_share, "_MIN_RETRY_PAUSE", 0.01):
        assert await a.share(name, 1, lambda *_: futures.pop()) == "result"


@with_client
async def test_function_that_fails_in_its_cleanup_is_not_called_again(a, b, name):
    calls = []

    async def work(*_):
        calls.append(None)
        try:
            await asyncio.Future()
        finally:
            raise KeyError

    worker = asyncio.create_task(a.share(name, 1, work))
    await until(lambda: calls)
    with mock.patch.object(_share, "_MIN_RETRY_PAUSE", 0):
        worker.cancel()
        await asyncio.wait([worker])
    assert (worker.cancelled(), len(calls)) == (True, 1)


def test_share_reports_that_it_cannot_start_a_thread(a, b, name):
    with mock.patch.object(threading.Thread, "start", side_effect=RuntimeError("no thread")):
        pytest.raises(mortise.UnavailableError, a.share, name, 2, print, min_hold=3600).match("no thread")
    eventually(lambda: not in_use(b, name))


def test_stuck_function_keeps_only_its_own_partition(a, b, name, caplog):
    started = threading.Barrier(2, timeout=30)

    def work(partition, grant):
        started.wait()
        if partition == 1:
            eventually(lambda: in_use(b, name) == [grant.name] and "still running" in caplog.text)
            return finished.set()

    finished = threading.Event()
    with mock.patch.object(_share, "_GRACE", 0.1):
        a.share(name, 2, work)
    assert finished.is_set()


@with_client
async def test_partition_moves_after_a_cleanup_with_a_valid_grant(a, b, name):
    running, cleanups = set(), []

    async def work(partition, grant):
        assert partition not in running
        running.add(partition)
        try:
            await asyncio.Future()
        finally:
            await asyncio.sleep(0.25)
            cleanups.append(grant.valid)
            running.remove(partition)

    workers = [asyncio.create_task(a.share(name, 2, work))]
    await until(lambda: len(running) == 2)
    workers.append(asyncio.create_task(a.share(name, 2, work)))
    await until(lambda: cleanups and len(running) == 2)
    for _ in range(2):  # a repeated cancellation must not end the wait for the functions
        for worker in workers:
            worker.cancel()
        await asyncio.sleep(0.05)
    await asyncio.wait(workers)
    assert all(worker.cancelled() for worker in workers)
    assert cleanups == [True] * 3


@with_client
async def test_function_that_swallows_its_cancellation_is_stopped(a, b, name):
    running, reasons = asyncio.Event(), []

    async def work(_, grant):
        running.set()
        while grant.valid:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)
        write_checkpoint(grant)
        reasons.append(pytest.raises(mortise.LostError, grant.check).value.reason)

    worker = asyncio.create_task(a.share(name, 1, work, min_hold=3600))
    await running.wait()
    worker.cancel()
    await asyncio.wait([worker])
    assert (worker.cancelled(), reasons) == (True, ["closed"])
    await until(lambda: b.describe(f"{name}/0").delayed)  # work has begun, so the minimum hold stays


@with_client
async def test_share_returns_the_result_of_a_function(a, b, name):
    async def work(partition, _):
        return await asyncio.sleep(60 * partition, "result")

    assert await a.share(name, 3, work) == "result"
    await until(lambda: not in_use(b, name))


@pytest.mark.parametrize(
    ("args", "options", "message"),
    [
        (("", 1, print), {}, "name must have 1 to 512 bytes"),
        (("group", 1.0, print), {}, "partitions must be an int"),
        (("group", 1, None), {}, "work must be callable"),
        (("group", 1, asyncio.sleep), {}, "work must not be a coroutine function"),
        (("group", 1, print), {"mode": "shared"}, "share requires an exclusive lock"),
    ],
)
def test_share_rejects_bad_arguments(a, args, options, message):
    pytest.raises(mortise.InvalidError, a.share, *args, **options).match(message)


@pytest.mark.parametrize(("fields", "value"), [({}, ""), ({"value": "incident 7"}, "incident 7")])
def test_value_of_a_reservation(fields, value):
    assert reservation_of({"reservation": {"handle": "h", "client": "c", "remaining_ms": 1, **fields}}).value == value
