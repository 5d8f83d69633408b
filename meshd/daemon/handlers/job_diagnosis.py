"""Human-readable explanations of why a job has failed or is stalled."""

from meshd.cluster.directory import Directory
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.coordinator.setback_table import OUTAGE, SetbackHistory
from meshd.scheduler.jobs.coordinator.stages import INPUT_ERRORS
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.outputs.losses import OUTPUTS_LOST, makers_of
from meshd.scheduler.jobs.source_names import describe_input, held_inputs_of
from meshd.scheduler.jobs.states import JobStatus, JobView, Phase, ShardRow
from protocols.job import DISPLACED, PREEMPTED, Input

_HAND_BACKS = {
    DISPLACED: "gave its place in the queue of {} to more urgent work",
    PREEMPTED: "was stopped on {} for more urgent work, and keeps any checkpoint",
    OUTAGE: "lost its place on {} to a planned outage",
}
"""The words for each code with which a shard that has done nothing wrong loses its node."""


def diagnose_job(
    view: JobView,
    sink: str = "",
    *,
    is_gone: bool = False,
    has_left: bool = False,
    is_queued: bool = False,
) -> str:
    """Return a message that explains why a job failed or is stalled, or "" if there is none.

    Args:
        view: The job's current state.
        sink: The name of the job's sink.
        is_gone: Whether that node is suspected, is declared dead or has left.
        has_left: Whether it has left.
        is_queued: Whether the job's unplaced shards only wait for their turn, which is no stall.
    """
    if view.row.status in (JobStatus.COMPLETED, JobStatus.CANCELLED):
        return ""
    if view.row.status is JobStatus.UNKNOWN:
        return _diagnose_unknown(view)
    if view.row.code == OUTPUTS_LOST:
        cause = "a node was lost with outputs that it had published"
        return f"{cause}; `meshd job result --partial` shows them, and `meshd job retry` makes them"
    messages = (row.message for row in view.rows if row.code == view.row.code and row.message)
    if view.row.code and (message := next(messages, "")):
        return message
    if shard := _differing(view):
        return f"shard {shard[0]} gave a different output in each of its {shard[1]} runs"
    if (is_gone or view.sink_failover_at) and view.row.status is JobStatus.RUNNING:
        trouble = "has left" if has_left else "is gone" if is_gone else "does not answer"
        by = f" by {format_time(view.sink_failover_at)}" if view.sink_failover_at else ""
        fallback = f"unless it returns{by}, they will go to the job's coordinator"
        return f"{sink}, which should receive the results, {trouble}; {fallback}"
    waiting = [index for index, row in enumerate(view.rows) if row.phase is Phase.WAITING]
    waiting = [index for index in waiting if not (view.has_failed(index) or view.is_backup(index))]
    if not waiting or not (view.unplaceable or view.row.code == "deadline"):
        return ""
    if failed := [index for index in waiting if view.rows[index].message]:
        return view.rows[failed[0]].message
    if is_queued:
        return ""
    shards = "1 shard" if len(waiting) == 1 else f"{len(waiting)} shards"
    if view.row.status is JobStatus.RUNNING:
        first = min(waiting[0], view.size - 1)
        explain = f"meshd job explain {given_id(view)} --shard {first}"
        return f"{shards} cannot be placed now; `{explain}` says why"
    return f"{shards} had not been placed on any node when the job ended"


def _diagnose_unknown(view: JobView) -> str:
    if view.row.is_restored:
        cause = "this node was restored from a backup, and no guardian has reported on the job"
        return f"{cause}; wait for one, or run the job again with `meshd job retry`"
    cause = "too few of its guardians were in contact with this node at its deadline"
    return f"{cause}; if the others have ended the job, this node learns that at a contact"


def diagnose_inputs(view: JobView, directory: Directory) -> str:
    """Return why a job cannot get one of its published inputs, or "" if that is not its trouble."""
    if view.row.status in (JobStatus.COMPLETED, JobStatus.CANCELLED):
        return ""
    for index, (shard, row) in enumerate(zip(view.row.spec.shards, view.rows, strict=False)):
        if row.phase in (Phase.FINISHED, Phase.DELIVERED):
            continue
        if view.row.code not in ("", "deadline", "holder-gone", row.code):
            continue
        for held in held_inputs_of(shard):
            if trouble := _input_trouble(row, held, directory):
                return f"{describe_input(view.row, index, held.cid)} {trouble}"
    return ""


def diagnose_outputs(view: JobView, directory: Directory) -> str:
    """Return which absent node keeps a job with all its results from completing, or ""."""
    if view.row.status is not JobStatus.RUNNING and view.row.code != "deadline":
        return ""
    if any(view.rows[shard].phase is not Phase.DELIVERED for shard in view.result_shards):
        return ""
    for shard, maker in makers_of(view).items():
        if directory.is_gone(maker):
            place = f"{directory.name_of(maker)}, which {directory.describe_absence(maker)}"
            return f"the published outputs of shard {shard} are on {place}"
    return ""


def _input_trouble(row: ShardRow, held: Input, directory: Directory) -> str:
    """Return what keeps a published input from a shard, as the end of a sentence, or ""."""
    node = directory.name_of(held.node)
    if row.code == "blob-missing" and held.cid in row.message:
        return f"is no longer on {node}: it was removed or replaced, or was damaged"
    if directory.is_gone(held.node) and row.code in ("", "holder-gone", *INPUT_ERRORS):
        return f"is only on {node}, which {directory.describe_absence(held.node)}"
    if row.code in INPUT_ERRORS and held.cid in row.message:
        return f"could not be fetched from {node}"
    return ""


def describe_hand_back(history: SetbackHistory, directory: Directory) -> str:
    """Say where a shard last made way for more urgent work or for an outage, or return ""."""
    for setback in (*history.recent, *history.outcomes.values()):
        if words := _HAND_BACKS.get(setback.code):
            return words.format(directory.name_of(setback.node))
    return ""


def _differing(view: JobView) -> tuple[int, int] | None:
    """Find a shard whose verification runs all disagree; return it and the number of runs.

    Identical outputs from the same node count once. Three different outputs are needed, or two if
    no further node is available to break the tie. Returns None if there is no such shard.
    """
    if not view.row.copies or view.is_backup(view.size) or view.row.spec.tolerance:
        return None
    least = 2 if view.unplaceable else 3
    outputs: dict[int, dict[tuple[str | None, str], str]] = {}
    for copy in view.shards:
        if copy.row.phase is Phase.FINISHED and copy.row.output:
            made = " ".join((copy.row.output, *(copy.row.out_files or ())))
            outputs.setdefault(copy.shard, {})[copy.row.holder, made] = made
    for shard, own in outputs.items():
        if len(own) == len(set(own.values())) >= least:
            return shard, len(own)
    return None
