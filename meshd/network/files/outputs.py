"""The records that say which outputs a job has published, and what has become of each."""

import re
from typing import Literal, NamedTuple, TypeAlias

import msgspec

OutputState: TypeAlias = Literal["present", "removed", "lost", "unknown"]
"""The state of an output. `PublishedOutput.state` explains the values."""

SOURCE_MARK = " <- "
"""The text between the name of an output and its source name, in the label of an input."""

_OUTPUT_NAME = re.compile(r"(.+?)/([^/]+)/shard-([0-9]{4,5})(?:\.out|\.npz|/(.+))", re.DOTALL)
"""Pattern of an output's name: the prefix, the job, the shard, and any path below `out/`."""


class PublishedOutput(msgspec.Struct, frozen=True, gc=False):
    """A file in the listing of a job that publishes its outputs."""

    name: str
    """The name under which the file was published."""
    cid: str
    """Content id of the file's blob."""
    bytes: int
    """Size of the file in bytes."""
    shard: int
    """Number of the shard that made the file."""
    state: OutputState
    """`present` if a node that is not gone lists the file, `lost` if its holders are gone,
    `removed` if its maker no longer has it, and `unknown` if the maker's list is too old to tell.
    """
    holders: tuple[str, ...]
    """Ids of the nodes that list the file and are not gone."""
    maker: str | None
    """Id of the node that made the file; null if that is not known."""
    source: str
    """Name of the original input from which the file descends, followed by the file's path below
    `out/`. It is empty if the shard descends from no input, or from several.
    """
    role: str
    """A key of the shard, a slash, and the path below `out/`. It is the same in another run over
    inputs of the same names, and empty if this node does not have the job's record.
    """
    input: str | None
    """Content id of the shard's own input; null if it has none, or if that is not known."""
    input_node: str | None
    """Id of the node that had published that input; null if it was not a published file."""


class OutputSet(msgspec.Struct, frozen=True):
    """The outputs that one job has published, as far as a node knows them."""

    job: str
    """The job's identity, which is part of the name of each output."""
    status: str = "unknown"
    """The job's status, or `unknown` if this node cannot tell."""
    submitted_at_ns: int = 0
    """Mission time at which the latest attempt was submitted; 0 if that is not known."""
    has_inputs: bool = False
    """Whether the job has named input files."""
    shards: int = 0
    """Number of shards that publish outputs; 0 if this node knows nothing of the job."""
    undelivered: int = 0
    """Number of those shards that have no result."""
    unread: dict[int, str] = msgspec.field(default_factory=dict)
    """Content id of each listing that could not be read, by shard. `outputs` lacks its files."""
    outputs: tuple[PublishedOutput, ...] = ()
    """The files of the other listings, in shard order."""


class OutputName(NamedTuple):
    """The parts of the name under which a job has published an output."""

    prefix: str
    job: str
    shard: int
    path: str
    """The file's path below `out/`, or "" for the shard's standard output."""


def input_label(node_name: str, name: str, source: str) -> str:
    """Return the label of a published input, which carries its source name to the next job."""
    return f"{node_name.replace(':', '-')}:{name}{SOURCE_MARK if source else ''}{source}"


def parse_output_name(name: str) -> OutputName | None:
    """Take the name of an output apart, or return None if it does not have that form."""
    match = _OUTPUT_NAME.fullmatch(name)
    return OutputName(match[1], match[2], int(match[3]), match[4] or "") if match else None
