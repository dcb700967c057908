"""Recognizes the calls of lock and reserve whose result cannot work where it is used, before they acquire anything.

A blocking lock has waited for its grant by the time that Python applies it as a decorator or awaits it, so only the
caller's bytecode shows such a mistake in time. Instructions that this module does not know cause no error.
"""

import dis
import sys
from collections.abc import Iterator
from types import CodeType
from typing import NamedTuple

from ._errors import InvalidTypeError

NOT_AWAITABLE = "a Client blocks the event loop; use AsyncClient with `async with` and `await`"
_NOT_A_DECORATOR = "a lock is not a decorator; put the function's body into `{} client.lock(name):`"
_NOT_A_CONTEXT = (
    "reserve returns a handle, not a context manager; "
    "write `handle = client.reserve(...)`, and then `with client.claim(handle):` where the work runs"
)
_MAX_CACHED = 4096


class _Uses(NamedTuple):
    """The offsets of the calls in one function, by what happens to their results."""

    code: CodeType  # keeps its id in use
    decorating: set[int]
    awaited: set[int]
    entered: set[int]  # also has the offsets at which the results are awaited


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
        elif instruction.opname != "SET_FUNCTION_ATTRIBUTE":
            defined = instruction.opname == "MAKE_FUNCTION"


def _start(instruction: dis.Instruction) -> tuple[int | None, int] | None:
    at = instruction.positions
    return (at.lineno, at.col_offset) if at and at.col_offset is not None else None


def _entered(instructions: list[dis.Instruction]) -> Iterator[int]:
    """Yield the offsets of the expressions whose values a with statement or an ExitStack enters."""
    stacks: set[tuple[int | None, int] | None] = set()  # the starts of the pending calls of enter_context
    branches: dict[int, list[int]] = {}  # the offsets of the other values of a conditional expression, by its end
    others: list[int] = []  # those of the current expression
    begin, previous, awaits = 0, "", False
    for i in instructions:
        others += branches.pop(i.offset, ())
        if i.argval in ("enter_context", "enter_async_context") and _start(i):
            stacks.add(_start(i))
        calls_stack = i.opname == "CALL" and _start(i) in stacks
        if calls_stack:
            stacks.remove(_start(i))  # a chained call has the same start
        if calls_stack or i.opname == "LOAD_SPECIAL":
            yield from (*range(begin, i.offset), *others)
        if i.opname == "JUMP_FORWARD":
            branches.setdefault(i.argval, []).extend(range(begin, i.offset))
        awaits = i.opname == "GET_AWAITABLE" or (awaits and previous != "END_SEND")
        assigns = previous == "COPY" and i.opname.startswith("STORE_")
        if not (awaits or assigns or i.opname == "COPY"):
            begin, others = i.offset, []
        previous = i.opname


def _find_uses(code: CodeType) -> _Uses:
    instructions = list(dis.get_instructions(code))
    applied_at = {end: i.offset for i in _applications(instructions) if (end := _end(i))}
    uses = _Uses(code, set(), set(), set(_entered(instructions)))
    for call, following, third in zip(instructions, instructions[1:], instructions[2:], strict=False):
        offsets = range(call.offset, following.offset)  # a frame can point into the instruction's inline cache
        if following.opname == "GET_AWAITABLE" or (third.opname, third.argrepr) == ("LOAD_SPECIAL", "__aexit__"):
            uses.awaited.update(offsets)
        elif (end := _end(call)) and call.offset < applied_at.get(end, 0):
            uses.decorating.update(offsets)
    return uses


def check_use(*, blocking: bool, reserves: bool = False) -> bool:
    """Return whether the result of the calling method is about to be entered. Raise if it does not support its use."""
    frame = sys._getframe(1).f_back
    if frame is None:
        return False
    uses = _cache.get(id(frame.f_code))
    if uses is None:
        if len(_cache) >= _MAX_CACHED:
            _cache.clear()
        uses = _cache[id(frame.f_code)] = _find_uses(frame.f_code)
    if frame.f_lasti in uses.decorating:
        raise InvalidTypeError(_NOT_A_DECORATOR.format("with" if blocking else "async with"))
    if reserves and frame.f_lasti in uses.entered:
        raise InvalidTypeError(_NOT_A_CONTEXT)
    if blocking and frame.f_lasti in uses.awaited:
        raise InvalidTypeError(NOT_AWAITABLE)
    return frame.f_lasti in uses.entered
