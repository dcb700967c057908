"""The kinds of locks."""

from dataclasses import dataclass
from typing import Any, Literal

Mode = Literal["exclusive", "shared", "counted"]
Tier = Literal["strict", "fast"]


@dataclass(frozen=True)
class Reservation:
    """A running reservation, whether or not it is claimed. client has made it, and it expires in remaining seconds.

    value is the value with which it was made, or "".
    """

    handle: str
    client: str
    remaining: float
    value: str = ""


def reservation_of(response: dict[str, Any]) -> Reservation | None:
    r = response.get("reservation")
    return Reservation(r["handle"], r["client"], r["remaining_ms"] / 1000, r.get("value", "")) if r else None
