"""The conformance driver. ops/test/conformance/doc.go defines its protocol."""

import json
import sys
import threading
import time

import mortise

output = threading.Lock()


def now():
    return time.monotonic_ns() // 1000


def hold(client, command, stop):
    def emit(event, at=None, **fields):
        with output:
            print(json.dumps({"id": command["id"], "event": event, "at_us": at or now(), **fields}), flush=True)

    try:
        grant = client.lock(
            command["name"], mode=command["mode"], limit=command.get("limit"), timeout=command["timeout_ms"] / 1000,
            on_lost=lambda _: command["signal"] and stop.set(),
        )
    except (mortise.HeldError, mortise.UnavailableError):
        return emit("abandoned")
    except mortise.MortiseError as e:
        return emit("abandoned", error=repr(e))
    held_until = now()
    emit("granted", held_until, token=grant.token)
    if command["signal"]:
        stop.wait()
        held_until = now()
    else:
        while (checked := now()) and grant.valid:
            held_until = checked
            if stop.wait(0.01):
                break
    emit("ended", held_until)
    try:
        emit("released", confirmed=grant.release())
    except mortise.LostError as e:
        emit("released", lost=True, error=repr(e) if e.reason == "forced" else "")


def main(name, ttl_ms, *addresses):
    stops = {}
    endpoints = [f"http://{address}" for address in addresses]
    with mortise.Client(endpoints, name=name, ttl=int(ttl_ms) / 1000, request_timeout=3) as client:
        for command in map(json.loads, sys.stdin):
            if command["op"] == "acquire":
                stop = stops[command["id"]] = threading.Event()
                threading.Thread(target=hold, args=(client, command, stop), daemon=True).start()
            else:
                stops.pop(command["id"]).set()


main(*sys.argv[1:])
