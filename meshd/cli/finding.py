"""The result of one check by `meshd doctor`."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check by `meshd doctor`."""

    what: str
    """The subject of the check, such as "disk" or "clock"."""
    state: Literal["ok", "warning", "failed"]
    found: str
    """A description of what the check observed."""
    advice: str = ""
    """Instructions for fixing the problem, or "" if there are none."""
    commands: tuple[str, ...] = ()
    """The shell commands that the advice refers to."""
