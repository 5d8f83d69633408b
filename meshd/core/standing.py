"""The events by which a user controls the standing jobs of which this node is the origin."""

from dataclasses import dataclass

from protocols.types import NodeId


@dataclass(frozen=True, slots=True)
class StandingJobWanted:
    """A request to run a program on each file that some nodes publish under a matching name."""

    name: str
    spec: bytes
    """A `protocols.jobspec.JobSpec` of one shard without an input, encoded as msgpack."""
    pattern: str
    nodes: tuple[NodeId, ...]
    takes_existing: bool = False
    """Whether the program also runs on the files that were published before this request."""
    removes_files: bool = False
    """Whether each node removes a file once it has a result, and no other job there needs it."""
    replaces: bool = False
    """Whether this is a new program for the running job of that name, which keeps its pattern.

    The job then runs on its present nodes and on `nodes`. One that has ended instead starts again
    as a new job would, but keeps its results.
    """


@dataclass(frozen=True, slots=True)
class StandingJobStopped:
    """A request to stop a standing job. The results that already exist are still collected."""

    name: str


@dataclass(frozen=True, slots=True)
class StandingResultsReleased:
    """A request to release the blobs of a standing job's results, which the user has saved."""

    name: str
    through: int
    """The number of the last result to release. All earlier ones are released too."""


@dataclass(frozen=True, slots=True)
class StandingJobRemoved:
    """A request to delete a standing job that has been stopped, with all of its results."""

    name: str
