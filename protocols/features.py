"""Features: what a node can do beyond release 0.1.0. It names them in its presence.

Nodes refuse a job with an unknown field. So a field that is added to `JobSpec`, or to a part of it,
has the default `msgspec.UNSET` and is not sent unless it is used. That default alone makes it the
feature `job.NAME`, and keeps a job that uses it away from nodes without.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache

import msgspec

from protocols.jobspec import File, JobSpec, Limits, PlacementSpec, RegionSpec, ShardSpec, StageSpec

CARRY = "carry"
"""It passes on statements of unknown kinds, and unknown fields of packets."""

SKY_RULES_2 = "sky-rules.2"
"""It can plan by rules 2. With `@` and Unix seconds behind it: it does so from then on."""

WORKERS_2 = "workers.2"
"""It runs programs sent along, WASI components, and models with external weights or maps."""

SHARD_BATCHES = "bundles"
"""It reports tiny shards together, and checks receipts that share a signature."""

STREAMS = "streams"
"""Its daemon takes streams on STREAM_PORT: tunnels, and served models."""

STREAM_PORT = "stream"

MODEL = "model."
"""With a name behind it: it keeps the served model of that name."""

MODEL_NAME_MAX = 96

ACCELERATOR = "accelerator."
"""With a name behind it: its models can run on this."""

PREFERRED_ACCELERATORS = ("tensorrt", "cuda", "migraphx", "rocm", "coreml", "openvino")

JOB_PARTS = (JobSpec, StageSpec, ShardSpec, File, Limits, PlacementSpec, RegionSpec)


@cache
def _added_fields(part: type[msgspec.Struct]) -> tuple[str, ...]:
    fields = msgspec.structs.fields(part)
    return tuple(field.name for field in fields if field.default is msgspec.UNSET)


NODE_FEATURES = (
    CARRY,
    SKY_RULES_2,
    WORKERS_2,
    SHARD_BATCHES,
    *sorted({f"job.{name}" for part in JOB_PARTS for name in _added_fields(part)}),
)
"""Those of this release."""


def accelerators_in(features: Iterable[str]) -> list[str]:
    return [name.removeprefix(ACCELERATOR) for name in features if name.startswith(ACCELERATOR)]


def best_first(accelerators: Iterable[str]) -> list[str]:
    ranks = {name: rank for rank, name in enumerate(PREFERRED_ACCELERATORS)}
    return sorted(accelerators, key=lambda name: ranks.get(name, len(ranks)))


def features_of(spec: JobSpec) -> frozenset[str]:
    """The features that a node needs to guard this job, or to hold a shard of it."""
    works: list[JobSpec | StageSpec] = [spec, *spec.stages]
    parts = [part for work in works for part in (work, work.limits, *work.files)]
    shards = spec.shards if _added_fields(type(spec.shards[0])) else ()  # up to 10,000
    return frozenset(
        f"job.{name}"
        for part in (*parts, *shards, spec.placement, spec.placement.region)
        if part is not None
        for name in _added_fields(type(part))
        if getattr(part, name) is not msgspec.UNSET
    )
