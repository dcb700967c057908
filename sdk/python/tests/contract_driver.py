"""The contract driver of Client. ops/test/conformance/contract_protocol_linux_test.go defines its protocol."""

import asyncio
import gc
import importlib
import json
import os
import queue
import signal
import sqlite3
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import mortise
from mortise import fence

OUTCOMES = {
    mortise.HeldError: "held",
    mortise.UnavailableError: "unavailable",
    mortise.LostError: "lost",
    mortise.ReservationEndedError: "ended",
    mortise.InvalidError: "invalid",
    mortise.DeniedError: "denied",
    mortise.QuotaError: "quota",
    KeyboardInterrupt: "cancelled",
    asyncio.CancelledError: "cancelled",
}
FENCED_WRITE = "UPDATE counter SET n = n + 1"
WORK_FAILURE = "a failing partition"
calls = {}  # by ID


def passes_fence(grant):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.execute(fence.ddl("sqlite"))
        with suppress(mortise.LostError), fence.transaction(db, grant):
            return True
    return False


class PrintedTrace(mortise.Trace):
    """See ops/test/conformance/contract_hooks_linux_test.go."""

    def __init__(self, request, info):
        self.name, self.faults = info.name, {request.get("hook_at"): request["hook"]}
        self.print("start", info.mode, info.tier, str(info.wait).lower())

    def print(self, event, *args):
        os.write(2, f"hook {self.name} {' '.join(map(str, [event, *args]))}\n".encode())
        if self.faults.get(event) == "throws":
            raise RuntimeError("a faulty hook")
        if self.faults.get(event) == "blocks":
            threading.Event().wait()

    def queued(self, holder):
        self.print("queued")

    def acquired(self, token, waited, error):
        failure = "busy" if isinstance(error, mortise.HeldError) else "failed"
        self.print("acquired", failure if error else "granted", token, int(waited * 1000))

    def suspect(self):
        self.print("suspect")

    def suspended(self):
        self.print("suspended")

    def resumed(self, suspended):
        self.print("resumed", int(suspended * 1000))

    def ended(self, held, reason):
        self.print("ended", reason, int(held * 1000))


class BaseCall:
    """A request, with the client or grant that it has produced. Each op is a method."""

    def __init__(self, line):
        self.request = request = json.loads(line)
        self.op, self.name, self.names = request["op"], request["name"], request.get("names", [])
        self.on, self.within = calls.get(request.get("on")), calls.get(request.get("in"))
        self.options = {key.removesuffix("_ms"): ms / 1000 for key, ms in request.items() if key.endswith("_ms")}
        self.duration = self.options.pop("duration", 0)
        if self.op != "open":
            self.options.pop("ttl", None)  # a setting of the client
        if "fast_ttl" in self.options:
            self.options.update(tier="fast", ttl=self.options.pop("fast_ttl"))
        if request.get("try"):
            self.options["timeout"] = 0
        self.options.update({key: request[key] for key in ("mode", "permits", "limit") if key in request})
        self.client = self.grant = self.db = None
        self.cancelled = False
        self.result = {"outcome": "ok", "late_items": 0}
        calls[request["id"]] = self

    def emit(self, **fields):
        if self.request.get("bulk") and not self.grant:  # finished calls would make each garbage collection longer
            del calls[self.request["id"]]
            if self.op == "release":
                del calls[self.request["on"]]
        os.write(1, f"{json.dumps({'id': self.request['id'], **fields})}\n".encode())

    def fail(self, error):
        closed = "cancelled" if self.cancelled else "closed"
        other = closed if str(error) == "the client is closed" else "other"
        outcome = next((name for kind, name in OUTCOMES.items() if isinstance(error, kind)), other)
        self.result.update(outcome=outcome, message=f"{type(error).__name__}: {error}")
        if isinstance(error, mortise.HeldError):
            self.report(error.reservation)

    def report(self, r):
        if r:
            ms = int(r.remaining * 1000)
            self.result["reservation"] = {"handle": r.handle, "client": r.client, "remaining_ms": ms}

    def create_client(self, kind, hanging_token):
        settings = {key: self.request.get(key) for key in ("ca_file", "token", "allow_plaintext_token")}
        if self.request.get("hanging_token"):
            settings["token"] = hanging_token
        if self.request.get("hook"):
            settings["hook"] = lambda info: PrintedTrace(self.request, info)
        self.client = kind(self.request["endpoint"].split(","), **self.options, **settings)

    def acquire(self):
        self.result["started_unix_ms"] = time.time_ns() // 1_000_000
        if handle := self.request.get("handle"):
            return self.on.client.claim(handle, **self.options)
        return self.on.client.lock(self.name, **self.options)

    def entered(self, grant):
        self.grant = grant
        self.emit(entered=True, token=grant.token)

    def lock_some(self):
        return self.on.client.lock_some(self.names, self.request["count"], **self.options)

    def begin_work(self, partition, grant):
        failed = partition in self.request.get("failing", ())
        self.emit(work={"partition": partition, "token": grant.token, "running": not failed, "failed": failed})
        if failed:
            raise RuntimeError(WORK_FAILURE)

    def end_work(self, partition, grant):
        self.emit(work={"partition": partition, "token": grant.token, "valid": passes_fence(grant)})

    def check(self):
        self.on.grant.check()

    def state(self):
        grant = self.on.grant
        self.result.update(valid=grant.valid, suspended=grant.suspended, time_left=grant.remaining > 0)

    def forget(self):
        self.on.grant = None
        gc.collect()


