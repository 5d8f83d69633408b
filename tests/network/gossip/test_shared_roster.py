"""Tests of a mesh whose nodes share a roster from the start, and gossip only deviations from it."""

from dataclasses import replace

import numpy as np
import pytest

import protocols
from meshd.core import PlanLoaded, RosterLoaded, SendFrame
from meshd.node.subscribers import subscribers_among
from meshd.orbits.contacts.plan import plan_with_rows
from meshd.scheduler.jobs.states import JobStatus
from protocols.gossip import Digest, Records, Span
from protocols.types import MICROSECOND, SECOND
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.sample_worlds import IDLE, WORKER, add_sites, iridium, iridium_plan, submit

pytestmark = pytest.mark.long

NOTHING = (Span(0, 0, 0, 0),)
"""The spans of a gossip digest whose sender holds no statement beyond the roster."""

ALL = WorldOptions(roster="all")
"""Options for a world in which all nodes start with the roster of the whole mesh."""


def spoken(world: World) -> list[Records | Digest]:
    """Return a list that collects every gossip message that is sent in the world from now on."""
    found: list[Records | Digest] = []
    trace = world.trace.add_effects

    def effects(at: int, node: int, said: list[object]) -> None:
        trace(at, node, said)  # type: ignore[arg-type]
        for effect in said:
            if isinstance(effect, SendFrame):
                message = protocols.LINK.decode(effect.frame)
                if isinstance(message, Records | Digest):
                    found.append(message)

    world.trace.add_effects = effects  # type: ignore[method-assign, assignment]
    return found


def test_nothing_that_the_roster_says_is_sent():
    world = iridium(physics=ALL)
    said = spoken(world)
    world.run_for(35 * SECOND)
    assert len(said) > 100
    assert all(isinstance(m, Digest) and m.spans == NOTHING and m.roster for m in said)
    for host in world.hosts.values():
        assert len(host.node.gossip.view()) == 2 * len(world.hosts)
        assert len(host.node.gossip._table) == 0


@pytest.mark.extended
def test_packets_arrive_when_predicted_and_jobs_complete():
    world = iridium(physics=ALL)
    world.run_for(5 * SECOND)
    packet = world.send("London", "Sydney")
    job = submit(world, "London", "Tokyo", 12, 3.0)
    world.run_for(40 * SECOND)
    sent = world.recorder.sent[packet]
    assert 0 <= sent.arrived_at - sent.predicted_at <= 10 * MICROSECOND
    assert world.job(job).row.status is JobStatus.COMPLETED
    holders = {shard.row.holder for shard in world.job(job).shards}
    assert len(holders) > 6


def test_one_that_never_launched_is_found_out_by_its_neighbours_and_gets_no_work():
    world = World(1, iridium_plan(), physics=ALL)
    add_sites(world, WORKER, IDLE)
    dead = "iridium-3-4"
    world.start(*(name for name in world.hosts if name != dead))
    world.run_for(30 * SECOND)
    missing = world.host(dead).id
    london = world.node("London")
    assert missing in london.router.cluster.directory.members
    assert london.router.predict(london.config.node, missing, world.now) is None
    sink = world.host("Tokyo").id
    offered = london.scheduler.loads.candidates("onnx", sink, world.now)
    assert len(offered) == 65 and missing not in {found.node for found in offered}


def test_a_node_killed_and_restarted_is_told_what_it_missed():
    world = iridium(physics=ALL)
    world.run_for(10 * SECOND)
    world.kill("iridium-2-2")
    world.run_for(20 * SECOND)
    world.restart("iridium-2-2")
    world.run_for(30 * SECOND)
    views = {
        tuple((said.author, said.sequence) for said in host.node.gossip.view())
        for host in world.hosts.values()
    }
    assert len(views) == 1


class UnsharedWorld(World):
    """A world in which each node has its own plan, roster and table of subscribers."""

    def _new_node(self, host):
        subscribers_among.cache_clear()
        return super()._new_node(host)

    def _first_events(self, host, rows):
        for event in super()._first_events(host, rows):
            match event:
                case PlanLoaded(plan=plan):
                    yield PlanLoaded(plan_with_rows(plan, np.arange(plan.n_contacts)))
                case RosterLoaded(roster=roster):
                    tables = ("entries", "members", "beacons")
                    copies = {name: dict(getattr(roster, name)) for name in tables}
                    yield RosterLoaded(replace(roster, cache={}, **copies))
                case _:
                    yield event


@pytest.mark.extended
def test_sharing_the_plan_and_the_roster_does_not_change_the_trace():
    hashes = []
    for world_type in (World, UnsharedWorld):
        world = world_type(1, iridium_plan(), physics=replace(ALL, check_invariants=False))
        add_sites(world, WORKER, IDLE)
        world.start()
        world.run_for(3 * SECOND)
        job = submit(world, "London", "Tokyo", 6, 1.0)
        world.kill("iridium-2-2")
        world.run_for(4 * SECOND)
        world.restart("iridium-2-2")
        packet = world.send("London", "Sydney")
        world.run_for(4 * SECOND)
        assert world.job(job).row.status is JobStatus.COMPLETED
        assert world.recorder.sent[packet].arrived_at
        hashes.append(world.trace.hash)
    assert hashes[0] == hashes[1]
