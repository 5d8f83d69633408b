"""The specification of a job: what its shards run, on which inputs and nodes, how it is checked."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import UNSET, Meta, UnsetType

from protocols.bounds import (
    FILE_PARTS_MAX,
    FILES_MAX,
    INPUTS_MAX,
    SHARDS_MAX,
    STAGES_MAX,
    Cid_,
    Count,
    Name,
    Nanoseconds,
    Node_,
    ShardIndex,
    Text,
)
from protocols.types import Cid

Kind: TypeAlias = Literal["onnx", "wasm", "command"]

Command: TypeAlias = Annotated[tuple[Text, ...], Meta(max_length=256)]
JobPriority: TypeAlias = Annotated[int, Meta(ge=0, le=9)]
"""The highest goes first."""

FILE_PATH = r"\A(?!/)(?!(.*/)?\.{0,2}(/|\Z))[^\\\x00-\x1f\x7f]+\Z"
"""Relative, with no empty, "." or ".." part, so that it stays inside its folder."""

VariableName: TypeAlias = Annotated[
    str, Meta(max_length=128, pattern=r"\A[A-Za-z_][A-Za-z0-9_]*\Z")
]
Environment: TypeAlias = Annotated[dict[VariableName, Text], Meta(max_length=64)]

Parts: TypeAlias = dict[
    Cid_, Annotated[tuple[Cid_, ...], Meta(min_length=1, max_length=FILE_PARTS_MAX)]
]
"""Of each large file, by its manifest: the blobs that it consists of, in order."""

Accelerator: TypeAlias = Annotated[str, Meta(min_length=1, max_length=32, pattern=r"\A[a-z0-9]+\Z")]
"""An execution provider of onnxruntime, as "cuda" for CUDAExecutionProvider."""

CPU = "cpu"
ANY_ACCELERATOR = "any"

TOLERANCE_MAX = 0.1
VERIFY = r"\A(none|dup|spot:(1|0?\.[0-9]{1,6})|vote:[3579])\Z"


class Limits(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The limits of one shard, in bytes and real seconds, whatever the speed of the mission
    clock.
    """

    wall_s: Annotated[float, Meta(gt=0, le=86_400)] = 60.0
    memory_mb: Annotated[int, Meta(ge=16, le=1_048_576)] = 512
    output_mb: Annotated[int, Meta(ge=1, le=1_024)] = 16
    fuel: Annotated[int, Meta(ge=0, le=1 << 62)] = 0
    """About how many WebAssembly instructions; 0: limited by the wall time alone."""
    checkpoint_s: Annotated[float, Meta(ge=0, le=86_400)] = 0.0
    """The shortest time between two copies of the state that its program saves; 0: it saves
    none.
    """


