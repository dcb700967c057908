"""No block or accessor treats a lock as held if it may be free, and no block waits for itself."""

import asyncio
import contextvars
import inspect
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from typing import Any
from unittest import mock

import pytest
from conftest import NEVER_EXPIRES, NO_CERT, TOKEN, disconnect, eventually
from test_asyncio import until, with_client

import mortise
from mortise import _clock
from mortise._base import Handle


class Rig:
    """A client of either kind, whose clock the test advances and whose requests it can make fail."""

    def __init__(self, kind):
        self.token, self.skipped, self.real_now = TOKEN, 0, _clock.now
        self.client = kind.from_env(ttl=NEVER_EXPIRES, token=lambda: self.token, **NO_CERT)

    def run_out(self):
        self.token = "expired"
        disconnect(self.client)
        self.skipped += NEVER_EXPIRES

    def restore(self):
        self.token = TOKEN
        self.skipped += 10  # to the next round of renewals

    def run(self, test):
        async def main():
            try:
                await asyncio.wait_for(test(), 30)
            finally:
                self.token = TOKEN
                await call(self.client.close)

        with mock.patch.object(_clock, "now", lambda: self.real_now() + self.skipped):
            asyncio.run(main())


@pytest.fixture(params=[mortise.Client, mortise.AsyncClient])
def rig(request):
    return Rig(request.param)


async def call(function, *args, **options):
    result = function(*args, **options)
    return await result if inspect.isawaitable(result) and not hasattr(result, "__enter__") else result


async def outcome(function, *args):
    """Return the result of a call, or the reason of its LostError."""
    try:
        return await call(function, *args)
    except mortise.LostError as e:
        return e.reason


@asynccontextmanager
async def block(grant):
    if hasattr(grant, "__enter__"):
        with grant:
            yield
    else:
        async with grant:
            yield


@pytest.mark.parametrize(
    ("state", "options", "reason", "resumed", "released"),
    [
        ("held", {}, None, True, False),
        ("fenced", {"max_suspend": 600, "continue_fenced": True}, None, False, False),
        ("suspended", {"max_suspend": 600}, "suspended", False, "deadline"),
        ("lost", {}, "deadline", "deadline", "deadline"),
        ("lost", {"max_hold": 300}, "max_hold", "max_hold", "max_hold"),
        ("released", {}, "released", "released", False),
        ("closed", {}, "closed", "closed", "closed"),
    ],
)
@pytest.mark.parametrize("method", ["lock", "lock_all"])
def test_every_member_in_every_state(rig, name, method, state, options, reason, resumed, released):
    async def test():
        handle = await call(getattr(rig.client, method), name if method == "lock" else [name], **options)
        grant, ran = handle if method == "lock" else handle[name], []

        async def enter():
            async with block(handle):
                ran.append(True)

        def denials_as_deadlines(result):  # it depends on whether a renewal has been denied yet
            return "deadline" if result == "denied" else result

        await call(
            {"held": lambda: None, "released": handle.release, "closed": rig.client.close}.get(state, rig.run_out)
        )
        assert (handle.valid, handle.remaining > 0) == (not reason, not reason)
        assert grant.suspended == ("max_suspend" in options)
        assert denials_as_deadlines(await outcome(handle.check)) == reason
        assert denials_as_deadlines(await outcome(grant.wait_resumed, 0)) == resumed
        assert (denials_as_deadlines(await outcome(enter)), bool(ran)) == (reason, not reason)
        await call(handle.wait)
        assert grant.suspended == (state == "suspended")
        assert denials_as_deadlines(await outcome(handle.release)) == released

    rig.run(test)


def test_refused_grant_can_be_entered_after_its_resumption(rig, name):
    async def test():
        grant = await call(rig.client.lock, name, max_suspend=600)
        rig.run_out()
        with pytest.raises(mortise.LostError, match="suspended"):
            async with block(grant):
                pytest.fail("the block ran without the lock")
        rig.restore()
        assert await call(grant.wait_resumed)
        async with block(grant):
            grant.check()

    rig.run(test)


@pytest.mark.parametrize("method", ["lock", "lock_all"])
def test_refused_grant_is_freed_if_its_exception_is_kept(rig: Rig, b: mortise.Client, name: str, method: str) -> None:
    async def test() -> None:
        handle = await call(getattr(rig.client, method), name if method == "lock" else [name], max_suspend=600)
        (hold,) = handle._holds
        rig.run_out()
        with pytest.raises(mortise.LostError, match="suspended") as kept:
            async with block(handle):
                pytest.fail("the block ran without the lock")
        del handle
        rig.restore()
        await until(lambda: not hold.status(_clock.now()))
        rig.skipped += NEVER_EXPIRES / 2
        await until(lambda: not b.describe(name).holders)
        assert kept.value.__traceback__

    rig.run(test)


