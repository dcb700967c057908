"""The kinds of locks."""

from typing import Literal

Mode = Literal["exclusive", "shared", "counted"]
Tier = Literal["strict", "fast"]
