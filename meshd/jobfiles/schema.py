"""The schema of a job file, for TOML, JSON and Python. `docs/guide/jobs.md` explains every key.

    name = "count"
    wasm = "count.wasm"            # or a `model`, or a `command`
    input = "text.txt"             # cut between lines into
    shards = 8                     # pieces

Paths are relative to the file. A program that runs for long may save its state, so that another
node can resume the shard: it writes a file, renames it to out/state, and looks for in/state first.

    [limits]
    checkpoint_s = 30              # the least time between copies of the state

A job of several stages has a table for each, with the stages it waits for:

    [stages.map]
    kind = "wasm"
    model = "count.wasm"
    input = "text.txt"
    shards = 8

    [stages.sum]
    kind = "command"
    command = ["sort", "-m"]
    after = ["map"]
    takes = "all"                  # or "each": shard by shard
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, field

from protocols.bounds import SHARDS_MAX
from protocols.jobspec import CPU, TOLERANCE_MAX, VERIFY, JobPriority, Kind, Limits, VariableName

Seconds = Annotated[float, Meta(gt=0, le=86_400)]
Shards = Annotated[int, Meta(ge=1, le=SHARDS_MAX)]
Bytes = Annotated[int, Meta(ge=0)]
Path_ = Annotated[str, Meta(min_length=1, max_length=4_096)]
Argument = Annotated[str, Meta(max_length=1_024)]

FLOP_PER_S = 10e9
"""The assumed speed of a slot, which turns `work_flop` into seconds."""

LIGHTEST = 0.1
HEAVIEST = 1_000.0
"""Estimated run time of a shard with an empty file, and of any at most, in times the mean."""

VERIFY_DESCRIPTION = "'none', 'dup', 'vote:3' (or 5, 7, 9) or 'spot:0.1' (a share of the shards)"


class WorkSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """What shards run and on which input: those of a whole job, or of one stage."""

    kind: Kind = "onnx"
    """Left out, it follows from `wasm`, `model` or `command`."""
    wasm: str = ""
    """A WebAssembly module or component."""
    model: str = ""
    """The ONNX file, or the WebAssembly module."""
    input: str = ""
    """One file, cut into `shards` pieces as `split` says."""
    inputs: tuple[Path_, ...] = ()
    """Or a file for each shard; wildcards and folders stand for their files."""
    range: tuple[int, int] | None = None
    """Or numbers, from the first to before the second: {begin} and {end} of the command."""
    split: Literal["", "rows", "lines", "bytes", "whole"] = ""
    """rows: along the first axis of each array; lines: of a text; whole: each shard gets it all."""
    shards: Shards | None = None
    command: Annotated[tuple[Argument, ...], Meta(max_length=256)] = ()
    """Arguments; {shard}, {shards}, {begin} and {end} stand for numbers."""
    files: tuple[Path_, ...] = ()
    """Files, folders and wildcards below the job file's folder, which each shard gets."""
    env: Annotated[dict[VariableName, Argument | int | float], Meta(max_length=64)] = field(
        default_factory=dict
    )
    """Environment variables of a program."""
    estimate_s: Seconds | tuple[Seconds, ...] | None = None
    """Run time of a shard at speed 1; or that of each."""
    work_flop: Annotated[float, Meta(gt=0, le=1e18)] | None = None
    """Or the operations of a shard."""
    input_bytes: Bytes | None = None
    """The size that all input together must have."""
    output_bytes: Bytes = 0
    """The expected output of a shard."""
    limits: Limits = Limits()

    @property
    def seconds(self) -> float:
        if self.work_flop is not None:
            return max(1e-3, self.work_flop / FLOP_PER_S)
        if isinstance(self.estimate_s, tuple):
            return sum(self.estimate_s) / max(1, len(self.estimate_s))
        return 1.0 if self.estimate_s is None else self.estimate_s

    def weights(self, sizes: Sequence[int]) -> list[float]:
        """The run time of each shard, in times the mean: by its estimate, or its file's size."""
        weights = [1.0] * len(sizes)
        if isinstance(self.estimate_s, tuple):
            weights = [estimate / self.seconds for estimate in self.estimate_s]
        elif self.inputs and any(sizes):
            mean = sum(sizes) / len(sizes)
            weights = [max(size / mean, LIGHTEST) for size in sizes]
        return [min(max(round(weight, 3), 1e-3), HEAVIEST) for weight in weights]


