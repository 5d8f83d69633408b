"""The events, effects and signals with which a job takes the outputs of its predecessor."""

from dataclasses import dataclass

import msgspec

from protocols.files import OutputFile
from protocols.types import Cid, JobId, NodeId


@dataclass(frozen=True, slots=True)
class LoadBlob:
    """A request for the content of a small stored blob. The driver replies with `BlobLoaded`."""

    cid: Cid
    bytes_max: int


@dataclass(frozen=True, slots=True)
class BlobLoaded:
    """The reply to `LoadBlob`."""

    cid: Cid
    data: bytes | None
    """The first `bytes_max` bytes, or None if the blob is missing or cannot be read at present."""


class FollowedOutput(msgspec.Struct, frozen=True, array_like=True):
    """An output of a completed job, as the input of a job that follows it."""

    file: OutputFile
    holder: NodeId
    label: str
    """The entry for `JobRow.input_names`, which has the name of the output's source."""


@dataclass(frozen=True, slots=True)
class OutputsResolved:
    """A signal that a following job can start with these inputs or, given a code, must fail."""

    job: JobId
    outputs: tuple[FollowedOutput, ...] = ()
    code: str = ""
