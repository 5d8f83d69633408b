"""Measures how fast the simulator runs complete nodes, with gossip, routing and forwarding.

`python -m tests.bench.whole CODE SECONDS` measures one constellation in this process and prints
JSON. Without arguments, this script is a probe of `tests/bench/waits`. It therefore also runs in
the source tree of the latest release, so only `show` may import from `tests`.
"""

from __future__ import annotations

import gc
import json
import resource
import subprocess
import sys
import time
from functools import partial
from importlib import import_module

from rich.console import Console
from rich.table import Table

from protocols.types import MILLISECOND, MINUTE, SECOND
from sim.engine.random_streams import random_stream
from sim.world import World, WorldOptions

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
    # These are the names of release 0.3.0, which later releases still answer to.
    contacts = import_module("meshd.contacts")
    skies = import_module("meshd.sky")
    work = import_module("meshd.jobs.shard_runner").WorkPolicy
    sky = skies.sky_from_preset(code, [skies.find_city(name) for name in CITIES])
    end = skies.WALKER_EPOCH + SETTLE_NS + seconds * SECOND + 5 * MINUTE
    plan = contacts.build_plan(sky, contacts.policy_for(sky), skies.WALKER_EPOCH, end)
    options = WorldOptions(roster="all", predict_arrivals=False, check_invariants=False)
    world = World(1, plan, physics=options)
    world.add_sites(work(slots=1), work(slots=0))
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
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return {
        "nodes": len(world.hosts),
        "settled_s": settled - started,
        "rate": events / took,
        "node_hours_a_minute": len(world.hosts) * seconds / took / 60,
        "memory_mb": peak * (1 if sys.platform == "darwin" else 1_024) / 1e6,
        "delivered": len(world.recorder.delivered()),
        "sent": len(world.recorder.sent),
        "hash": world.trace.hash,
    }


def measure_apart(code: str, seconds: int) -> dict[str, float]:
    """Return the result of `measure` in a fresh process, for the probe."""
    command = [sys.executable, "-P", __file__, code, str(seconds)]
    result: dict[str, float] = json.loads(subprocess.check_output(command))
    return result


def show(console: Console, sizes: dict[str, int]) -> None:
    """Measure each constellation of `sizes` in its own process, and print the results."""
    from tests.bench.measure import in_a_process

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


def waits() -> list[dict[str, float | str]]:
    """Return the three figures of the probe, after a small run that has every kernel compiled."""
    measure_apart("D:550:53:288/12/1", 1)
    thousand = measure_apart("D:550:53:1008/42/17", 60)
    large = measure_apart("D:550:53:10000/100/17", 1)
    rows = (
        ("events a second with 1,024 whole nodes", thousand["rate"], "/s", 30_000),
        ("setting up 10,000 whole nodes", large["settled_s"], "s", 20),
        ("memory of 10,000 whole nodes", large["memory_mb"] / 1_000, "GB", 1.5),
    )
    return [dict(zip(("wait", "value", "unit", "goal"), row, strict=True)) for row in rows]


if __name__ == "__main__":
    result = measure(sys.argv[1], int(sys.argv[2])) if sys.argv[1:] else waits()
    sys.stdout.write(json.dumps(result) + "\n")