class Stage(WorkSpec, frozen=True, kw_only=True):
    """Shards that start when those of other stages have finished."""

    after: tuple[str, ...] = ()
    takes: Literal["each", "all"] = "each"
    """each: a shard takes the output of the shard with its number, of every stage it waits for."""


class Region(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Around a place on the ground by name or coordinates, or around a point of the sky.

    With a speed the centre moves on from where it is when the job is submitted.
    """

    place: str = ""
    latitude_deg: Annotated[float, Meta(ge=-90, le=90)] | None = None
    longitude_deg: Annotated[float, Meta(ge=-180, le=360)] | None = None
    radius_km: Annotated[float, Meta(gt=0, le=20_040)] = 1_000.0
    sky: bool = False
    speed_km_h: Annotated[float, Meta(ge=0, le=2_000)] = 0.0
    heading_deg: Annotated[float, Meta(ge=0, le=360)] = 0.0


class Placement(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Conditions on the nodes that run a job."""

    labels: Annotated[tuple[Annotated[str, Meta(max_length=128)], ...], Meta(max_length=32)] = ()
    operator: Annotated[str, Meta(max_length=128)] = ""
    nodes: Annotated[tuple[Annotated[str, Meta(max_length=128)], ...], Meta(max_length=256)] = ()
    """Only these nodes, by name or id."""
    region: Region | None = None
    spread: Literal["", "planes", "operators"] = ""
    sunlit: bool = False


class Job(WorkSpec, frozen=True, kw_only=True):
    """A whole job."""

    name: Annotated[str, Meta(max_length=128)] = ""
    sink: str | None = None
    """The node that keeps the results; None: the one that the job is submitted to."""
    deadline_s: Annotated[float, Meta(gt=0, le=604_800)] = 600.0
    priority: JobPriority = 5
    placement: Placement = Placement()
    verify: Annotated[str, Meta(max_length=16, pattern=VERIFY, description=VERIFY_DESCRIPTION)] = (
        "none"
    )
    tolerance: Annotated[float, Meta(ge=0, le=TOLERANCE_MAX)] = 0.0
    """The difference up to which numbers in the outputs of models count as equal."""
    accelerator: Annotated[
        str, Meta(pattern=r"\A[A-Za-z0-9]{1,32}\Z", description="'any' or a name, as 'cuda'")
    ] = CPU
    guardians: Literal[0, 1, 3, 5, 7] = 0
    """Nodes that replicate the job's state; 0: three, if there are."""
    stages: dict[Annotated[str, Meta(min_length=1, max_length=128)], Stage] = field(
        default_factory=dict
    )

    @property
    def works(self) -> dict[str, WorkSpec]:
        """The stages by name; a job without stages is the only one, named ""."""
        return dict(self.stages) if self.stages else {"": self}

    def to_document(self) -> dict[str, Any]:
        """The job as a job file has it, without the keys that have their default."""
        document = _without_defaults(self)
        if self.stages:
            document["stages"] = {
                name: _without_defaults(stage) for name, stage in self.stages.items()
            }
        return document

    said = to_document
    """The name of `to_document` in release 0.1.0."""


def _without_defaults(work: WorkSpec) -> dict[str, Any]:
    defaults = msgspec.to_builtins(type(work)())
    values = msgspec.to_builtins(work)
    return {key: value for key, value in values.items() if value != defaults[key]}
