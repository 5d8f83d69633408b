"""Ends a sleep slightly late if the program has aligned it to the clock, as a real one would end.

A loop around `sleep(-time.time() % 60)` relies on that: if it woke exactly at the full minute, it
would sleep for no time, and repeat at that instant for ever. All other sleeps stay exact. A
duration of 55.0 does not show where it came from, so the source of the program decides.
"""

import ast
import inspect
import sys
import textwrap
from collections.abc import Iterable
from functools import lru_cache
from itertools import chain
from types import CodeType, FrameType

from meshd.base.program_styles import is_users_code

LATENESS_S = 1e-4
"""Time by which an aligned sleep ends late. It far exceeds the resolution of `time.time`."""

_CLOCKS = {"time", "time_ns", "monotonic", "monotonic_ns", "current_time", "now", "utcnow"}
"""The names of the functions that read a clock."""

_ROUNDINGS = {"ceil", "divmod", "fmod", "replace"}
"""The names of the functions with which a program finds the next multiple of a period."""


def lateness_of(seconds: float, readers: Iterable[CodeType]) -> float:
    """Return the time to add to a sleep that the calling program begins.

    Args:
        seconds: The duration that the program has asked for.
        readers: The user's functions that have read a clock at this instant.
    """
    frame = calling_frame()
    if frame is None or not 0 <= seconds < sys.maxsize:
        return 0.0
    sleeper = frame.f_code
    if seconds and (isinstance(seconds, int) or seconds in sleeper.co_consts):
        return 0.0
    functions = list(readers)
    is_odd = abs(seconds - round(seconds, 3)) > 1e-9
    if any(map(_rounds_clock, [sleeper, *functions])):
        return 0.0 if seconds and not is_odd and _is_setting(seconds, frame) else LATENESS_S
    # Without a sign in the source, an odd duration or a computed zero still betrays such a loop.
    literals = [each for each in sleeper.co_consts if isinstance(each, float)]
    is_computed_zero = seconds == 0 and isinstance(seconds, float) and 0.0 not in literals
    return LATENESS_S if functions and (is_odd or is_computed_zero) else 0.0


def calling_frame() -> FrameType | None:
    """Return the innermost frame of the user's on the calling thread's stack."""
    frame: FrameType | None = sys._getframe(1)
    while frame:
        if is_users_code(str(frame.f_globals.get("__name__")), frame.f_code.co_filename):
            return frame
        frame = frame.f_back
    return None


def _is_setting(seconds: float, frame: FrameType) -> bool:
    """Return whether a duration is a global, an argument, or an attribute of either."""
    code = frame.f_code
    given = (*code.co_varnames[: code.co_argcount + code.co_kwonlyargcount], *code.co_freevars)
    values = [*map(frame.f_globals.get, code.co_names), *map(frame.f_locals.get, given)]
    attributes = (
        inspect.getattr_static(each, name, None)
        for each in values
        if each is not None
        for name in code.co_names
    )
    return any(each is seconds for each in chain(values, attributes))


@lru_cache(maxsize=1024)
def _rounds_clock(function: CodeType) -> bool:
    """Return whether a function takes the remainder of a clock's reading, or rounds one."""
    try:
        nodes = list(ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function)))))
    except OSError, SyntaxError:  # It has no file, or is a lambda in a longer statement.
        return False
    readings: set[str] = set()
    for node in nodes:
        if isinstance(node, ast.Assign) and _has_reading(node.value, readings):
            readings.update(each.id for each in node.targets if isinstance(each, ast.Name))
    return any(_has_reading(each, readings) for each in map(_rounded_part, nodes) if each)


def _rounded_part(node: ast.AST) -> ast.AST | None:
    """Return the expression that a node rounds or divides with a remainder, if it does either."""
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mod | ast.FloorDiv):
        return node.left
    return node if _called_name(node) in _ROUNDINGS else None


def _has_reading(expression: ast.AST, readings: set[str]) -> bool:
    """Return whether an expression reads a clock, or uses one of the variables in `readings`."""
    return any(
        _called_name(node) in _CLOCKS or (isinstance(node, ast.Name) and node.id in readings)
        for node in ast.walk(expression)
    )


def _called_name(node: ast.AST) -> str:
    match node:
        case ast.Call(func=ast.Attribute(attr=name) | ast.Name(id=name)):
            return name
    return ""