@pytest.mark.parametrize("method", ["lock", "lock_all"])
@pytest.mark.parametrize("wrapped", [False, True])
@pytest.mark.parametrize("obstacle", ["close", "max_hold", "signal", None])
def test_minimum_hold_remains_once_the_call_has_returned(
    b: mortise.Client, name: str, method: str, wrapped: bool, obstacle: str | None
) -> None:
    """The application has received the grant, and the client cannot know whether work has begun (H9)."""
    client = mortise.Client.from_env(ttl=3)
    max_hold, begin_block = 1 if obstacle == "max_hold" else None, Handle._begin_block

    def wrapper(*args: Any, **options: Any) -> Any:
        return getattr(client, method)(*args, **options)

    def obstruct(handle: Any, owner: object) -> None:
        if obstacle == "close":
            client.close()
        elif obstacle == "max_hold":
            handle.wait()
        elif obstacle == "signal":
            raise KeyboardInterrupt
        begin_block(handle, owner)

    ran, acquire = False, wrapper if wrapped else getattr(client, method)
    with client:
        with (
            mock.patch.object(Handle, "_begin_block", obstruct),
            suppress(mortise.LostError, KeyboardInterrupt),
            acquire(name if method == "lock" else [name], min_hold=3600, max_hold=max_hold),
        ):
            ran = True
        assert ran == (obstacle is None)
        eventually(lambda: not b.describe(name).holders)
        assert b.describe(name).delayed > 1800


def test_refused_grant_that_is_used_again_stays_held(rig: Rig, b: mortise.Client, name: str) -> None:
    async def test() -> None:
        grant = await call(rig.client.lock, name, max_suspend=600)
        rig.run_out()
        with pytest.raises(mortise.LostError, match="suspended"):
            async with block(grant):
                pytest.fail("the block ran without the lock")
        rig.restore()
        assert await call(grant.wait_resumed)
        deadline = grant._hold.deadline
        rig.skipped += NEVER_EXPIRES / 2
        await until(lambda: grant._hold.deadline > deadline + NEVER_EXPIRES / 4)
        assert b.describe(name).holders
        assert grant.valid

    rig.run(test)


def test_block_is_cancelled_again_after_another_task_has_awaited_the_resumption(name):
    rig = Rig(mortise.AsyncClient)

    async def test():
        async with rig.client.lock(name, max_suspend=600) as grant:
            rig.run_out()
            with suppress(asyncio.CancelledError):
                await asyncio.Future()
            rig.restore()
            await asyncio.create_task(grant.wait_resumed())
            rig.run_out()
            await asyncio.Future()

    pytest.raises(mortise.LostError, rig.run, test)


@pytest.mark.parametrize("cancelled", [False, True])
@pytest.mark.parametrize("max_suspend", [0, 600])
def test_campaign_continues_if_a_task_group_reports_the_loss(name, max_suspend, cancelled):
    rig, terms, campaigns = Rig(mortise.AsyncClient), [], []

    async def job(grant):
        if len(terms) == 1:
            rig.skipped += NEVER_EXPIRES
        grant.check()

    async def lead(grant):
        terms.append(grant)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(job(grant))
        finally:
            if cancelled:
                campaigns[0].cancel()
                with suppress(asyncio.CancelledError):
                    await asyncio.Future()

    async def test():
        campaign = asyncio.create_task(rig.client.campaign(name, lead, max_suspend=max_suspend))
        campaigns.append(campaign)
        await asyncio.wait([campaign])
        assert (campaign.cancelled(), len(terms)) == (cancelled, 1 if cancelled else 2)

    rig.run(test)


def test_nested_acquire_fails_at_once(rig, name):
    async def test():
        lock = rig.client.lock
        for options in ({}, {"tier": "fast", "ttl": 600}):
            async with block(await call(lock, name, **options)):
                with pytest.raises(mortise.InvalidError, match="not reentrant"):
                    await call(lock, name, timeout=5, **options)
                with pytest.raises(mortise.HeldError):
                    await call(lock, name, timeout=0, **options)
        async with block(await call(lock, name, mode="shared")), block(await call(lock, name, mode="shared")):
            for acquire, *args in ((lock, name), (rig.client.lock_all, [name]), (rig.client.campaign, name, print)):
                with pytest.raises(mortise.InvalidError, match="not reentrant"):
                    await call(acquire, *args, timeout=5)

    rig.run(test)


