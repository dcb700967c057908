"""Tests against a secure cluster. `make conformance` starts one and sets the environment."""

import os
import queue
import signal
import subprocess
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import mortise
from mortise import _clock

TOKEN = os.environ["TEST_TOKEN"]
NO_CERT = {"cert_file": None, "key_file": None}


def cli(*args):
    subprocess.run([os.environ["MORTISE_BIN"], *args], check=True, stdout=subprocess.DEVNULL)


class ClientTest(unittest.TestCase):
    def setUp(self):
        self.name = "python/" + self._testMethodName
        self.a, self.b = self.client(name="a"), self.client(name="b")

    def client(self, **options):
        client = mortise.Client.from_env(**options)
        self.addCleanup(client.close)
        return client

    def eventually(self, condition):
        until = time.monotonic() + 20
        while not condition():
            self.assertLess(time.monotonic(), until)
            time.sleep(0.02)

    def is_unused(self):
        info = self.b.describe(self.name)
        return not info.holders and not info.waiters

    def test_exclusive(self):
        with self.a.lock(self.name) as first:
            self.assertTrue(first.fenced and first.valid)
            self.assertLessEqual(first.remaining, 9.7)
            for timeout in (0, 0.05):
                with self.assertRaises(mortise.HeldError) as caught:
                    self.b.lock(self.name, timeout=timeout)
                self.assertEqual(caught.exception.holder, "a")
        self.assertFalse(first.valid or first.release())
        self.assertGreater(self.b.lock(self.name, timeout=5).token, first.token)

    def test_shared_and_counted(self):
        for client in (self.a, self.b):
            client.lock(self.name, mode="shared", timeout=0)
        self.assertRaises(mortise.HeldError, self.a.lock, self.name, timeout=0)
        pool = self.name + "/pool"
        self.a.lock(pool, mode="counted", permits=2, limit=3)
        self.assertRaises(mortise.HeldError, self.b.lock, pool, mode="counted", permits=2, limit=3, timeout=0)
        self.b.lock(pool, mode="counted", limit=3)
        self.assertEqual([(h.client, h.permits) for h in self.a.describe(pool).holders], [("a", 2), ("b", 1)])

    def test_renewal_of_both_tiers_with_a_refreshed_token(self):
        token = TOKEN
        client = self.client(ttl=3, token=lambda: token, **NO_CERT)
        # The KeepAlive that names these exceeds the size limit of other calls.
        with ThreadPoolExecutor(8) as pool:
            grants = list(pool.map(client.lock, [f"{self.name}/{i}/" + '"' * 430 for i in range(80)]))
        grants.append(client.lock(self.name, tier="fast", ttl=3))
        self.assertFalse(grants[-1].fenced)
        token = "expired"
        self.eventually(lambda: grants[0]._lease.failure)
        token = TOKEN
        self.assertFalse(grants[-1].wait(3))
        self.assertTrue(all(g.valid for g in grants))
        self.assertRaises(mortise.HeldError, self.b.lock, self.name, tier="fast", timeout=0)
        client.close()
        self.assertFalse(any(g.valid for g in grants))
        self.b.lock(grants[0].name, timeout=0)
        self.b.lock(self.name, tier="fast", timeout=0)

    def test_loss_is_signalled_when_credentials_expire(self):
        token, losses = TOKEN, queue.Queue()
        self.client(ttl=1, token=lambda: token, **NO_CERT).lock(self.name, on_lost=losses.put)
        token = "expired"
        error = losses.get(timeout=20)
        self.assertEqual(error.reason, "denied")
        self.assertIn("last renewal", str(error))

    def test_suspend_is_final_and_frees_the_lock_after_its_delay(self):
        client = self.client(ttl=600)  # the service does not expire the hold
        grant, now, suspended = client.lock(self.name, lock_delay=0.3), _clock.now, time.monotonic()
        with client._scheduler.lock, mock.patch.object(_clock, "now", lambda: now() + 600):
            self.assertFalse(grant.valid)
        grant._extend(now() + 6000)
        self.assertRaises(mortise.LostError, grant.check)
        self.b.lock(self.name, timeout=20)
        self.assertGreater(time.monotonic() - suspended, 0.3)

    def test_thread_limit_only_delays_callbacks_and_cleanup(self):
        client, losses = self.client(ttl=3), queue.Queue()
        grant = client.lock(self.name, on_lost=losses.put)
        with mock.patch.object(threading.Thread, "start", side_effect=RuntimeError("can't start new thread")):
            self.assertTrue(grant._ended.wait(20))  # wait() would also detect the loss without the scheduler
        self.assertIn("new thread", str(losses.get(timeout=20)))
        self.eventually(lambda: not client._scheduler.leases)
        self.assertFalse(client.lock(self.name).wait(3))

    def test_ttl_below_the_latency_fails(self):
        client = self.client(request_timeout=2, token=lambda: time.sleep(0.05) or TOKEN, **NO_CERT)
        self.assertRaisesRegex(mortise.UnavailableError, "raise the ttl", client.lock, self.name, tier="fast", ttl=0.1)

    def test_forced_release(self):
        with self.assertRaises(mortise.LostError), self.client(ttl=600).lock(self.name):
            cli("lock", "release", self.name, "--force", "--reason", "test", "--yes")
        grant = self.client(ttl=3).lock(self.name)
        cli("lock", "release", self.name, "--force", "--reason", "test", "--yes")
        self.assertTrue(grant.wait(20))
        with self.assertRaises(mortise.LostError) as caught:
            grant.release()
        self.assertEqual(caught.exception.reason, "forced")

    def test_interrupt_cancels_the_wait(self):
        def interrupt():
            self.eventually(lambda: self.a.describe(self.name).waiters)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

        signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
        with self.a.lock(self.name):
            threading.Thread(target=interrupt).start()
            self.assertRaises(KeyboardInterrupt, self.client(ttl=600).lock, self.name)
            self.eventually(lambda: not self.a.describe(self.name).waiters)
        self.assertTrue(self.is_unused())

    def test_close_ends_waits(self):
        self.a.lock(self.name)
        with ThreadPoolExecutor() as pool:
            waiter = pool.submit(self.b.lock, self.name)
            self.eventually(lambda: self.a.describe(self.name).waiters)
            self.b.close()
            self.assertIn("closed", str(waiter.exception(20)))

    def test_idle_client_has_no_session(self):
        client = self.client(ttl=1)
        client.lock(self.name).release()
        self.eventually(lambda: not client._scheduler.leases)
        client.lock(self.name)

    def test_value_minimum_hold_and_watch(self):
        states = self.b.watch(self.name)
        self.assertEqual(next(states).holders, ())
        with self.a.lock(self.name, value="10.0.0.7:80", min_hold=60):
            self.assertEqual(next(states).holders[0].value, "10.0.0.7:80")
            with self.assertRaises(mortise.HeldError) as caught:
                self.b.lock(self.name, timeout=0)
            self.assertEqual(caught.exception.value, "10.0.0.7:80")
        self.assertGreater(next(states).delayed, 0)
        self.assertRaises(mortise.HeldError, self.b.lock, self.name, timeout=0)

    def test_errors(self):
        self.assertRaises(mortise.DeniedError, self.client(**NO_CERT).lock, self.name)
        self.assertRaises(mortise.DeniedError, self.client(token=TOKEN, **NO_CERT).lock, "other/lock")
        self.assertRaises(mortise.InvalidError, self.a.lock, "")
        self.assertRaises(mortise.InvalidError, self.a.lock, self.name, tier="fast", mode="shared")
        self.assertRaises(mortise.InvalidError, mortise.Client, ["127.0.0.1:7421"])
        self.assertRaises(mortise.InvalidError, mortise.Client, ["http://10.0.0.1:7421"], token=TOKEN)
        with self.assertRaisesRegex(mortise.UnavailableError, "CERTIFICATE_VERIFY_FAILED|timed out"):
            self.client(ca_file=None, request_timeout=0.5).lock(self.name)
        with self.assertRaises(mortise.UnavailableError):
            self.client(cluster_id="1" * 32, request_timeout=0.3).lock(self.name)

    @unittest.skipUnless(sys.platform == "linux", "needs fork")
    def test_forked_child_cannot_use_a_grant(self):
        grant = self.a.lock(self.name)
        if (pid := os.fork()) == 0:
            try:
                for use in (grant.check, lambda: grant.valid, grant.release):
                    self.assertRaises(mortise.InvalidError, use)
                os._exit(0)
            finally:
                os._exit(1)
        self.assertEqual(os.waitpid(pid, 0)[1], 0)
        self.assertFalse(self.is_unused())
