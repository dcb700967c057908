"""The handles of reservations, and the acquires that reserve and claim."""

from __future__ import annotations

import base64
import hashlib
import math
import secrets
from collections.abc import Callable
from contextlib import suppress

from . import _clock, _options
from ._core.engine import Engine, Operation
from ._core.hold import Hold
from ._errors import InvalidError
from ._options import LockOptions


class ReservationOptions(LockOptions):
    reservation_key: int
    claim: int | None


def format_handle(name: str, token: int, key: int) -> str:
    text = f"mr1.{base64.urlsafe_b64encode(name.encode()).decode().rstrip('=')}.{token}.{key}"
    return f"{text}.{hashlib.sha256(text.encode()).hexdigest()[:8]}"


def checked_duration(duration: float) -> float:
    return _options.seconds(0.001, _options.MAX_MIN_HOLD)("duration", duration)


def reserving(duration: float, timeout: float | None) -> ReservationOptions:
    """Return the options of a reserve."""
    options = _options.lock_options({"min_hold": checked_duration(duration), "timeout": timeout})
    return {**options, "claim": None, "reservation_key": 1 + secrets.randbelow(2**53 - 1)}


def deadline(timeout: float | None, request_timeout: float) -> float:
    """Return the time at which a reserve that starts now must return."""
    return math.inf if timeout is None else _clock.now() + (timeout or request_timeout)


def undo(engine: Engine, hold: Hold, wrap: Callable[[Hold], object]) -> None:
    """Start to end a reservation whose handle the application will not get. It runs in the engine.

    The hold that made the reservation may have been released, after which only a claim can end it.
    """
    options: ReservationOptions = {
        "claim": hold.token,
        "reservation_key": hold.request["reservation_key"],
        "timeout": hold.options["min_hold"],
    }

    async def end(engine: Engine) -> None:
        claim = await engine.acquire(hold.name, options, wrap)
        try:
            await engine.change_reservation(claim.hold, 0)
        finally:
            engine.release(claim.hold)

    engine.release(hold)
    engine.start(Operation(end, lambda _: None, cancellable=True))


def claiming(handle: str, options: LockOptions) -> tuple[str, ReservationOptions]:
    """Return the name and options of a claim. The service checks their limits."""
    handle = _options.text("handle", handle).strip()
    with suppress(ValueError):
        _, encoded, token, key, _ = handle.split(".")
        name = base64.urlsafe_b64decode(encoded + "==").decode()
        if int(token) > 0 and format_handle(name, int(token), int(key)) == handle:  # 0 would be an ordinary acquire
            return name, {**options, "claim": int(token), "reservation_key": int(key)}
    raise InvalidError("malformed or truncated reservation handle")
