"""Measures how fast the simulator runs complete nodes, with gossip, routing and forwarding.

`python -m tests.bench.whole CODE SECONDS` measures one constellation in this process and prints
JSON.
"""

import gc
import json
import sys
import time
from functools import partial

from rich.console import Console
from rich.table import Table

from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.types import MILLISECOND, MINUTE, SECOND
from sim.engine.random_streams import random_stream
from sim.world import World
from sim.world_options import WorldOptions
from tests.bench.measure import in_a_process, memory_peak_mb
from tests.sim.sample_worlds import add_sites

CITIES = (
    "London",
    "Sydney",
    "New York",
    "Tokyo",
    "Sao Paulo",
    "Johannesburg",
    "Mumbai",
    "Singapore",
    "Los Angeles",
    "Madrid",
    "Cairo",
    "Lagos",
    "Nairobi",
    "Mexico City",
    "Buenos Aires",
    "Seoul",
)
"""The ground stations between which packets are sent."""

PACKETS_EVERY_NS = 100 * MILLISECOND
"""Interval between packets, each of which joins a random pair of cities."""

SETTLE_NS = 15 * SECOND
"""Simulated time allowed for links to come up and gossip to settle, before measuring."""

THOUSAND = {"D:550:53:1008/42/17": 60}
"""The constellation code of the subject `whole`, with the simulated seconds to measure."""

TEN_THOUSAND = {"D:550:53:10000/100/17": 10}
"""The constellation code of the subject `large`, with the simulated seconds to measure."""


def world_of(code: str, seconds: int) -> World:
    """Return a started world with a node at every site, and packets scheduled for `seconds`."""
    sky = sky_from_preset(code, [find_city(name) for name in CITIES])
    end = WALKER_EPOCH + SETTLE_NS + seconds * SECOND + 5 * MINUTE
    plan = build_plan(sky, policy_for(sky), WALKER_EPOCH, end)
    options = WorldOptions(roster="all", predict_arrivals=False, check_invariants=False)
    world = World(1, plan, physics=options)
    add_sites(world, WorkPolicy(slots=1), WorkPolicy(slots=0))
    world.start()

    def send(source: str, destination: str) -> None:
        world.send(source, destination, bytes(256))

    rng = random_stream(1, "bench", "pairs")
    for number in range(seconds * SECOND // PACKETS_EVERY_NS):
        at = world.now + SETTLE_NS + number * PACKETS_EVERY_NS
        world.at(at, partial(send, *rng.sample(CITIES, 2)))
    return world


def measure(code: str, seconds: int) -> dict[str, float | str]:
    """Build a world, let it settle, and measure the CPU time that simulating `seconds` takes."""
    started = time.process_time()
    world = world_of(code, seconds)
    world.run_for(SETTLE_NS)
    gc.collect()
    gc.freeze()
    settled = time.process_time()
    before = world.events
    world.run_for(seconds * SECOND)
    took = time.process_time() - settled
    events = world.events - before
    return {
        "nodes": len(world.hosts),
        "settled_s": settled - started,
        "rate": events / took,
        "node_hours_a_minute": len(world.hosts) * seconds / took / 60,
        "memory_mb": memory_peak_mb(),
        "delivered": len(world.recorder.delivered()),
        "sent": len(world.recorder.sent),
        "hash": world.trace.hash,
    }


def show(console: Console, sizes: dict[str, int]) -> None:
    """Measure each constellation of `sizes` in its own process, and print the results."""
    table = Table(box=None)
    for title in ("nodes", "events/s", "node-hours/min", "peak memory", "set-up", "delivered"):
        table.add_column(title, justify="right", no_wrap=True)
    for code, seconds in sizes.items():
        result = in_a_process("whole", code, seconds)
        table.add_row(
            f"{result['nodes']:,}",
            f"{result['rate']:,.0f}",
            f"{result['node_hours_a_minute']:,.0f}",
            f"{result['memory_mb']:,.0f} MB",
            f"{result['settled_s']:.0f} s",
            f"{result['delivered']} of {result['sent']}",
        )
    console.print(table)


if __name__ == "__main__":
    sys.stdout.write(json.dumps(measure(sys.argv[1], int(sys.argv[2]))) + "\n")
