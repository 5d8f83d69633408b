"""Question: what happens to accepted jobs when 1%, 5% or 20% of the satellites crash or are lost?

Method: Iridium's 66 satellites and three cities run a series of rounds. In each round, every sixth
satellite accepts three jobs with one shard of 10 s, whose state is replicated on 3, 5 and 7 nodes
(the guardians). Results go to a satellite that does not fail. Failures begin 3 s later. The victims
either crash together and restart after 30 s (`crash`), are lost together (`gone`), or are lost one
every 8 s (`going`). Lost satellites are replaced before the next round. In the last round, half of
the satellites are partitioned from the rest for 30 s (`cut`). Each round reports the fraction of
jobs with N guardians whose outcome is unknown (`unknown_N`), the accepted jobs that ended as
neither completed nor unknown (`lost`), the extra leases per shard (`anew`), the mean time from the
loss of a shard's holder to the next offer (`after_s`), and how much longer the mean job took than
without failures (`longer_s`). The totals also count jobs whose outcome is unknown although a quorum
of their guardians was alive and connected (`needless`), and shards for which two results were
accepted (`accepted_twice`).

Expectation: no job is lost, and no result is accepted twice. A job's outcome is unknown only if a
majority of its guardians is lost before they can be replaced, which takes half a minute. When a
fifth of the satellites is lost at once, the probability of that is 1 in 10 with three guardians, 1
in 17 with five, and 1 in 30 with seven. A crash followed by a restart delays jobs, but loses none.
"""

from collections.abc import Callable
from functools import partial
from itertools import pairwise

from meshd.scheduler.jobs.states import JobStatus
from protocols.types import SECOND, Instant, JobId, NodeId
from sim.engine.random_streams import random_stream
from sim.outcomes.recorder import JobLog
from sim.scenario.actions import Submit
from sim.world import World, submit_job

CITIES = ("London", "Tokyo", "Nairobi")
"""The cities that have a ground station."""

COUNTS = (3, 5, 7)
"""The numbers of guardians that are compared."""

COLUMNS = (*(f"unknown_{count}" for count in COUNTS), "lost", "anew", "after_s")
"""The measurements that are reported for each round."""

HARM_S = 3
"""Seconds from the submission of a round's jobs to the first failure."""

DOWN_S = 30
"""Seconds for which a crash or a partition lasts."""

LOSS_EVERY_S = 8
"""Seconds between losses in the rounds in which satellites are lost one at a time."""

SETTLED_S = 60
"""Seconds after the first failure at which the nodes are assumed to know who is dead."""

DEADLINE_S = 90
"""Deadline of each job, in seconds after its submission."""

ROUND_S = 215
"""Length of a round in seconds, enough for every job to end or be reported as unknown."""

