"""The invariant that a job recruits its guardians when it can.

Without it, the waiver `lost-majority` would excuse a node that never replicates its jobs.
"""

from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.guardian.guardian_needs import GuardianNeeds
from meshd.scheduler.jobs.guardian.replicator import REPLICAS, SEARCHES_MAX
from meshd.scheduler.placement.replicas import REPLICA_RATE_MIN_BPS
from protocols.types import SECOND, Instant, JobId, NodeId
from sim.engine.host import Host
from sim.invariants.changes import Work
from sim.invariants.invariant import Invariant, Step, require

RECRUIT_NS = 25 * SECOND
"""Time for which a job may ignore suitable nodes. It covers two searches for guardians."""

SAMPLE_NS = SECOND
"""Minimum interval between two inspections of a node's jobs."""

UNOBSERVED_NS = 11 * SECOND
"""Time without an inspection, as during a pause, after which a node's jobs get their time anew."""


class GuardianRecruitment(Invariant):
    """Checks that a job with too few guardians invites the suitable neighbours of its coordinator.

    Only neighbours on standing links count, because those are sure to stay in contact. The check
    asks for no route, since that would change the caches of the node that it observes.
    """

    triggers = (Work,)

    def __post_init__(self) -> None:
        self._sampled_at: dict[int, Instant] = {}
        self._short_since: dict[int, dict[JobId, Instant]] = {}
        """The time since which each job could have had more guardians, by host."""

    def on_killed(self, host: Host) -> None:
        self._short_since.pop(host.index, None)

    def after_event(self, host: Host, step: Step) -> None:
        elapsed_ns = step.now - self._sampled_at.get(host.index, 0)
        if elapsed_ns < SAMPLE_NS:
            return
        self._sampled_at[host.index] = step.now
        earlier = self._short_since.pop(host.index, {})
        jobs = host.running.scheduler.coordinator.store.jobs
        # A node with many jobs searches less often, and a clock that jumps back delays a search.
        if elapsed_ns > UNOBSERVED_NS or len(jobs) >= SEARCHES_MAX or "clock" in host.waived:
            return
        short = (job.name for job in jobs.values() if job.running and _can_grow(host, job, step))
        self._short_since[host.index] = {name: earlier.get(name, step.now) for name in short}
        for name, since in self._short_since[host.index].items():
            is_timely = step.now - since <= host.running.cluster.pace.stretch(RECRUIT_NS)
            require(is_timely, "a job recruits guardians when it can", host.name, name)


def _can_grow(host: Host, job: ActiveJob, step: Step) -> bool:
    """Return whether uninvited neighbours would bring a job's group to the next odd size."""
    group = {host.id}
    if replica := host.running.scheduler.replicator.replicas.get(job.name):
        if not (replica.raft.has_committed_in_term and replica.raft.is_membership_committed):
            return False  # Raft changes its members only with a quorum, and one step at a time.
        group.update(replica.raft.others)
    next_size = len(group) + 1 + len(group) % 2
    if next_size > (job.row.spec.guardians or REPLICAS):
        return False
    return len(group | _suitable_neighbours(host, job, step)) >= next_size


def _suitable_neighbours(host: Host, job: ActiveJob, step: Step) -> set[NodeId]:
    """Return the neighbours on standing links that a coordinator knows to be fit for a job."""
    rates = (link.channel.rate_at(step.now, end) for link in host.links.values() for end in (0, 1))
    if min(rates, default=0) < REPLICA_RATE_MIN_BPS:
        return set()
    node = host.running
    loads = node.scheduler.loads.view(step.local_time)
    needs = GuardianNeeds.from_row(job.row)
    linked = (each.node for each in node.neighbours.view() if each.ready and each.standing)
    return {
        peer
        for peer in linked
        if peer in loads and loads[peer][0].kinds and needs.admits(node.cluster, peer)
        if peer not in node.cluster.directory.suspects
        if not node.cluster.outages.is_retiring(peer, step.local_time)
    }
