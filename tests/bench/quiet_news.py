"""Question: how long do news, the repair of lost gossip and jobs take on nodes with batteries?

Method: a satellite changes its labels after a quiet time, and in half of the trials another loses
all gossip while the news spreads. Then four jobs run. The benchmark `quiet-releases` runs this
experiment under two releases, so it uses only what both have.

Expectation: none of the three takes over 5% longer than in the latest release.
"""

from random import Random
from statistics import mean
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from meshd.core import Publish
from meshd.network.gossip.gossip import Gossip
from protocols.cid import cid_of
from protocols.record import KINDS, Presence
from protocols.tag import tag_of
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.scenario.actions import Submit
from sim.scenario.workload import job_files, modelled_job
from sim.world import World

PAUSES_S = (3, 12, 25, 45, 100, 400)
"""Seconds of quiet before each trial, so that nodes are met at every stage of backing off."""

DEAF_NS = 1_500 * MILLISECOND
"""Time for which one node loses all gossip, which covers the spread of the news."""

STEP_NS = 5 * MILLISECOND
"""Interval at which the nodes' tables are read."""

SCENARIO = {
    "constellation": "D:1400:53:24/4/1",
    "stations": ["London", "Tokyo"],
    "epoch": "2026-03-20T12:00:00Z",
    "duration": "1h",
    "sample_every": "10m",
    "invariants": False,
    "node": {"craft": "odc", "roster": "all"},
}
"""The scenario that the experiment runs in."""


def experiment(world: World) -> dict[str, float]:
    rng = Random(world.seed)
    satellites = [name for name in world.hosts if name not in SCENARIO["stations"]]
    spread, repair, jobs = [], [], []
    for number, pause_s in enumerate(PAUSES_S * 2):
        author, deaf = rng.sample(satellites, 2)
        world.run_for(round(pause_s * rng.uniform(1, 1.3) * SECOND))
        if number % 2 == number // len(PAUSES_S):
            spread.append(_news_s(world, satellites, author, None))
        else:
            repair.append(_news_s(world, satellites, author, deaf))
    for number in range(4):
        world.run_for(200 * SECOND)
        jobs.append(_job_s(world, number, rng.choice(satellites)))
    return {"spread_s": mean(spread), "repair_s": mean(repair), "job_mean_s": mean(jobs)}


def _news_s(world: World, satellites: list[str], author: str, deaf: str | None) -> float:
    """Change a node's labels, and return the seconds until all satellites have its new presence."""
    host = world.host(author)
    tag = tag_of(host.id, KINDS[Presence])
    before = world.node(author).gossip.sequence(tag)
    began = world.now
    on_message = Gossip._on_message

    def lossy(gossip: Gossip, *arguments: Any) -> Any:
        is_lost = deaf and gossip is world.node(deaf).gossip and world.now < began + DEAF_NS
        return [] if is_lost else on_message(gossip, *arguments)

    with patch.object(Gossip, "_on_message", lossy):
        world.post(host, Publish(replace(host.presence, labels=(f"at-{began}",)), 24 * HOUR))
        waiting = satellites
        while waiting := [x for x in waiting if world.node(x).gossip.sequence(tag) <= before]:
            world.run_for(STEP_NS)
    return (world.now - began) / SECOND


def _job_s(world: World, number: int, source: str) -> float:
    submit = Submit(source=source, sink=source, shards=12, estimate_s=20.0)
    inputs, model = job_files(world.seed, submit, number)
    cids = [cid_of(data) for data in inputs]
    spec = modelled_job(submit, world.host(source).id, cids, cid_of(model))
    job = world.submit(source, spec, [*inputs, model])
    while (view := world.job(job)) is None or not view.row.ended_at:
        world.run_for(SECOND)
    return (view.row.ended_at - view.row.submitted_at) / SECOND
