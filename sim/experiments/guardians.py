"""Question: what becomes of accepted jobs when 1, 5 and 20% of all satellites crash, or are lost?

Method: Iridium's 66 satellites and three cities. In each round every sixth satellite takes three
jobs of one shard of 10 s, guarded by 3, 5 and 7 nodes, the result due at a satellite that comes to
no harm; 3 s later satellites crash at once and are back after 30 s, or are lost for good, at once
or one every 8 s, and replaced before the next round; last, half of them are cut off for 30 s. By
round: jobs with so many guardians whose end is unknown, of 1; how many of these needlessly, as most
guardians lived and could reach each other; jobs that were lost: accepted, and ended in another way
than completed or unknown; shards of which two results were accepted; leases beyond one a shard, of
1; how long after a holder was lost its shard was offered to another; and how much longer the mean
job took than without harm.

Expectation: no job is lost, and no result accepted twice. A job's end is unknown only if most of
its guardians are gone before others can take their places (half a minute): of a blow to a fifth,
one job in ten with three guardians, one in seventeen with five, one in thirty with seven, by chance
alone. Who crashes and comes back costs time, and no job.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import pairwise

from meshd.jobs.states import JobStatus
from protocols.types import SECOND, Instant, JobId, NodeId
from sim.engine.random_streams import random_stream
from sim.outcomes.recorder import JobLog
from sim.scenario.actions import Submit
from sim.world import World, submit_job

CITIES = ("London", "Tokyo", "Nairobi")
COUNTS = (3, 5, 7)
COLUMNS = (*(f"unknown_{count}" for count in COUNTS), "lost", "anew", "after_s")
HARM_S = 3
DOWN_S = 30
LOSS_EVERY_S = 8
SETTLED_S = 60
"""After the harm; all have heard by then who is gone."""

DEADLINE_S = 90
ROUND_S = 215
"""A round lasts until the last job must be known to be unknown."""

SCENARIO = {
    "constellation": "iridium",
    "stations": list(CITIES),
    "duration": "50m",
    "sample_every": "50m",
    "node": {"roster": "all"},
    "expect": {"lost": 0, "accepted_twice": 0, "needless": 0},
}


class Round:
    """Jobs under one kind of harm."""

    def __init__(self, world: World, victims: list[str]) -> None:
        self.world = world
        self.victims = victims
        self.jobs: dict[JobId, int] = {}
        """With how many guardians each has."""
        self.doomed: set[JobId] = set()
        """Those that no majority of their guardians can settle any more."""
        self.lost_at: dict[str, Instant] = {}

    def run(self, harm: Callable[[Round], None]) -> dict[str, float]:
        """Jobs, then harm among those who have them, then what became of them."""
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
        self.lost_at[victim] = self.world.now
        self.world.kill(victim)

    def _guardians(self, job: JobId) -> tuple[NodeId, ...]:
        nodes = [host.node for host in self.world.hosts.values() if host.node]
        return max((node.scheduler.replicator.members_of(job) for node in nodes), key=len)

    def _is_doomed(self, members: tuple[NodeId, ...]) -> bool:
        """Whether none of them reaches a majority: the others are gone, or behind those who are."""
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
        """From the loss of each holder to the next offer of its shard."""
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
    world.checker = None  # the swarm tries the laws; here they would take half of the time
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
    """All at once; each is back after a while, on its own disk."""
    world = harmed.world
    for victim in harmed.victims:
        harmed.lose(victim)
        world.at(world.now + DOWN_S * SECOND, partial(world.restart, victim))


def _blow(harmed: Round) -> None:
    for victim in harmed.victims:
        harmed.lose(victim)


def _losses(harmed: Round) -> None:
    for number, victim in enumerate(harmed.victims):
        at = harmed.world.now + number * LOSS_EVERY_S * SECOND
        harmed.world.at(at, partial(harmed.lose, victim))


def _cut(harmed: Round) -> None:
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
