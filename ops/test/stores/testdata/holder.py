"""Usage: holder.py STORE PROGRAM

Runs updates with the program of a store, one request at a time. Each line of stdin is a command in JSON, and gets one
line in reply. The drivers keep their settings: requests are intercepted in socket.sendall.
"""

import json
import logging
import os
import resource
import runpy
import select
import socket
import sys
import threading
from typing import Any

import mortise

Record = dict[str, Any] | None

# A waiting thread can occupy a connection, and the drivers' pools have 100.
THREADS_PER_DRIVER = 50
send = socket.socket.sendall


class Holder(threading.Thread):
    """Makes updates of one record under one grant, and waits for permission before each step."""

    def __init__(self, client: mortise.Client, program: dict[str, Any], key: str, changes: list[str]) -> None:
        super().__init__(daemon=True)
        self.client, self.program, self.key, self.changes = client, program, key, changes
        self.state: dict[str, Any] = {"steps": 0, "updates": []}
        self.permitted, self.waiting = threading.Semaphore(0), threading.Semaphore(0)
        self.fault = ""
        self.delayed: tuple[socket.socket, bytes] | None = None

    def run(self) -> None:
        try:
            with self.client.lock(self.key, timeout=60) as grant:
                self.grant = grant
                for change in self.changes:
                    if not self.update(grant.token, change):
                        break
                self.await_permission()  # the release is the last step
        except mortise.LostError:
            self.state["lost"] = True
        finally:
            self.state["done"] = True
            self.waiting.release()

    def update(self, token: int, change: str) -> bool:
        update: dict[str, Any] = {}

        def apply(old: Record) -> Record:
            new = None if change == "delete" else {"text": (old["text"] if old else "") + change}
            update.update(read=describe(old), wrote=describe(new))
            return new

        try:
            self.program["update"](self.key, token, apply)
        except Exception as error:
            update["error"] = repr(error)
        self.state["updates"].append(update)
        return "error" not in update

    def await_permission(self) -> None:
        self.waiting.release()
        self.permitted.acquire()
        self.state["steps"] += 1

    def advance(self, steps: int, fault: str) -> None:
        self.fault = fault
        for _ in range(steps):
            if "done" not in self.state:
                self.permitted.release()
                self.waiting.acquire()

    def request(self, connection: socket.socket, data: bytes) -> None:
        self.await_permission()
        fault, self.fault = self.fault, ""
        if fault == "delay":
            # The connection stays open, and the driver is left with a socket that it can shut down.
            self.delayed = connection.dup(), data
            with socket.socket() as unconnected:
                os.dup2(unconnected.fileno(), connection.fileno())
        else:
            send(connection, data)
        if fault == "lose":
            await_reply(connection)
        if fault:
            raise ConnectionResetError(fault)

    def deliver(self) -> None:
        assert self.delayed
        connection, data = self.delayed
        with connection:
            send(connection, data)
            await_reply(connection)


def sendall(connection: socket.socket, data: bytes) -> None:
    """Makes a step of each request for a record. The header and the body of an HTTP request are separate steps."""
    thread, data = threading.current_thread(), bytes(data)
    if isinstance(thread, Holder) and (thread.key.encode() in data or data.startswith(b"{")):
        thread.request(connection, data)
    else:
        send(connection, data)


def await_reply(connection: socket.socket) -> None:
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    assert poll.poll(30_000), "the store did not reply"


def describe(record: Record) -> str:
    return "missing" if record is None else json.dumps(record)


def create(store: str, db: Any, key: str, record: dict[str, Any]) -> None:
    """Writes a record as an application without fences does."""
    if store == "redis":
        db.set(key, json.dumps(record))
    elif store == "mongodb":
        db.insert_one({"_id": key} | record)
    else:
        db.put_object(Bucket="wallets", Key=key, Body=json.dumps(record))


def read(store: str, db: Any, key: str) -> Record:
    """Reads a record without the program's functions, and omits the fence."""
    if store == "redis":
        fields = json.loads(db.get(key) or "{}")
    elif store == "mongodb":
        fields = db.find_one({"_id": key}) or {}
    else:
        try:
            fields = json.load(db.get_object(Bucket="wallets", Key=key)["Body"])
        except db.exceptions.NoSuchKey:
            fields = {}
    return {name: value for name, value in fields.items() if not name.startswith("_")} or None


def main(store: str, path: str) -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    logging.getLogger("mortise").setLevel(logging.ERROR)  # a warning for each lost lock would hide a traceback
    socket.socket.sendall = sendall  # type: ignore[assignment, method-assign]
    client, program = mortise.Client.from_env(ttl=4), runpy.run_path(path)
    holders: dict[str, Holder] = {}
    for line in sys.stdin:
        command = json.loads(line)
        key, reply = command["key"], {}
        match command["do"]:
            case "create":
                create(store, program["db"], key, {"text": "old"})
            case "read":
                reply = {"record": describe(read(store, program["db"], key))}
            case "lock":
                holder = holders[key] = Holder(client, program, key, command["changes"] or [])
                holder.start()
                holder.waiting.acquire()
                reply = holder.state
                if holder.changes and len(holders) % THREADS_PER_DRIVER == 0:
                    program = runpy.run_path(path)
            case "advance":
                holders[key].advance(command["steps"], command["fault"])
                reply = holders[key].state
            case "release":
                holders[key].grant.release()
            case "deliver":
                holders[key].deliver()
        print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
