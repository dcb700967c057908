"""The clock of all leases."""

import sys
import time

MAX_SLEEP = 0.1
"""Timers stop during suspend, so a driver reads the clock at least this often."""

CLEANUP_WAIT = 1
"""How long a cancelled block, an ending event loop or an exiting process waits for its releases and cancels."""


def now() -> float:
    """Return seconds on a monotonic clock that includes suspend on Linux, macOS and Windows (H1)."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)  # unlike time.monotonic(), it advances during sleep
    return time.monotonic()
