"""Predicts what the earlier job that a submission names in `reuse` saves."""

from collections.abc import Sequence
from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from meshd.core.following import FollowedOutput
from meshd.daemon.accounting import current_submitter
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_outputs import job_outputs
from meshd.node.requests.job_following import with_predecessor
from meshd.node.requests.job_lookup import visible_id
from meshd.scheduler.jobs.coordinator.reuse import can_recall, may_recall
from meshd.scheduler.jobs.coordinator.reuse_forecast import reasons_to_run
from meshd.scheduler.jobs.following import expand
from meshd.scheduler.jobs.outputs.predecessors import is_taken
from meshd.scheduler.jobs.source_names import held_label
from meshd.scheduler.jobs.states import CachedRun, Following, JobRow, JobStatus
from protocols.files import OutputFile
from protocols.jobspec import JobSpec
from protocols.types import Cid, NodeId


async def with_followed_inputs(
    context: DaemonContext, spec: JobSpec, input_names: Sequence[str]
) -> tuple[JobSpec, Sequence[str]]:
    """Return the shards and input names with which a following job would start, if known by now."""
    source = with_predecessor(context, spec).outputs_of
    view = context.node.scheduler.catalogue.latest_attempt(source.job) if source else None
    if not source or view is None or view.row.status is not JobStatus.COMPLETED:
        return spec, input_names
    found = await job_outputs(context, source.job)
    outputs = [
        FollowedOutput(
            OutputFile(each.name, Cid(each.cid), each.bytes),
            NodeId(next(iter(each.holders), each.maker or context.me)),
            held_label("", each.source),
        )
        for each in sorted(found.outputs, key=lambda output: (output.shard, output.name))
        if is_taken(source.pattern, view, each.name)
    ]
    following = Following(view.job, 0, (), 0, spec.shards, tuple(input_names))
    start = outputs and not found.unread and expand(JobRow(spec, 0, following=following), outputs)
    if not start:
        return spec, input_names
    return replace(spec, shards=start.shards, outputs_of=UNSET), start.input_names


def forecast_reuse(
    context: DaemonContext, spec: JobSpec, input_names: Sequence[str]
) -> dict[int, str]:
    """Return the shards that would run in spite of a resolved `reuse`, each with the reason."""
    if spec.outputs_of:
        reason = f"the outputs of {visible_id(context, spec.outputs_of.job)} are not known yet"
        return dict.fromkeys(range(len(spec.shards)), reason)
    row = JobRow(
        spec,
        context.clock.now(),
        home=context.me,
        input_names=tuple(input_names) or None,
        user=current_submitter.get().user or None,
    )
    return reasons_to_run(row, context.node.scheduler.catalogue.find, partial(_loss, context, row))


def _loss(context: DaemonContext, row: JobRow, run: CachedRun) -> str:
    """Return why an earlier output cannot be had, as far as this node can tell, or ""."""
    node = context.node
    directory = node.cluster.directory
    name = context.names.name_of(run.node)
    if directory.knows(run.node) and not may_recall(node.scheduler.ownership, row, run.node):
        return f"its output is on {name}, whose operator the job does not allow"
    if not can_recall(directory, node.scheduler.gaps, run.node, row.deadline, context.clock.now()):
        return f"its output is on {name}, which is out of reach or too old"
    sizes = map(context.blobs.size, (run.output, *(run.out_files or ())))
    return "its output is no longer stored" if run.node == context.me and None in sizes else ""
