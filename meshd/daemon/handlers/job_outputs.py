"""Finds the published outputs of jobs, and whether each is present, removed or lost."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice

import trio

from meshd.cluster.tolerances import PLACEMENT
from meshd.core import BlobWanted, FilesWanted, OwnerKind
from meshd.core.ports import BlobUnreadable
from meshd.daemon.access.decision import is_visible
from meshd.daemon.context import DaemonContext
from meshd.daemon.holding import holding
from meshd.network.blobs.recall import read_listing
from meshd.network.files.outputs import OutputSet
from meshd.node.output_survey import (
    JobEvidence,
    NodeFiles,
    OutputSurvey,
    job_evidence,
    known_files,
)
from meshd.node.requests.job_inspection import REFRESH_S, lists_have_arrived
from meshd.node.requests.job_lookup import user_of_job
from protocols.types import SECOND, Cid, JobId, NodeId

FETCH_S = 3.0
"""Time for which a query waits for listings that it fetches from the sinks of their jobs."""

FETCHED_LISTINGS_MAX = 64
"""Maximum number of listings that one query fetches. The others are reported as unread."""


async def job_outputs(context: DaemonContext, job: JobId) -> OutputSet:
    """Return the outputs of the job with this identity, after asking the nodes for their lists."""
    await refresh_lists(context)
    now = context.clock.now()
    lists = known_files(context.node, context.me, now)
    # A node's first files may not have been announced yet, and in a lattice they never are.
    makers = {each.maker for each in _evidence(context, job, lists).deliveries.values()}
    unasked = (node for node in makers if node and node not in lists)
    if nodes := sorted(n for n in unasked if context.node.router.is_reachable(n, now, PLACEMENT)):
        await refresh_lists(context, nodes)
        lists = known_files(context.node, context.me, context.clock.now())
    return (await survey_jobs(context, [job], lists))[0]


async def refresh_lists(context: DaemonContext, nodes: Sequence[NodeId] = ()) -> None:
    """Ask these nodes, or all that have files, for their lists, and wait for those in contact."""
    await context.driver.submit(FilesWanted(tuple(nodes), follow=False))
    await context.driver.wait_until(lists_have_arrived(context, nodes), REFRESH_S)


async def survey_jobs(
    context: DaemonContext, jobs: Iterable[JobId], lists: Mapping[NodeId, NodeFiles]
) -> list[OutputSet]:
    """Compare the listings of jobs with `lists`. Another user's job is reported as unknown."""
    evidence = []
    for job in jobs:
        evidence.append(_evidence(context, job, lists))
        await trio.lowlevel.checkpoint()
    if not evidence:
        return []
    survey = await trio.to_thread.run_sync(OutputSurvey.from_lists, lists)

    def read(cid: Cid) -> bytes | None:
        try:
            return read_listing(context.blobs, cid)
        except BlobUnreadable:
            return None

    def compare() -> list[OutputSet]:
        return [survey.outputs_of(each, read) for each in evidence]

    found = await trio.to_thread.run_sync(compare)
    if not (wanted := _fetchable(context, evidence, found)):
        return found
    kind = OwnerKind.DOWNLOAD
    timeout_ns = context.node.cluster.pace.stretch(round(FETCH_S * SECOND))
    with holding(context, kind, list(wanted)):
        for cid, sink in wanted.items():
            context.driver.post(BlobWanted(cid, sink, timeout_ns, owner=kind))
        await context.driver.wait_until(lambda: all(map(context.blobs.has, wanted)), FETCH_S)
        return await trio.to_thread.run_sync(compare)


def _evidence(context: DaemonContext, job: JobId, lists: Mapping[NodeId, NodeFiles]) -> JobEvidence:
    if not is_visible(user_of_job(context, job)):
        return JobEvidence(job, None, {}, 0)
    return job_evidence(context.node, job, lists, context.clock.now())


def _fetchable(
    context: DaemonContext, evidence: list[JobEvidence], found: list[OutputSet]
) -> dict[Cid, NodeId]:
    """Return the unread listings whose sinks are other nodes in contact, each with its sink."""
    now = context.clock.now()
    unread = (
        (Cid(cid), each.view.sink)
        for each, outputs in zip(evidence, found, strict=True)
        if outputs.unread and each.view and each.view.sink != context.me
        if context.node.router.is_reachable(each.view.sink, now, PLACEMENT)
        for cid in outputs.unread.values()
    )
    return dict(islice(unread, FETCHED_LISTINGS_MAX))
