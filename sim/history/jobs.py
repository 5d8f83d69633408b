"""The promises about jobs: an accepted job ends, once, with one correct result for each shard."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from protocols.types import SECOND
from sim.history.entries import (
    CancelJob,
    InjectFault,
    ReadGuardians,
    ReadJob,
    ReadResults,
    RemoveJob,
    StartJob,
)
from sim.history.operations import (
    CLOCK_FAULTS,
    DISK_LOSSES,
    NODE_LOSSES,
    Anomaly,
    Operation,
    Operations,
    anomaly,
    grouped,
)
from sim.history.promises import KEPT, ONE_RESULT, STOP_IS_FINAL

ENDS = ("completed", "failed", "cancelled")
"""The statuses that a job's guardians have agreed on."""

UNKNOWN = "unknown"
"""The status at a node that knows of no such agreement, long after the job's deadline."""

IN_TRANSIT_NS = 35 * SECOND
"""Time after which a sink stores no more results that were announced before it lost its disk."""

Waive = Callable[[str, bool], bool]
"""A function that takes a waiver's name and whether it applies, and returns if it is granted."""


def check_jobs(operations: Operations, waive: Waive) -> Iterator[Anomaly]:
    """Yield the anomalies among a history's jobs that are not waived."""
    reads = grouped(operations.all(ReadJob), lambda value: value.job)
    results = grouped(operations.ok(ReadResults), lambda value: value.job)
    guardians = grouped(operations.ok(ReadGuardians), lambda value: value.job)
    cancels = grouped(operations.all(CancelJob), lambda value: value.job)
    for name, submits in grouped(operations.all(StartJob), lambda value: value.job).items():
        job = _Job(operations, submits, reads[name], results[name], guardians[name], cancels[name])
        yield from job.anomalies(waive)


