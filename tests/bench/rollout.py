"""Simulates the update of a resident program on satellites that have no lasers."""

import statistics
from pathlib import Path
from typing import Any, NamedTuple

from rich.console import Console
from rich.table import Table

from meshd.core import RunResident
from meshd.orbits.contacts.plan import ContactPlan
from protocols.types import HOUR, SECOND, Instant
from sim.drivers.heap.discrete_event import run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.scenario.files import scenario_from_mapping
from sim.scenario.topology import build_topology

STATION = "London"

UPDATE_NS = 15 * HOUR
"""Time of the update, by which every satellite has had a pass and has proven the first version."""

PROVING_NS = 2 * HOUR
"""Time for which the canary must run the update, which is the default."""

PROGRAM = {"from": STATION, "program_bytes": 100_000}

SCENARIO = {
    "name": "rollout",
    "constellation": "iridium",
    "stations": [STATION],
    "link": {"isl": "none", "min_elevation_deg": 10.0},
    "node": {"roster": "all"},
    "invariants": False,
    "duration": "42h",
    "sample_every": "42h",
    "timeline": [
        {"do": "start-resident", "at": "10s", "on": "*-*", **PROGRAM},
        {"do": "update-resident", "at": f"{UPDATE_NS // SECOND}s", **PROGRAM},
    ],
}


class Lateness(NamedTuple):
    """How much later than the contact plan allows a satellite has started the update."""

    seconds: float
    contacts: int
    """The number of contacts that have ended without bringing it."""


def update_times() -> tuple[ContactPlan, dict[str, Instant], Instant]:
    """Return the plan, when each satellite starts the update, and when it was ordered."""
    scenario = scenario_from_mapping(SCENARIO)
    topology = build_topology(scenario, Path())
    starts: dict[str, Instant] = {}

    async def play(mesh: Any) -> None:
        world = mesh.world
        world.trace.is_hashed = False
        perform = world.handlers[RunResident]

        def observe(host: Any, effect: RunResident) -> None:
            if effect.version == 2:
                starts.setdefault(host.name, world.now)
            perform(host, effect)

        world.handlers[RunResident] = observe
        runner = ScenarioRunner(scenario, topology, mesh)
        while missing := set(topology.names) - {STATION, *starts}:
            assert mesh.now < scenario.end, f"the update has not reached {sorted(missing)}"
            await runner.run_until(mesh.now + HOUR)

    run_mesh(scenario, topology, 1, play)
    assert topology.plan is not None
    return topology.plan, starts, scenario.start + UPDATE_NS


def next_contact(plan: ContactPlan, satellite: str, after: Instant) -> Instant:
    """Return the first instant from `after` on at which a satellite is in contact."""
    contacts = plan.contacts_of(plan.index_of(satellite))
    return min(max(each.begin, after) for each in contacts if each.finish > after)


def lateness(plan: ContactPlan, satellite: str, released: Instant, started: Instant) -> Lateness:
    """Compare a start with the first contact after the station could know of the canary's proof."""
    contacts = plan.contacts_of(plan.index_of(satellite))
    missed = sum(released < each.finish < started for each in contacts)
    return Lateness((started - next_contact(plan, satellite, released)) / SECOND, missed)


def show(console: Console) -> None:
    """Print how long the rollout takes, and fail if a satellite is more than one contact late."""
    plan, starts, ordered = update_times()
    canary, *others = sorted(starts, key=starts.__getitem__)
    released = next_contact(plan, canary, starts[canary] + PROVING_NS)
    late = [lateness(plan, name, released, starts[name]) for name in others]
    seconds = [each.seconds for each in late]
    table = Table("measurement", "result", box=None)
    table.add_row("satellites that run the update", str(len(starts)))
    table.add_row("the canary starts it after", f"{(starts[canary] - ordered) / SECOND:.1f} s")
    table.add_row("its proof can reach the station after", f"{(released - ordered) / HOUR:.2f} h")
    table.add_row("the last one starts it after", f"{(starts[others[-1]] - ordered) / HOUR:.2f} h")
    table.add_row("delay beyond the earliest time, median", f"{statistics.median(seconds):.1f} s")
    table.add_row("the same, worst", f"{max(seconds):.1f} s")
    table.add_row("most contacts that a satellite missed", str(max(each.contacts for each in late)))
    console.print(table)
    assert min(seconds) >= 0, "a satellite has not waited for the canary"
    assert all(each.contacts <= 1 for each in late), "a satellite is more than one contact late"
