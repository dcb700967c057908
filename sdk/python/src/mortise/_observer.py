"""Runs a hook on a thread of its own, so that it can neither block nor fail the engine."""

import asyncio
import concurrent.futures
import contextvars
import logging
import queue
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from . import _network
from ._core.scheduler import Log
from ._hook import NO_TRACE, AcquireInfo, Hook, Trace
from ._mailbox import Mailbox

MAX_BACKLOG = 10_000  # events
_MAX_FLUSH = 1  # seconds


class Observer:
    """The hook of one client in one process."""

    def __init__(self, hook: Hook) -> None:
        self._hook = hook
        self._mailbox = Mailbox(self._serve)
        self._skipped = False

    def bind(self) -> Hook:
        """Return a hook for the engine, which only queues its events. They run in the caller's current context."""
        return partial(self._start, contextvars.copy_context())

    def _start(self, context: contextvars.Context, info: AcquireInfo) -> Trace | None:
        if self._mailbox.queue.qsize() < MAX_BACKLOG:
            return _QueuedTrace(partial(self._post, context), partial(self._hook, info))
        if not self._skipped:  # whole acquires are skipped, so that each observed grant also has its end
            self._skipped = True
            message = "the hook fell %d events behind, so some acquires were not observed"
            self._post(context, partial(_network.logger.warning, message, MAX_BACKLOG))
        return None

    def _post(self, context: contextvars.Context, event: Callable[[], object]) -> None:
        self._mailbox.queue.put(partial(context.run, event))
        self._mailbox.start()

    def _serve(self) -> None:
        with suppress(queue.Empty):
            while True:
                event = self._mailbox.queue.get(timeout=1)
                try:
                    event()
                except BaseException as e:
                    _network.log(Log(logging.ERROR, "the hook failed", (), e))

    def flush(self) -> None:
        """Wait briefly until the pending events have been delivered."""
        flushed: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._post(contextvars.Context(), partial(flushed.put, None))
        with suppress(queue.Empty):
            flushed.get(timeout=_MAX_FLUSH)

    async def async_flush(self) -> None:
        flushed: concurrent.futures.Future[None] = concurrent.futures.Future()
        flushed.set_running_or_notify_cancel()  # the timeout must not cancel it, or set_result would raise
        self._post(contextvars.Context(), partial(flushed.set_result, None))
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.wrap_future(flushed), _MAX_FLUSH)


class _QueuedTrace(Trace):
    def __init__(self, post: Callable[[Callable[[], object]], None], start: Callable[[], Trace | None]) -> None:
        self._post, self._trace = post, NO_TRACE
        post(partial(self._start, start))

    def _start(self, start: Callable[[], Trace | None]) -> None:
        self._trace = start() or NO_TRACE

    def queued(self, holder: str) -> None:
        self._post(lambda: self._trace.queued(holder))

    def acquired(self, token: int, waited: float, error: Exception | None) -> None:
        self._post(lambda: self._trace.acquired(token, waited, error))

    def suspect(self) -> None:
        self._post(lambda: self._trace.suspect())

    def suspended(self) -> None:
        self._post(lambda: self._trace.suspended())

    def resumed(self, suspended: float) -> None:
        self._post(lambda: self._trace.resumed(suspended))

    def ended(self, held: float, reason: str) -> None:
        self._post(lambda: self._trace.ended(held, reason))