@dataclass(frozen=True, slots=True)
class _Job:
    """All operations that name one job. Its submissions may differ if they share a bare id."""

    operations: Operations
    submits: list[Operation[StartJob]]
    reads: list[Operation[ReadJob]]
    results: list[Operation[ReadResults]]
    guardians: list[Operation[ReadGuardians]]
    cancels: list[Operation[CancelJob]]

    @property
    def name(self) -> str:
        return self.submits[0].value.job

    def anomalies(self, waive: Waive) -> Iterator[Anomaly]:
        yield from self._changed_results()
        for read in self.results:
            yield from self._wrong_results(read, self.submits)
        for submit in self.submits:
            disks = len(submit.value.guardians)
            if submit.value.durable and 2 * disks <= submit.value.guardians_wanted:
                what = f"job {self.name} was called durable with {disks} of its guardians"
                yield anomaly(KEPT, what, submit)
            if submit.is_ok:
                yield from self._second_end(submit, waive)
                yield from self._unlearnt_end(submit)
                yield from self._unfetched_results(submit)
            if submit.is_ok and self._must_survive(submit) and not self._may_be_removed:
                yield from self._outcome(submit, waive)

    @property
    def _may_be_removed(self) -> bool:
        removals = self.operations.all(RemoveJob)
        return any(each.value.job == self.name and each.type != "fail" for each in removals)

    def _must_survive(self, submit: Operation[StartJob]) -> bool:
        """Return whether the disks that were lost leave an accepted job within its fault model."""
        lost = self.operations.lost_disks(submit.begin)
        if not submit.value.durable:
            return not lost
        later = (read.value.guardians for read in self.guardians if read.begin > submit.end)
        groups = (submit.value.guardians, *later)
        return all(2 * len(lost.intersection(group)) < len(group) for group in groups)

    def _reads_of(self, submit: Operation[StartJob]) -> list[Operation[ReadJob]]:
        """Return the reads of a submission's own attempt, at nodes that have kept their disks."""
        lost = self.operations.lost_disks
        return [
            read
            for read in self.reads
            if read.is_ok
            and (read.value.content, read.value.attempt)
            == (submit.value.content, submit.value.attempt)
            and (read.value.status in ENDS or read.node not in lost(submit.begin, read.end))
        ]

    # --- a stop is final ------------------------------------------------------------------------

    def _second_end(self, submit: Operation[StartJob], waive: Waive) -> Iterator[Anomaly]:
        """Find a read that contradicts the first report that a job has ended."""
        reads = [read for read in self._reads_of(submit) if not self._is_forgotten(read, submit)]
        told = [(read.value.status, read) for read in reads if read.value.status in ENDS]
        ends: list[tuple[str, Operation[ReadJob | CancelJob]]] = [*told]
        for cancel in self.cancels:
            is_own = cancel.value.attempt == submit.value.attempt and not self._is_shared
            if cancel.is_ok and is_own and not self._is_forgotten(cancel, submit):
                ends.append(("cancelled", cancel))
        if not ends:
            return
        status, first = min(ends, key=lambda end: end[1].end)
        for read in reads:
            must_know = read.begin > first.end and (read.final or read.node == first.node)
            if read.value.status == status or not (must_know or read.value.status in ENDS):
                continue
            if self._is_number_reused(first, read):
                continue
            is_restored = self._was_rolled_back(submit, first, read)
            if waive("restored-job", is_restored):
                continue
            if not waive("lost-majority", self._may_have_lost_end(submit, read)):
                what = f"job {self.name} was {status}, but {read.node} says {read.value.status}"
                yield anomaly(STOP_IS_FINAL, what, first, read)
                return

    def _is_forgotten(
        self, report: Operation[ReadJob | CancelJob], submit: Operation[StartJob]
    ) -> bool:
        """Return whether a report is about an earlier attempt with the number of a submission.

        A node whose backup is older than an attempt gives its number to the next retry, if that
        attempt has lost its majority. The report is still checked against the earlier submission.
        """
        struck = self.operations.struck
        return submit.node in struck(["restore-backup"], report.end, submit.begin) and any(
            earlier.type != "fail"
            and earlier.value.attempt == submit.value.attempt
            and not self._must_survive(earlier)
            and submit.node not in struck(["backup"], earlier.end, submit.begin)
            for earlier in self.submits
            if earlier.begin < report.end
        )

    def _is_number_reused(
        self, end: Operation[ReadJob | CancelJob], read: Operation[ReadJob]
    ) -> bool:
        """Return whether a read may show a later attempt than the one that has ended.

        After a removal no node knows the attempts of a job. A node whose backup is older than one
        of them then gives its number to the next retry.
        """
        removals = [
            each
            for each in self.operations.ok(RemoveJob)
            if each.value.job == self.name and each.end > end.end
        ]
        return any(
            retry.node in self.operations.struck(["restore-backup"], removal.end, retry.begin)
            for removal in removals
            for retry in self.submits
            if retry.type != "fail" and retry.value.attempt == read.value.attempt
            if retry.begin < read.end
        )

    def _was_rolled_back(
        self, submit: Operation[StartJob], *reports: Operation[ReadJob | CancelJob]
    ) -> bool:
        """Return whether a guardian went back to an older state of the job before some reports.

        A backup from before the job counts as an empty disk, and so does a declared restore.
        """
        guardians = {node for read in self.guardians for node in read.value.guardians}
        guardians.update(submit.value.guardians, (each.node for each in (submit, *reports)))
        until = max(report.end for report in reports)
        since = self.submits[0].begin
        struck = self.operations.struck
        older = struck(["backup"], before=since) - struck(["backup"], since, until)
        return bool((guardians - older) & struck(["rollback"], since, until))

    def _may_have_lost_end(self, submit: Operation[StartJob], read: Operation[ReadJob]) -> bool:
        """Return whether a lost majority explains a read that contradicts a job's end.

        The survivors may never learn of the end. Only a new submission can reach another one.
        A restored node may give its retry the number of an attempt that it has forgotten, whose
        surviving guardian then still reports that earlier attempt.
        """
        same = [each for each in self.submits if each.value.attempt == submit.value.attempt]
        is_stranded = any(
            read.node in each.value.guardians and not self._must_survive(each)
            for each in same
            if submit.node in self.operations.struck(["restore-backup"], each.begin, submit.begin)
        )
        if is_stranded and read.value.status not in ENDS:
            return True
        is_repeated = sum(each.type != "fail" for each in same) > 1
        return not self._must_survive(submit) and (is_repeated or read.value.status not in ENDS)

    @property
    def _is_shared(self) -> bool:
        return len({submit.value.content for submit in self.submits}) > 1

    # --- acknowledged means kept ----------------------------------------------------------------

    def _outcome(self, submit: Operation[StartJob], waive: Waive) -> Iterator[Anomaly]:
        """Check what the final reads say of an accepted job."""
        finals = [read for read in self.reads if read.final and read.begin > submit.end]
        own = [read for read in finals if read.is_ok and read.value.content == submit.value.content]
        if not finals or any(read.value.attempt > submit.value.attempt for read in own):
            return
        ended = [
            read for read in self._reads_of(submit) if read.final and read.value.status in ENDS
        ]
        if not ended and not (own and self._may_wait(submit, waive)):
            seen = sorted({read.value.status for read in own}) or ["known to no node"]
            yield anomaly(KEPT, f"job {self.name} is {' or '.join(seen)}", submit, *finals)
        for read in finals:
            is_other = read.is_ok and read.value.content != submit.value.content
            if (
                is_other
                and read.node == submit.node
                and not self.operations.lost_disks(submit.begin)
            ):
                yield anomaly(
                    ONE_RESULT, f"{read.node} shows another job as {self.name}", submit, read
                )
        for read in ended:
            if read.value.status == "cancelled" and not self._may_be_cancelled(submit):
                yield anomaly(KEPT, f"job {self.name} was cancelled unasked", submit, read)
            elif read.value.status == "completed":
                yield from self._results_at_sink(submit, read)

    def _unlearnt_end(self, submit: Operation[StartJob]) -> Iterator[Anomaly]:
        """Find a node that says `unknown` for good, although another still knows the job's end.

        No lost majority excuses that, as long as these two have kept their disks.
        """
        lost = self.operations.lost_disks(self.submits[0].begin)
        finals = [read for read in self._reads_of(submit) if read.final and read.node not in lost]
        ended = next((read for read in finals if read.value.status in ENDS), None)
        unknown = next((read for read in finals if read.value.status == UNKNOWN), None)
        if ended and unknown:
            what = f"job {self.name} is {ended.value.status}, but {unknown.node} never learns that"
            yield anomaly(STOP_IS_FINAL, what, ended, unknown)

    def _unfetched_results(self, submit: Operation[StartJob]) -> Iterator[Anomaly]:
        """Find an origin that was its job's sink, said `unknown`, and never gets the results."""
        reads = [read for read in self._reads_of(submit) if read.node == submit.node]
        if submit.value.sink != submit.node or all(r.value.status != UNKNOWN for r in reads):
            return
        if self.operations.lost_disks(submit.begin) or self.operations.struck(["retention"]):
            return
        stored = (read.value.outputs for read in self.results if read.node == submit.node)
        missing = sorted(set(submit.value.expected).difference(*stored))
        if missing and reads[-1].final and reads[-1].value.status == "completed":
            what = f"{submit.node} never gets the result of shard {missing[0]} of job {self.name}"
            yield anomaly(KEPT, what, submit, reads[-1])

    def _may_wait(self, submit: Operation[StartJob], waive: Waive) -> bool:
        is_running = any(read.final and read.value.status == "running" for read in self.reads)
        is_full = is_running and bool(self.operations.struck(["full-store"]))
        return waive("lost-majority", self._is_held_up(submit)) or waive("full-disk", is_full)

    def _is_held_up(self, submit: Operation[StartJob]) -> bool:
        """Return whether a job follows one that has never ended, after the loss of a disk.

        The predecessor's own check decides whether that loss excuses it.
        """
        reads = (read.value for read in self.operations.ok(ReadJob))
        has_ended = any(each.job == submit.value.follows and each.status in ENDS for each in reads)
        return bool(submit.value.follows and self.operations.lost_disks(0)) and not has_ended

    def _may_be_cancelled(self, submit: Operation[StartJob]) -> bool:
        is_asked = any(cancel.type != "fail" for cancel in self.cancels)
        return is_asked or submit.node in self.operations.struck(["revoke"])

    def _results_at_sink(
        self, submit: Operation[StartJob], completed: Operation[ReadJob]
    ) -> Iterator[Anomaly]:
        """Check that the sink of a completed job has all its results, as the job lists them."""
        sink = completed.value.sink
        is_lost = sink in self.operations.lost_disks(self.submits[0].begin)
        if is_lost and not (submit.value.attempt == 1 and self._has_noticed_loss(sink)):
            return
        read = next((each for each in self.results if each.final and each.node == sink), None)
        outputs = read.value.outputs if read else {}
        missing = sorted(submit.value.expected.keys() - outputs.keys())
        if missing and sink not in self.operations.struck(["retention"]):
            what = f"job {self.name} is completed, but {sink} has no result of shard {missing[0]}"
            yield anomaly(KEPT, what, submit, completed)
        if read is None:
            return
        yield from self._wrong_results(read, [submit]) if self._is_shared else ()
        for shard, output in completed.value.outputs.items():
            if outputs.get(shard, output) != output:
                what = f"{completed.node} and {sink} disagree on shard {shard} of job {self.name}"
                yield anomaly(ONE_RESULT, what, completed, read)
                return

    def _has_noticed_loss(self, sink: str) -> bool:
        """Return whether a sink was offered a result of the job after it last lost its disk."""
        faults = [fault for fault in self.operations.all(InjectFault) if fault.node == sink]
        lost_at = max(fault.invoked_at for fault in faults if fault.value.kind in DISK_LOSSES)
        if sink in self.operations.struck(NODE_LOSSES) or self.operations.struck(CLOCK_FAULTS):
            return False
        stored = (read for read in self.results if read.node == sink and not read.final)
        return any(read.invoked_at > lost_at + IN_TRANSIT_NS for read in stored)

    # --- one result for each shard --------------------------------------------------------------

    def _changed_results(self) -> Iterator[Anomaly]:
        """Find the results that a sink has replaced, without a retry or the loss of its disk."""
        seen: dict[tuple[str, int], Operation[ReadResults]] = {}
        retries = [each for each in self.submits if each.value.attempt > 1 and each.type != "fail"]
        for read in self.results:
            for shard, output in read.value.outputs.items():
                last = seen.get((read.node, shard), read)
                seen[read.node, shard] = read
                if last.value.outputs[shard] == output:
                    continue
                is_retried = any(retry.begin < read.end for retry in retries)
                if not is_retried and read.node not in self.operations.lost_disks(
                    last.begin, read.end
                ):
                    what = f"the result of shard {shard} of job {self.name} changed at {read.node}"
                    yield anomaly(ONE_RESULT, what, last, read)

    def _wrong_results(
        self, read: Operation[ReadResults], submits: list[Operation[StartJob]]
    ) -> Iterator[Anomaly]:
        """Find a result that is not the answer to any of these submissions."""
        if self.operations.struck(["falsify"], before=read.end):
            return
        for shard, answer in (read.value.outputs | read.value.answers).items():
            if all(submit.value.expected.get(shard) != answer for submit in submits):
                what = f"shard {shard} of job {self.name} was not computed from the job's inputs"
                yield anomaly(ONE_RESULT, what, *submits, read)
                return
