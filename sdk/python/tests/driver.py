"""The conformance driver of Client. ops/test/conformance/doc.go defines its protocol."""

import json
import os
import sys
import threading
import time
from concurrent.futures import Future, InvalidStateError, wait
from contextlib import suppress

import mortise


def now():
    return time.monotonic_ns() // 1000


def emit(command, event, at=None, **fields):
    line = json.dumps({"id": command.get("id", 0), "event": event, "at_us": at or now(), **fields})
    os.write(1, f"{line}\n".encode())


class Stop(Future):
    """Like threading.Event, with callbacks."""

    def set(self):
        with suppress(InvalidStateError):
            self.set_result(None)


def options(command, stop):
    return {
        "mode": command["mode"],
        "limit": command.get("limit"),
        "timeout": 0 if command["try"] else command["timeout_ms"] / 1000,
        "min_hold": command.get("min_hold_ms", 0) / 1000 or None,
        "max_hold": command.get("max_hold_ms", 0) / 1000 or None,
        "on_suspect": lambda _: emit(command, "suspect"),
        "on_lost": lambda _: command["signal"] and stop.set(),
    }


def hold(client, command, stop):
    try:
        grant = client.lock(command["name"], **options(command, stop))
    except (mortise.HeldError, mortise.UnavailableError):
        return emit(command, "abandoned")
    except mortise.MortiseError as e:
        return emit(command, "abandoned", error=repr(e))
    held_until = now()
    emit(command, "granted", held_until, token=grant.token, lost=not grant.valid)
    if command["signal"]:  # a thread for each lock of a fleet would use up the machine's process IDs
        return stop.add_done_callback(lambda _: release(command, grant, now()))
    while (checked := now()) and grant.valid:
        held_until = checked
        if wait([stop], 0.01).done:
            break
    release(command, grant, held_until)


def release(command, grant, held_until):
    emit(command, "ended", held_until)
    try:
        emit(command, "released", confirmed=grant.release())
    except mortise.LostError as e:
        emit(command, "released", lost=True, error=repr(e) if e.reason == "forced" else "")


def main(name, ttl_ms):
    stops = {}
    with mortise.Client.from_env(name=name, ttl=int(ttl_ms) / 1000) as client:
        emit({}, "started")
        for command in map(json.loads, sys.stdin):
            if command["op"] == "acquire":
                stop = stops[command["id"]] = Stop()
                threading.Thread(target=hold, args=(client, command, stop), daemon=True).start()
            else:
                threading.Thread(target=stops.pop(command["id"]).set, daemon=True).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