@with_client
async def test_task_that_a_block_starts_queues(a, b, name):
    async with a.lock(name):
        waiter = asyncio.create_task(a.lock(name))
        await until(lambda: b.describe(name).waiters)
    assert await (await waiter).release()


def test_other_request_on_a_thread_of_a_pool_queues(a, name):
    @contextmanager
    def dependency():
        with a.lock(name, timeout=30):
            yield

    first = dependency()
    contextvars.Context().run(first.__enter__)
    with pytest.raises((mortise.HeldError, mortise.UnavailableError)):
        contextvars.Context().run(a.lock, name, timeout=0.01)
    first.__exit__(None, None, None)


def test_lock_all(rig, b, name):
    async def test():
        first, last = name + "\uffff", name + "\U0001f512"  # UTF-16 has the opposite order
        with b.lock(last), pytest.raises(mortise.HeldError):
            await call(rig.client.lock_all, [last, first], timeout=0)
        assert not list(b.list(name))
        async with block(grants := await call(rig.client.lock_all, [last, first, last])):
            assert list(grants) == [first, last]
            assert {k.name: k.token for k in b.list(name)} == {n: grants[n].token for n in grants}
        assert not list(b.list(name))
        for names, mode in (([], None), (name, None), ([name], "shared")):
            pytest.raises(mortise.InvalidError, rig.client.lock_all, names, mode=mode)

    rig.run(test)


@with_client
async def test_one_invalid_grant_cancels_the_block_of_lock_all(a, b, name):
    async def work():
        async with a.lock_all([name + "1", name + "2"]) as grants:
            a._driver.step(lambda: grants[name + "2"]._hold.lose("expired"))
            await asyncio.Future()

    with pytest.raises(mortise.LostError, match="expired"):
        await work()
    await until(lambda: not list(b.list(name)))


@asynccontextmanager
async def wrapper(client, name, **options):
    async with AsyncExitStack() as stack:
        yield await stack.enter_async_context(client.lock(name, **options))


@with_client
async def test_generator_cannot_start_a_block(a, b, name):
    async def rows(context):
        async with context:
            yield

    for context in (lambda: a.lock(name), lambda: wrapper(a, name), lambda: a.lock_all([name])):
        for read in (anext, lambda generator: asyncio.wait_for(anext(generator), 30)):
            with pytest.raises(mortise.InvalidError, match=r"async generator .*rows"):
                await read(rows(context()))
    assert not b.describe(name).holders


def test_grant_that_a_generator_cannot_enter_is_not_held_for_ever(b, name):
    rig = Rig(mortise.AsyncClient)

    async def rows():
        async with await rig.client.lock(name):
            yield

    async def test():
        with pytest.raises(mortise.InvalidError, match="async generator"):
            await anext(rows())
        rig.skipped += NEVER_EXPIRES / 2  # to the next renewal
        await until(lambda: not b.describe(name).holders)

    rig.run(test)


@with_client
async def test_context_manager_may_lock_in_its_exit(a, b, name):
    @asynccontextmanager
    async def lifespan():
        yield
        async with a.lock(name):
            pass

    async with lifespan():
        pass


@with_client
async def test_context_manager_may_lock_after_a_failed_await(a, b, name):
    @asynccontextmanager
    async def lifespan():
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await asyncio.Future()
        async with a.lock(name) as grant:
            yield grant

    async with lifespan() as grant:
        assert grant.valid


@with_client
async def test_generator_may_await_a_coroutine_with_a_wrapped_block(a, b, name):
    async def row():
        async with wrapper(a, name, max_hold=0.05):
            await asyncio.Future()

    with pytest.raises(mortise.LostError, match="max_hold"):
        await asyncio.wait_for(anext(await row() for _ in range(1)), 30)


@pytest.fixture
def async_grant(b, name):
    """Run each step of an async fixture in a task of its own, as pytest-asyncio does."""

    async def fixture():
        async with mortise.AsyncClient.from_env(ttl=NEVER_EXPIRES) as client, client.lock(name) as grant:
            yield grant
            async with client.lock(name + "/teardown"):
                pass

    async def step(generator):
        return await anext(generator, None)

    with asyncio.Runner() as runner:
        yield runner.run(step(generator := fixture()))
        runner.run(step(generator))
    assert not b.describe(name).holders


def test_async_fixture_may_hold_a_lock(async_grant):
    assert async_grant.valid
