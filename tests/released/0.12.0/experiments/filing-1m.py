"""Question: do packets and jobs get through SpaceX's million satellites when some of them fail?

Method: every satellite that a packet reaches is a whole node, and the others are rows of arrays.
Under each of four faults, 1,000 packets go between cities, from cities to satellites and between
satellites. Half of the clocks are 30 s late; 1% of the links drop all frames; 1% of the satellites
are dead; all satellites over five regions of 1,000 km radius are dead. Nodes learn of faults only
from their neighbours, except that the dead regions are in the liveness bitmap. London then runs a
job of 100,000 shards of 2 ms, while 1% of the satellites die, and also the host of one child job.

Expectation: relays repair the paths, so every packet arrives, and at least 995 of 1,000 arrive
around the dead regions. Every shard is delivered exactly once, with the right result.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from math import asin, degrees
from random import Random

from meshd.orbits.sky.stations import GroundStation
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND, JobId
from sim.engine.modelled_shards import expected_outputs
from sim.engine.random_streams import random_stream
from sim.lazy_world import LazyWorld
from sim.scenario.errors import ScenarioError
from sim.world import PACKET_LIFETIME_NS, World

CITIES = (
    *("London", "New York", "Tokyo", "Sydney", "Nairobi", "Sao Paulo"),
    *("Mumbai", "Los Angeles", "Lagos", "Singapore", "Moscow", "Santiago"),
)
"""The ground stations."""

PAIRS_MAX = 1_000_000
"""Maximum number of pairs that are tried, in case hardly any site is alive."""

PACKETS_PER_S = 500
"""Rate at which the packets of a trial are sent."""

LATE_NS = 30 * SECOND
"""Time by which the late clocks are behind."""

REGIONS = 5
"""Number of regions over which all satellites die."""

DYING_S = 10
"""Number of seconds at the start of the job over which the satellites die."""

JOB_S_MAX = 900
"""Number of seconds after which the experiment stops waiting for the job."""

PARAMETERS_MAX = {
    "packets": 100_000,
    "dead_share": 1,
    "region_km": 20_000,
    "regions_known": 1,
    "shards": 100_000,
    "shard_s": 60,
}
"""The highest value of each parameter."""

SCENARIO = {
    "constellation": "spacex-odc",
    "stations": list(CITIES),
    "epoch": "2027-01-01T00:00:00Z",
    "duration": "1s",
    "sample_every": "1h",
    "invariants": False,
    "link": {"isl": "lattice"},
    "node": {"whole": "reached"},
    "parameters": {
        "packets": 1_000,
        "dead_share": 0.01,
        "region_km": 1_000,
        "regions_known": 1,
        "shards": 100_000,
        "shard_s": 0.002,
    },
    "expect": {
        "late_clocks.share": 1,
        "dead_links.share": 1,
        "dead_satellites.share": 1,
        "dead_regions.share_min": 0.995,
        "packets_repeated": 0,
        "job_shards_missing": 0,
        "job_shards_repeated": 0,
    },
}
"""The scenario that the experiment runs in. The script decides how long it really lasts."""


def experiment(world: World) -> dict[str, float]:
    if not isinstance(world, LazyWorld):
        raise ScenarioError('this experiment needs whole = "reached" in [node]')
    for name, value in world.options.parameters.items():
        if not 0 <= value <= PARAMETERS_MAX[name]:
            raise ScenarioError(f"parameters.{name} must be from 0 to {PARAMETERS_MAX[name]:,}")
    if not world.lattice.sky.stations:
        raise ScenarioError("this experiment needs a station, which submits the job")
    found: dict[str, float] = {}
    for name, fault in FAULTS.items():
        fault(world, random_stream(world.seed, name))
        found |= {f"{name}.{key}": value for key, value in _deliver(world).items()}
        world.recover()
    world.retire_idle_nodes()
    return found | {f"job_{key}": value for key, value in _run_job(world).items()}


# --- the job ------------------------------------------------------------------------------------


def _run_job(world: LazyWorld) -> dict[str, float]:
    """Run the job while satellites die, and check each result at the sink."""
    parameters = world.options.parameters
    city = world.lattice.sky.stations[0].name
    shards = tuple(ShardSpec(command=(str(n),)) for n in range(int(parameters["shards"])))
    if not shards:
        return {"shards_missing": 0, "shards_repeated": 0}
    model = b"a model"
    spec = JobSpec(
        "filing",
        "onnx",
        shards,
        sink=world.host(city).id,
        model=cid_of(model),
        estimate_s=parameters["shard_s"],
    )
    log = world.recorder.jobs[world.submit(city, spec, [model])]
    doomed = _some_satellites(world, random_stream(world.seed, "job"), parameters["dead_share"])
    for second in range(JOB_S_MAX):
        world.run_for(SECOND)
        world.kill_sites(doomed[second::DYING_S] if second < DYING_S else [])
        if second == 1:
            _kill_a_host(world, city, log.job)
        if log.ended_at is not None:
            break
    stored = world.node(city).scheduler.sink.view().get(log.job, {})
    outputs = enumerate(expected_outputs(spec))
    right = sum(n in stored and stored[n].output == output for n, output in outputs)
    return {
        "shards_missing": len(shards) - right,
        "shards_repeated": log.reports["delivered"] - right,
        "children_replaced": log.reports["child-replaced"],
    }


def _kill_a_host(world: LazyWorld, city: str, job: JobId) -> None:
    """Kill a satellite that coordinates a child job, which 1% of deaths would rarely hit."""
    node = world.node(city)
    running = node.scheduler.coordinator.store.jobs.get(job)
    children = running.split.children.values() if running and running.split else ()
    sites = (
        node.router.directory.site(child.host)
        for child in children
        if child.host != node.config.node
    )
    world.kill_sites([site for site in sites if site is not None][:1])


# --- packets ------------------------------------------------------------------------------------


def _some_satellites(world: LazyWorld, rng: Random, share: float) -> list[int]:
    count = world.lattice.n_satellites
    return rng.sample(range(count), round(share * count))


def _delay_clocks(world: LazyWorld, rng: Random) -> None:
    world.set_clocks(_some_satellites(world, rng, 0.5), -LATE_NS)


def _fail_links(world: LazyWorld, rng: Random) -> None:
    world.fail_links(world.options.parameters["dead_share"])


def _kill_satellites(world: LazyWorld, rng: Random) -> None:
    world.kill_sites(_some_satellites(world, rng, world.options.parameters["dead_share"]))


def _kill_regions(world: LazyWorld, rng: Random) -> None:
    parameters = world.options.parameters
    for _ in range(REGIONS):
        centre = GroundStation("centre", degrees(asin(rng.uniform(-1, 1))), rng.uniform(-180, 180))
        world.kill_sites(world.fleet.satellites_over(centre, parameters["region_km"], world.now))
    if parameters["regions_known"]:
        world.announce_liveness()


FAULTS: dict[str, Callable[[LazyWorld, Random], None]] = {
    "late_clocks": _delay_clocks,
    "dead_links": _fail_links,
    "dead_satellites": _kill_satellites,
    "dead_regions": _kill_regions,
}
"""The fault of each trial. Clocks come first, because that of a running node cannot go back."""


def _pairs(world: LazyWorld) -> Iterator[list[int]]:
    """Yield the same random pairs in every trial, except those with an end that is cut off."""
    lattice = world.lattice
    alive = world.fleet.alive.copy()
    stations = range(lattice.n_satellites, lattice.n_sites)
    for site in stations:
        alive[site] = alive[lattice.access_satellites(site, world.now)].any()
    rng = random_stream(world.seed, "pairs")
    for number in range(PAIRS_MAX):
        cities = rng.sample(stations, min(number % 3, len(stations)))
        ends = [*cities, *rng.sample(range(lattice.n_satellites), 2 - len(cities))]
        if alive[ends].all():
            yield ends


def _deliver(world: LazyWorld) -> dict[str, float]:
    """Send one trial's packets, and wait until each has arrived or is lost."""
    count = int(world.options.parameters["packets"])
    sent = []
    for ends in islice(_pairs(world), count):
        source, destination = map(world.lattice.name_of, ends)
        sent.append(world.recorder.sent[world.send(source, destination, bytes(256))])
        world.run_for(SECOND // PACKETS_PER_S)
    end = world.now + PACKET_LIFETIME_NS + LATE_NS
    while world.now < end and not all(each.arrived_at or each.lost for each in sent):
        world.run_for(SECOND // 10)
    hops = [len(each.path) - 1 for each in sent if each.arrived_at]
    return {
        "delivered": len(hops),
        "share": len(hops) / count if count else 1.0,
        "hops_most": max(hops, default=0),
    }
