import _thread
import asyncio
import enum
import gc
import logging
import os
import queue
import shutil
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from unittest import mock

import pytest
from conftest import NO_CERT, TOKEN, disconnect, eventually, force_release

import mortise
from mortise import _clock, _network


def test_exclusive(a, b, name, caplog):
    caplog.set_level(logging.DEBUG, "mortise")
    with a.lock(name) as first:
        assert first.fenced
        assert 0 < first.remaining <= 582
        assert pytest.raises(mortise.HeldError, b.lock, name, timeout=0).value.holder == "a"
    assert not first.valid
    assert not first.release()
    with ExitStack() as stack:
        assert stack.enter_context(b.lock(name, timeout=20)).token > first.token
    assert not a.describe(name).holders
    eventually(lambda: f"granted with token {first.token}" in caplog.text)


def test_grant_admits_one_block(a, name):
    """A threading.Lock, or a lock of redis-py, is acquired again by each with statement."""
    grant, released = a.lock(name), a.lock(name + "/released")
    with grant:
        pytest.raises(mortise.InvalidError, grant.__enter__)
        assert a.describe(name).holders
    pytest.raises(mortise.LostError, grant.__enter__).match("call lock")
    released.release()
    pytest.raises(mortise.LostError, released.__enter__).match("released")


def test_shared_and_counted(a, b, name):
    for client in (a, b):
        client.lock(name, mode="shared", timeout=0)
    pytest.raises(mortise.HeldError, a.lock, name, timeout=0)
    pool = name + "/pool"
    a.lock(pool, mode="counted", permits=2, limit=3)
    pytest.raises(mortise.HeldError, b.lock, pool, mode="counted", permits=2, limit=3, timeout=0)
    b.lock(pool, mode="counted", limit=3)
    assert [(h.client, h.permits) for h in a.describe(pool).holders] == [("a", 2), ("b", 1)]
    assert [(k.name, k.mode) for k in a.list(name)] == [(name, "shared"), (pool, "counted")]


def test_renewal_of_both_tiers_with_a_refreshed_token(connect, b, name):
    token = TOKEN
    client = connect(ttl=18, token=lambda: token, **NO_CERT)
    grants = [client.lock(f"{name}/{i}") for i in range(20)]
    grants.append(client.lock(name, tier="fast", ttl=18))
    assert not grants[-1].fenced
    token = "expired"
    disconnect(client)
    eventually(lambda: grants[0]._hold.lease.failure)
    token, deadlines = TOKEN, {g._hold: g._hold.deadline for g in grants}
    eventually(lambda: all(hold.deadline > old for hold, old in deadlines.items()))
    assert all(g.valid for g in grants)
    pytest.raises(mortise.HeldError, b.lock, name, tier="fast", timeout=0)
    client.close()
    assert not any(g.valid for g in grants)
    b.lock(grants[0].name, timeout=0)
    b.lock(name, tier="fast", timeout=0)


def test_loss_is_signalled_when_credentials_expire(connect, name, caplog):
    token, losses = TOKEN, queue.Queue()
    client = connect(ttl=3, token=lambda: token, **NO_CERT)
    for _ in range(5):  # a stall can end the lease before a renewal is denied
        token = TOKEN
        client.lock(name, on_lost=losses.put)
        token = "expired"
        disconnect(client)
        if (error := losses.get(timeout=20)).reason == "denied":
            break
    assert error.reason == "denied"
    assert "last renewal" in str(error)
    eventually(lambda: str(error) in caplog.text)


def test_suspend_is_final_and_frees_the_lock_after_its_delay(a, b, name):
    grant, now, suspended = a.lock(name, lock_delay=0.3), _clock.now, time.monotonic()
    with mock.patch.object(_clock, "now", lambda: now() + 600):
        assert not grant.valid
        eventually(lambda: grant._hold.reason)
    pytest.raises(mortise.LostError, grant.check)
    with mock.patch.object(_clock, "now", lambda: now() + 600):
        b.lock(name, timeout=20)
        b.close()
    assert time.monotonic() - suspended > 0.3


@contextmanager
def no_new_threads():
    error = RuntimeError("can't start new thread")
    with (
        mock.patch.object(threading.Thread, "start", side_effect=error),
        mock.patch.object(_thread, "start_new_thread", side_effect=error),
    ):
        yield


def test_client_in_use_needs_no_new_thread(connect, b, name):
    client, idle, losses = connect(ttl=18, token=lambda: TOKEN, **NO_CERT), connect(), queue.Queue()
    kept = client.lock(name)
    with no_new_threads():
        disconnect(client)
        deadline = kept._hold.deadline
        client.lock(name + "/lost", max_hold=0.01, on_lost=losses.put)
        assert losses.get(timeout=20).reason == "max_hold"
        eventually(lambda: kept._hold.deadline > deadline)
        client.close()
        pytest.raises(mortise.UnavailableError, idle.lock, name).match("thread")
        idle.close()
    assert not list(b.list(name))


