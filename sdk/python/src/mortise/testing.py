"""A real server for the tests of an application.

Example::

    with DevServer() as server:
        grant = server.client().lock("job")
        server.force_release("job")
        assert not grant.valid

It needs Linux or macOS, and the server binary, which comes with mortise-lock[testing].
"""

import atexit
import http.client
import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Self, Unpack

from ._async_client import AsyncClient
from ._client import Client
from ._core.engine import Engine
from ._core.scheduler import Flag
from ._errors import MortiseError
from ._options import ClientOptions
from ._server_binary import find_binary

__all__ = ["DevServer"]

_TTL = 3  # a test waits a third of this for a forced release, and all of it for the effect of an outage
_READY = re.compile(r"mortise is ready: .*HTTP http://(\S+), PID (\d+)")


async def _stop_flags(name: str, engine: Engine) -> list[Flag]:
    holds = [hold for lease in engine.leases for hold in lease.holds]
    return [hold.period.stopped for hold in holds if (hold.name, hold.request["tier"]) == (name, "strict")]


class DevServer:
    """Runs `mortise dev` with one node, free ports and temporary data, until close or the end of the process.

    The server also ends if this process is killed. A forked child can use the server, but does not stop it.
    binary defaults to the variable MORTISE_BIN, or else to the server of mortise-lock[testing], or else to mortise in
    the PATH. The constructor raises MortiseError if there is none, or if that package has another version than the SDK.
    """

    endpoint: str
    """The URL for a client that the application creates, for example through MORTISE_HTTP_ENDPOINTS."""

    def __init__(self, binary: str | os.PathLike[str] | None = None) -> None:
        binary = binary or find_binary()
        self._clients: list[Client] = []
        self._owner = os.getpid()
        self._closed = False
        command = [os.fspath(binary), "dev", "--for-tests"]
        env = {key: value for key, value in os.environ.items() if not key.startswith("MORTISE_")}
        try:
            self._process = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        except OSError as e:
            raise MortiseError(f"cannot run {binary}; set MORTISE_BIN to a working mortise binary: {e}") from e
        for line in self._process.stdout or ():
            if ready := _READY.match(line):
                break
        else:
            self._process.communicate()
            raise MortiseError(f"mortise dev exited with status {self._process.returncode}; see its stderr")
        self._address, self._node_pid = ready[1], int(ready[2])
        self.endpoint = f"http://{self._address}"
        atexit.register(self.close)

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
        """Take a strict lock from its holders, which learn of that at their next renewal, and end its minimum hold.

        It returns once the grants of the clients from the method client are lost.
        """
        drivers = [client._driver for client in self._clients]
        stops = [(d, flag) for d in drivers for flag in d.run(partial(_stop_flags, name), cancellable=False)]
        with closing(http.client.HTTPConnection(self._address, timeout=30)) as connection:
            body = json.dumps({"name": name, "reason": "test"})
            connection.request("POST", "/v1/LockService/ForceRelease", body, {"Content-Type": "application/json"})
            result = json.load(connection.getresponse())
        if not (result.get("holds_released") or result.get("min_hold_ended")):
            raise MortiseError(f"no hold of {name!r} was released: {result}")
        for driver, flag in stops:
            driver.run(partial(Engine.wait, flag=flag), cancellable=False)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Pause the server during the block. Within a TTL, each grant is lost or, with max_suspend, suspended."""
        self._signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> None:
        if not self._closed:  # otherwise the PID may belong to another process
            with suppress(ProcessLookupError):
                os.kill(self._node_pid, number)

    def close(self) -> None:
        """Close the clients, stop the server and delete its data."""
        if os.getpid() != self._owner:
            return
        atexit.unregister(self.close)
        with self._process:
            self._signal(signal.SIGCONT)
            try:
                while self._clients:
                    self._clients.pop().close()
            finally:
                self._closed = True
                self._process.terminate()  # a forked child may keep its input open

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
