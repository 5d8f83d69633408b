"""The kinds of owners that hold blobs, and the events by which holds change."""

from dataclasses import dataclass
from enum import StrEnum

from protocols.types import Cid


class OwnerKind(StrEnum):
    """The kind of thing for which a node keeps a blob. A kind and a key identify an owner."""

    FILE = "file"
    """A published file."""
    STANDING_RESULT = "standing-result"
    """A result that the origin of a standing job has collected, or is fetching."""
    TASK = "standing-task"
    """The file of a standing job's task or, once that has run, its uncollected result."""
    RESULT = "result"
    """A result that this node stores as a job's sink."""
    KEPT = "kept"
    """A file that a user has stored with `meshd blob put`, or pinned with `meshd blob keep`."""
    SERVICE = "service"
    """The program of a service."""
    GUARDED_SERVICE = "guarded-service"
    """The program and the recent states of a service of which this node is a guardian."""
    STANDING_JOB = "standing-job"
    """The program of a standing job on its origin."""
    DUTY = "standing-program"
    """The programs of a standing job on one of its members."""
    RESIDENT = "resident-program"
    """The versions of a resident program, on its origin or on a node that runs it."""
    SKY = "sky"
    """The versions of the sky."""
    MODEL = "model"
    """The files of a served model."""
    EXECUTOR = "executor"
    """A value or program that an executor has stored."""
    ARRIVING_RESULT = "arriving-result"
    """A result that this node is fetching as a job's sink."""
    JOB = "job"
    """The program and inputs of a job that this node coordinates."""
    CHECKPOINT = "checkpoint"
    """A stored or arriving checkpoint of a job that this node coordinates."""
    GUARDIAN = "guarded-job"
    """The blobs that a guardian needs to take a job over."""
    ARRIVING_COPY = "arriving-copy"
    """The blobs of a job that a guardian is fetching at present."""
    SHARD = "shard"
    """The inputs, checkpoints and outputs of a shard that this node has accepted."""
    CHILD = "child-job"
    """The program and inputs of a child job that this node hosts."""
    RECOVERY = "recovered-job"
    """The blobs of a job about which a restored node is asking the others."""
    LISTING = "listing"
    """The listings of a predecessor's outputs that a following job is reading."""
    OUTPUTS = "outputs"
    """The files that a run has made for publication, or their arriving second copies."""
    STAGED = "staged-outputs"
    """The stored files of a run that may yet replace those of another run."""
    DOWNLOAD = "download"
    """A blob that is being fetched for a client."""
    UNNAMED = "unnamed"
    """A `BlobWanted` that names no owner, as in the recordings of releases up to 0.5.0."""


@dataclass(frozen=True, slots=True)
class BlobsHeld:
    """A declaration of all the blobs that an owner outside the node needs. An empty one ends it."""

    kind: OwnerKind
    key: tuple[str, ...]
    cids: tuple[Cid, ...]


@dataclass(frozen=True, slots=True)
class HoldsChanged:
    """A signal at the end of an event in which a blob has got its first owner or lost its last."""


@dataclass(frozen=True, slots=True)
class RunReleased:
    """A signal that the lease has ended under which a run has made files for publication."""

    run: str
