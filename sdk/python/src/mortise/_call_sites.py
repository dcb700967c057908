"""Recognizes the calls of lock whose result cannot work where it is used, before they acquire anything.

A blocking lock has waited for its grant by the time that Python applies it as a decorator or awaits it, so only the
caller's bytecode shows such a mistake in time. Instructions that this module does not know cause no error.
"""

import dis
import itertools
import sys
from collections.abc import Iterator
from types import CodeType
from typing import NamedTuple

from ._errors import InvalidTypeError

NOT_AWAITABLE = "a Client blocks the event loop; use AsyncClient with `async with` and `await`"
_NOT_A_DECORATOR = "a lock is not a decorator; put the function's body into `{} client.lock(name):`"
_MAX_CACHED = 4096


class _Uses(NamedTuple):
    """The offsets of the calls in one function, by what happens to their results."""

    code: CodeType  # keeps its id in use
    decorating: set[int]
    awaited: set[int]


_cache: dict[int, _Uses] = {}  # by id, because the hash of a code object covers all its contents


def _end(instruction: dis.Instruction) -> tuple[int | None, int] | None:
    at = instruction.positions
    return (at.end_lineno, at.end_col_offset) if at and at.end_col_offset else None


def _applications(instructions: list[dis.Instruction]) -> Iterator[dis.Instruction]:
    """Yield the instructions that apply decorators. Each has the source position of its decorator."""
    defined = False
    for instruction in instructions:
        if defined and instruction.opname == "CALL" and instruction.arg == 0:
            yield instruction
        elif instruction.opname not in ("PRECALL", "SET_FUNCTION_ATTRIBUTE"):
            defined = instruction.opname == "MAKE_FUNCTION"


def _find_uses(code: CodeType) -> _Uses:
    instructions = list(dis.get_instructions(code))
    applied_at = {end: i.offset for i in _applications(instructions) if (end := _end(i))}
    uses = _Uses(code, set(), set())
    for call, following in itertools.pairwise(instructions):
        offsets = range(call.offset, following.offset)  # a frame can point into the instruction's inline cache
        if following.opname in ("GET_AWAITABLE", "BEFORE_ASYNC_WITH"):
            uses.awaited.update(offsets)
        elif (end := _end(call)) and call.offset < applied_at.get(end, 0):
            uses.decorating.update(offsets)
    return uses


def check_use(*, blocking: bool) -> None:
    """Raise if the result of the calling method is about to be used in a way that it does not support."""
    frame = sys._getframe(1).f_back
    if frame is None:
        return
    uses = _cache.get(id(frame.f_code))
    if uses is None:
        if len(_cache) >= _MAX_CACHED:
            _cache.clear()
        uses = _cache[id(frame.f_code)] = _find_uses(frame.f_code)
    if frame.f_lasti in uses.decorating:
        raise InvalidTypeError(_NOT_A_DECORATOR.format("with" if blocking else "async with"))
    if blocking and frame.f_lasti in uses.awaited:
        raise InvalidTypeError(NOT_AWAITABLE)
