"""Counts of the work that a pair of acquire and release takes on an open connection."""

import asyncio
import selectors
import threading
from unittest import mock

from test_asyncio import with_client

from mortise import _connections, _wire

PAIRS = 20


def spy(cls, method):
    return mock.patch.object(cls, method, autospec=True, side_effect=getattr(cls, method))


def run_pairs(client, name):
    for _ in range(PAIRS):
        client.lock(name).release()


def test_pair_takes_two_requests_and_no_new_thread_or_dial(a, name):
    """The bounds allow for renewals and retries, but not for additional work in every pair."""
    a.lock(name).release()
    with (
        spy(_connections.Connection, "send") as requests,
        spy(_wire.Handshake, "__init__") as dials,
        spy(threading.Thread, "start") as threads,
        spy(selectors.DefaultSelector, "register") as registrations,
    ):
        run_pairs(a, name)
    assert 2 * PAIRS <= requests.call_count < 3 * PAIRS
    assert dials.call_count < PAIRS
    assert threads.call_count < PAIRS
    assert registrations.call_count < PAIRS


@with_client
async def test_calls_of_one_iteration_share_a_message(a, b, name):
    await a.describe(name)
    with spy(_wire.Frames, "send") as messages:
        await asyncio.gather(*(a.describe(name) for _ in range(3)))
    assert 3 in [len(call.args[1]) for call in messages.call_args_list]
