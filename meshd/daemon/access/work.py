"""Describes every way of starting work in the same terms, to which a token's bounds apply."""

from dataclasses import dataclass

from meshd.scheduler.jobs.states import JobView, Phase
from protocols.bounds import SHARDS_MAX
from protocols.jobspec import DEFAULT_PRIORITY, JobSpec, PlacementSpec


@dataclass(frozen=True, slots=True)
class RequestedWork:
    """The work that a request would start: a job, a service, an executor or the like."""

    name: str
    """The id or name that the caller has chosen for it, or "" if the daemon chooses one."""
    kinds: tuple[str, ...]
    """The kinds of program in all of its stages."""
    slots: int
    """The number of slots that it needs if all of it runs at once."""
    placements: tuple[PlacementSpec, ...]
    """The constraints of each place at which it runs. There is at least one."""
    priority: int = DEFAULT_PRIORITY
    removes_files: bool = False
    """Whether it deletes the published files that it has processed."""
    slots_before: int = 0
    """The slots of the running service that it updates, or 0 if it is new work."""
    is_beside: bool = False
    """Whether it runs with the folder and the rights of a resident program."""
    is_dry_run: bool = False
    """Whether the request only checks the work, and so claims neither its name nor its slots."""

    @classmethod
    def from_spec(cls, name: str, spec: JobSpec, slots: int | None = None) -> RequestedWork:
        """Describe a job. Unless `slots` is given, it needs those of all its shards and copies."""
        if _is_template(spec):
            slots = _most_slots(spec)
        elif slots is None:
            slots = spec.voters * sum(spec.work(shard).limits.slots for shard in spec.shards)
        kinds = tuple(dict.fromkeys(work.kind for work in spec.works))
        return cls(
            name, kinds, slots, (spec.placement,), spec.priority, is_beside=bool(spec.beside)
        )


def unfinished_slots(view: JobView) -> int:
    """Return the slots of a job's shards that have no result yet, with their possible copies."""
    spec = view.row.spec
    if _is_template(spec):
        return _most_slots(spec)
    rows = zip(spec.shards, view.rows, strict=False)  # The rows of copies follow those of shards.
    shards = (shard for shard, row in rows if row.phase is not Phase.DELIVERED)
    return spec.voters * sum(spec.work(shard).limits.slots for shard in shards)


def _is_template(spec: JobSpec) -> bool:
    """Return whether a job has yet to get one shard for each output of the job that it follows."""
    source = spec.outputs_of
    if not source or source.gathers:
        return False
    return any(shard.stage == source.stage and shard.input is None for shard in spec.shards)


def _most_slots(spec: JobSpec) -> int:
    """Return the most slots that a template may come to need, so that it cannot outgrow a bound."""
    return SHARDS_MAX * max(work.limits.slots for work in spec.works)
