"""An exception from a signal handler, at any moment, must leave nothing held, queued or stuck."""

import gc
import itertools
import random
import signal
import sys
import threading
import time
from functools import partial

import pytest
from conftest import NEVER_EXPIRES, ROUNDS, eventually

import mortise

# A signal can also arrive in a finalizer, which swallows its exception.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")


class Interrupt(BaseException):
    pass


def interrupt(*_):
    raise Interrupt


def use(client, name):
    with client.lock(name, timeout=30):
        pass


@pytest.mark.parametrize("first_use", [True, False])
def test_interrupt_at_every_call(b, name, first_use):
    """A profile function runs where the interpreter runs signal handlers, except for the jumps of loops."""
    tracebacks = []  # no cleanup may depend on garbage collection
    for point in itertools.count():
        with mortise.Client.from_env(ttl=NEVER_EXPIRES) as client:
            if not first_use:
                use(client, name)
            events = itertools.count()

            def profile(frame, event, _arg, events=events, point=point):
                if event == "call" and frame.f_code.co_name in ("__enter__", "__exit__"):
                    return  # test_edges_of_the_with_statement shows that no handler runs here
                if event in ("call", "c_return") and next(events) == point:
                    interrupt()

            try:
                sys.setprofile(profile)
                use(client, name)
                sys.setprofile(None)
                if next(events) <= point:  # otherwise a finalizer has swallowed the interrupt
                    break
            except Interrupt as e:
                tracebacks.append(e)
            use(client, name)
            eventually(lambda: not list(b.list(name)))
    assert point > 20
    tracebacks.clear()
    gc.collect()  # an interrupted socketpair warns of its sockets, which must not fail a later test


def test_edges_of_the_with_statement(a, name):
    """Without the waits for the service, most signals arrive while the interpreter enters or leaves the block."""
    grant, releases, rng = a.lock(name), [], random.Random(1)
    grant._start_release, grant.release = partial(releases.append, None), lambda: True
    previous = signal.signal(signal.SIGALRM, interrupt)

    def lock():
        nonlocal grants
        grants += 1
        grant._hold.scoped = False
        return grant

    try:
        for _ in range(10_000):
            grants = 0
            releases.clear()
            try:
                signal.setitimer(signal.ITIMER_REAL, rng.uniform(1e-5, 5e-5))
                for _ in range(1_000_000):
                    with lock():
                        pass
            except Interrupt:
                pass
            assert len(releases) == grants
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)


def test_random_interrupts(a, b, name):
    rng, previous = random.Random(1), signal.signal(signal.SIGALRM, interrupt)
    use(a, name)
    start = time.monotonic()
    for _ in range(20):
        use(a, name)
    period = min((time.monotonic() - start) / 20, 0.02)
    try:
        for i in range(ROUNDS):
            try:
                signal.setitimer(signal.ITIMER_REAL, rng.uniform(1e-6, 1.2 * period))
                while signal.getitimer(signal.ITIMER_REAL)[0]:
                    use(a, f"{name}/{i % 16}")
                time.sleep(1)  # the signal is due, unless a finalizer has swallowed it
            except Interrupt:
                pass
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
    eventually(lambda: not list(b.list(name)))
    eventually(lambda: not any(lease._acquires for lease in list(a._driver.engine.leases)))
    use(a, name)


def test_interrupt_withdraws_a_wait(a, b, name):
    def send():
        eventually(lambda: a.describe(name).waiters)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
    with a.lock(name):
        threading.Thread(target=send).start()
        pytest.raises(KeyboardInterrupt, b.lock, name)
        eventually(lambda: not a.describe(name).waiters)
    assert not list(a.list(name))