def test_idle_client_has_no_thread(connect, name):
    client = connect(ttl=3)
    client.lock(name, max_hold=0.01)
    eventually(lambda: not any(m.serving.locked() for m in (client._driver.mailbox, client._driver._callbacks)))
    assert client.lock(name).name == name


def test_close_at_exit(b, name):
    """close needs no new thread, which a process at its limit cannot start."""
    program = f"""if True:
        import _thread, atexit, mortise, threading
        def refuse(*_):
            raise RuntimeError("can't create new thread")
        def stop_threads():
            _thread.start_new_thread = threading.Thread.start = refuse
        client, unused = mortise.Client.from_env(ttl=600), mortise.Client.from_env()
        for function in (client.close, unused.close, stop_threads):
            atexit.register(function)
        grant = client.lock({name!r}, on_lost=lambda e: print(e.reason))
    """
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert (result.stdout, result.stderr) == ("closed\n", "")
    assert not b.describe(name).holders


@pytest.mark.parametrize("tier", ["strict", "fast"])
def test_close_frees_no_lock_under_a_running_block(a, b, name, tier):
    options = {"tier": tier, "ttl": 600 if tier == "fast" else None}
    idle = a.lock(name + "/idle", **options)
    with pytest.raises(mortise.LostError, match="closed"), a.lock(name, **options) as grant:  # noqa: PT012
        a.close()
        assert grant.wait(0)
        b.lock(idle.name, timeout=0, **options)
        pytest.raises(mortise.HeldError, b.lock, name, timeout=0, **options)
    b.lock(name, timeout=0, **options)
    with pytest.raises(mortise.LostError, match="closed"), idle:
        pytest.fail("the block ran without the lock")


def test_fault_of_the_runtime_or_the_log_ends_no_client(a, name, caplog):
    def fail_once(*_):
        del a._driver._poller.poll
        raise MemoryError

    grant = a.lock(name)
    a._driver._poller.poll = fail_once
    eventually(lambda: "internal error" in caplog.text)
    caplog.set_level(logging.DEBUG, "mortise")
    with mock.patch.object(_network.logger, "filter", side_effect=ZeroDivisionError) as broken:
        assert grant.release()
        eventually(lambda: broken.called)
    a.lock(name)
    eventually(lambda: "granted" in caplog.text)


def test_dropped_grant_is_reported(connect, name, caplog):
    connect(ttl=18).lock(name)
    eventually(lambda: (gc.collect(), f"{name}' stays held" in caplog.text)[1])


def test_callbacks_that_start_slowly_delay_no_call(a, name):
    starting, gate, start = threading.Event(), threading.Event(), threading.Thread.start

    def ignore_loss(_):
        pass

    def start_slowly(thread):
        if "ignore_loss" in repr(thread._target):
            starting.set()
            assert gate.wait(20)
        start(thread)

    with mock.patch.object(threading.Thread, "start", start_slowly):
        a.lock(name + "/lost", max_hold=0.01, on_lost=ignore_loss)
        assert starting.wait(20)
        assert a.lock(name).valid
        gate.set()


def test_forced_release(a, connect, name):
    with pytest.raises(mortise.LostError), a.lock(name):
        force_release(name)
    grant = connect(ttl=18).lock(name)
    force_release(name)
    assert grant.wait(20)
    assert pytest.raises(mortise.LostError, grant.release).value.reason == "forced"


def test_close_frees_locks_after_a_rejected_name(a, b, name):
    a.lock(name)
    pytest.raises(mortise.InvalidError, a.lock, "")
    a.close()
    b.lock(name, timeout=0)


def test_close_ends_waits(a, b, name):
    a.lock(name)
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(b.lock, name)
        eventually(lambda: a.describe(name).waiters)
        b.close()
        assert "closed" in str(waiter.exception(20))
    pytest.raises(mortise.MortiseError, b.describe, name).match("closed")


def test_value_minimum_hold_and_watch(a, b, name):
    states = b.watch(name)
    assert next(states).holders == ()
    with a.lock(name, value="10.0.0.7:80", min_hold=60):
        assert next(states).holders[0].value == "10.0.0.7:80"
        assert pytest.raises(mortise.HeldError, b.lock, name, timeout=0).value.value == "10.0.0.7:80"
    assert next(states).delayed > 0
    pytest.raises(mortise.HeldError, b.lock, name, timeout=0)


def test_campaign(a, b, name):
    tokens = []

    def lead(grant):
        tokens.append(grant.token)
        if len(tokens) == 1:
            grant.release()  # resigns
        elif len(tokens) == 2:
            grant.wait()
            assert pytest.raises(mortise.LostError, grant.check).value.reason == "max_hold"
            grant.check()
        else:
            return next(b.observe(name))

    leader = a.campaign(name, lead, value="10.0.0.7:80", max_hold=2)
    assert (leader.client, leader.value, leader.token) == ("a", "10.0.0.7:80", tokens[-1])
    assert tokens == sorted(set(tokens))
    assert next(b.observe(name)) is None
    pytest.raises(ZeroDivisionError, a.campaign, name, lambda _: 1 / 0)
    pytest.raises(mortise.InvalidError, a.campaign, name, lead, mode="shared")
    pytest.raises(mortise.MortiseError, a.campaign, name, lambda _: a.close()).match("closed")


