import asyncio
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from asgiref.sync import async_to_sync
from conftest import NEVER_EXPIRES, NO_CERT, ROUNDS, TOKEN, eventually

import mortise


def with_client(test):
    """Run a coroutine function that takes an AsyncClient, a Client and a lock name."""

    def run(b, name):
        async def main():
            async with mortise.AsyncClient.from_env(name="a", ttl=NEVER_EXPIRES) as a:
                await test(a, b, name)

        asyncio.run(main())

    return run


async def until(condition):
    await asyncio.to_thread(eventually, condition)


@with_client
async def test_lock_and_read(a, b, name):
    states = a.watch(name)
    assert (await anext(states)).holders == ()
    async with a.lock(name, value="v") as grant:
        assert (await anext(states)).holders[0].token == grant.token
        assert [k.name async for k in a.list(name)] == [name]
        with pytest.raises(mortise.HeldError):
            await a.lock(name, timeout=0)
    assert not (await a.describe(name)).holders
    grant = await asyncio.create_task(a.lock(name, tier="fast"))
    assert await grant.release()
    await grant.wait()


@with_client
async def test_grant_admits_one_block(a, b, name):
    grant, released = await a.lock(name), await a.lock(name + "/released")
    async with grant:
        with pytest.raises(mortise.InvalidError):
            await grant.__aenter__()
    with pytest.raises(mortise.LostError, match="call lock"):
        await grant.__aenter__()
    await released.release()
    with pytest.raises(mortise.LostError, match="released"):
        await released.__aenter__()


@with_client
async def test_cancellation_withdraws_a_wait(a, b, name):
    with await asyncio.to_thread(b.lock, name):
        waiter = asyncio.create_task(a.lock(name))
        await until(lambda: b.describe(name).waiters)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:  # as in a shutdown, also those of the client
            task.cancel()
        await until(lambda: not b.describe(name).waiters)
    assert waiter.cancelled()
    assert not list(b.list(name))


