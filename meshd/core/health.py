"""The events by which a node learns of problems that it should report to the ground."""

from dataclasses import dataclass

from meshd.core.effects import Note


@dataclass(frozen=True, slots=True)
class ProblemsFound:
    """The lasting problems that one observer sees now, which replace those that it saw before."""

    source: str
    """The name of the observer, such as "watch" for the watched folders."""
    problems: tuple[tuple[str, str], ...]
    """The code and the description of each problem. Surrogates cannot be recorded."""


@dataclass(frozen=True, slots=True)
class ProblemOccurred:
    """A one-off event, such as the loss of a file, which the node counts and reports."""

    code: str
    detail: str


@dataclass(frozen=True, slots=True)
class ProblemNoted:
    """A signal that one of the node's machines has logged a note that may show a problem."""

    note: Note