class Call(BaseCall):
    def __init__(self, line):
        super().__init__(line)
        self.inbox = queue.SimpleQueue()  # the requests for its body

    def serve(self):
        try:
            getattr(self, self.op)()
        except (Exception, KeyboardInterrupt) as e:
            self.fail(e)
        self.emit(**self.result)

    def body(self, grant):
        self.entered(grant)
        while (inner := self.inbox.get()).op != "leave":
            inner.serve()

    def open(self):
        self.create_client(mortise.Client, lambda: time.sleep(60) or "late")

    def connect(self):
        self.on.client.connect(self.options.get("timeout"))

    def lock(self):
        self.grant = self.acquire()
        self.result["token"] = self.grant.token

    def lock_all(self):
        self.grant = self.on.client.lock_all(self.names, **self.options)
        self.result["tokens"] = [self.grant[name].token for name in self.names]

    def lock_any(self):
        if "count" in self.request:
            self.grant = self.lock_some()
            self.result["names"] = list(self.grant)
            return
        self.grant = self.on.client.lock_any(self.names, **self.options)
        self.result.update(name=self.grant.name, token=self.grant.token)

    def share(self):
        def work(partition, grant):
            self.begin_work(partition, grant)
            grant.wait()
            time.sleep(self.duration)
            self.end_work(partition, grant)

        self.on.client.share(self.name, self.request.get("partitions", 0), work, **self.options)

    def reserve(self):
        self.result["handle"] = self.on.client.reserve(self.name, self.duration, **self.options)

    def unreserve(self):
        self.result["running"] = self.on.client.unreserve(self.request["handle"], **self.options)

    def show(self):
        self.report(self.on.client.describe(self.name).reservation)

    def list(self):
        self.report(next(self.on.client.list(self.name)).reservation)

    def count(self):
        self.result["count"] = sum(1 for _ in self.on.client.list(self.name))

    def fence(self):
        psycopg = importlib.import_module("psycopg")  # only this op needs it
        db = self.on.db = self.on.db or psycopg.connect(self.request["endpoint"], autocommit=True)
        with fence.transaction(db, self.on.grant):
            db.execute(FENCED_WRITE)

    def extend(self):
        self.on.grant.extend_reservation(self.duration)

    def end(self):
        self.on.grant.end_reservation()

    def set_min_hold(self):
        self.result["running"] = self.on.grant.set_min_hold(self.duration)

    def scope(self):
        with self.acquire() as grant:
            self.body(grant)

    def campaign(self):
        self.on.client.campaign(self.name, self.body, **self.options)

    def generator(self):
        def items():
            with self.acquire() as grant:
                self.entered(grant)
                while not grant.wait(0.1):
                    yield grant.valid

        for valid in items():
            self.result["late_items"] += not valid

    def describe(self):
        self.on.client.describe(self.name, tier="fast")

    def watch(self):
        self.states = self.on.client.watch(self.name)
        next(self.states)

    def next(self):
        self.report(next(self.on.states).reservation)

    def close(self):
        self.on.client.close()

    def release(self):
        self.on.grant.release()

    def enter(self):
        with self.on.grant as grant:
            self.body(grant)

    def await_stop(self):
        self.on.grant.wait()

    def await_resume(self):
        self.on.grant.wait_resumed()

    def cancel(self):
        if self.op == "cancel" and self.on.op == "share":  # only a close ends a share that is not on the main thread
            self.on.cancelled = True
            self.on.on.client.close()
            return
        if self.on.grant:
            raise NotImplementedError("a blocking call cannot be cancelled after it has returned")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)


def read_requests(main_inbox):
    pool = ThreadPoolExecutor(max_workers=4096)
    for call in map(Call, sys.stdin):
        if call.op == "exit":
            call.cancel()
            return main_inbox.put(call)
        if call.within:
            call.within.inbox.put(call)
        elif call.request.get("cancellable"):
            main_inbox.put(call)
        elif call.request.get("bulk"):
            pool.submit(call.serve)
        else:
            threading.Thread(target=call.serve, daemon=True).start()


def main():
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job starts with SIGINT ignored
    inbox = queue.SimpleQueue()
    threading.Thread(target=read_requests, args=(inbox,), daemon=True).start()
    while (call := inbox.get()).op != "exit":
        call.serve()
    if call.request.get("close"):
        call.close()


if __name__ == "__main__":
    main()
