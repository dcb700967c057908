"""The parts of lock_all, lock_any and share that the contract scenarios do not reach."""

import asyncio
import contextvars
import gc
import hashlib
import itertools
import signal
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock

import pytest
from conftest import NO_CERT, TOKEN, eventually
from test_asyncio import until, with_client
from test_session import Grant, Rejection, World

import mortise
from mortise import _lock_all, _lock_any, _share
from mortise._kinds import reservation_of


def in_use(client, prefix):
    return [lock.name for lock in client.list(prefix)]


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


def test_pool_name_fits_and_ends_at_a_character():
    names = ["é" * 256, "\U0001f512"]
    digest = hashlib.sha256("\n".join(names).encode()).hexdigest()[:16]
    assert _lock_any.pool_name(names) == f"{'é' * 242}#pool-{digest}"


def test_remembered_names_do_not_hide_other_arguments() -> None:
    assert _lock_any.checked_names(iter("ba")) == _lock_any.checked_names(["b", "a"]) == ["a", "b"]
    for names in ("ba", ["b", ["a"]], ["b", ""], None):
        pytest.raises(mortise.InvalidError, _lock_any.checked_names, names)


def reject_at_quota(w, rejects, retry_after_ms=100):
    full, respond = Rejection(429, "QUOTA_EXCEEDED"), w.respond
    full.response.body["error"].update(limit_name="client_holds", retry_after_ms=retry_after_ms)

    def respond_or_reject(attempt):
        if attempt.method == "Acquire" and rejects(attempt.fields["name"]):
            raise full
        return respond(attempt)

    w.respond = respond_or_reject


def test_full_quota_of_holds_fails_lock_any():
    w = World()
    reject_at_quota(w, lambda name: name in ("a", "b"))
    task = w.start(lambda engine: _lock_any.Pool(engine, ["a", "b"], {}, Grant, float("inf"), None).acquire(None))
    w.run_until(2)
    assert pytest.raises(mortise.QuotaError, task.result).value.limit_name == "client_holds"
    assert [a.fields["name"] for a in w.sent("Release")] == [_lock_any.pool_name(["a", "b"])]


def test_lock_any_takes_no_sample_if_it_cannot_read():
    w, names = World(), [f"{i:02}" for i in range(32)]
    respond = w.respond

    def deny_reads(attempt):
        if attempt.method == "Describe":
            raise Rejection(403, "ACCESS_DENIED")
        is_try = attempt.fields.get("name") in names and not attempt.fields.get("poll")
        return {"granted": False, "holder": "other"} if is_try else respond(attempt)

    w.respond = deny_reads
    w.start(lambda engine: _lock_any.Pool(engine, names, {}, Grant, float("inf"), None).acquire(None))
    before_turn = itertools.takewhile(lambda a: a.method != "Acquire" or "-turn" not in a.fields["name"], w.attempts)
    assert [a.method for a in before_turn].count("Describe") == 2 * 16


def test_full_quota_of_holds_fails_lock_all_at_its_last_name():
    w = World()
    reject_at_quota(w, lambda name: name == "b")
    with mock.patch.object(_lock_all, "_MAX_TRIES", 1):
        task = w.start(lambda engine: _lock_all.acquire(engine, ["a", "b"], {}, Grant, list))
        w.run_until(2)
    assert pytest.raises(mortise.QuotaError, task.result).value.limit_name == "client_holds"
    assert [a.fields["name"] for a in w.sent("Release")] == ["a"]


@pytest.mark.parametrize("suffix", ["", "-turn"])
def test_busy_lock_any_names_its_first_name(suffix):
    w, names = World(), ["a", "b"]
    respond, holders = w.respond, [{"holder": "", "token": 1, "mode": "", "permits": 1, "held_for_ms": 0}]
    state = {"holders": holders, "waiters": 0, "limit": 0, "delayed_ms": 0}
    w.respond = lambda attempt: state if attempt.method == "Describe" else respond(attempt)
    w.busy.add(_lock_any.pool_name(names) + suffix)
    task = w.start(lambda engine: _lock_any.Pool(engine, names, {"timeout": 1}, Grant, 1, None).acquire(None))
    w.run_until(2)
    pytest.raises(mortise.HeldError, task.result).match("^none of the 2 names is free: lock 'a' is held$")


def test_share_pauses_after_a_rejection_by_a_quota():
    w = World()
    respond, holders = w.respond, [{"holder": "", "token": 1, "mode": "counted", "permits": 1, "held_for_ms": 0}]
    reads = {
        "Describe": {"holders": holders, "waiters": 0, "limit": 1, "delayed_ms": 0, "version": "v"},
        "List": {"locks": [], "next_page_token": "", "unreachable_shards": []},
    }
    w.respond = lambda attempt: reads.get(attempt.method) or respond(attempt)
    w.ignores = lambda attempt: "version" in attempt.fields
    reject_at_quota(w, lambda name: name == "g/0", retry_after_ms=0)  # or a try would have two attempts
    w.start(_share.Share("g", 1, {}, Grant, None, print, print).join)
    w.run_until(5)
    tries = [a.sent for a in w.sent("Acquire") if a.fields["name"] == "g/0"]
    assert len(tries) > 2
    assert all(0.5 <= later - earlier <= 1 for earlier, later in itertools.pairwise(tries))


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


def test_client_does_not_keep_a_dropped_grant_alive(a, b, name):
    """Otherwise it could not free a grant that was dropped on its way to a with statement."""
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


@pytest.mark.parametrize("end", ["return", "raise", "interrupt"])
def test_share_stops_and_awaits_every_function(a, b, name, end):
    variable, started, reasons = contextvars.ContextVar("caller"), threading.Barrier(3, timeout=30), []
    variable.set("result")

    def work(partition, grant):
        started.wait()
        if partition == 0 and end == "return":
            return variable.get()
        if partition == 0 and end == "raise":
            raise KeyError(partition)
        if partition == 0:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        grant.wait()
        time.sleep(0.1)
        assert {grant.name, f"{name}/members"} <= set(in_use(b, name))
        reasons.append(pytest.raises(mortise.LostError, grant.check).value.reason)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        if end == "return":
            assert a.share(name, 3, work) == "result"
        else:
            pytest.raises(KeyError if end == "raise" else KeyboardInterrupt, a.share, name, 3, work)
    finally:
        signal.signal(signal.SIGINT, previous)
    assert reasons == ["closed"] * (3 if end == "interrupt" else 2)
    eventually(lambda: not in_use(b, name))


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
