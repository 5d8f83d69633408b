"""A test harness for a job's coordinator, and functions that read its effects."""

from random import Random

import msgspec

import protocols
from meshd.cluster.cluster import Cluster
from meshd.core import (
    Effect,
    JobSubmitted,
    PayloadOffered,
    PlanLoaded,
    ReportJob,
    StatementAccepted,
)
from meshd.network.blobs.blobs import Blobs
from meshd.network.context import new_context
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import Router
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.coordinator.setbacks import Damage
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.states import JobStatus, ShardRow
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.cid import cid_of
from protocols.features import NODE_FEATURES
from protocols.job import Finished, JobMessage, Offer
from protocols.jobspec import JobSpec, ShardSpec
from protocols.record import Beacon, Presence
from protocols.types import MILLISECOND, SECOND, JobId, NodeId
from tests.core.trust.trust_policies import open_trust

T0 = 1_000 * SECOND
"""The time at which each test starts."""

A, B, C, D = NODES = tuple(NodeId(letter) for letter in "ABCD")
J = JobId("j")
OUT = cid_of(b"out")
"""The output of a successful shard."""

OTHER = cid_of(b"other")
"""A blob that differs from `OUT`."""

IDLE = Beacon(1, 0, 0, 0, 1.0, ("command", "onnx"))
"""The beacon of an idle node with one slot for commands and models."""


class CoordinatorHarness:
    """A coordinator on node A, with the idle nodes B, C and D at delays of 10, 20 and 30 ms."""

    def __init__(self) -> None:
        star = [(0, site, T0, T0 + 9_000 * SECOND) for site in (1, 2, 3)]
        plan = plan_from_contacts(
            ("satellite",) * 4, star, lambda a, b, at: max(a, b) * 10 * MILLISECOND
        )
        self.router = PlanRouter(Cluster(A))
        self.router.handle(PlanLoaded(plan), T0)
        for site, node in enumerate(NODES):
            self.router.handle(
                StatementAccepted(node, Presence(node, f"n{site}", (), features=NODE_FEATURES), T0),
                T0,
            )
        self.loads = LoadTable(A, self.router, self.router.cluster)
        self.publish_beacons(T0)
        self.coordinator = lone_coordinator(self.router, self.loads, Random(1))

    def publish_beacons(self, at: int, *nodes: NodeId) -> None:
        for node in nodes or (B, C, D):
            self.loads.on_beacon(node, IDLE, at)

    def submit(self, count: int = 1, job: JobId = J, **changes: object) -> list[Effect]:
        spec = JobSpec("name", "command", (ShardSpec(command=("true",)),) * count)
        data = msgspec.msgpack.encode(msgspec.structs.replace(spec, **changes))
        return self.coordinator.submit(JobSubmitted(job, data), T0)

    def expire_lease(self, shard: int) -> list[Effect]:
        """Expire the lease of a shard, and return the resulting effects."""
        job = self.coordinator.store.jobs[J]
        return [
            *self.coordinator._grants.expire(job, shard, T0),
            *self.coordinator._advance(job, T0),
        ]

    def row(self, shard: int = 0) -> ShardRow:
        job = self.coordinator.find(J)
        assert job is not None
        return job.shards[shard].row

    @property
    def status(self) -> tuple[JobStatus, str]:
        job = self.coordinator.find(J)
        assert job is not None
        return job.row.status, job.row.code


class LoneReplicator(JobReplicator):
    """A replicator that never finds other guardians for a job."""

    def replicate(self, job: object, now: int, **options: bool) -> list[Effect]:
        return []


def lone_coordinator(router: Router, loads: LoadTable, rng: Random) -> JobCoordinator:
    """Return a coordinator whose jobs are not replicated."""
    me = router.cluster.directory.me
    context = new_context(router, router.cluster)
    trust = open_trust(me)
    return JobCoordinator(
        context,
        loads=loads,
        rng=rng,
        replicator=LoneReplicator(context, loads, lambda job: None, Random(0), lambda cid: None),
        is_revoked=trust.is_revoked,
        damage=Damage(me, Blobs(context).repairs),
        ownership=Ownership(me, trust),
    )


def messages(effects: list[Effect]) -> list[tuple[NodeId, JobMessage]]:
    return [
        (e.destination, protocols.JOB.decode(e.payload))
        for e in effects
        if isinstance(e, PayloadOffered)
    ]


def reports(effects: list[Effect]) -> list[tuple[str, int | None, str]]:
    return [(e.what, e.shard, e.code) for e in effects if isinstance(e, ReportJob)]


def offers(effects: list[Effect]) -> list[tuple[NodeId, int, int]]:
    return [(to, m.shard, m.epoch) for to, m in messages(effects) if isinstance(m, Offer)]


def finished(shard: int = 0, epoch: int = 1, code: str = "ok") -> Finished:
    output = OUT if code == "ok" else None
    return Finished(J, shard, epoch, code, "", output, 3, SECOND)
