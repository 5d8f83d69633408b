"""Carries the settings of a service over to its next job, so that an update loses none.

A job consists of its program, which an update replaces, and its settings, which clients carry
over. Jobs are given in the JSON form of a `JobSpec`.
"""

from collections.abc import Collection
from typing import Any

import msgspec

from meshd.host.jobfiles.default_memory import GPU_KEYS, with_default_memory
from protocols.errors import InputError
from protocols.jobspec import MEMORY_MB, JobSpec, Limits, PlacementSpec

_NOT_KEPT = (
    *("name", "kind", "shards", "model", "files", "parts", "python", "environments", "image"),
    *("user", "entrypoint", "shm_mb", "stage", "stages", "sink", "guardians", "verify"),
    *("tolerance", "piped", "live_output", "keep_going", "publish", "publish_copies", "speculate"),
    *("outputs_of", "reuse", "resident", "beside", "inline_blobs", "limits", "placement"),
)
"""The keys that belong to a job's program, that a service cannot have, or that are tables."""

SETTINGS = (
    *sorted(key for key in JobSpec.__struct_fields__ if key not in _NOT_KEPT),
    *(f"limits.{key}" for key in Limits.__struct_fields__),
    *(f"placement.{key}" for key in PlacementSpec.__struct_fields__),
)
"""The keys of a job that an update keeps unless it sets them."""


def carry_over(old: dict[str, Any], new: dict[str, Any], reset: Collection[str]) -> dict[str, Any]:
    """Return `new` with each setting of `old` that it leaves at its default.

    Environment variables are carried over one by one.

    Args:
        reset: The settings that are not carried over.

    Raises:
        InputError: "usage" if `reset` names no setting.
    """
    if unknown := sorted(set(reset) - set(SETTINGS)):
        raise InputError("usage", f"cannot reset {unknown[0]!r}; choose from {', '.join(SETTINGS)}")
    old, new = _without_gpu_default(old), _without_gpu_default(new)
    decided = {*reset, *_chosen(new)}
    gpu_paths = {f"limits.{key}" for key in GPU_KEYS}
    if gpu_paths & _chosen(new).keys():  # Whole GPUs and a part of one replace each other.
        decided |= gpu_paths
    if "limits.memory_mb" in decided:
        decided.add("limits.reserved_mb")
    merged = dict(new)
    for path, value in _chosen(old).items():
        table, _, key = path.rpartition(".")
        if path == "env" and path not in reset:
            merged[path] = value | new.get(path, {})
        elif path not in decided:
            merged |= {table: merged.get(table, {}) | {key: value}} if table else {key: value}
    limits = merged.get("limits", {})
    if limits.get("memory_mb") == MEMORY_MB and "reserved_mb" not in limits:
        declared = {key: value for key, value in limits.items() if key != "memory_mb"}
        merged["limits"] = limits | with_default_memory(declared)
    return merged


def _without_gpu_default(spec: dict[str, Any]) -> dict[str, Any]:
    """Return a job without the memory limit that it has only because it asks for a GPU."""
    limits = spec.get("limits", {})
    rest = {key: value for key, value in limits.items() if key not in ("memory_mb", "reserved_mb")}
    is_default = with_default_memory(rest) == limits
    return spec | {"limits": rest | {"memory_mb": MEMORY_MB}} if is_default else spec


def _chosen(spec: dict[str, Any]) -> dict[str, Any]:
    """Return the settings of a job that differ from their defaults."""
    defaults = msgspec.to_builtins(JobSpec("", "command", ()))
    values = {path: _value(spec, path) for path in SETTINGS}
    return {p: value for p, value in values.items() if value not in (None, [], _value(defaults, p))}


def _value(spec: dict[str, Any], path: str) -> Any:
    table, _, key = path.rpartition(".")
    return (spec.get(table, {}) if table else spec).get(key)
