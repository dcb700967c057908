"""The handles of reservations, and the acquires that reserve and claim."""

from __future__ import annotations

import base64
import hashlib
import secrets
from contextlib import suppress

from . import _options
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


def claiming(handle: str, options: LockOptions) -> tuple[str, ReservationOptions]:
    """Return the name and options of a claim. The service checks their limits."""
    handle = _options.text("handle", handle).strip()
    with suppress(ValueError):
        _, encoded, token, key, _ = handle.split(".")
        name = base64.urlsafe_b64decode(encoded + "==").decode()
        if int(token) > 0 and format_handle(name, int(token), int(key)) == handle:  # 0 would be an ordinary acquire
            return name, {**options, "claim": int(token), "reservation_key": int(key)}
    raise InvalidError("malformed or truncated reservation handle")
