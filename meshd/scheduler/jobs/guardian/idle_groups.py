"""Keeps the Raft groups of waiting jobs cheap, by quiescence and by sleep.

The quiesced groups with the same leader and follower share one heartbeat, and a sleeping group
sends none. A follower's replies also show whether it can be a founding member of the next job.
"""

from collections.abc import Iterable

from meshd.base.waits import Pace
from meshd.cluster.cluster import Cluster
from meshd.scheduler.jobs.guardian.guardian_routes import GuardianRoutes
from meshd.scheduler.jobs.guardian.replica import ReplicatedJob
from meshd.scheduler.jobs.guardian.replica_table import ReplicaTable
from meshd.scheduler.replication.leader import LEADER_HEARTBEAT_NS
from meshd.scheduler.replication.quiescence import FollowerQuiescence, LeaderQuiescence
from protocols.guard import Incarnation, NodeHeartbeatReply
from protocols.types import Instant, JobId, NodeId

QUIESCE_FROM = 8
"""Number of groups with the same leader and follower from which the idle ones are quiesced."""

UNKNOWN_GUARDIAN_JOBS_MAX = 1_024
"""Maximum number of running jobs that a leader gives a guardian whose presence is unknown.

The groups of such a guardian are never quiesced, so each of them needs its own heartbeats.
"""


class IdleGroups:
    """Tracks this node's quiesced and sleeping groups, and the followers that have answered."""

    def __init__(
        self, me: NodeId, cluster: Cluster, routes: GuardianRoutes, table: ReplicaTable, pace: Pace
    ) -> None:
        self._me = me
        self._cluster = cluster
        self._table = table
        self._pace = pace
        self.leading = LeaderQuiescence(
            routes.trip_ns, routes.forecast, pace, self.may_quiesce, self._on_resumed
        )
        """The sessions with the followers of the groups that this node leads."""
        self.following = FollowerQuiescence(routes.trip_ns, routes.forecast, pace, self._on_resumed)
        """The sessions with the leaders of the groups in which this node follows."""
        self._founders: dict[NodeId, tuple[Incarnation, Instant]] = {}
        """The incarnation in each follower's latest reply, and until when it is presumed alive."""

    # --- sleep ----------------------------------------------------------------------------------

    def sleeping(self) -> list[ReplicatedJob]:
        """Return the replicas that sleep or have only just woken."""
        return [self._table.live[name] for name in sorted(self._table.sleeping)]

    def rouse(self, job: JobId, now: Instant) -> None:
        """Wake a job's group, because a user or a shard's holder is looking for its leader."""
        if job in self._table.sleeping:
            self._table.live[job].sleep.rouse(now)
            self._table.refresh(job, now)

    def review_sleep(self, now: Instant) -> None:
        """Wake the groups for which a new verdict, presence or route is a sign of trouble."""
        for replica in self.sleeping():
            replica.sleep.review(now)
            self._table.refresh(replica.raft.job, now)

    # --- quiescence -----------------------------------------------------------------------------

    def may_quiesce(self, node: NodeId, now: Instant) -> bool:
        """Return whether the idle groups that this node leads may share a heartbeat to `node`."""
        if self._table.led_groups[node] < QUIESCE_FROM or not self._cluster.directory.knows(node):
            return False
        is_retiring = self._cluster.outages.is_retiring
        return not (is_retiring(self._me, now) or is_retiring(node, now))

    def has_room(self, node: NodeId) -> bool:
        """Return whether a node may become a guardian of one more job that this node leads."""
        is_below_limit = self._table.led_groups[node] < UNKNOWN_GUARDIAN_JOBS_MAX
        return is_below_limit or self._cluster.directory.knows(node)

    def on_heartbeat_reply(self, node: NodeId, reply: NodeHeartbeatReply, now: Instant) -> None:
        """Handle a follower's reply to the heartbeat that its quiesced groups share."""
        self.leading.on_heartbeat_reply(node, reply.session, now)
        self.on_answer(node, reply.incarnation, now)

    def forget(self, job: JobId) -> None:
        """Take a group that is no longer live out of all sessions."""
        self.leading.forget(job)
        self.following.forget(job)

    def _on_resumed(self, job: JobId, now: Instant) -> None:
        replica = self._table.live[job]
        if replica.leads and replica.membership.look_at <= now:
            replica.membership.look_at = replica.raft.next_deadline() or now
        self._table.refresh(job, now)

    # --- founding members -----------------------------------------------------------------------

    def on_answer(self, node: NodeId, incarnation: Incarnation | None, now: Instant) -> None:
        """Note a follower that may be a founding member of the next jobs, having room for them."""
        if incarnation is None or not self._cluster.directory.knows(node):
            self._founders.pop(node, None)
        else:
            self._founders[node] = (incarnation, now + self._pace.stretch(LEADER_HEARTBEAT_NS))

    def have_answered(self, nodes: Iterable[NodeId], now: Instant) -> bool:
        """Return whether all of some nodes have answered recently, and had room for new jobs."""
        answers = map(self._founders.get, nodes)
        return all(answer and answer[1] > now for answer in answers)

    def incarnations_of(self, nodes: Iterable[NodeId]) -> dict[NodeId, Incarnation]:
        """Return the incarnation in the latest reply of each of some nodes that has named one."""
        return {node: self._founders[node][0] for node in nodes if node in self._founders}
