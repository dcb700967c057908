"""The usual ways to guard a function either work, or fail before they acquire.

The clients without a server show the second, because an acquire would raise UnavailableError.
"""

import asyncio
import functools
import sys

import pytest

import mortise

NOWHERE = ["http://127.0.0.1:1"]
BRIEFLY = {"timeout": 0.01}


@pytest.mark.parametrize("kind", [mortise.Client, mortise.AsyncClient])
def test_lock_is_no_decorator(kind):
    client = kind(NOWHERE)
    with pytest.raises(mortise.InvalidError, match="not a decorator"):

        @client.lock("job", timeout=0.01)
        def plain(): ...

    with pytest.raises(mortise.InvalidError, match="not a decorator"):

        @functools.cache
        @client.lock_all(["job"], **BRIEFLY)
        @functools.cache
        async def stacked(n: int = 1):
            return client


def test_lock_may_be_an_argument_of_a_decorator_or_of_an_awaited_call():
    async def main():
        await asyncio.sleep(0, client.lock("job", **BRIEFLY))

    with mortise.Client(NOWHERE) as client:
        pytest.raises(mortise.UnavailableError, asyncio.run, main())
        with pytest.raises(mortise.UnavailableError):

            @functools.wraps(client.lock("job", **BRIEFLY))
            def job(): ...


def test_blocking_client_is_not_awaited():
    async def awaits():
        await client.lock("job", **BRIEFLY)

    async def enters():
        async with client.lock("job", timeout=0.01):
            pass

    with mortise.Client(NOWHERE) as client:
        for main in (awaits, enters) if sys.version_info < (3, 14) else (awaits,):  # 3.14 has no BEFORE_ASYNC_WITH
            pytest.raises(mortise.InvalidError, asyncio.run, main()).match("use AsyncClient")


def test_leader_is_no_generator():
    def steps(grant):
        yield

    async def async_steps(grant):
        yield

    for lead in (steps, async_steps):
        with pytest.raises(mortise.InvalidError, match="generator"):
            mortise.Client(NOWHERE).campaign("job", lead, **BRIEFLY)
        with pytest.raises(mortise.InvalidError, match="generator"):
            asyncio.run(mortise.AsyncClient(NOWHERE).campaign("job", lead, **BRIEFLY))


def test_async_leader_may_be_a_plain_function(name):
    async def main():
        async with mortise.AsyncClient.from_env() as client:
            return await client.campaign(name, lambda grant: grant.name)

    assert asyncio.run(main()) == name


def test_blocking_leader_must_not_return_its_work(a, name):
    with pytest.raises(mortise.InvalidError, match="use AsyncClient"):
        a.campaign(name, lambda _: asyncio.sleep(0))
