"""Decides whether a shard whose outputs lack a second holder would find one if it ran elsewhere.

Both copies of an output stay with one operator, and the maker has asked all nodes of its own. A new
run can therefore help only at another operator with a pair of nodes: one that may run the shard,
and one that can keep the copy.
"""

from collections.abc import Iterator
from enum import Enum, auto

from meshd.network.context import NodeContext
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.setback_table import Cause
from meshd.scheduler.jobs.states import NO_SECOND_HOLDER
from meshd.scheduler.placement.constraints import PlacementConstraints, operator_of
from meshd.scheduler.placement.eligibility import offers_kind
from protocols.types import Instant, NodeId


class PairProspect(Enum):
    """The time at which another operator could make both copies of a shard's outputs."""

    NOW = auto()
    LATER = auto()
    """A pair exists, but one of its nodes is absent or drained, or has just had a setback."""
    NEVER = auto()


class Pairs:
    """Finds the pairs of nodes of other operators, on a job's coordinator."""

    def __init__(self, context: NodeContext) -> None:
        self._cluster = context.cluster
        self._directory = context.cluster.directory
        self._absences = context.absences
        self._constraints = PlacementConstraints(context.cluster)

    def prospect(
        self, job: ActiveJob, number: int, maker: NodeId, now: Instant, *, is_waiting: bool
    ) -> PairProspect:
        """Return when a row that has finished on `maker` could get two copies by running again.

        Args:
            is_waiting: Whether the maker awaits an absent holder. An operator that has found no
                holder before is then tried again, since its nodes may have met in the meantime.
        """
        refusers = [] if is_waiting else _refusers(job, number)
        prospect = PairProspect.NEVER
        for nodes in self._other_fleets([maker, *refusers], now):
            workers = set(self._workers(job, number, nodes))
            holders = {n for n in nodes if self._directory.knows(n)}
            if not _has_pair(workers, holders):
                continue
            prospect = PairProspect.LATER
            ready = set()
            for node in nodes:
                if self._is_ready(job, number, node, now):
                    ready.add(node)
                    if _has_pair(workers & ready, holders & ready):
                        return PairProspect.NOW
        return prospect

    def _other_fleets(self, tried: list[NodeId], now: Instant) -> list[list[NodeId]]:
        """Return the nodes of each operator to which none of the `tried` nodes belongs."""
        if not self._directory.is_shared:
            return []
        excluded = {operator_of(self._cluster, node) for node in tried}
        fleets: dict[NodeId | None, list[NodeId]] = {}
        for node in self._directory.members:
            operator = operator_of(self._cluster, node)
            if operator not in excluded and not self._absences.is_lost(node, now):
                fleets.setdefault(operator, []).append(node)
        return list(fleets.values())

    def _workers(self, job: ActiveJob, number: int, nodes: list[NodeId]) -> Iterator[NodeId]:
        """Yield those of `nodes` that may run a row, at least once they are no longer drained."""
        work = job.row.spec.work(job.spec_of(number))
        reason_against = self._constraints.permanent_check(job.row.spec, work)
        voters = {job.shards[i].holder for i in job.copies[job.shard_of(number)]}
        for node in nodes:
            idle = self._directory.members[node].presence.idle
            has_slots = idle is None or offers_kind(idle, work.kind)
            may_work = has_slots or node in self._directory.drained
            if may_work and node not in voters and not reason_against(node):
                yield node

    def _is_ready(self, job: ActiveJob, number: int, node: NodeId, now: Instant) -> bool:
        """Return whether a node takes work, and a route reaches it before the job's deadline."""
        if job.watches[number].declined.get(node, now) > now or node in self._directory.drained:
            return False
        availability = self._absences.availability(node, now)
        return availability.has_route and (availability.expected_at or now) < job.deadline


def _refusers(job: ActiveJob, number: int) -> list[NodeId]:
    """Return the earlier makers of a row that knew no node that would ever keep its copy."""
    return [
        node
        for node, setback in job.watches[number].setbacks.outcomes.items()
        if setback.code == NO_SECOND_HOLDER and setback.cause is not Cause.FILES_FULL
    ]


def _has_pair(workers: set[NodeId], holders: set[NodeId]) -> bool:
    return bool(workers and holders) and len(workers | holders) > 1
