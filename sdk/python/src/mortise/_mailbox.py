"""A queue that takes no lock in Python code; _thread_driver explains why."""

import _thread
import queue
from collections.abc import Callable
from contextlib import suppress


class Mailbox:
    """A queue of functions, with a thread that exists only while serve runs."""

    def __init__(self, serve: Callable[[], None]) -> None:
        self.queue: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()
        self.serving = _thread.allocate_lock()
        self._serve = serve

    def start(self) -> bool:
        """Start the thread if necessary, and return whether it exists."""
        if not self.serving.locked():
            try:
                _thread.start_new_thread(self.run, ())  # Thread.start would take locks in Python code
            except RuntimeError:
                return False
        return True

    def run(self) -> None:
        while self.serving.acquire(blocking=False):
            try:
                self._serve()
            finally:
                self.serving.release()
            if self.queue.empty():
                return

    def drain(self) -> None:
        """Call the queued functions on the current thread."""
        with suppress(queue.Empty):
            for _ in range(self.queue.qsize()):
                self.queue.get_nowait()()