SCENARIO = {
    "constellation": "iridium",
    "stations": list(CITIES),
    "duration": "50m",
    "sample_every": "50m",
    "node": {"roster": "all"},
    "expect": {"lost": 0, "accepted_twice": 0, "needless": 0},
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


class Round:
    """One round of the experiment: a set of jobs that run during one kind of failure."""

    def __init__(self, world: World, victims: list[str]) -> None:
        self.world = world
        self.victims = victims
        self.jobs: dict[JobId, int] = {}
        """The number of guardians of each job."""
        self.doomed: set[JobId] = set()
        """The jobs that have lost their quorum of guardians, and so cannot commit an outcome."""
        self.lost_at: dict[str, Instant] = {}

    def run(self, harm: Callable[[Round], None]) -> dict[str, float]:
        """Submit the jobs, inject failures by calling `harm`, and return the measurements."""
        world = self.world
        satellites = [name for name in world.hosts if name not in CITIES]
        sinks = [name for name in satellites if name not in self.victims][::20]
        for number, taker in enumerate(satellites[::6]):
            for count in COUNTS:
                self.jobs[_submit(world, taker, sinks[number % len(sinks)], count)] = count
        world.run_for(HARM_S * SECOND)
        members = {job: self._guardians(job) for job in self.jobs}
        harm(self)
        world.run_for(SETTLED_S * SECOND)
        self.doomed = {job for job in self.jobs if self._is_doomed(members[job])}
        world.run_for((ROUND_S - HARM_S - SETTLED_S) * SECOND)
        found = self._judge()
        for victim in self.victims:
            if world.hosts[victim].node is None:
                world.restart(victim)
        world.run_for(10 * SECOND)
        return found

    def lose(self, victim: str) -> None:
        """Kill a satellite, and record the time of its failure."""
        self.lost_at[victim] = self.world.now
        self.world.kill(victim)

    def _guardians(self, job: JobId) -> tuple[NodeId, ...]:
        nodes = [host.node for host in self.world.hosts.values() if host.node]
        return max((node.scheduler.replicator.members_of(job) for node in nodes), key=len)

    def _is_doomed(self, members: tuple[NodeId, ...]) -> bool:
        """Return whether no live guardian in `members` can reach a majority of them."""
        hosts = [host for node in members if (host := self.world.host_of(node)) and host.node]
        living = {host.id for host in hosts}
        reach = [
            living.intersection(host.node.router.delays_from(host.id, self.world.now))
            for host in hosts
            if host.node
        ]
        return 2 * max(map(len, reach), default=0) <= len(members)

    def _judge(self) -> dict[str, float]:
        logs = [self.world.recorder.jobs[job] for job in self.jobs]
        accepted = [log for log in logs if log.reports["accepted"]]
        ends: dict[JobId, JobStatus] = {}
        took: list[float] = []
        for log in accepted:
            view = self.world.job(log.job)
            ends[log.job] = view.row.status if view else JobStatus.UNKNOWN
            if view and view.row.status is JobStatus.COMPLETED:
                took.append((view.row.ended_at - view.row.submitted_at) / SECOND)
        unknown = {job for job, end in ends.items() if end is JobStatus.UNKNOWN}
        told = [sum(r.what == "delivered" for _, r in log.steps) for log in accepted]
        waits = [wait for log in accepted for wait in self._waits(log)]
        of = {count: [job for job in ends if self.jobs[job] == count] for count in COUNTS}
        return {
            **{f"unknown_{n}": len(unknown.intersection(of[n])) / len(of[n]) for n in COUNTS},
            "needless": len(unknown - self.doomed),
            "lost": sum(
                end not in (JobStatus.COMPLETED, JobStatus.UNKNOWN) for end in ends.values()
            ),
            "accepted_twice": sum(max(0, times - 1) for times in told),
            "anew": sum(log.reports["offered"] for log in accepted) / len(accepted) - 1,
            "after_s": sum(waits) / len(waits) if waits else 0.0,
            "took_s": sum(took) / len(took),
        }

    def _waits(self, log: JobLog) -> list[float]:
        """Return the seconds from each failure of a shard's holder to the shard's next offer."""
        offers = [
            (at, self.world.name_of(NodeId(r.node or "")))
            for at, r in log.steps
            if r.what == "offered"
        ]
        lost = [
            (self.lost_at[name], at)
            for (_, name), (at, _) in pairwise(offers)
            if name in self.lost_at
        ]
        return [(at - gone) / SECOND for gone, at in lost if at > gone]


def experiment(world: World) -> dict[str, float]:
    satellites = [name for name in world.hosts if name not in CITIES]
    chance = random_stream(world.seed, "victims")
    world.checker = None  # Invariant checks would double the run time; the fuzzer covers them.
    world.run_for(10 * SECOND)
    rounds = {"calm": Round(world, []).run(lambda _: None)}
    harms = {"crash": _crash, "gone": _blow, "going": _losses}
    for name, harm in harms.items():
        for share in (1, 5, 20):
            victims = chance.sample(satellites, max(1, len(satellites) * share // 100))
            rounds[f"{name}_{share}"] = Round(world, victims).run(harm)
    rounds["cut"] = Round(world, chance.sample(satellites, len(satellites) // 2)).run(_cut)
    table: dict[str, float] = {}
    for name, seen in rounds.items():
        table |= {f"{name}.{what}": seen[what] for what in COLUMNS}
        table[f"{name}.longer_s"] = seen["took_s"] - rounds["calm"]["took_s"]
    sums = ("lost", "needless", "accepted_twice")
    return table | {what: sum(seen[what] for seen in rounds.values()) for what in sums}


def _crash(harmed: Round) -> None:
    """Kill all victims at once, and restart each from its own disk after `DOWN_S`."""
    world = harmed.world
    for victim in harmed.victims:
        harmed.lose(victim)
        world.at(world.now + DOWN_S * SECOND, partial(world.restart, victim))


def _blow(harmed: Round) -> None:
    """Kill all victims at once, for the rest of the round."""
    for victim in harmed.victims:
        harmed.lose(victim)


def _losses(harmed: Round) -> None:
    """Kill the victims one at a time, `LOSS_EVERY_S` apart, for the rest of the round."""
    for number, victim in enumerate(harmed.victims):
        at = harmed.world.now + number * LOSS_EVERY_S * SECOND
        harmed.world.at(at, partial(harmed.lose, victim))


def _cut(harmed: Round) -> None:
    """Partition the victims from the other nodes for `DOWN_S`."""
    harmed.world.partition(harmed.victims)
    harmed.world.at(harmed.world.now + DOWN_S * SECOND, harmed.world.heal)


def _submit(world: World, taker: str, sink: str, guardians: int) -> JobId:
    asked = Submit(
        source=taker,
        sink=sink,
        shards=1,
        estimate_s=10.0,
        deadline_s=DEADLINE_S,
        model_bytes=1_000,
        input_bytes=1_000,
    )
    return submit_job(world, asked, guardians)