def test_error_after_the_term_does_not_end_the_campaign(a, name, caplog):
    errors = [mortise.StaleTokenError("overtaken")]

    def lead(grant):
        if errors:
            grant._driver.post(lambda: grant._hold.lose("expired"))
            grant.wait()
            raise errors.pop()
        return "led"

    assert a.campaign(name, lead) == "led"
    assert "overtaken" in caplog.text


def test_errors(a, connect, name):
    pytest.raises(mortise.DeniedError, connect(**NO_CERT).lock, name)
    pytest.raises(mortise.DeniedError, connect(token=TOKEN, **NO_CERT).lock, "other/lock")
    pytest.raises(mortise.InvalidError, a.lock, "")
    for size in (3 << 19, 3 << 20):  # beyond the limit of a call, and of a message
        pytest.raises(mortise.MortiseError, a.lock, name, value="v" * size).match("bytes|large")
    pytest.raises(mortise.InvalidError, a.lock, name + "\ud800")
    pytest.raises(mortise.InvalidError, a.lock, name, tier="fast", mode="shared")
    pytest.raises(mortise.InvalidError, mortise.Client, ["127.0.0.1:7421"])
    pytest.raises(mortise.InvalidError, mortise.Client, ["http://10.0.0.1:7421"], token=TOKEN)
    with pytest.raises(mortise.UnavailableError, match=r"CERTIFICATE_VERIFY_FAILED|timed out"):
        connect(ca_file=None, request_timeout=0.5).lock(name, timeout=0)
    with pytest.raises(mortise.UnavailableError):
        connect(cluster_id="1" * 32, request_timeout=0.3).lock(name, timeout=0)


def test_new_connections_use_the_current_tls_files(connect, name, tmp_path):
    ca_file = shutil.copy(os.environ["MORTISE_CERT_FILE"], tmp_path / "ca.crt")  # not the CA
    client = connect(ca_file=ca_file)
    shutil.copy(os.environ["MORTISE_CA_FILE"], ca_file)
    assert client.lock(name).valid


@pytest.mark.parametrize("kind", [mortise.Client, mortise.AsyncClient])
def test_wrong_types_name_the_argument(kind, name):
    wrong, client = uuid.uuid4(), kind.from_env()
    for argument in ["name", "misspelt", *mortise.LockOptions.__annotations__]:
        with pytest.raises(TypeError, match=argument):
            client.lock(**{"name": name, argument: wrong})
    for argument in ["endpoints", *mortise.ClientOptions.__annotations__]:
        with pytest.raises(TypeError, match=argument):
            kind.from_env(**{argument: wrong})


def test_name_may_be_an_enum(a, name):
    assert a.lock(enum.Enum("Locks", {"JOB": name}, type=str).JOB).name == name


def test_asyncio_syntax_holds_nothing(a, b, name):
    def lock():
        return a.lock(name)

    async def enter():
        async with lock():
            pass

    async def wait():
        await lock()

    for misuse in (enter, wait):
        pytest.raises(TypeError, asyncio.run, misuse()).match("AsyncClient")
        assert not b.describe(name).holders


def test_callbacks_may_raise_block_and_close_the_client(a, b, name):
    gate, failures = threading.Event(), queue.Queue()
    with mock.patch.object(threading, "excepthook", failures.put):
        kept = a.lock(name)
        a.lock(name + "/blocks", max_hold=0.01, on_lost=lambda _: gate.wait())
        a.lock(name + "/raises", max_hold=0.01, on_lost=lambda _: 1 / 0)
        assert failures.get(timeout=20).exc_type is ZeroDivisionError
    assert kept.valid
    a.lock(name + "/closes", on_lost=lambda _: (a.close(), gate.set()))
    a.close()
    assert gate.wait(20)
    assert not list(b.list(name))


def test_fork(a, connect, name):
    grant, unused = a.lock(name), connect()
    if (pid := os.fork()) == 0:
        try:
            for use in (grant.check, grant.__enter__, lambda: grant.valid, grant.release):
                pytest.raises(mortise.InvalidError, use)
            with unused, unused.lock(name + "/child"):
                assert unused.describe(name + "/child").holders[0].client.endswith(f"/{os.getpid()}")
            with a, a.lock(name + "/child"):
                pass
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitpid(pid, 0)[1] == 0
    assert grant.release()


def test_idempotency_key():
    assert mortise.idempotency_key("payout", "INV-7") == "0a8db23c-c495-8c20-b410-0383668c7dee"
    assert mortise.idempotency_key("payé", "🔒", "") == "590b99c5-701e-8ff6-a398-592a31614138"
