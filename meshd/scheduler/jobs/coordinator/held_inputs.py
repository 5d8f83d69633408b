"""The published inputs of shards: where to fetch them from, and when they count as lost.

A published file cannot be recomputed. A holder that is out of contact is waited for, but one that
has been declared dead, or has left, gets only the time that a reboot takes. That time does not
run while an outage of the holder, or a partition of this node, can explain the silence. A job's
output may have a second copy, so it is lost only once the living nodes have listed their files.
"""

from __future__ import annotations

from collections.abc import Callable

from meshd.core import Effect, FilesWanted
from meshd.network.context import NodeContext
from meshd.routing.availability import PATIENCE, AwaitedRole
from meshd.scheduler.jobs.coordinator.claims import AbsentHolder
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.source_names import describe_input, may_take_output
from meshd.scheduler.jobs.timing import FETCH_NS
from protocols.job import Input
from protocols.types import MINUTE, SECOND, Duration, Instant, NodeId

HOLDER_GONE = "holder-gone"
"""The code of a shard whose published input is only on nodes that are gone."""

RETURN_NS = 5 * MINUTE
"""Time for which shards wait for the only holder of their input after it is found to be gone."""

REVIEW_MIN_NS = 2 * SECOND
"""Shortest delay before a shard's missing holder is looked for again."""

REVIEW_MAX_NS = MINUTE
"""Longest delay before a shard's missing holder is looked for again."""

COPY_SEARCH_NS = MINUTE
"""Shortest interval between requests for the lists of files that may show a lost input's copy."""


class HeldInputs:
    """Finds a node that still has the published input of a shard."""

    def __init__(self, context: NodeContext) -> None:
        self._blob_holders = context.blob_holders
        self._router = context.router
        self._absences = context.absences
        self._awaited_since: dict[NodeId, Instant] = {}
        """The steady time at which the wait for each dead holder began."""
        self._next_search_at: Instant = 0
        """The steady time from which `search_copies` may request the lists of files again."""
        self.has_lists_within: Callable[[Duration, Instant], bool] = lambda age_ns, now: True
        """The check `OutputCensus.has_lists_within`, which `Publications` connects."""

    def source(self, job: ActiveJob, number: int) -> NodeId | None:
        """Return the holder of a row's input or, if that is gone, another node that has a copy."""
        shard = job.spec_of(number)
        if not shard.held_by or shard.input is None:
            return None
        nodes = (shard.held_by, *self._blob_holders.of(shard.input))
        return next((node for node in nodes if not self._absences.is_dead(node)), None)

    def at_copies(
        self, job: ActiveJob, number: int, inputs: tuple[Input, ...]
    ) -> tuple[Input, ...]:
        """Return a row's inputs, with another copy for each gathered one whose holder is gone."""
        moved = []
        for each in inputs[: len(job.spec_of(number).gathered or ())]:
            nodes = (each.node, *self._blob_holders.of(each.cid))
            living = (node for node in nodes if not self._absences.is_dead(node))
            moved.append(Input(each.cid, next(living, each.node)))
        return (*moved, *inputs[len(moved) :])

    def is_lost(self, job: ActiveJob, number: int) -> bool:
        """Return whether a row has a published input, and all of its holders are gone."""
        return bool(job.spec_of(number).held_by) and self.source(job, number) is None

    def search_copies(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Request other nodes' lists of files if a row's published input has no known holder left.

        Only those lists show where copies are, and a node that has taken a job over may have none.
        """
        steady = self._router.steady.read(now)
        if steady < self._next_search_at:
            return []
        lacks_gathered = any(
            all(map(self._absences.is_dead, (file.holder, *self._blob_holders.of(cid))))
            for cid, file in job.spec_of(number).gathered_inputs
        )
        if not lacks_gathered and not self.is_lost(job, number):
            return []
        self._next_search_at = steady + COPY_SEARCH_NS
        return [FilesWanted(follow=False)]

    def hold_back(self, job: ActiveJob, number: int, now: Instant) -> bool:
        """Keep a row with a lost input from placement, and return whether the input may turn up."""
        holder = job.spec_of(number).held_by
        assert holder
        is_excused = self._absences.is_excused(holder, now)
        waited_ns = self._count_wait(holder, now, is_excused=is_excused)
        delay_ns = REVIEW_MAX_NS // 4 if is_excused else waited_ns // 8
        review_at = now + min(max(REVIEW_MIN_NS, delay_ns), REVIEW_MAX_NS)
        job.claims.hold_back(number, AbsentHolder(holder, review_at, review_at, has_input=True))
        absences = self._absences
        fetches_ns = self._router.pace.stretch(job.row.spec.failures_max * FETCH_NS)
        patience_ns = absences.patience_ns(AwaitedRole.INPUT_HOLDER, holder, now)
        is_patient = waited_ns < max(patience_ns, fetches_ns)
        if not may_take_output(job.row, job.shard_of(number)):
            return is_patient and not absences.is_lost(holder, now)
        may_be_listed = waited_ns < PATIENCE[AwaitedRole.INPUT_HOLDER].pass_ns
        return is_patient or (may_be_listed and not self.has_lists_within(waited_ns, now))

    def _count_wait(self, holder: NodeId, now: Instant, *, is_excused: bool) -> Duration:
        """Return how long a holder has been awaited since its latest death or its latest excuse."""
        steady = self._router.steady
        since = self._awaited_since.get(holder)
        missed_since = self._absences.availability(holder, now).missed_since or 0
        if since is None or is_excused or steady.mission_time(since) < missed_since:
            since = self._awaited_since[holder] = steady.read(now)
        return steady.read(now) - since

    def on_unfetched(self, job: ActiveJob, number: int, code: str, message: str) -> bool:
        """Record a row's failed fetch, and return whether it was of an input of a gone holder."""
        shard = job.spec_of(number)
        if not shard.held_by or not self._absences.is_dead(shard.held_by):
            return False
        if shard.input is None or shard.input not in message:
            return False
        holders = self._blob_holders
        if node := job.shards[number].holder:
            holders.discard(shard.input, node)
        if code == "blob-missing" and (source := self.source(job, number)):
            holders.discard(shard.input, source)
        return True

    def describe_loss(self, job: ActiveJob, number: int) -> str:
        """Return the message of a shard that fails with `HOLDER_GONE`, which names its file."""
        own = job.spec_of(number)
        assert own.held_by
        holder = self._router.directory.name_of(own.held_by)
        file = describe_input(job.row, job.shard_of(number))
        absence = self._router.directory.describe_absence(own.held_by)
        return f"{file} is only on {holder}, which {absence}"
