"""Anti-entropy for the end of a job, for the nodes that its Raft group no longer informs.

A group falls silent `LAPSE_NS` after the job's deadline, and never writes to an origin that it has
replaced. Such a node therefore asks with backoff. Its query is a PreVote request without a state,
which cannot win an election. A guardian that knows the committed end answers with the final state.
"""

from collections.abc import Iterator, Mapping

import protocols
from meshd.core import Effect
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.guardian.guardian_needs import GuardianNeeds
from meshd.scheduler.jobs.guardian.replica import ReplicatedJob
from meshd.scheduler.jobs.timing import OUTCOME_BACKOFF, OUTCOME_TRIES_MAX
from meshd.scheduler.placement.constraints import operator_of
from meshd.scheduler.replication.state import NO_STATE
from protocols.guard import TERM_MAX, GuardMessage, RequestVote
from protocols.packet_labels import PacketLabel
from protocols.types import Instant, JobId, NodeId

OTHERS_ASKED = 8
"""Number of other nodes that each repeated query also asks, since the guardians may all be new."""


class OutcomeQueries:
    """Asks other nodes how the jobs have ended of which this node has lost track."""

    def __init__(
        self, context: NodeContext, port: str, replicas: Mapping[JobId, ReplicatedJob]
    ) -> None:
        self._me = context.me
        self._router = context.router
        self._cluster = context.cluster
        self._replicas = replicas
        label = PacketLabel.OUTCOME_QUERIES
        courier = Courier(self._me, label, port, protocols.GUARD, self._router, context.cluster)
        self.retries: RetryQueue[JobId, GuardMessage] = context.retry_queues.new(
            courier, OUTCOME_BACKOFF
        )
        self.tries: dict[JobId, int] = {}
        """Number of queries with a route since each sought job has lapsed."""

    def add(self, job: JobId, now: Instant) -> None:
        """Ask for the end of a job from now on, without the backoff of any earlier queries."""
        self.tries[job] = 0
        self.retries.add(job, now)

    def remove(self, job: JobId) -> None:
        self.tries.pop(job, None)
        self.retries.remove(job)

    def wake(self, now: Instant) -> Iterator[Effect]:
        """Yield the queries that are due."""
        for job in self.retries.due(now):
            replica = self._replicas[job]
            if self.tries[job] >= OUTCOME_TRIES_MAX:
                self.retries.remove(job)
                continue
            nodes = self._nodes_to_ask(job, replica)
            has_route = any(self._router.round_trip(node, now) for node in nodes)
            self.tries[job] += has_route and replica.lapsed
            state = replica.raft.hard_state
            # The answer carries this term, and must supersede any state that is stored here.
            term = min(state.term + bool(replica.raft.rows), TERM_MAX)
            query = RequestVote(job, term, *NO_STATE, True, state.ends_at)
            is_member = bool(replica.raft.rows) and not replica.lapsed  # It was invited again.
            is_sent = has_route and not is_member
            yield from self.retries.send(job, nodes, query if is_sent else None, now)

    def _nodes_to_ask(self, job: JobId, replica: ReplicatedJob) -> list[NodeId]:
        """Return the last known guardians and, unless it is the first query, others in turn."""
        state = replica.raft.hard_state
        known = {*state.voters, *replica.former_guardians, state.voice or self._me} - {self._me}
        timeouts = self.retries.timeouts(job)
        if known and not timeouts:
            return sorted(known)
        cluster = self._cluster
        needs = replica.needs
        if replica.home is None:  # Without its rows, the job may be confined to this operator.
            needs = GuardianNeeds(operator_of(cluster, self._me) or "")
        members = sorted({*cluster.directory.members} - known - {self._me})
        others = [node for node in members if needs.admits(cluster, node)]
        first = timeouts * OTHERS_ASKED % max(1, len(others))
        return [*sorted(known), *(others[first:] + others[:first])[:OTHERS_ASKED]]