@with_client
async def test_random_cancellations(a, b, name):
    async def use(lock):
        while True:
            async with a.lock(lock, timeout=30):
                await asyncio.sleep(0)

    async def cancel(rng):
        for _ in range(ROUNDS // 4):
            task = asyncio.create_task(use(f"{name}/{rng.randrange(4)}"))
            await asyncio.sleep(rng.uniform(0, 0.012))
            while task.cancel() and rng.random() < 0.5:  # also during the cleanup
                await asyncio.sleep(0)
            await asyncio.wait([task])
            assert task.cancelled() or task.result()

    engine = a._driver.engine
    await asyncio.gather(*(cancel(random.Random(seed)) for seed in range(4)))
    await until(lambda: not list(b.list(name)))
    await until(lambda: not any(lease._acquires for lease in list(engine.leases)))


@with_client
async def test_burst_is_spread_over_iterations_of_the_loop(a, b, name):
    """The client reads the responses to its renewals only between iterations."""
    grant = await a.lock(name)
    reads = [asyncio.create_task(a.describe(name)) for _ in range(2000)]
    release = asyncio.create_task(grant.release())
    await asyncio.sleep(0)
    for task in [*reads[:-1], release]:
        task.cancel()
    assert len(a._driver.engine.scheduler.tasks) < 1000
    await reads[-1]
    await until(lambda: not b.describe(name).holders)


@with_client
async def test_loss_cancels_the_block(a, b, name):
    losses = asyncio.Queue()

    async def work():
        async with a.lock(name, max_hold=0.05, on_lost=losses.put):
            await asyncio.Future()

    with pytest.raises(mortise.LostError, match="max_hold"):
        await work()
    assert not asyncio.current_task().cancelling()
    assert (await losses.get()).reason == "max_hold"


@with_client
async def test_campaign(a, b, name):
    terms = asyncio.Queue()

    async def lead(grant):
        terms.put_nowait(grant)
        await asyncio.Future()

    campaign = asyncio.create_task(a.campaign(name, lead, value="v", max_hold=1))
    first, second = await terms.get(), await terms.get()
    assert first.token < second.token
    campaign.cancel()
    await asyncio.wait([campaign])
    assert campaign.cancelled()
    await until(lambda: not list(b.list(name)))
    assert await anext(a.observe(name)) is None


@with_client
async def test_error_after_the_term_does_not_end_the_campaign(a, b, name):
    errors = [ConnectionError("the query was cancelled")]

    async def lead(grant):
        if errors:
            try:
                a._driver.step(lambda: grant._hold.lose("expired"))
                await asyncio.Future()
            finally:
                raise errors.pop()
        return "led"

    assert await a.campaign(name, lead) == "led"


@with_client
async def test_time_limits_near_the_latency_leave_nothing_held(a, b, name):
    async def with_timeout(lock, limit):
        async with asyncio.timeout(limit):
            return await a.lock(lock)

    async def with_wait_for(lock, limit):
        return await asyncio.wait_for(a.lock(lock), limit)

    for acquire in (with_timeout, with_wait_for):
        limit = 0.005
        for i in range(ROUNDS // 5):  # the limit converges to the latency
            try:
                await (await acquire(f"{name}/{i}", limit)).release()
                limit *= 0.9
            except TimeoutError:
                limit *= 1.1
    await until(lambda: not list(b.list(name)))


@with_client
async def test_leader_takes_no_step_after_its_term(a, b, name):
    steps = []

    async def lead(grant):
        if steps:
            return
        steps.append("block")
        time.sleep(grant.remaining + 0.001)  # noqa: ASYNC251
        while True:
            await asyncio.sleep(0)
            steps.append("late")

    await a.campaign(name, lead, max_hold=0.3)
    assert steps == ["block"]


@with_client
async def test_close_frees_no_lock_under_a_running_block(a, b, name):
    entered, cleaned_up = asyncio.Event(), asyncio.Event()

    async def work():
        async with a.lock(name):
            entered.set()
            try:
                await asyncio.Future()
            finally:
                await cleaned_up.wait()

    task = asyncio.create_task(work())
    await entered.wait()
    await a.close()
    assert b.describe(name).holders
    cleaned_up.set()
    with pytest.raises(mortise.LostError, match="closed"):
        await task
    assert not b.describe(name).holders


@with_client
async def test_fault_of_the_runtime_ends_no_client(a, b, name):
    def fail_once(_):
        del scheduler.run
        raise MemoryError

    faults, scheduler = asyncio.Queue(), a._driver.engine.scheduler
    asyncio.get_running_loop().set_exception_handler(lambda _, context: faults.put_nowait(context))
    lost = asyncio.Event()
    await a.lock(name, max_hold=2, on_lost=lambda _: lost.set())
    scheduler.run = fail_once
    await asyncio.wait_for(asyncio.gather(faults.get(), lost.wait()), 20)


def test_coroutine_token_and_successive_loops(name):
    async def token():
        return TOKEN

    async def use():
        async with client.lock(name):
            pass

    client = mortise.AsyncClient.from_env(token=token, **NO_CERT)
    for _ in range(2):
        asyncio.run(use())


def test_threads_share_a_client_under_async_to_sync(b, name):
    client, together = mortise.AsyncClient.from_env(ttl=NEVER_EXPIRES), threading.Barrier(4, timeout=60)

    async def view():
        async with client.lock(name, mode="shared") as grant:
            await asyncio.to_thread(together.wait)
            return grant.token

    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(lambda _: async_to_sync(view)(), range(8)))) == 8
    assert not b.describe(name).holders
    asyncio.run(client.close())
    assert len(client._loops._by_loop) == 1  # those of the closed loops are gone


def test_lock_stays_held_after_the_end_of_its_loop(b, name):
    async def acquire():
        return await mortise.AsyncClient.from_env(ttl=NEVER_EXPIRES).lock(name)

    grant = asyncio.run(acquire())
    assert grant.valid
    assert b.describe(name).holders[0].token == grant.token


@with_client
async def test_close_reaches_the_other_loops(a, b, name):
    grant = await a.lock(name)
    await asyncio.to_thread(asyncio.run, a.close())
    await asyncio.sleep(0)  # to_thread does not let this loop run if the thread has already finished
    assert pytest.raises(mortise.LostError, grant.check).value.reason == "closed"
    await until(lambda: not b.describe(name).holders)


def test_grant_stays_with_its_loop_and_a_close_is_final(b, name):
    async def use():
        async with client, client.lock(name) as grant:
            for call in (grant.release, grant.wait):
                with pytest.raises(mortise.InvalidError, match="event loop"):
                    await asyncio.to_thread(asyncio.run, asyncio.wait_for(call(), 5))
            assert grant.valid

    client = mortise.AsyncClient.from_env()
    asyncio.run(use())
    asyncio.run(client.close())
    pytest.raises(mortise.MortiseError, asyncio.run, client.describe(name)).match("closed")
