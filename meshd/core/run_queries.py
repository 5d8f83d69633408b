"""The events and the effect with which a node asks holders about their runs, and answers."""

from dataclasses import dataclass

from protocols.runs import AskRuns
from protocols.types import NodeId


@dataclass(frozen=True, slots=True)
class RunsWanted:
    """A request to ask a node about its runs of a job."""

    node: NodeId
    question: AskRuns


@dataclass(frozen=True, slots=True)
class ReadTails:
    """A request for the ends of some programs' streams, which is answered with `TailsRead`."""

    asker: NodeId
    question: AskRuns
    runs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TailsRead:
    """The answer to `ReadTails`, with one text for each of its runs."""

    request: ReadTails
    tails: tuple[str, ...]
