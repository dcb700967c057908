"""A real server for the tests of an application.

    with DevServer() as server:
        grant = server.client().lock("job")
        server.force_release("job")
        assert not grant.valid

It needs the binary mortise, and Linux or macOS.
"""

from __future__ import annotations

import atexit
import http.client
import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Self, Unpack

from ._async_client import AsyncClient
from ._client import Client
from ._core.engine import Engine
from ._core.scheduler import Flag
from ._errors import MortiseError
from ._options import ClientOptions

__all__ = ["DevServer"]

_TTL = 3  # a test waits a third of this for a forced release, and all of it for the effect of an outage


def _free_addresses() -> list[str]:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in (first, second)]


async def _stop_flags(name: str, engine: Engine) -> list[Flag]:
    holds = [hold for lease in engine.leases for hold in lease.holds]
    return [hold.period.stopped for hold in holds if (hold.name, hold.request["tier"]) == (name, "strict")]


class DevServer:
    """Runs `mortise dev` with one node, free ports and temporary data, until close or the end of the process.

    binary defaults to the variable MORTISE_BIN, or else to mortise in the PATH.
    """

    endpoint: str
    """The URL for a client that the application creates, for example through MORTISE_HTTP_ENDPOINTS."""

    def __init__(self, binary: str | os.PathLike[str] | None = None) -> None:
        binary = binary or os.environ.get("MORTISE_BIN") or "mortise"
        grpc, self._address = _free_addresses()
        self.endpoint = f"http://{self._address}"
        self._clients: list[Client] = []
        self._owner = os.getpid()
        command = [os.fspath(binary), "dev", "--nodes", "1", "--grpc", grpc, "--http", self._address]
        env = {key: value for key, value in os.environ.items() if not key.startswith("MORTISE_")}
        try:
            self._process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
        except OSError as e:
            raise MortiseError(f"cannot run {binary}; add mortise to the PATH, or set MORTISE_BIN: {e}") from e
        atexit.register(self.close)
        if not any(line.startswith(b"mortise is ready") for line in self._process.stdout or ()):
            self.close()
            raise MortiseError(f"mortise dev exited with status {self._process.returncode}; see its stderr")

    def client(self, **options: Unpack[ClientOptions]) -> Client:
        """Return a new client, which is closed with the server. Its ttl defaults to 3."""
        options.setdefault("ttl", _TTL)
        self._clients.append(client := Client([self.endpoint], **options))
        return client

    def async_client(self, **options: Unpack[ClientOptions]) -> AsyncClient:
        """Like client, but the caller must close the result."""
        options.setdefault("ttl", _TTL)
        return AsyncClient([self.endpoint], **options)

    def force_release(self, name: str) -> None:
        """Take a strict lock from its holders, which learn of that at their next renewal.

        It returns once the grants of the clients from the method client are lost.
        """
        drivers = [client._driver for client in self._clients]
        stops = [(d, flag) for d in drivers for flag in d.run(partial(_stop_flags, name), cancellable=False)]
        with closing(http.client.HTTPConnection(self._address, timeout=30)) as connection:
            body = json.dumps({"name": name, "reason": "test"})
            connection.request("POST", "/v1/LockService/ForceRelease", body, {"Content-Type": "application/json"})
            result = json.load(connection.getresponse())
        if not result.get("holds_released"):
            raise MortiseError(f"no hold of {name!r} was released: {result}")
        for driver, flag in stops:
            driver.run(partial(Engine.wait, flag=flag), cancellable=False)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Pause the server during the block. Within a TTL, each grant is lost or, with max_suspend, suspended."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        """Close the clients, stop the server and delete its data."""
        if os.getpid() != self._owner:
            return
        atexit.unregister(self.close)
        with self._process:
            self._process.send_signal(signal.SIGCONT)
            try:
                while self._clients:
                    self._clients.pop().close()
            finally:
                self._process.terminate()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
