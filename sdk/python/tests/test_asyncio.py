import asyncio
import random

import pytest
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


def test_coroutine_token_and_successive_loops(name):
    async def token():
        return TOKEN

    async def use():
        async with client.lock(name):
            pass
        client._driver._pool.clear()  # a connection cannot be closed after its loop

    client = mortise.AsyncClient.from_env(token=token, **NO_CERT)
    for _ in range(2):
        asyncio.run(use())


def test_other_loops_are_rejected_but_may_close_again(b, name):
    async def use():
        async with client, client.lock(name) as grant:
            for call in (grant.release, grant.wait, client.close):
                with pytest.raises(mortise.InvalidError, match="event loop"):
                    await asyncio.to_thread(asyncio.run, asyncio.wait_for(call(), 5))
            assert grant.valid

    client = mortise.AsyncClient.from_env()
    asyncio.run(use())
    asyncio.run(client.close())
    pytest.raises(mortise.MortiseError, asyncio.run, client.describe(name)).match("closed")
