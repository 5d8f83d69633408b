"""The base classes of timeline actions, and the types of their keys."""

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import UNSET, Meta, UnsetType

from meshd.base.mesh_tables import Label, Labels, NodeSelector
from protocols.bounds import (
    BLOB_BYTES_MAX,
    FILE_BYTES_MAX,
    LETTER_BYTES_MAX,
)
from protocols.gpus import GpuCount, GpuMemory
from protocols.jobspec import RegionSpec

Fraction: TypeAlias = Annotated[float, Meta(ge=0, le=1)]
PayloadSize: TypeAlias = Annotated[int, Meta(ge=0, le=196_608)]
LetterSize: TypeAlias = Annotated[int, Meta(ge=0, le=LETTER_BYTES_MAX)]
FileSize: TypeAlias = Annotated[int, Meta(ge=1, le=FILE_BYTES_MAX)]
BlobSize: TypeAlias = Annotated[int, Meta(ge=1, le=BLOB_BYTES_MAX)]
RandomDataSize: TypeAlias = Annotated[int, Meta(ge=1, le=1 << 26)]
"""The size of a stream or a served model, whose every byte is generated and kept in memory."""
Arrivals: TypeAlias = Literal["periodic", "poisson"]
"""The arrival process of a flow: equal gaps, or independent exponential gaps of the same mean."""

FIXED_NODES_MAX = 256
"""Maximum number of nodes to which a job can be confined, as in a job file."""

JOB_ID = r"\A([A-Za-z0-9][A-Za-z0-9._-]{0,39})?\Z"
"""Pattern of the job ids that a daemon accepts from a client, or of the empty string."""


class TimedAction(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, tag_field="do"
):
    """Base class of all timeline actions."""

    at: str = "0s"
    """Time of the action, as a duration after the start of the scenario."""


class RegionalAction(TimedAction, frozen=True, kw_only=True):
    """Base class of the actions whose nodes can be the satellites over a region."""

    over: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """A region's name, coordinates or a GeoJSON file. It selects the satellites that are in the
    region at the time of the action, and of those only the named ones if nodes are named too.
    """
    radius_km: Annotated[float, Meta(ge=0, le=20_040)] | UnsetType = UNSET
    """Distance from the region's point or outline that counts as inside; 1,000 km by default."""


class PlacedAction(TimedAction, frozen=True, kw_only=True):
    """Base class of the actions that start work, with the constraints of a job's `[placement]`."""

    on: NodeSelector | UnsetType = UNSET
    """The names or patterns of the only nodes that may run the work, at most 256."""
    over: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """The region that a node must be over during a run: a name, coordinates or a GeoJSON file."""
    radius_km: Annotated[float, Meta(ge=0, le=20_040)] | UnsetType = UNSET
    """Distance from the point or outline of `over` that counts as inside; 1,000 km by default."""
    region: RegionSpec | UnsetType = UNSET
    """A region as a table, instead of `over`. It may move, or be fixed in the sky."""
    sunlit: bool | UnsetType = UNSET
    """Whether a node must be in full sunlight during a run."""
    labels: Labels | UnsetType = UNSET
    """The labels that a node must all have. `[[hardware]]` gives labels to nodes."""
    operator: Label | UnsetType = UNSET
    """The operator whose nodes run it, such as `operator-0`, or `any`; by default its own."""
    spread: Literal["planes", "operators"] | UnsetType = UNSET
    """Whether shards are spread over orbital planes or over operators."""
    gpus: GpuCount | UnsetType = UNSET
    """Number of GPUs that each run has for itself. By default it has none."""
    gpu_memory_mb: GpuMemory | UnsetType = UNSET
    """The part of one GPU that each run has instead, in mebibytes."""


class NodeAction(RegionalAction, frozen=True, kw_only=True):
    """Base class of the actions that apply to selected nodes."""

    nodes: NodeSelector = ""
    """The names or patterns of the nodes to which the action applies."""


class TemporaryNodeAction(NodeAction, frozen=True, kw_only=True):
    """Base class of the node faults that can end automatically after a given duration."""

    lasting: str = msgspec.field(name="for", default="")
    """Duration of the fault. Without it, the fault does not end by itself."""
