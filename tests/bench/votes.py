"""Measures how often result verification reaches the correct answer when nodes are few.

The real `JobCoordinator` runs against modelled nodes. A run on an honest node may suffer a random
upset, which gives a different wrong output each time. Faulty nodes all return the same wrong
output. Messages take no time, and each run takes one second.
"""

from collections import Counter, deque
from random import Random
from typing import NamedTuple

import msgspec
from rich.console import Console
from rich.table import Table

import protocols
from meshd.cluster.cluster import Cluster
from meshd.core import Effect, JobSubmitted, PayloadOffered, PlanLoaded, StatementAccepted
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.cid import cid_of
from protocols.features import NODE_FEATURES
from protocols.job import Finished, Leased, Offer, Renew, ResultReady, ResultStored
from protocols.jobspec import JobSpec, ShardSpec
from protocols.record import Beacon, Presence
from protocols.types import HOUR, MILLISECOND, SECOND, JobId, NodeId
from tests.scheduler.jobs.coordinator_harness import lone_coordinator

RIGHT = cid_of(b"right")
"""The correct output of every shard."""

WRONG = cid_of(b"wrong")
"""The output on which all faulty nodes agree."""

JOB = JobId("j")
"""Id of the simulated job."""

LEADER = NodeId("n0")
"""The coordinator's node, which runs no shards itself."""

SHARDS = 4
"""Number of shards in the job."""

DEADLINE_S = 120
"""Deadline of the job."""

SEEDS = 200
"""Number of jobs simulated for each case."""


class Voters(NamedTuple):
    """One case: a verification mode, the nodes that vote, and how they fail."""

    verify: str
    nodes: int
    faulty: int
    """Number of nodes that always return the same wrong output."""
    upset: float
    """Probability that a run on an honest node is corrupted."""


CASES = (
    Voters("dup", 2, 0, 0.1),
    Voters("dup", 3, 0, 0.3),
    Voters("dup", 3, 1, 0.3),
    Voters("dup", 5, 1, 0.5),
    Voters("dup", 20, 1, 0.1),
    Voters("vote:3", 3, 1, 0.3),
    Voters("vote:5", 5, 2, 0.3),
    Voters("dup", 2, 1, 0.3),
    Voters("dup", 5, 2, 0.3),
)
"""The cases in the table.

In the second to last, the two nodes never agree, so no result may be accepted. The last has more
faulty nodes than `dup` tolerates.
"""


class Ballot:
    """One simulated job with verification."""

    def __init__(self, voters: Voters, seed: int) -> None:
        nodes = [NodeId(f"n{site}") for site in range(voters.nodes + 1)]
        star = [(0, site, 0, HOUR) for site in range(1, len(nodes))]
        router = PlanRouter(Cluster(LEADER))
        router.handle(
            PlanLoaded(plan_from_contacts(("satellite",) * len(nodes), star, MILLISECOND)), 0
        )
        loads = LoadTable(LEADER, router, router.cluster)
        for node in nodes:
            router.handle(
                StatementAccepted(node, Presence(node, node, (), features=NODE_FEATURES), 0), 0
            )
            loads.set_idle_beacon(node, Beacon(4 * (node != LEADER), 0, 0, 0, 1.0, ("command",)), 0)
        self._coordinator = lone_coordinator(router, loads, Random(seed))
        self._voters = voters
        self._rng = Random(seed)
        self._faulty = self._rng.sample(nodes[1:], voters.faulty)
        self._running: list[tuple[NodeId, Offer]] = []
        self.runs = 0
        self.results = {}

    def outcome(self) -> str:
        """Run the job to its end, and return "right", "wrong" or "none".

        "wrong" means that a wrong output was accepted, and "none" that some shard has no result.
        """
        shards = (ShardSpec(command=("x",)),) * SHARDS
        coordinator = self._coordinator
        spec = JobSpec("", "command", shards, verify=self._voters.verify, deadline_s=DEADLINE_S)
        self._perform(
            coordinator.submit(JobSubmitted(JOB, msgspec.msgpack.encode(spec)), SECOND), SECOND
        )
        job = coordinator.store.jobs[JOB]
        now = SECOND
        while job.running:
            now += SECOND
            for number, row in job.rows_held():
                self._perform(
                    coordinator.on_renewal(
                        row.holder, Renew((Leased(JOB, number, row.epoch),)), now
                    ),
                    now,
                )
            ended = self._running
            self._running = []
            for node, offer in ended:
                self._perform(coordinator.on_message(node, self._run(node, offer), now), now)
            self._perform(coordinator.wake(now), now)
        if any(output != RIGHT for output in self.results.values()):
            return "wrong"
        return "right" if len(self.results) == SHARDS else "none"

    def _run(self, node: NodeId, offer: Offer) -> Finished:
        self.runs += 1
        honest = (
            cid_of(self._rng.randbytes(8)) if self._rng.random() < self._voters.upset else RIGHT
        )
        output = WRONG if node in self._faulty else honest
        return Finished(JOB, offer.shard, offer.epoch, "ok", "", output, 5, SECOND)

    def _perform(self, effects: list[Effect], now: int) -> None:
        queue = deque(effects)
        while queue:
            sent = queue.popleft()
            match protocols.JOB.decode(sent.payload) if isinstance(sent, PayloadOffered) else None:
                case Offer() as offer:
                    self._running.append((sent.destination, offer))
                case ResultReady() as ready:
                    self.results[ready.result] = ready.output
                    stored = ResultStored(JOB, ready.shard, ready.epoch, ready.output)
                    queue += self._coordinator.on_message(LEADER, stored, now)


def tally(voters: Voters, seeds: int) -> Counter[str]:
    """Simulate one job per seed, and count the jobs by outcome.

    The counter also holds the total number of "runs", and of "shards" with the correct result.
    """
    counts = Counter[str]()
    for seed in range(seeds):
        ballot = Ballot(voters, seed)
        counts[ballot.outcome()] += 1
        counts.update(runs=ballot.runs, shards=list(ballot.results.values()).count(RIGHT))
    return counts


def show(console: Console) -> None:
    """Print the share of correct and wrong jobs, and the cost in runs, for each case."""
    heads = "correct jobs", "wrong jobs", "runs per correct shard"
    table = Table("verify", "nodes", "faulty nodes", "upset probability", *heads, box=None)
    for voters in CASES:
        counts = tally(voters, SEEDS)
        shares = (f"{counts[outcome] / SEEDS:.1%}" for outcome in ("right", "wrong"))
        runs = f"{counts['runs'] / counts['shards']:.2f}" if counts["shards"] else "-"
        table.add_row(*map(str, voters), *shares, runs)
    console.print(table)
