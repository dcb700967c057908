"""The conformance driver of Client. ops/test/conformance/doc.go defines its protocol."""

import json
import os
import sys
import threading
import time
from contextlib import suppress

import mortise


def now():
    return time.monotonic_ns() // 1000


def emit(command, event, at=None, **fields):
    line = json.dumps({"id": command.get("id", 0), "event": event, "at_us": at or now(), **fields})
    os.write(1, f"{line}\n".encode())


def options(command):
    return {
        "mode": command["mode"],
        "limit": command.get("limit"),
        "timeout": 0 if command["try"] else command["timeout_ms"] / 1000,
        "min_hold": command.get("min_hold_ms", 0) / 1000 or None,
        "max_hold": command.get("max_hold_ms", 0) / 1000 or None,
        "max_suspend": command.get("max_suspend_ms", 0) / 1000,
        "continue_fenced": command.get("continue_fenced", False),
        "on_suspect": lambda _: emit(command, "suspect"),
    }


def stop_reason(grant):
    try:
        grant.check()
    except mortise.LostError as e:
        return e.reason
    return ""


class Holder:
    """One acquire. With "signal" it has no thread, because those of a fleet would use up the machine's process IDs."""

    def __init__(self, command):
        self.command, self.grant = command, None
        self.stopped = threading.Event()
        self.mutex = threading.Lock()  # orders the events of the callbacks and the release command

    def acquire(self, client):
        command = self.command
        with self.mutex:
            try:
                self.grant = client.lock(command["name"], on_lost=self.on_lost, **options(command))
            except mortise.HeldError, mortise.UnavailableError:
                return emit(command, "abandoned")
            except mortise.MortiseError as e:
                return emit(command, "abandoned", error=repr(e))
            held_until = now()
            emit(command, "granted", held_until, token=self.grant.token, lost=not self.grant.valid)
        if not command["signal"]:
            self.poll(held_until)
        elif self.stopped.is_set():
            self.stop()

    def poll(self, held_until):
        while True:
            checked = now()
            if not (reason := stop_reason(self.grant)):
                held_until = checked
                if self.stopped.wait(0.01):
                    break
            elif reason != "suspended" or not (held_until := self.await_resumption(held_until)):
                break
        release(self.command, self.grant, held_until or now())

    def await_resumption(self, held_until):
        """Return the time of the resumption, or None after a loss or the release command."""
        emit(self.command, "suspended", held_until)
        with suppress(mortise.LostError):
            while not self.stopped.is_set():
                if self.grant.wait_resumed(0.1):
                    emit(self.command, "resumed", at := now(), token=self.grant.token)
                    return at
        return None

    def on_lost(self, error):
        at = now()
        if not self.command["signal"]:
            return
        with self.mutex:
            if self.grant and not (error.reason == "suspended" and self.await_resumption(at)):
                grant, self.grant = self.grant, None
                release(self.command, grant, now() if error.reason == "suspended" else at)

    def stop(self):
        self.stopped.set()
        with self.mutex:
            if self.command["signal"] and (grant := self.grant):
                self.grant = None
                release(self.command, grant, now())


def release(command, grant, held_until):
    emit(command, "ended", held_until, reason=stop_reason(grant))
    try:
        emit(command, "released", confirmed=grant.release())
    except mortise.LostError as e:
        emit(command, "released", lost=True, error=repr(e) if e.reason == "forced" else "")


def main(name, ttl_ms):
    holders = {}
    with mortise.Client.from_env(name=name, ttl=int(ttl_ms) / 1000) as client:
        emit({}, "started")
        for command in map(json.loads, sys.stdin):
            if command["op"] == "acquire":
                holder = holders[command["id"]] = Holder(command)
                threading.Thread(target=holder.acquire, args=(client,), daemon=True).start()
            else:
                threading.Thread(target=holders.pop(command["id"]).stop, daemon=True).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
