"""`CallScript`, which records the calls on a `Simulation` as an experiment that repeats them."""

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from datetime import datetime, timedelta
from keyword import iskeyword
from pathlib import PurePath
from typing import Any, NamedTuple

import msgspec
import numpy as np

from sim.drivers.scripts.scenario_runner import calling_line
from sim.scenario.actions import ACTIONS
from sim.scenario.script_actions import SKY_VERSIONS_FLAG
from sim.scenario.times import from_numpy

CALLS_MAX = 100_000
"""Maximum number of calls that are recorded. A longer run goes on, but cannot be repeated."""

_OPENING = '''\
"""The calls that were made on a `Simulation`, in their order."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta

from sim.scenario import actions
'''
"""The docstring and the imports of the script."""

_RANDOM_FAULTS = "await mesh.random_faults"
"""The call whose defaults have changed between releases."""

_SWITCHES = ("long_faults", "sick_disks")
"""The keywords with which that call is always recorded. Records older than one mean False."""


class _Call(NamedTuple):
    """A recorded call, with the file name and line at which the user made it."""

    statement: str
    was_refused: bool
    where: str


class CallScript:
    """The source of an experiment, to which each call that changes a mesh adds a statement.

    Args:
        has_sky_versions: Whether the run was prepared for `publish-sky`.
    """

    def __init__(self, *, has_sky_versions: bool) -> None:
        self._has_sky_versions = has_sky_versions
        self._calls: list[_Call] = []
        self.trouble = ""
        """The reason why the script cannot repeat the run, or "" if it can."""

    def add(
        self, call: str, arguments: Sequence[Any], keys: Mapping[str, Any], *, was_refused: bool
    ) -> None:
        """Record a call such as `await mesh.kill`. One that was refused may have advanced time."""
        if len(self._calls) >= CALLS_MAX:
            self.trouble = f"it has more than {CALLS_MAX:,} calls"
        if self.trouble:
            return
        if call == _RANDOM_FAULTS:
            keys = {**keys, **{key: True for key in _SWITCHES if keys.get(key) is None}}
        try:
            statement = f"{call}({_arguments(arguments, keys)})"
        except TypeError as error:
            self.trouble = "" if was_refused else f"`{call}` was given {error}"
            return
        self._calls.append(_Call(statement, was_refused, calling_line()))

    def replay(self, mesh: object) -> None:
        """Make the calls on a `BlockingMesh`, whose warnings then name the original lines."""
        names = {"mesh": mesh}
        exec(_OPENING, names)
        for statement, was_refused, where in self._calls:
            file, _, line = where.rpartition(":")
            source = statement.removeprefix("await ")
            if statement.startswith(_RANDOM_FAULTS) and not was_refused:
                absent = (f", {key}=False" for key in _SWITCHES if f"{key}=" not in statement)
                source = source.removesuffix(")") + "".join(absent) + ")"
            code = compile(source, file, "exec")
            with suppress(Exception) if was_refused else nullcontext():  # It is refused again.
                exec(code.replace(co_firstlineno=int(line) if line.isdigit() else 1), names)

    @property
    def source(self) -> str:
        """The script. If it cannot repeat the run, it fails at once and gives the reason."""
        refusal = f"this run cannot be repeated: {self.trouble}"
        guard = "with suppress(Exception):\n        "
        statements = [guard * call.was_refused + call.statement for call in self._calls]
        lines = [f"raise RuntimeError({refusal!r})"] if self.trouble else statements
        body = "\n    ".join(lines) or "pass"
        # The calls alone would mislead if the run had refused a version, or had published none.
        is_needed = self._has_sky_versions or re.search("publish.?sky", body, re.IGNORECASE)
        flag = f"\n{SKY_VERSIONS_FLAG} = {self._has_sky_versions}\n" if is_needed else ""
        return f"{_OPENING}{flag}\n\nasync def experiment(mesh):\n    {body}\n"


def _arguments(arguments: Iterable[Any], keys: Mapping[str, Any]) -> str:
    texts = [_literal(each) for each in arguments]
    for key, value in keys.items():
        is_name = key.isidentifier() and not iskeyword(key)
        texts.append(f"{key}={_literal(value)}" if is_name else f"**{_literal({key: value})}")
    return ", ".join(texts)


def _literal(value: Any) -> str:
    """Return a Python expression that means the same to a mesh as the value.

    Raises:
        TypeError: If there is none.
    """
    match value:
        case np.generic() | np.ndarray() if value.dtype != np.longdouble:
            return _literal(from_numpy(value))
        case None | bool():
            return repr(value)
        case int():
            return repr(int(value))
        case float():
            return repr(float(value)) if math.isfinite(value) else f'float("{value}")'
        case str() | PurePath():
            return repr(str(value))
        case timedelta():
            return f"timedelta(microseconds={value // timedelta(microseconds=1)})"
        case datetime() if value.utcoffset() is not None:
            parts = (*value.utctimetuple()[:6], value.microsecond)
            return f"datetime({_arguments(parts, {})}, tzinfo=UTC)"
        case datetime():
            return f"datetime({_arguments((*value.timetuple()[:6], value.microsecond), {})})"
        case Mapping():
            return f"{{{', '.join(f'{_literal(k)}: {_literal(v)}' for k, v in value.items())}}}"
        case msgspec.Struct() if type(value) in ACTIONS.values():
            fields = msgspec.structs.asdict(value).items()
            given = {key: each for key, each in fields if each is not msgspec.UNSET}
            return f"actions.{type(value).__name__}({_arguments((), given)})"
        case Collection():
            items = sorted(value) if isinstance(value, set | frozenset) else value
            return f"[{_arguments(items, {})}]"
    raise TypeError(f"a {type(value).__name__}, which cannot be written as a literal")
