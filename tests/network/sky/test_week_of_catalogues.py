"""Six simulated days of jobs on 24 of Planet's satellites, which take each day's real catalogue."""

from pathlib import Path
from statistics import median

import pytest

from meshd.core import SkyVersionsHeld
from protocols.types import HOUR, MINUTE, SECOND, Instant
from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.engine.host import Host
from sim.outcomes.outcome import Outcome
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology, build_topology
from sim.world import World
from tests import outside_data
from tests.sim.daily_catalogs import SATELLITES, element_sets
from tests.sim.modes.drawn_traffic import scenario_with

pytestmark = pytest.mark.long

DAYS = range(6)
LAUNCH_DAY = 2
RETIREMENT_DAY = 3
STATION_DAY = 4
NOTICE_H = 2
"""Time from the download of a catalogue, at 04:00 UTC, until it takes effect."""

CATCH_UP_NS = 30 * SECOND
"""Time in contact within which a satellite must have dialled and fetched a version."""

Arrivals = dict[tuple[str, Instant], Instant]
"""The time at which each node first held the version of each effective time."""


def week_of_jobs(folder: Path) -> tuple[Scenario, str, str]:
    """Return the scenario, the satellite that is launched, and the one that is retired."""
    catalogues = [element_sets(f"planet-2026-07-{19 + day}") for day in DAYS]
    names = sorted(set.intersection(*map(set, catalogues)))
    *chosen, launched = (names[len(names) * n // (SATELLITES + 1)] for n in range(SATELLITES + 1))
    retired = chosen[0]
    for day, sets in enumerate(catalogues):
        fleet = [*chosen[day >= RETIREMENT_DAY :], *[launched] * (day >= LAUNCH_DAY)]
        (folder / f"{day}.tle").write_text("".join(f"{sets[name]}\n" for name in fleet))
    publish = {"do": "publish-sky", "from": "Svalbard", "complete": True}
    timeline = [
        publish
        | {"files": f"{day}.tle", "at": f"{24 * day}h", "effective": f"{24 * day + NOTICE_H}h"}
        | ({"stations": "Troll=-72.0,2.5"} if day == STATION_DAY else {})
        for day in DAYS[1:]
    ]
    job = {"from": "Svalbard", "to": "Svalbard", "shards": 4, "estimate_s": 300}
    job["deadline_s"] = 43_200
    jobs = [job | {"at": f"{hour}h1m"} for hour in range(1, 24 * len(DAYS) - 6, 12)]
    lasting = {
        "on": [retired, chosen[1]],
        "shards": 2,
        "estimate_s": 3 * 3_600,
        "checkpoint_s": 600,
    }
    jobs += [
        job
        | lasting
        | {"name": "retiring", "at": f"{24 * RETIREMENT_DAY - 1}h", "deadline_s": 86_400},
        job | {"name": "launched", "on": launched, "shards": 1, "at": f"{24 * LAUNCH_DAY + 6}h"},
        job | {"name": "opened", "from": "Troll", "to": "Troll", "at": f"{24 * STATION_DAY + 8}h"},
    ]
    keys = {
        "catalog": "0.tle",
        "stations": ["Svalbard=78.23,15.39"],
        "epoch": "2026-07-19T04:00:00Z",
        "duration": f"{len(DAYS)}d",
        "sample_every": "6h",
        "link": {"isl": "none", "min_elevation_deg": 10.0},
        "jobs": jobs,
        "timeline": timeline,
    }
    return scenario_with(keys), launched, retired


def first_chance(topology: Topology, arrivals: Arrivals, name: str, at: Instant) -> Instant:
    """Return when a site first has `CATCH_UP_NS` of true contact with a holder of a version.

    No cable joins the two stations, so Troll has each version only once a satellite brings it.
    """
    plan = topology.plan
    spans = (
        (max(each.begin, arrivals.get((plan.names[each.peer], at), each.finish)), each.finish)
        for each in plan.contacts_of(plan.index_of(name))
    )
    return min(begin for begin, finish in spans if finish - begin >= CATCH_UP_NS)


@pytest.mark.extended
@outside_data.needs(*(f"data/week/planet-2026-07-{19 + day}.tle.gz" for day in DAYS))
def test_a_week_of_changes_needs_no_restart_and_fails_no_job(tmp_path: Path) -> None:
    scenario, launched, retired = week_of_jobs(tmp_path)
    topology = build_topology(scenario, tmp_path)
    arrivals: Arrivals = {}

    async def body(mesh: NodeMesh) -> tuple[World, Outcome]:
        world = mesh.world
        plan_from = world.handlers[SkyVersionsHeld]

        def note_arrival(host: Host, effect: SkyVersionsHeld) -> None:
            for held in effect.versions:
                arrivals.setdefault((host.name, held.listed.at), world.now)
            plan_from(host, effect)

        world.handlers[SkyVersionsHeld] = note_arrival
        return world, await ScenarioRunner(scenario, topology, mesh).run_to_end()

    world, outcome = run_mesh(scenario, topology, 1, body)
    assert [job.status for job in outcome.jobs] == ["completed"] * len(scenario.jobs)
    assert {host.incarnation for host in world.hosts.values()} == {1}
    assert outcome.broken == ()
    assert "note.node-gone" not in outcome.counters
    retiring = next(job for job in outcome.jobs if job.name == "retiring")
    assert retired in {step.node for step in retiring.steps if step.what == "held"}
    assert outcome.counters["shards_rerun"] <= 1  # the shard of the retired satellite
    newest = topology.sky_at(scenario.end)
    assert launched in newest.names and "Troll" in newest.names and retired not in newest.names
    assert {world.node(name).router.plan.sky_digest for name in newest.names} == {newest.digest}
    first = set(topology.names[:SATELLITES]) - {retired}
    waits = []
    for (name, at), got in arrivals.items():
        if name in first:
            assert got < first_chance(topology, arrivals, name, at) + CATCH_UP_NS, (name, at)
            waits.append(got - at + NOTICE_H * HOUR)
    assert len(waits) == len(first) * len(DAYS[1:])
    late = sum(wait > NOTICE_H * HOUR for wait in waits)
    print(  # noqa: T201 - `pytest -s` shows the figures of the manual
        f"{len(outcome.jobs)} jobs, {outcome.counters['shards_rerun']} shards run again; a version "
        f"takes {median(waits) / MINUTE:.0f} min to a satellite, and at most "
        f"{max(waits) / MINUTE:.0f}; {late} of {len(waits)} come after their time"
    )
