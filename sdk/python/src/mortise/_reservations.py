"""The handles of reservations, and the acquires that reserve and claim."""

import base64
import hashlib
import secrets
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from . import _options
from ._core.engine import Engine
from ._core.hold import Hold
from ._errors import InvalidError, LostError, ReservationEndedError
from ._hook import Hook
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


def undo(engine: Engine, hold: Hold, wrap: Callable[[Hold], object]) -> None:
    """Start to end a reservation whose handle the application will not get. It runs in the engine.

    The hold that made the reservation may have been released, after which only a claim can end it.
    """
    options: ReservationOptions = {"claim": hold.token, "reservation_key": hold.request["reservation_key"]}
    until = engine.scheduler.now + (hold.options["min_hold"] or 0)
    engine.release(hold)
    engine.undo(partial(end, hold.name, options, wrap, engine=engine), until)


async def end(
    name: str,
    options: ReservationOptions,
    wrap: Callable[[Hold], object],
    until: float,
    engine: Engine,
    owner: object = None,
    hook: Hook | None = None,
) -> bool:
    """Claim a reservation, end it and release the claim. Return whether the reservation was still running."""
    try:
        claim = await engine.acquire(name, options, wrap, owner, until, hook)
    except ReservationEndedError:
        return False
    try:
        await engine.change_reservation(claim.hold, 0, engine.transport.soon(until))
    finally:
        engine.release(claim.hold)
    with suppress(LostError):  # the wait only keeps the caller's next acquire from finding the claim
        await engine.released(claim.hold, until=until)
    return True


def claiming(handle: str, options: LockOptions) -> tuple[str, ReservationOptions]:
    """Return the name and options of a claim. The service checks their limits."""
    handle = _options.text("handle", handle).strip()
    with suppress(ValueError):
        _, encoded, token, key, _ = handle.split(".")
        name = base64.urlsafe_b64decode(encoded + "==").decode()
        if int(token) > 0 and format_handle(name, int(token), int(key)) == handle:  # 0 would be an ordinary acquire
            return name, {**options, "claim": int(token), "reservation_key": int(key)}
    raise InvalidError("malformed or truncated reservation handle")
