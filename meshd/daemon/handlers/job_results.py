"""API handlers that return the results of jobs, after verifying them."""

from base64 import b64encode
from collections.abc import Collection
from contextlib import suppress

import trio

from meshd.core.answers import RequestResult
from meshd.core.job_requests import (
    JobInspection,
)
from meshd.core.ports import BlobUnreadable
from meshd.core.storage import DAMAGED
from meshd.daemon.api.schema.jobs import (
    JobOutput,
    ResultRequest,
)
from meshd.daemon.context import DaemonContext
from meshd.node.requests.job_cancellation import describe_end
from meshd.node.requests.job_following import diagnose_following
from meshd.node.requests.job_inspection import RESUBMIT
from meshd.node.requests.job_lookup import check_not_expired, find_results
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.states import (
    JOB_ROW,
    JobStatus,
    JobView,
    ResultRow,
)
from meshd.scheduler.replication.raft import HEAD_KEY
from protocols.errors import MeshError, NotFound
from protocols.types import Cid, JobId

INLINE_OUTPUT_BYTES_MAX = 2_048
"""Maximum size of a shard output that is included in a result response, besides its CID."""

REPAIR_S = 10.0
"""Time for which a request for results waits while damaged or redirected ones are fetched."""


class JobResults:
    """The part of `JobsApi` that reads the results which this node stores as a sink."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._driver = context.driver
        self._names = context.names
        self._scheduler = context.node.scheduler

    def result(self, job: str, request: ResultRequest) -> list[JobOutput]:
        """Return the outputs of a job whose sink is this node, in shard order.

        Raises:
            NotFound: "result-elsewhere" if another node is the sink; the message names it.
            MeshError: "not-finished" or "job-failed" if outputs are missing, unless the request
                asks for partial results. The same holds for "blob-damaged".
        """
        return self._outputs(job, *find_results(self._context, job), request)

    async def verified_result(self, job: str, request: ResultRequest) -> list[JobOutput]:
        """Return a job's outputs as `result` does, after replacing damaged ones where possible.

        Raises:
            MeshError: As `result` does, or "store-failed" if an output cannot be read at present.
                A request for partial results gets such an output as missing instead. The code is
                "results-evicted" if the sink is another node, and has lost the whole job.
        """
        if view := find_results(self._context, job)[1]:
            await self.await_stored_end(view)
            await self._check_sink_has_job(view)
            if (redirected := self._scheduler.redirected).is_fetching(view):
                await self._driver.wait_until(lambda: not redirected.is_fetching(view), REPAIR_S)
        unreadable = await self._await_repairs(find_results(self._context, job)[0])
        outputs = self._outputs(job, *find_results(self._context, job), request, unreadable)
        if unreadable and request.partial == "no":
            shards = sorted(unreadable)
            message = f"{_result_phrase(shards, job)} is stored but unreadable: "
            message += f"{unreadable[shards[0]].message}, or use --partial for the other shards"
            raise MeshError(unreadable[shards[0]].code, message)
        return outputs

    async def await_stored_end(self, view: JobView) -> None:
        """Wait until a crash can no longer take back the end that a view shows, if it shows one.

        A node learns of a job's end in memory, ahead of its disk, and may restart out of contact.

        Raises:
            MeshError: "not-stored" if the end cannot be written to disk yet.
        """
        if view.row.status is JobStatus.RUNNING:
            return
        replica = self._scheduler.replicator.replicas.get(view.job)
        is_replicated = replica is not None and len(replica.raft.hard_state.voters) > 1
        head = f"{GUARD_ROW.prefix}{view.job}/{HEAD_KEY}"
        if self._driver.is_unstored(head if is_replicated else JOB_ROW.prefix + view.job):
            await self._driver.wait_for_commits()

    async def _check_sink_has_job(self, view: JobView) -> None:
        """Raise "results-evicted" rather than send a user to a sink that denies an ended job."""
        detector = self._context.node.publications.losses
        if view.row.status is JobStatus.RUNNING or view.sink not in detector.in_charge(view):
            return
        await self._context.ask(JobInspection(view.job), RequestResult)
        if detector.has_lost_job(view.sink, view):
            sink = self._names.name_of(view.sink)
            message = f"{sink} no longer has {given_id(view)} or its results"
            advice = f"`meshd job retry {given_id(view)}` makes them again"
            raise NotFound(
                "results-evicted", f"{message}, as after a restore or a lost disk; {advice}"
            )

    async def _await_repairs(self, identity: JobId) -> dict[int, BlobUnreadable]:
        """Verify a job's results, and give the node some time to replace the damaged ones.

        Returns:
            The error for each shard whose result could not be read, and so may well be intact.
        """
        blobs = self._context.blobs
        node = self._context.node
        rows = self._scheduler.sink.results_of(identity)
        damaged: list[Cid] = []
        unreadable: dict[int, BlobUnreadable] = {}

        def verify() -> None:
            for shard, row in rows.items():
                try:
                    damaged.extend(cid for cid in row.cids if not blobs.verify(cid))
                except BlobUnreadable as error:
                    unreadable[shard] = error

        def is_settled(cid: Cid) -> bool:
            is_back = cid in node.blobs.pins and blobs.has(cid)
            return is_back or node.blobs.repairs.is_beyond_repair(cid)

        await trio.to_thread.run_sync(verify)
        now = self._context.clock.now()
        for shard, row in rows.items():
            for cid in () if shard in unreadable else row.cids:  # A damaged blob has no size.
                self._context.recent_checks.add(cid, blobs.size(cid) or 0, now)
        if damaged:
            await self._driver.wait_until(lambda: all(map(is_settled, damaged)), REPAIR_S)
        return unreadable

    def _sound_results(
        self, name: str, identity: JobId, request: ResultRequest
    ) -> dict[int, ResultRow]:
        """Return a job's results without the damaged ones, which only a partial request allows."""
        rows = self._scheduler.sink.results_of(identity)
        lost = self._context.node.blobs.pins.lost
        damaged = sorted(shard for shard, row in rows.items() if any(c in lost for c in row.cids))
        if damaged and request.partial == "no":
            advice = "it is being fetched again, so ask again later"
            if self._scheduler.sink.damaged_shards(identity):
                is_own = self._scheduler.removals.is_in_charge(identity)
                remedy = f"`meshd job retry {name}`" if is_own else "a new submission"
                advice = f"{remedy} makes it again, and --partial gives the other shards"
            message = f"{_result_phrase(damaged, name)} was damaged on this disk"
            raise MeshError(DAMAGED, f"{message}; {advice}")
        return {shard: row for shard, row in rows.items() if shard not in damaged}

    def _elsewhere(self, identity: JobId, view: JobView) -> NotFound:
        """Return the error that sends a user to a job's sink, with any other way to the results."""
        name = given_id(view)
        sink = self._names.name_of(view.sink)
        message = f"the results of {name} are delivered to {sink}; ask the daemon there"
        message += "" if identity == name else f", where {identity} names this job alone"
        is_lost = self._context.node.context.absences.is_presumed_lost
        if view.row.status is JobStatus.COMPLETED and is_lost(view.sink, self._context.clock.now()):
            message += f". If {sink} is gone for good, `meshd job retry {name}` makes them again"
        elif self._scheduler.redirected.is_fetching(view):
            message += ". This node is fetching them too, so you can also ask here later"
        return NotFound("result-elsewhere", message)

    def _outputs(
        self,
        job: str,
        identity: JobId,
        view: JobView | None,
        request: ResultRequest,
        unreadable: Collection[int] = (),
    ) -> list[JobOutput]:
        name = given_id(view) if view else job
        if view and view.sink != self._context.me and not self._scheduler.redirected.has_all(view):
            raise self._elsewhere(identity, view)
        outputs = self._sound_results(name, identity, request)
        for shard in self._scheduler.sink.withdrawn_shards(view) if view else ():
            outputs.pop(shard, None)
        total = view.results if view else self._scheduler.sink.rows_of(identity)[0].shards
        if len(outputs) < total and request.partial == "no":
            if view is not None and view.row.status is not JobStatus.RUNNING:
                check_not_expired(self._context, identity, name)
            if view is not None and view.row.status in (JobStatus.FAILED, JobStatus.CANCELLED):
                some = f"; --partial gives {len(outputs)} of {total} shards" if outputs else ""
                cause = diagnose_following(self._context, view) or "no result"
                raise MeshError("job-failed", f"{name} {describe_end(view)}: {cause}{some}")
            if view is not None and view.row.status is JobStatus.COMPLETED:
                message = f"the results of {name} are no longer here: they were removed or lost"
                raise NotFound("results-evicted", f"{message}; {RESUBMIT}")
            message = f"{name} is not finished: {len(outputs)} of {total} shards are here"
            raise MeshError("not-finished", message)
        if view is not None:
            spec = view.row.spec
            kinds: dict[int, str | None] = {
                i: spec.work(spec.shards[i]).kind for i in view.result_shards
            }
        else:  # if a job has stages, only its guardians know which shard numbers are missing
            kinds = dict.fromkeys(range(total) if max(outputs, default=0) < total else ())
            kinds |= {shard: row.kind for shard, row in outputs.items()}
        return [
            self._output(shard, row, kind, request)
            if (row := outputs.get(shard)) and shard not in unreadable
            else JobOutput(shard, "", None, kind)
            for shard, kind in sorted(kinds.items())
        ]

    def _output(
        self, shard: int, row: ResultRow, kind: str | None, request: ResultRequest
    ) -> JobOutput:
        cid = row.output
        output = JobOutput(shard, cid, self._context.blobs.size(cid), kind)
        output.files_cid = None if row.out_files is None else next(iter(row.out_files), "")
        is_wanted = request.data == "yes" and (output.bytes or 0) <= INLINE_OUTPUT_BYTES_MAX
        with suppress(BlobUnreadable):  # The client then downloads it, and is told if that fails.
            if is_wanted and (data := self._context.blobs.get(cid)) is not None:
                output.data = b64encode(data).decode()
        return output


def _result_phrase(shards: list[int], job: str) -> str:
    """Name the result of the first of some shards, and count the others."""
    more = f" (and {len(shards) - 1} more)" * (len(shards) > 1)
    return f"the result of shard {shards[0]}{more} of {job}"
