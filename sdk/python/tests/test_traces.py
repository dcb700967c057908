"""Replays the traces of flow control and failover against the core. sdk/testdata/traces/README.md has their format."""

import itertools
import json
import os
import random
from pathlib import Path

import pytest
from test_session import Grant

from mortise import _options
from mortise._core.engine import Engine, Operation
from mortise._core.scheduler import Log
from mortise._core.transport import Attempt, Response

# ops/test/conformance runs a copy of this file outside the repository.
DIRECTORY = Path(os.environ.get("TEST_TRACES") or Path(__file__).parents[2] / "testdata/traces")
TOLERANCE_MS = 5


def split(text):
    return text.split(",") if text else []


class Replay:
    """A client with a simulated clock. Each verb of a trace is a method."""

    def __init__(self, ttl, addresses):
        self.ttl_ms = int(ttl)
        config = _options.config([f"http://10.0.0.{i}" for i in range(int(addresses))], {"ttl": self.ttl_ms / 1000})
        self.engine = Engine(config, "client", random.Random(1))
        self.scheduler, self.transport = self.engine.scheduler, self.engine.transport
        self.unmatched = []
        self.attempts = {}  # by label
        self.acquires = {}  # by name
        self.tokens = itertools.count(1)

    def describe(self, attempt):
        gateway, fields = self.transport.failover.ring.index(attempt.gateway), attempt.fields
        holds = {hold["name"] for hold in fields.get("holds", ())}
        return gateway, attempt.method, fields.get("name"), set(fields.get("tags", ())), holds

    def unexpected(self):
        return [(attempt.sent, self.describe(attempt)) for attempt in self.unmatched]

    def advance(self, until_ms, done=lambda: False):
        while True:
            wake = self.scheduler.run()
            while self.scheduler.effects:
                effect = self.scheduler.effects.popleft()
                if isinstance(effect, Attempt):
                    self.unmatched.append(effect)
                elif isinstance(effect, Log) and effect.fault:
                    raise effect.fault
            if done() or self.scheduler.now >= until_ms / 1000:
                return
            in_flight = [attempt for attempt in self.attempts.values() if attempt.result is None]
            self.scheduler.now = min(wake, until_ms / 1000, *(attempt.expires for attempt in in_flight))
            for attempt in in_flight:
                if attempt.expires <= self.scheduler.now:
                    self.transport.finish(attempt, TimeoutError())

    def expect(self, at_ms, label, gateway, method, name=None, tags="", holds="", within=TOLERANCE_MS, **fields):
        def find():
            wanted = int(gateway), method, name, set(split(tags)), set(split(holds))
            return next((attempt for attempt in self.unmatched if self.describe(attempt) == wanted), None)

        self.advance(at_ms + int(within), find)
        attempt = self.attempts[label] = find()
        assert attempt, self.unexpected()
        assert (at_ms - TOLERANCE_MS) / 1000 <= attempt.sent <= (at_ms + int(within)) / 1000
        sent = {"first_attempt": False, "fail_fast": attempt.fail_fast, **attempt.fields}
        assert {key: json.dumps(sent[key]) for key in fields} == fields
        self.unmatched.remove(attempt)

    def on_acquire(self, name, max_suspend=0, timeout=None):
        options = {"max_suspend": int(max_suspend) / 1000, "timeout": timeout}
        operation = Operation(lambda engine: engine.acquire(name, options, Grant), lambda _: None, cancellable=True)
        self.engine.start(operation)
        self.acquires[name] = operation

    def on_try(self, name):
        self.on_acquire(name, timeout=0)

    def on_cancel(self, name):
        self.engine.abandon(self.acquires[name])

    def on_release(self, name):
        self.engine.release(self.acquires[name].task.result().hold)

    def on_check(self, name, state):
        if not self.acquires[name].task.done.is_set:
            assert state == "pending"
            return
        hold = self.acquires[name].task.result().hold
        states = {"": "suspect" if hold.suspect else "held", "suspended": "suspended"}
        assert states.get(hold.status(self.scheduler.now), "lost") == state

    def on_reply(self, label, tag="", lease=None, renewed="", changed="", held="", queued="", more="", window=""):
        attempt = self.attempts[label]
        if window:
            self.transport.failover.set_window(attempt.gateway, int(window))
        match attempt.method:
            case "OpenSession":
                body = {"session_id": "session", "ttl_ms": self.ttl_ms}
            case "Acquire" if queued:
                body = {"granted": False, "queued": True, "holder": "", "tag": tag}
            case "Acquire":
                lease_ms = int(lease or self.ttl_ms)
                body = {"granted": True, "token": next(self.tokens), "tag": tag, "lease_for_ms": lease_ms}
            case "KeepAlive":
                status = {"state": "held" if held else "unknown", "tag": held}
                body = {
                    "lease_for_ms": self.ttl_ms,
                    "renewed_tags": split(renewed),
                    "changed_tags": [{"tag": tag, "next_tag": "", "affected": []} for tag in split(changed)],
                    "holds": [hold | status for hold in attempt.fields.get("holds", ())],
                    "orphans": [],
                }
            case "Release" | "Cancel":
                body = {"released": True}
        if more:
            self.transport.on_queued(attempt, body)
        else:
            self.transport.finish(attempt, Response(200, "cluster", body))

    def on_hint(self, label):
        self.transport.on_hint(self.attempts[label].fields["session_id"])

    def on_fail(self, label, status, reason, retry_after=0, shard=0):
        code = {"429": "RESOURCE_EXHAUSTED", "503": "UNAVAILABLE"}[status]
        error = {"code": code, "reason": reason, "message": reason, "retry_after_ms": int(retry_after)}
        if shard:
            error["shard"] = int(shard)
        self.transport.finish(self.attempts[label], Response(int(status), "cluster", {"error": error}))

    def on_break(self, label):
        self.transport.finish(self.attempts[label], ConnectionResetError())


@pytest.mark.parametrize("trace", sorted(path.name for path in DIRECTORY.iterdir() if path.suffix == ".trace"))
def test_trace(trace):
    for line in (DIRECTORY / trace).read_text().splitlines():
        if not line or line.startswith("#"):
            continue
        print(line)  # the output of a failed test ends with the line that failed
        at_ms, verb, subject, *pairs = line.split()
        arguments = dict(pair.split("=") for pair in pairs)
        if verb == "start":
            replay = Replay(**arguments)
        elif verb == "expect":
            replay.expect(int(at_ms), subject, **arguments)
        else:
            replay.advance(int(at_ms))
            assert not replay.unexpected()
            if verb != "end":
                getattr(replay, f"on_{verb}")(subject, **arguments)
    assert verb == "end"
