"""Describes the uses of features and their floors, and holds what they have cost."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

Action = str | Callable[[int], object]
"""Work of a given size: a function of the size, or a shell command that finds it in `$N`.

The command also gets a name that is new at each run, in `$FRESH`.
"""


class Floor(NamedTuple):
    """A part of a feature's work, done by a plain tool. It can be repeated."""

    name: str
    action: Action | float
    """The work, or its CPU time in seconds if it had to be measured earlier."""


class Use(NamedTuple):
    """One use of a feature."""

    feature: str
    through: str
    """The interface: "command", "client" or "HTTP", or empty for work that nobody requests."""
    action: Action
    floors: Sequence[Floor] = ()
    """The parts whose costs add up to the floor. There are none if no plain tool does the work."""


class Result(NamedTuple):
    """The CPU times of a use and of its floor, at each size."""

    feature: str
    through: str
    floor: str
    sizes: list[int]
    costs_s: list[float]
    floors_s: list[float]

    @property
    def ratios(self) -> list[float]:
        return [cost / floor for cost, floor in zip(self.costs_s, self.floors_s, strict=True)]


def command(feature: str, action: Action, *floors: Floor) -> Use:
    """Return a use through the command line, whose floor includes the start of Python."""
    return Use(feature, "command", action, (PYTHON, *floors))


def client(feature: str, action: Action, *floors: Floor) -> Use:
    """Return a use through the Python client."""
    return Use(feature, "client", action, floors)


def http(feature: str, action: Action, *floors: Floor) -> Use:
    """Return a use through the control API, with a plain HTTP client."""
    return Use(feature, "HTTP", action, floors)


PYTHON = Floor("Python", "python -c 'import argparse, http.client, json'")
"""The start of the smallest command in Python that could talk to a daemon."""

XARGS = Floor("xargs", "seq $N | xargs -n 1 true")
"""One process for each unit of work."""

COPY = Floor("cp -r", "cp -r files$N $FRESH")
"""A copy of the folder that `small_files` makes."""

TAR = Floor("tar", "mkdir $FRESH; tar c files$N | tar x -C $FRESH")
"""That folder, packed and unpacked."""