class File(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A blob that a shard reads as a file, below its folder "files"."""

    path: Annotated[str, Meta(max_length=255, pattern=FILE_PATH)]
    cid: Cid_


Files: TypeAlias = Annotated[tuple[File, ...], Meta(max_length=FILES_MAX)]


class StageSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What some shards of a job run, if that differs from the fields of the job."""

    name: Name
    kind: Kind
    model: Cid_ | None = None
    files: Files = ()
    estimate_s: Annotated[float, Meta(gt=0, le=86_400)] = 1.0
    output_bytes: Count = 0
    limits: Limits = Limits()
    env: Environment | UnsetType = UNSET


class ShardSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One shard: its input and its arguments."""

    input: Cid_ | None = None
    command: Command = ()
    stage: Annotated[int, Meta(ge=0, le=STAGES_MAX)] = 0
    """0: the fields of the job; otherwise one of its `stages`, counted from 1."""
    takes: Annotated[tuple[ShardIndex, ...], Meta(max_length=INPUTS_MAX)] = ()
    """Earlier shards whose outputs it reads after `input`; it starts when they exist."""
    weight: Annotated[float, Meta(gt=0, le=1_000)] = 1.0
    """Its work, relative to the estimate of its stage."""


class RegionSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A circle around a point on the ground or, with `sky`, a right ascension and declination.

    A point on the ground may move along a great circle, as a ship does.
    """

    latitude_deg: Annotated[float, Meta(ge=-90, le=90)]
    longitude_deg: Annotated[float, Meta(ge=-180, le=360)]
    radius_km: Annotated[float, Meta(gt=0, le=20_040)] = 1_000.0
    sky: bool = False
    speed_km_h: Annotated[float, Meta(ge=0, le=2_000)] = 0.0
    heading_deg: Annotated[float, Meta(ge=0, le=360)] = 0.0
    """At `at`, clockwise from north."""
    at: Nanoseconds = 0
    """When a moving point is at these coordinates; 0: when the job is accepted."""


class PlacementSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Where shards may run."""

    labels: Annotated[tuple[Name, ...], Meta(max_length=32)] = ()
    """A node must have all of them."""
    operator: Name = ""
    """Its id."""
    nodes: Annotated[tuple[Node_, ...], Meta(max_length=256)] = ()
    """Only these nodes; any if empty."""
    region: RegionSpec | None = None
    """The node stays over it for as long as a shard is expected to run."""
    spread: Literal["", "planes", "operators"] = ""
    """No two shards on one plane, or with one operator, while there are others."""
    sunlit: bool = False


class JobSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A job as a daemon accepts it: every file is already a blob of that daemon."""

    name: Name
    kind: Kind
    shards: Annotated[tuple[ShardSpec, ...], Meta(min_length=1, max_length=SHARDS_MAX)]
    sink: Node_ | None = None
    """The node that gets the results; None: the submitter."""
    model: Cid_ | None = None
    deadline_s: Annotated[float, Meta(gt=0, le=604_800)] = 600.0
    estimate_s: Annotated[float, Meta(gt=0, le=86_400)] = 1.0
    """How long a shard is expected to run on a node of speed 1."""
    limits: Limits = Limits()
    files: Files = ()
    output_bytes: Count = 0
    """The expected size of the output of a shard; 0: unknown."""
    stage: Name = ""
    """The name of the stage that the fields of the job describe."""
    stages: Annotated[tuple[StageSpec, ...], Meta(max_length=STAGES_MAX)] = ()
    """More stages, to which shards refer."""
    priority: JobPriority = 5
    placement: PlacementSpec = PlacementSpec()
    verify: Annotated[str, Meta(max_length=16, pattern=VERIFY)] = "none"
    tolerance: Annotated[float, Meta(ge=0, le=TOLERANCE_MAX)] = 0.0
    """How far two results of a model may differ and still count as equal, relative to their size;
    0: not in a single bit."""
    guardians: Literal[0, 1, 3, 5, 7] = 0
    """How many nodes replicate the record of the job, so that it survives their loss; 0: three, if
    there are so many."""
    env: Environment | UnsetType = UNSET
    """Environment variables of its program."""
    accelerator: Accelerator | UnsetType = UNSET
    """What its nodes must have and its models run on; "any": the best of each node."""
    parts: Parts | UnsetType = UNSET
    """The blobs of each model, input or file that is a manifest."""
    live_output: bool | UnsetType = UNSET
    """Whether holders report standard output while a program runs."""

    def work(self, shard: ShardSpec) -> JobSpec | StageSpec:
        """What a shard of this job runs."""
        return self.stages[shard.stage - 1] if shard.stage else self

    def stage_name(self, shard: ShardSpec) -> str:
        return self.stages[shard.stage - 1].name if shard.stage else self.stage

    @property
    def cids(self) -> list[Cid]:
        """Every blob of the job, once for each reference."""
        works: list[JobSpec | StageSpec] = [self, *self.stages]
        cids = [work.model for work in works if work.model is not None]
        cids += [file.cid for work in works for file in work.files]
        cids += [shard.input for shard in self.shards if shard.input is not None]
        return cids + part_cids(self.parts or {})

    def parts_of(self, cids: Iterable[Cid | None]) -> Parts:
        """The large files among these."""
        parts = self.parts or {}
        return {cid: parts[cid] for cid in cids if cid is not None and cid in parts}


def part_cids(parts: Parts) -> list[Cid]:
    return [cid for cids in parts.values() for cid in cids]


class RunOptions(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The fields of a job from after release 0.1.0, as far as one shard needs them."""

    env: Environment = {}
    accelerator: Accelerator = CPU
    parts: Parts = {}
    live_output: bool = False


NO_OPTIONS = RunOptions()
