"""Compares announced outages with the same outages unannounced, in the simulator.

Each satellite manoeuvres 40 times a year. The manoeuvres of several days are compressed into a few
minutes, during which other satellites exchange packets and run jobs.
"""

from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from unittest.mock import patch

from rich.console import Console
from rich.table import Table

from meshd.node.node import Node
from meshd.orbits.contacts import policy_with
from meshd.orbits.sky import WALKER_EPOCH, sky_from_preset
from meshd.routing.lattice_spec import LatticeSpec
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.held_shard import HeldShard
from protocols.outage import PlannedOutage
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration
from sim.experiment import DriverName, run_experiment
from sim.outcomes.outcome import Outcome
from sim.scenario.files import ScenarioFile, scenario_from_mapping, to_toml
from sim.scenario.lattice_plan import plan_of_lattice
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.operator_steps import announce_outage
from tests.sim.sample_worlds import add_sites

MANOEUVRES_PER_YEAR = 40
"""Number of manoeuvres of each satellite in a year."""

DAYS = 2
"""Number of days whose manoeuvres take place in one run."""

SATELLITES = [f"iridium-{plane}-{slot}" for plane in range(1, 7) for slot in range(1, 12)]
"""The names of the satellites, of which those that manoeuvre are sampled."""

FIRST_S = 70
"""Earliest start of an outage, in seconds after the start of a run."""

LAST_S = 190
"""Latest start of an outage, in seconds after the start of a run."""

OUTAGE_S = 30
"""Length of each outage in seconds."""

LATTICE = "D:1200:55:42/3/1"
"""The constellation in which the warning that a lattice needs is measured."""

OUT_SITE = 20
"""The site of the satellite that has an outage in the lattice."""


class Harm(NamedTuple):
    """What the outages of one run have cost."""

    packets_lost: int
    latency_ms_worst: int
    shards_repeated: int
    """Number of runs beyond the first of each shard, whether from a checkpoint or not."""
    leases_expired: int
    """Number of times that a shard was taken from a node that had fallen silent."""
    shards_unfinished: int
    suspicions: int
    """Number of times that some node suspected another, or declared it dead."""


def measure(scenario: dict[str, Any], driver: DriverName = "heap") -> tuple[Harm, Outcome]:
    """Run a scenario, given as the mapping of its TOML keys, and sum up its losses."""
    texts = dict.fromkeys(("name", "question", "method", "expectation"), "outages")
    whole = scenario_from_mapping(texts | {"mode": "full"} | scenario)
    document = ScenarioFile(Path("outages.toml"), to_toml(whole), whole)
    original = HeldShard.run_order
    with patch.object(HeldShard, "run_order", autospec=True, side_effect=original) as run_order:
        outcome = run_experiment(document, driver, 1)
    runs = [(c.args[0].offer.job, c.args[0].offer.shard) for c in run_order.call_args_list]
    return _harm_of(outcome, len(runs) - len(set(runs))), outcome


def _harm_of(outcome: Outcome, shards_repeated: int) -> Harm:
    latencies = [each.latency_ns for each in outcome.packets if each.latency_ns is not None]
    steps = (step for job in outcome.jobs for step in job.steps if step.what == "replaced")
    shards = [shard for job in outcome.jobs for shard in job.shards]
    return Harm(
        packets_lost=len(outcome.packets) - len(latencies),
        latency_ms_worst=max(latencies, default=0) // MILLISECOND,
        shards_repeated=shards_repeated,
        leases_expired=sum(step.code == "lease-expired" for step in steps),
        shards_unfinished=sum(shard.phase != "delivered" for shard in shards),
        suspicions=sum(
            int(outcome.counters.get(f"note.node-{verdict}", 0))
            for verdict in ("suspected", "gone")
        ),
    )


def _manoeuvres(warning: str) -> list[dict[str, str]]:
    rng = Random(1)
    count = round(len(SATELLITES) * MANOEUVRES_PER_YEAR * DAYS / 365)
    outage = {"do": "outage", "for": f"{OUTAGE_S}s", "warning": warning}
    return [
        outage | {"nodes": name, "at": f"{rng.uniform(FIRST_S, LAST_S):.3f}s"}
        for name in rng.sample(SATELLITES, count)
    ]


