"""Measures the bytes that one idle satellite of a lattice sends to keep the mesh informed.

The satellite, its whole gossip neighbourhood, a stretch of its ring and its district's aggregators
are whole nodes in the simulator. Every frame counts, with its headers and acknowledgements.
"""

import json
import sys
from dataclasses import replace

import numpy as np

from meshd.core import SendFrame
from meshd.network.gossip.scope import NEIGHBOURHOOD_TTL_NS
from meshd.orbits.contacts import policy_with
from meshd.orbits.sky import WALKER_EPOCH, sky_from_preset
from meshd.routing.lattice_router import NEIGHBOURHOOD_HOPS
from meshd.routing.lattice_spec import LatticeSpec
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.zones.layout import ROUND_NS, ZoneLayout, layout_of
from protocols.types import HOUR, MINUTE, SECOND
from protocols.zones import LivenessPage
from sim.engine.host import Host
from sim.lazy_world import LazyWorld
from sim.world_options import WorldOptions

START = WALKER_EPOCH + 12 * HOUR + 5 * MINUTE
"""The start of the run, after which the aggregators stay the same for a quarter of an hour."""

RUN_SATELLITES = 15
"""Length of the run of satellites that call the roll. The measured one is in the middle."""

DEAD_SHARE = 0.01
"""Share of the fleet that the liveness pages list as dead."""


def random_pages(layout: ZoneLayout, version: int) -> list[LivenessPage]:
    """Return a page for every district but the first, each with other dead satellites."""
    rng = np.random.default_rng(version)
    pages = []
    for district in range(1, layout.n_districts):
        size = len(layout.district(district))
        dead = rng.random(size) < DEAD_SHARE
        edges = np.flatnonzero(np.diff(dead, prepend=False))
        runs = np.diff(edges, prepend=0, append=size)
        pages.append(LivenessPage(district, version, tuple(runs.tolist())))
    return pages


def measure(preset: str) -> dict[str, float]:
    """Return the satellite's bytes per second while pages are constant, and while all change.

    Each of the two periods is as long as the interval at which nodes renew their statements.
    """
    sky = sky_from_preset(preset, [])
    spec = LatticeSpec.of(sky, policy_with(sky, {"isl": "lattice"}))
    assert spec is not None
    layout = layout_of(spec.shells)
    options = WorldOptions(lattice=spec, check_invariants=False, operators=1)
    world = LazyWorld(1, (START, START + HOUR), options, (WorkPolicy(2), WorkPolicy(0)))
    probe = _wake_around_probe(world)
    sent = [0]
    send = world.handlers[SendFrame]

    def counted(host: Host, effect: SendFrame) -> None:
        sent[0] += len(effect.frame) * (host is probe)
        send(host, effect)

    world.handlers[SendFrame] = counted
    names = map(spec.lattice.name_of, layout.aggregators(0, START))
    maps = [world.node(name).roll_calls.liveness for name in names]
    world.run_for(ROUND_NS)
    rates = {"satellites": layout.n_satellites}
    period_ns = NEIGHBOURHOOD_TTL_NS // 2
    for case in ("steady", "changing"):
        sent[0] = 0
        for _ in range(period_ns // ROUND_NS):
            pages = random_pages(layout, world.now // SECOND) if case == "changing" else []
            for each in maps:
                each.merge(pages, world.now)
            world.run_for(ROUND_NS)
        rates[case] = sent[0] / (period_ns / SECOND)
    assert probe.node.roll_calls.liveness.pages, "no page has reached the measured satellite"
    return rates | {"known": len(probe.node.cluster.directory.members)}


def _wake_around_probe(world: LazyWorld) -> Host:
    """Make a run of the first ring and the neighbourhood of its middle whole; return the middle."""
    name_of = world.lattice.name_of
    run = range(1, 1 + RUN_SATELLITES)
    world.kill_sites([run.start - 1, run.stop])
    for site in run:
        host = world.hosts[name_of(site)]
        host.config = replace(host.config, roll_calls=True)
    middle = run[len(run) // 2]
    for site in (*run, *world.fleet.within_hops([middle], NEIGHBOURHOOD_HOPS, world.now)):
        world.host(name_of(site))
    return world.host(name_of(middle))


if __name__ == "__main__":
    sys.stdout.write(json.dumps(measure(sys.argv[1])) + "\n")
