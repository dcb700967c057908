"""The test helper, and the API of suspension through its outages."""

import asyncio
import sqlite3
from contextlib import closing

import pytest
from conftest import eventually

import mortise
from mortise import fence
from mortise.testing import DevServer


@pytest.fixture(scope="module")
def server():
    with DevServer() as server:
        yield server


def test_lost_lock(server, name):
    grant = server.client(ttl=18).lock(name)
    server.force_release(name)
    assert pytest.raises(mortise.LostError, grant.check).value.reason == "forced"
    pytest.raises(mortise.MortiseError, server.force_release, name)


def test_forced_release_ends_a_minimum_hold(server, name):
    client = server.client(ttl=600)
    client.lock(name, min_hold=3600).release()
    server.force_release(name)
    client.lock(name, timeout=0).release()


def test_binary_that_is_missing_or_fails():
    pytest.raises(mortise.MortiseError, DevServer, "/missing/mortise").match("MORTISE_BIN")
    pytest.raises(mortise.MortiseError, DevServer, "false").match("status 1")


def test_outage_stops_pauses_or_continues(server, name, caplog):
    client = server.client(ttl=6, max_suspend=120)
    stops = client.lock(name + "/stops", max_suspend=0)
    fenced = client.lock(name + "/fenced", continue_fenced=True)
    tokens = []

    def lead(grant):
        tokens.append(grant.token)
        if len(tokens) > 1:
            return
        with server.outage(), closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
            assert grant.wait()
            assert pytest.raises(mortise.LostError, grant.check).value.reason == "suspended"
            assert not grant.wait_resumed(0.01)
            eventually(lambda: fenced.suspended and not stops.valid)
            db.execute(fence.ddl("sqlite"))
            with fence.transaction(db, fenced):
                pass
        assert grant.wait_resumed()  # the term was interrupted, although the grant is valid again

    client.campaign(name, lead)
    assert "after its term" not in caplog.text
    assert tokens == [tokens[0]] * 2
    assert fenced.wait_resumed()
    assert pytest.raises(mortise.LostError, stops.wait_resumed).value.reason == "deadline"


def test_outage_with_asyncio(server, name):
    running, stopped, tokens = asyncio.Queue(), asyncio.Queue(), []

    async def work():
        running.put_nowait(None)
        try:
            await asyncio.Future()
        finally:
            stopped.put_nowait(None)

    async def lead(grant):
        tokens.append(grant.token)
        if len(tokens) == 1:
            await work()

    async def outlast(client):
        async with client.lock(name + "/outlasts") as grant:
            try:
                await work()
            except asyncio.CancelledError:
                await grant.wait_resumed()
        return asyncio.current_task().cancelling()

    async def end_after_resumption(client):
        async with client.lock(name + "/ends") as grant:
            try:
                await work()
            finally:
                await asyncio.create_task(grant.wait_resumed())

    async def main():
        async with server.async_client(ttl=6, max_suspend=120) as client:
            jobs = (client.campaign(name, lead), outlast(client), end_after_resumption(client))
            results = asyncio.gather(*jobs, return_exceptions=True)
            for _ in jobs:
                await running.get()
            with server.outage():
                for _ in jobs:
                    await stopped.get()
            return await results

    led, cancelling, error = asyncio.run(main())
    assert (led, tokens, cancelling, error.reason) == (None, [tokens[0]] * 2, 0, "suspended")
