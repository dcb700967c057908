"""Counts of the work that a pair of acquire and release takes on an open connection."""

import selectors
import threading
from unittest import mock

import h11

from mortise import _http

PAIRS = 20


def spy(cls, method):
    return mock.patch.object(cls, method, autospec=True, side_effect=getattr(cls, method))


def run_pairs(client, name):
    for _ in range(PAIRS):
        client.lock(name).release()


def test_pair_takes_two_requests_and_no_new_thread_or_head(a, name):
    """The bounds allow for renewals and retries, but not for additional work in every pair."""
    a.lock(name).release()
    with (
        spy(_http.Codec, "__init__") as requests,
        spy(h11.Request, "__init__") as heads,
        spy(threading.Thread, "start") as threads,
    ):
        run_pairs(a, name)
    assert 2 * PAIRS <= requests.call_count < 3 * PAIRS
    assert heads.call_count < PAIRS
    assert threads.call_count < PAIRS


def test_socket_is_unregistered_once(a, name):
    """A redundant call costs two system calls, because its KeyError has both addresses of the socket."""
    with spy(selectors.DefaultSelector, "register") as added, spy(selectors.DefaultSelector, "unregister") as removed:
        run_pairs(a, name)
    assert 2 * PAIRS <= removed.call_count < added.call_count + PAIRS
