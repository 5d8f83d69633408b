"""Tests that every waiting shard of a simulated mesh has a reason."""

from collections.abc import Iterator
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from meshd.cli.job_words import describe_shard_wait
from meshd.daemon.handlers.job_diagnosis import describe_hand_back
from meshd.node.requests.job_waits import PHRASES, JobWaits
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.held_shard import RunState
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.placement.wait import Awaited
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.outage import PlannedOutage
from protocols.types import HOUR, MILLISECOND, SECOND, JobId
from sim.world import World
from tests.sim.operator_steps import announce_outage
from tests.stored_scenarios import StoredScenario

TESTS = Path(__file__).parents[1]
"""The folder of all tests."""


def star(names: str, seed: int = 1) -> World:
    """Return a mesh of nodes with one slot each, which are linked to the first."""
    world = World(seed, start=400_000 * HOUR)
    for name in names:
        world.add(name, work=WorkPolicy(1))
    world.start()
    for name in names[1:]:
        world.connect(names[0], name, 5 * MILLISECOND)
    world.run_for(6 * SECOND)
    return world


def waits_at(world: World, name: str) -> JobWaits:
    context: Any = SimpleNamespace(
        node=world.node(name),
        clock=SimpleNamespace(now=lambda: world.now),
        config=SimpleNamespace(slots=1),
        names=SimpleNamespace(name_of=world.name_of),
    )
    return JobWaits(context)


def checked_reasons(world: World, name: str) -> Iterator[str]:
    """Yield the reason of each waiting row that a node coordinates, and check that it has one."""
    scheduler = world.node(name).scheduler
    waits = waits_at(world, name)
    for job in scheduler.coordinator.store.running.values():
        waits.of(job.name)
        for number, row in enumerate(job.shards):
            wait = waits.of_shard(job.name, number)
            own = scheduler.runner.held.get((job.name, number, row.epoch))
            state = own.state if own else None
            if row.phase is Phase.DELIVERED or job.shard_of(number) in job.failed:
                assert wait is None
            elif row.phase is not Phase.HELD or state in (RunState.FETCHING, RunState.QUEUED):
                assert wait is not None, (job.name, number, row, world.now)
            elif state is RunState.RUNNING:
                assert wait is None, wait
            yield from [wait.reason] if wait else []


@pytest.fixture
def reasons(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Check the waits on a node after each of its events, and collect their reasons."""
    found: set[str] = set()
    handle = World.handle_event

    def checked(world: World, host: Any, event: Any) -> None:
        handle(world, host, event)
        if host.node is not None and host.node.scheduler.coordinator.store.running:
            found.update(checked_reasons(world, host.name))

    monkeypatch.setattr(World, "handle_event", checked)
    return found


def random_job(rng: Random, world: World) -> JobSpec:
    count = rng.randint(2, 6)
    takes = (tuple(i for i in range(shard) if rng.random() < 0.3) for shard in range(count))
    shards = tuple(ShardSpec(takes=each) for each in takes)
    pinned = PlacementSpec(nodes=(world.host(rng.choice("abc")).id,))
    kinds: list[dict[str, Any]] = [
        {"verify": "dup"},
        {"publish": "p", "publish_copies": 2},
        {"placement": pinned},
        {},
    ]
    return JobSpec(
        "j", "onnx", shards, estimate_s=2.0, guardians=rng.choice((1, 3)), **rng.choice(kinds)
    )


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))]
)
def test_every_waiting_shard_has_a_reason(reasons: set[str], seed: int) -> None:
    rng = Random(seed)
    world = star("abc", seed)
    for _ in range(3):
        world.submit("a", random_job(rng, world))
        world.run_for(rng.randrange(SECOND, 3 * SECOND))
        name = rng.choice("abc")
        if rng.random() < 0.3:
            announce_outage(
                world, name, PlannedOutage(world.now + 8 * SECOND, world.now + 12 * SECOND)
            )
        else:
            world.kill(name)
            world.run_for(rng.randrange(8 * SECOND))
            world.restart(name)
        world.run_for(6 * SECOND)
    assert len(reasons) >= 3


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "reason"),
    [("shards-across-a-gap", "pass"), ("checkpoint-of-other-inputs", "stage")],
)
def test_shards_have_reasons_in_scenarios_with_faults(
    reasons: set[str], name: str, reason: str
) -> None:
    assert StoredScenario.from_file(TESTS / f"mutants/scenarios/{name}.toml").run().details == ""
    assert reason in reasons


def submit_to(world: World, name: str, **options: Any) -> JobId:
    placement = PlacementSpec(nodes=(world.host(name).id,))
    spec = JobSpec("j", "onnx", (ShardSpec(),), guardians=1, placement=placement, **options)
    return world.submit("a", spec)


def test_a_shard_says_that_it_waits_for_a_second_holder() -> None:
    world = star("ab")
    world.kill("b")
    job = submit_to(world, "a", publish="p", publish_copies=2)
    world.run_for(10 * SECOND)
    for wait in (waits_at(world, "a").of_shard(job, 0), waits_at(world, "a").of(job)):
        assert wait and wait.message == "waits for a second holder to copy its files from a"


@pytest.mark.parametrize("is_handed_back", [True, False])
def test_a_shard_that_is_lost_to_an_outage_says_so(is_handed_back: bool) -> None:
    world = star("ab")
    job = submit_to(world, "b", estimate_s=100.0, limits=Limits(wall_s=1_000))
    world.run_for(SECOND)
    announce_outage(world, "b", PlannedOutage(world.now + 10 * SECOND, world.now + 60 * SECOND))
    world.run_for(2 * SECOND)
    if not is_handed_back:
        world.kill("b")
    world.run_for(30 * SECOND)
    node = world.node("a")
    led = node.scheduler.coordinator.store.jobs[job]
    note = describe_hand_back(led.watches[0].setbacks, node.router.cluster.directory)
    assert (note, led.shards[0].failures) == ("lost its place on b to a planned outage", 0)
    wait = waits_at(world, "a").of_shard(job, 0)
    assert wait and wait.message == "waits for the end of the planned outage of b"


def test_every_reason_has_words_and_is_in_the_manual() -> None:
    composed = {Awaited.SLOT, Awaited.GPU, Awaited.PASS, Awaited.STORAGE}
    assert set(Awaited) - set(PHRASES) == composed
    page = (TESTS.parent / "docs/reference/job-lifecycle.md").read_text()
    assert [reason for reason in Awaited if f"`{reason}`" not in page] == []


def test_the_table_of_shards_gives_a_wait_with_its_end() -> None:
    wait = {"reason": "slot", "message": "waits for a slot", "until": "2026-01-01T12:00:00.5Z"}
    assert describe_shard_wait({"wait": wait}) == "a slot, until 2026-01-01T12:00:00Z"
    assert describe_shard_wait({}) is None
