"""A dry run of reuse: which shards of a job would run, and what has changed for each."""

from collections import Counter
from collections.abc import Callable

from msgspec.structs import replace

from meshd.scheduler.jobs.coordinator.action_cache import JobFinder, action_cache, reused_jobs
from meshd.scheduler.jobs.shard_keys import Output, ShardKeys, settings_of
from meshd.scheduler.jobs.source_names import source_name
from meshd.scheduler.jobs.states import CachedRun, JobRow, JobView, Phase
from protocols.jobspec import JobSpec

_Role = tuple[str, str, int]
"""The stage and the source name of a shard, and its position among the shards that share them."""


def reasons_to_run(
    row: JobRow, find: JobFinder, loss_of: Callable[[CachedRun], str]
) -> dict[int, str]:
    """Return the shards of a job with `reuse` that would run, each with the reason.

    Args:
        loss_of: Returns why an earlier output is known to be unavailable, or "".
    """
    spec = row.spec
    cache = action_cache(row, find)
    keys = ShardKeys(row)
    changes = _Changes(row, reused_jobs(row, find)[-1])
    outputs: dict[int, Output] = {}
    found: dict[int, CachedRun] = {}
    reasons: dict[int, str] = {}
    for number, shard in enumerate(spec.shards):
        if run := cache.get(keys.of(number, outputs) or b""):
            found[number] = run
            outputs[number] = (run.output, run.out_files)
        else:
            reasons[number] = changes.of(number, [i for i in shard.takes if i not in outputs])
    unneeded = {producer for shard in spec.shards for producer in shard.takes}
    for number in reversed(range(len(spec.shards))):
        if number in found and number not in unneeded and (loss := loss_of(found[number])):
            reasons[number] = loss
        if number in reasons:
            unneeded.difference_update(spec.shards[number].takes)
    return dict(sorted(reasons.items()))


def remainder(spec: JobSpec, numbers: list[int]) -> JobSpec:
    """Return the job that has only these shards, as if the outputs of the others were at hand."""
    position = {number: index for index, number in enumerate(numbers)}
    shards = (
        replace(shard, takes=tuple(position[i] for i in shard.takes if i in position))
        for shard in map(spec.shards.__getitem__, numbers)
    )
    return replace(spec, shards=tuple(shards))


class _Changes:
    """Explains a cache miss by comparing a shard with its counterpart in the earlier job."""

    def __init__(self, row: JobRow, earlier: JobView) -> None:
        self._spec = row.spec
        self._earlier = earlier
        numbers = {role: number for number, role in enumerate(_roles(earlier.row))}
        self._counterparts = [numbers.get(role) for role in _roles(row)]

    def of(self, number: int, rerun_inputs: list[int]) -> str:
        """Return why a shard would run, given those of its producers that would."""
        other = self._counterparts[number]
        if other is None:
            return "it is new"
        if changed := self._differences(number, other):
            return f"changed: {', '.join(changed)}"
        before = self._earlier.rows[other]
        if before.run is None and before.phase is not Phase.DELIVERED:
            return "it failed before" if before.failures else "it did not finish before"
        if rerun_inputs:
            more = f" and {len(rerun_inputs) - 1} more" if len(rerun_inputs) > 1 else ""
            return f"it runs if the output of shard {rerun_inputs[0]}{more} changes"
        if self._spec.verify != "none" and (
            self._spec.verify != self._earlier.row.spec.verify
            or self._spec.verify.startswith("spot")
        ):
            return "its earlier result was not verified by enough nodes"
        if before.run is not None and self._spec.shards[number].takes:
            return "changed: the outputs that it takes, or their folders in upstream-out"
        return "this node has no reliable record of its earlier run"

    def _differences(self, number: int, other: int) -> list[str]:
        now = _description(self._spec, number)
        before = _description(self._earlier.row.spec, other)
        return [name for name in now | before if now.get(name) != before.get(name)]


def _description(spec: JobSpec, number: int) -> dict[str, object]:
    shard = spec.shards[number]
    return {
        "input": (shard.input, shard.more_inputs or ()),
        "number of inputs": len(shard.takes),
        "command": shard.command,
        "publish": bool(spec.publish),
        **settings_of(spec, spec.work(shard)),
    }


def _roles(row: JobRow) -> list[_Role]:
    seen: Counter[tuple[str, str]] = Counter()
    roles = []
    for number, shard in enumerate(row.spec.shards):
        names = (row.spec.stage_name(shard), source_name(row, number))
        roles.append((*names, seen[names]))
        seen[names] += 1
    return roles
