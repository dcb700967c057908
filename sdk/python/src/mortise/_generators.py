"""Keeps `async with` blocks out of the async generators that a loss could not stop.

A loss cancels the task that has entered the block. If the block yields, that task goes on with other code, and any task
may run the block's next step, as with asyncio.wait_for. PEP 789 describes the same problem for asyncio.timeout.
"""

import inspect
import os
import sys
from types import FrameType

from ._errors import InvalidError


def _enters_context(frame: FrameType | None) -> bool:
    return frame is not None and frame.f_code.co_name in ("__aenter__", "enter_async_context")


def _in_fixture_setup() -> bool:
    """pytest sets this variable, whichever plugin runs the fixture. A child process only inherits it."""
    return "pytest" in sys.modules and os.environ.get("PYTEST_CURRENT_TEST", "").endswith("(setup)")


def reject_block_in_generator() -> None:
    """Raise if the calling __aenter__ starts a block in an async generator.

    The generator of a context manager passes the block on to its own caller, to which the rule then applies.
    """
    frame: FrameType | None = sys._getframe(1)
    while frame:
        is_generator = frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR
        if _enters_context(frame) or (is_generator and _enters_context(frame.f_back)):
            frame = frame.f_back
        elif is_generator and not _in_fixture_setup():
            raise InvalidError(
                f"the async generator {frame.f_code.co_qualname} must not hold a lock with `async with`, because a "
                "loss could not stop it; move the block into a coroutine, or use `grant = await client.lock(...)` "
                "and call grant.check() after each yield"
            )
        else:
            return
