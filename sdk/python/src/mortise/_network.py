"""What both drivers need of the engine, TLS and DNS."""

import logging
import os
import random
import socket
import ssl
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress

from . import _clock, _input
from ._connections import Connections
from ._core.engine import Engine
from ._core.scheduler import Log, Scheduler
from ._core.transport import Abort, Attempt, Transport
from ._errors import DeniedError
from ._options import Config, Endpoint

logger = logging.getLogger("mortise")

_SLICE = 0.01  # the result of an asyncio call reaches its task only after several slices
_STEPS_PER_WRITE = 128


def new_engine(config: Config) -> Engine:
    return Engine(config, config.name or f"{socket.gethostname()}/{os.getpid()}", random.SystemRandom())


def log(record: Log) -> None:
    with suppress(Exception):  # of the application's filters and handlers
        logger.log(record.level, record.message, *record.args, exc_info=record.fault)


def start_thread(target: Callable[[], object]) -> bool:
    try:
        threading.Thread(target=target, name="mortise", daemon=True).start()
    except RuntimeError:
        return False
    return True


def look_up(endpoint: Endpoint, transport: Transport, post: Callable[[Callable[[], None]], object]) -> None:
    """Resolve an endpoint on a new thread, because the application can fill an executor. That thread calls post."""

    def run() -> None:
        result: list[str] | Exception
        try:
            result = [str(info[4][0]) for info in socket.getaddrinfo(endpoint.host, None, type=socket.SOCK_STREAM)]
        except Exception as e:
            result = e
        with suppress(RuntimeError):  # the event loop has been closed
            post(lambda: transport.resolved(endpoint, result))

    if not start_thread(run):
        transport.resolved(endpoint, RuntimeError("cannot start a thread"))


class TLSFiles:
    """The TLS context of a client, which is loaded again when one of its files changes."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._cached: tuple[object, ssl.SSLContext] | None = None

    def context(self) -> ssl.SSLContext:
        c = self._config
        stats = [os.stat(path) for path in (c.ca_file, c.cert_file, c.key_file) if path]
        version, cached = [(s.st_ino, s.st_ctime_ns, s.st_size) for s in stats], self._cached
        if not cached or cached[0] != version:
            # OpenSSL reads the files again, because ssl takes a private key only as a path. It skips byte order marks.
            cadata = _input.check_pem(c.ca_file, _input.CERTIFICATE, allow_utf16=True) if c.ca_file else None
            context = ssl.create_default_context(cafile=None if cadata else c.ca_file or None, cadata=cadata)
            if c.cert_file:
                _input.check_pem(c.cert_file, _input.CERTIFICATE)
                _input.check_pem(c.key_file or c.cert_file, _input.PRIVATE_KEY)
                context.load_cert_chain(c.cert_file, c.key_file or None)
            self._cached = cached = version, context
        return cached[1]


@contextmanager
def fetching_token() -> Generator[None]:
    try:
        yield
    except Exception as e:
        raise DeniedError(f"cannot get the bearer token: {e}") from e


def run_slice(scheduler: Scheduler, connections: Connections, perform: Callable[[object], None]) -> float:
    """Run tasks and perform their effects for a limited time, and return the time at which to continue.

    The driver reads between slices, so no number of calls keeps a renewal from being sent or answered.
    """
    scheduler.now = _clock.now()  # not before any response that the tasks are about to see (H4)
    until = scheduler.now + _SLICE
    connections.sweep()  # otherwise new calls would use the window of a connection that has long been idle
    while True:
        wake = scheduler.run(_STEPS_PER_WRITE)
        while scheduler.effects:
            match effect := scheduler.effects.popleft():
                case Attempt():
                    connections.send(effect)
                case Abort(attempt):
                    connections.abort(attempt)
                case _:
                    perform(effect)
        connections.flush()
        scheduler.now = _clock.now()
        if wake > scheduler.now and scheduler.idle:
            return wake
        if scheduler.now >= until:
            return scheduler.now
