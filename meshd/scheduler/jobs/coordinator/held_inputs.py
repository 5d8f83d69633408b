"""The published inputs of shards: where to fetch them from, and when they count as lost.

A published file cannot be recomputed. A holder that is merely out of reach is waited for until the
job's deadline. One that has been declared dead, or has left, may be restarting, and gets the time
that `PATIENCE` gives. That time does not run while an outage of the holder, or a partition of this
node, can explain the silence. A job's output may have a second copy, so it is lost only once the
living nodes have listed their files.
"""

from collections.abc import Callable
from functools import cache

from meshd.core import Effect, FilesWanted
from meshd.network.context import NodeContext
from meshd.routing.availability import PATIENCE, AwaitedRole
from meshd.scheduler.jobs.coordinator.claims import AbsentHolder
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.source_names import describe_input, held_inputs_of, may_take_output
from meshd.scheduler.jobs.timing import FETCH_NS
from protocols.job import Input
from protocols.types import MINUTE, SECOND, Duration, Instant, NodeId

HOLDER_GONE = "holder-gone"
"""The code of a shard whose published input is only on nodes that are gone."""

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
        self._cluster = context.cluster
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
        return self._living_holder(Input(shard.input, shard.held_by))

    def at_copies(
        self, job: ActiveJob, number: int, inputs: tuple[Input, ...]
    ) -> tuple[Input, ...]:
        """Return a row's inputs, with another copy for each gathered one whose holder is gone."""
        gathered = inputs[: len(job.spec_of(number).gathered or ())]
        moved = [Input(each.cid, self._living_holder(each) or each.node) for each in gathered]
        return (*moved, *inputs[len(moved) :])

    def is_lost(self, job: ActiveJob, number: int) -> bool:
        """Return whether a row has a published input all of whose holders are gone."""
        shard = job.spec_of(number)
        return bool((shard.held_by or shard.gathered) and self._lost_inputs(job, number))

    def _lost_inputs(self, job: ActiveJob, number: int) -> list[Input]:
        inputs = held_inputs_of(job.spec_of(number))
        return [each for each in inputs if self._living_holder(each) is None]

    def _holders(self, held: Input) -> tuple[NodeId, ...]:
        """Return the node that has published an input, and then those that may have a copy."""
        return (held.node, *self._blob_holders.of(held.cid))

    def _living_holder(self, held: Input) -> NodeId | None:
        living = (node for node in self._holders(held) if not self._absences.is_dead(node))
        return next(living, None)

    def search_copies(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Request other nodes' lists of files if no route leads to a row's published input.

        Only those lists show where copies are, and a node that has taken a job over may have none.
        """
        steady = self._cluster.steady.read(now)
        if steady < self._next_search_at:
            return []
        inputs = held_inputs_of(job.spec_of(number))
        if not inputs or self._have_routes(inputs, now):
            return []
        self._next_search_at = steady + COPY_SEARCH_NS
        return [FilesWanted(follow=False)]

    def _have_routes(self, inputs: list[Input], now: Instant) -> bool:
        """Return whether each of some inputs has a living holder to which a route leads."""
        absences = self._absences

        @cache
        def has_route(node: NodeId) -> bool:
            return not absences.is_dead(node) and absences.availability(node, now).has_route

        return all(any(map(has_route, self._holders(each))) for each in inputs)

    def hold_back(self, job: ActiveJob, number: int, now: Instant) -> bool:
        """Keep a row with lost inputs from placement, and return whether all may still turn up."""
        for holders in dict.fromkeys(map(self._holders, self._lost_inputs(job, number))):
            is_excused = self._absences.is_excused(holders[0], now)
            waited_ns = self._count_wait(holders[0], now, is_excused=is_excused)
            delay_ns = REVIEW_MAX_NS // 4 if is_excused else waited_ns // 8
            review_at = now + min(max(REVIEW_MIN_NS, delay_ns), REVIEW_MAX_NS)
            absent = AbsentHolder(holders[0], review_at, review_at, has_input=True)
            job.claims.hold_back(number, absent)
            if not any(self._is_awaited(job, number, node, waited_ns, now) for node in holders):
                return False
        return True

    def _is_awaited(
        self, job: ActiveJob, number: int, holder: NodeId, waited_ns: Duration, now: Instant
    ) -> bool:
        """Return whether a row goes on waiting for a dead holder, or for an unlisted copy."""
        absences = self._absences
        spec = job.row.spec
        deadline_ns = round(spec.deadline_s * SECOND)
        patience_ns = absences.patience_ns(AwaitedRole.INPUT_HOLDER, holder, now, deadline_ns)
        fetches_ns = self._cluster.pace.stretch(spec.failures_max * FETCH_NS)
        is_patient = waited_ns < max(patience_ns, fetches_ns)
        if not may_take_output(job.row, job.shard_of(number)):
            return is_patient and not absences.is_lost(holder, now)
        may_be_listed = waited_ns < PATIENCE[AwaitedRole.INPUT_HOLDER].pass_ns
        return is_patient or (may_be_listed and not self.has_lists_within(waited_ns, now))

    def _count_wait(self, holder: NodeId, now: Instant, *, is_excused: bool) -> Duration:
        """Return how long a holder has been awaited since its latest death or its latest excuse."""
        steady = self._cluster.steady
        since = self._awaited_since.get(holder)
        missed_since = self._absences.availability(holder, now).missed_since or 0
        if since is None or is_excused or steady.mission_time(since) < missed_since:
            since = self._awaited_since[holder] = steady.read(now)
        return steady.read(now) - since

    def on_unfetched(self, job: ActiveJob, number: int, code: str, message: str) -> bool:
        """Record a row's failed fetch, and return whether it was of an input of a gone holder."""
        inputs = held_inputs_of(job.spec_of(number))
        held = next((each for each in inputs if each.cid in message), None)
        if held is None or not self._absences.is_dead(held.node):
            return False
        if node := job.shards[number].holder:
            self._blob_holders.discard(held.cid, node)
        if code == "blob-missing" and (source := self._living_holder(held)):
            self._blob_holders.discard(held.cid, source)
        return True

    def describe_loss(self, job: ActiveJob, number: int) -> str:
        """Return the message of a shard that fails with `HOLDER_GONE`, which names its file."""
        held = self._lost_inputs(job, number)[0]
        holder = self._cluster.directory.name_of(held.node)
        file = describe_input(job.row, job.shard_of(number), held.cid)
        absence = self._cluster.directory.describe_absence(held.node)
        return f"{file} is only on {holder}, which {absence}"
