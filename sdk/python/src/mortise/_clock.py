"""The clock of all leases."""

import sys
import time


def now() -> float:
    """Return seconds on a monotonic clock that includes suspend on Linux, macOS and Windows (H1)."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)  # unlike time.monotonic(), it advances during sleep
    return time.monotonic()


def lease_end(sent: float, lease_for_ms: int) -> float:
    """Return the deadline that the response to a request sent at the given time establishes (H2)."""
    return sent + 0.97 * lease_for_ms / 1000 - 0.025