def _scenario(timeline: list[dict[str, str]]) -> dict[str, Any]:
    """Return a scenario with packets between satellites that stay, and jobs that fill the fleet."""
    staying = sorted(set(SATELLITES) - {outage["nodes"] for outage in _manoeuvres("")})
    rng = Random(2)
    pairs = [rng.sample(staying, 2) for _ in range(20)]
    job = {"from": staying[0], "to": staying[0], "shards": 50, "estimate_s": 30.0}
    job |= {"model_bytes": 1_000, "input_bytes": 100}
    return {
        "constellation": "iridium",
        "duration": f"{LAST_S + 2 * OUTAGE_S}s",
        "invariants": False,
        "packets": [
            {"count": 1_500, "rate_hz": 10.0, "at": "65s", "lifetime": "1s", "pairs": pairs}
        ],
        "jobs": [job | {"at": f"{at}s"} for at in range(60, LAST_S, 45)],
        "timeline": timeline,
    }


class LatticeWarning(NamedTuple):
    """The time that news of one outage needs in a lattice, and the harm that the outage does."""

    neighbours_ns: Duration
    """Time until all neighbours of the satellite hold its schedule."""
    everyone_ns: Duration
    """Time until the liveness bitmap of every other satellite leaves it out."""
    packets_lost: int
    suspicions: int


def lattice_warning() -> LatticeWarning:
    """Announce an outage three minutes ahead in a lattice, and send packets across the node."""
    sky = sky_from_preset(LATTICE, [])
    spec = LatticeSpec.of(sky, policy_with(sky, {"isl": "lattice"}))
    assert spec is not None
    start = WALKER_EPOCH + 12 * HOUR + 5 * MINUTE
    plan = plan_of_lattice(spec.lattice, start, start + 10 * MINUTE)
    world = World(1, plan, physics=WorldOptions(lattice=spec, check_invariants=False))
    add_sites(world, WorkPolicy(1), WorkPolicy(0))
    world.start()
    world.run_for(2 * MINUTE)  # until the aggregators have heard enough roll calls
    before, name, after = plan.names[OUT_SITE - 1 : OUT_SITE + 2]
    node = world.host(name).id
    neighbours = [world.node(world.name_of(n.node)) for n in world.node(name).neighbours.view()]
    others = [world.node(other) for other in plan.names if other != name]
    outage = PlannedOutage(world.now + 3 * MINUTE, world.now + 3 * MINUTE + 10 * SECOND)
    announce_outage(world, name, outage)
    began = world.now
    while not all(node in each.router.cluster.outages.schedules for each in neighbours):
        world.run_for(10 * MILLISECOND)
    neighbours_ns = world.now - began
    while world.now < outage.begin - 4 * SECOND and any(map(_is_listed_alive, others)):
        world.run_for(SECOND)
    everyone_ns = 3 * MINUTE if any(map(_is_listed_alive, others)) else world.now - began
    world.run_until(outage.begin - 4 * SECOND)
    for tick in range(80):
        world.cut_off([name] if outage.begin <= world.now < outage.finish else [])
        world.send(*((before, after) if tick % 2 else (after, before)), lifetime_ns=SECOND)
        world.run_for(SECOND // 4)
    world.run_for(SECOND)
    lost = sum(sent.arrived_at is None for sent in world.recorder.sent.values())
    notes = world.recorder.notes
    return LatticeWarning(
        neighbours_ns, everyone_ns, lost, notes["node-suspected"] + notes["node-gone"]
    )


def _is_listed_alive(node: Node) -> bool:
    assert node.roll_calls is not None
    return bool(node.roll_calls.liveness.bitmap()[OUT_SITE // 8] >> OUT_SITE % 8 & 1)


def show(console: Console) -> None:
    """Print the harm done by unannounced outages, and by the same ones when announced."""
    count = len(_manoeuvres(""))
    table = Table(
        title=f"Iridium with {count} outages of {OUTAGE_S} s, 1,500 packets and 150 shards"
    )
    for head in (
        *("outages", "packets lost", "worst latency (ms)", "shards run again"),
        *("leases expired", "shards unfinished", "suspicions"),
    ):
        table.add_column(head, justify="left" if head == "outages" else "right")
    cases = {"unannounced": _manoeuvres(""), "a minute's warning": _manoeuvres("1m")}
    for name, timeline in cases.items():
        table.add_row(name, *(f"{figure:,}" for figure in measure(_scenario(timeline))[0]))
    console.print(table)
    found = lattice_warning()
    console.print(
        f"In a lattice of 42 satellites, the neighbours know of an outage after "
        f"{found.neighbours_ns // MILLISECOND} ms, and every liveness bitmap shows it after "
        f"{found.everyone_ns // SECOND} s. Of 80 packets, {found.packets_lost} are lost."
    )
