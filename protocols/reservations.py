"""How the memory that shards reserve travels between nodes.

A reservation travels and is stored beside the specification, in an appended field. Whatever arrives
without that field, such as a job that release 0.4.0 has stored, reserves nothing.
"""

from typing import Annotated, TypeAlias

from msgspec import UNSET, Meta
from msgspec.structs import replace

from protocols.bounds import STAGES_MAX
from protocols.jobspec import JobSpec, Limits, ReservedMemory

Reservations: TypeAlias = Annotated[tuple[ReservedMemory, ...], Meta(max_length=STAGES_MAX + 1)]
"""The memory that a shard of each stage reserves, in mebibytes, starting with stage 0."""

PYTHON_MEMORY_MB = 2_048
"""The memory limit that clients give Python work by default, in mebibytes."""


def reservations_of(spec: JobSpec) -> Reservations | None:
    """Return what each stage of a job reserves, or None if no stage reserves anything."""
    reserved = tuple(work.limits.reservation_mb for work in spec.works)
    return reserved if any(reserved) else None


def without_reservations(spec: JobSpec) -> JobSpec:
    """Return a job without the key `reserved_mb`, to be sent together with `reservations_of`."""
    return _with_limits(spec, [replace(work.limits, reserved_mb=UNSET) for work in spec.works])


def with_reservations(spec: JobSpec, reserved: Reservations | None) -> JobSpec:
    """Return a job whose stages reserve the given memory. Those without an entry reserve none."""
    sizes = dict(enumerate(reserved or ()))
    limits = [reserving(work.limits, sizes.get(n, 0)) for n, work in enumerate(spec.works)]
    return _with_limits(spec, limits)


def reserving(limits: Limits, size_mb: int) -> Limits:
    """Return limits that reserve `size_mb`, with the key `reserved_mb` only if they need it."""
    plain = replace(limits, reserved_mb=UNSET)
    return plain if plain.reservation_mb == size_mb else replace(limits, reserved_mb=size_mb)


def offered_limits(limits: Limits) -> Limits:
    """Return the limits of an offer, in which only `reserved_mb` reserves memory."""
    return replace(limits, reserved_mb=limits.reservation_mb or UNSET)


def _with_limits(spec: JobSpec, limits: list[Limits]) -> JobSpec:
    """Return a job with these limits for its stages, which is `spec` itself if it has them."""
    if limits == [work.limits for work in spec.works]:
        return spec
    stages = (
        replace(stage, limits=own) for stage, own in zip(spec.stages, limits[1:], strict=True)
    )
    return replace(spec, limits=limits[0], stages=tuple(stages))
