"""A simulated station and satellite with a standing job, for the tests of standing jobs."""

from collections import Counter
from dataclasses import replace

import msgspec
import pytest

from meshd.core import (
    FilePublished,
    RunShard,
    ShardFinished,
    StandingJobWanted,
)
from meshd.core.storage import KEEP_ALL, Retention
from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.standing import tasks
from meshd.scheduler.standing.origin_rows import CollectedResult, StandingJob
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration
from sim.engine.modelled_shards import HostWorkers
from sim.invariants.leftovers import owner_counts, roots_of
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.sample_worlds import IDLE, LIGHT, START, WORKER, add_sites

PERIOD_MIN = 95
PASS_MIN = 8
GROUND = "n0"
SATELLITE = "n1"


def name_the_runs(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Let a file's name decide its result, and return the names of the files that have run."""
    names: list[str] = []
    modelled = HostWorkers._result

    def result(self: HostWorkers, shard: RunShard, took_ns: Duration, code: str) -> ShardFinished:
        name = shard.options.env.get(tasks.FILE_VARIABLE, "")
        names.append(name)
        if "bad" in name:
            return ShardFinished(shard.run, "command-failed", "it is blurred", wall_ns=took_ns)
        finished = modelled(self, shard, took_ns, code)
        return replace(finished, urgent=True) if "fire" in name else finished

    monkeypatch.setattr(HostWorkers, "_result", result)
    return names


def passes(
    work: WorkPolicy = WORKER,
    seed: int = 1,
    *,
    days: int = 1,
    retention: Retention = KEEP_ALL,
    **options: object,
) -> World:
    """A station and a satellite with a pass of 8 minutes in every 95, the first at minute 10."""
    begins = [START + minute * MINUTE for minute in range(10, days * 1_440 - PASS_MIN, PERIOD_MIN)]
    rows = [(0, 1, begin, begin + PASS_MIN * MINUTE) for begin in begins]
    plan = plan_from_contacts(
        ["ground", "satellite"], rows, LIGHT, (START, START + days * 24 * HOUR)
    )
    world = World(seed, plan, physics=WorldOptions(roster="all", **options))  # type: ignore[arg-type]
    add_sites(world, work, IDLE)
    ground = world.host(GROUND)
    ground.config = replace(ground.config, result_retention=retention)
    world.start()
    world.run_for(SECOND)
    return world


def start(world: World, at: str = GROUND, on: str = SATELLITE, *, existing: bool = False) -> None:
    model = world.store(at, b"a filter" * 5_000)
    spec = msgspec.msgpack.encode(JobSpec("filter", "onnx", (ShardSpec(),), model=model))
    nodes = (world.host(on).id,)
    world.introduce(world.host(at), nodes)
    world.inject(world.host(at), StandingJobWanted("filter", spec, "images/*", nodes, existing))
    world.run_for(SECOND)


def publish(world: World, *names: str, on: str = SATELLITE) -> None:
    for name in names:
        data = f"{name} at {world.now}".encode()
        world.inject(world.host(on), FilePublished(name, world.store(on, data), len(data)))
    world.run_for(100 * MILLISECOND)


def until(world: World, minute: float) -> None:
    world.run_for(START + round(minute * MINUTE) - world.now)


def job(world: World, at: str = GROUND) -> StandingJob:
    return world.node(at).standing.jobs["filter"]


def results(world: World, at: str = GROUND) -> list[CollectedResult]:
    return list(job(world, at).results.values())


def files(world: World, at: str = GROUND) -> list[str]:
    return [result.outcome.file for result in results(world, at)]


def state(world: World, at: str = GROUND) -> str:
    (only,) = job(world, at).members.values()
    return only.state


def running() -> World:
    """The world at minute 20, just after the pass in which the satellite got the job."""
    world = passes()
    start(world)
    until(world, 20)
    assert state(world) == "running"
    return world


def assert_pins_match(world: World) -> None:
    for name in world.hosts:
        node = world.node(name)
        assert +Counter(owner_counts(node)) == roots_of(node)
        assert not node.scheduler.view().jobs and not node.scheduler.view().results
