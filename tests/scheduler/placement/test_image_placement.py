"""Tests where jobs with container images run, and which layers move, in simulated meshes."""

from dataclasses import replace

import numpy as np
import pytest

from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.cid import cid_of
from protocols.features import IMAGE, NODE_FEATURES, OLDEST_PEER
from protocols.jobspec import Image, JobSpec, PlacementSpec, PlatformImage, ShardSpec, StageSpec
from protocols.types import HOUR, MILLISECOND, SECOND, JobId
from sim.world import World
from sim.world_options import WorldOptions
from tests.scheduler.jobs.failing_sweeps import ended
from tests.scheduler.jobs.passing_fleets import RATE_BYTES, steps

AMD = "linux/amd64"
ARM = "linux/arm64"

BASE = b"b" * 15 * RATE_BYTES
"""A layer that takes 15 s to cross a link."""


def mesh(contacts: list[tuple[int, int, int, int]] | None = None, **platforms: str) -> World:
    """Return a world with `ground`, which runs no images, and a node for each keyword.

    The node `old` is too old to get work. Without `contacts`, which are pairs of sites
    with their first and last second, all nodes are linked all the time.
    """
    names = ["ground", *platforms]
    pairs = [(a, b, 0, 7_000) for b in range(len(names)) for a in range(b)]
    rows = [(a, b, begin * SECOND, end * SECOND) for a, b, begin, end in contacts or pairs]
    plan = plan_from_contacts(("satellite",) * len(names), rows, MILLISECOND, (0, 2 * HOUR), names)
    plan = replace(plan, rate_bps=np.full(len(rows), 8.0 * RATE_BYTES))
    world = World(1, plan, physics=WorldOptions(roster="all", keeps_released_blobs=True))
    for name in names:
        features = tuple(each for each in NODE_FEATURES if name != "old" or each != OLDEST_PEER)
        world.features = (*features, IMAGE + platforms[name]) if platforms.get(name) else features
        world.add(name, name, WorkPolicy(1, ("command",)))
    world.start()
    world.run_for(5 * SECOND)
    return world


def stored(world: World, layers: dict[str, list[bytes]]) -> Image:
    """Store an image's layers and a configuration for each platform on `ground`."""
    return {
        platform: PlatformImage(
            world.store("ground", platform.encode()),
            tuple(world.store("ground", layer) for layer in own),
        )
        for platform, own in layers.items()
    }


def submit(world: World, image: Image, shards: int = 1, on: str = "", **more: object) -> JobId:
    placement = PlacementSpec(nodes=(world.host(on).id,) if on else ())
    fields = {"guardians": 1, "placement": placement, "deadline_s": 3_000, **more}
    parts = tuple(ShardSpec(command=(str(number),)) for number in range(shards))
    return world.submit("ground", JobSpec("job", "command", parts, image=image, **fields))


def nodes_of(world: World, job: JobId) -> list[str]:
    """Wait for a job to complete, and return the node of each result in the order of delivery."""
    assert ended(world, job).row.status == "completed"
    return [node for _, node in steps(world, job, "delivered")]


def has(world: World, name: str, layer: bytes) -> bool:
    return world.host(name).blobs.size(cid_of(layer)) is not None


@pytest.mark.long
def test_each_node_that_matches_fetches_only_the_layers_of_its_own_platform() -> None:
    world = mesh(amd=AMD, arm=ARM, riscv="linux/riscv64")
    job = submit(world, stored(world, {AMD: [b"amd"], ARM: [b"arm"]}), 6, estimate_s=5)
    assert set(nodes_of(world, job)) == {"amd", "arm"}
    held = {n: [has(world, n, layer) for layer in (b"amd", b"arm")] for n in world.hosts}
    assert (held["amd"], held["arm"], held["riscv"]) == ([True, False], [False, True], [False] * 2)


@pytest.mark.long
@pytest.mark.parametrize("warm", ["a", "b"])
def test_a_new_top_layer_goes_to_the_node_that_has_the_others(warm: str) -> None:
    world = mesh(a=AMD, b=AMD)
    assert nodes_of(world, submit(world, stored(world, {AMD: [BASE, b"1"]}), on=warm)) == [warm]
    begun_at = world.now
    job = submit(world, stored(world, {AMD: [BASE, b"2"]}), 4)
    assert nodes_of(world, job) == [warm] * 4
    assert world.now - begun_at < 10 * SECOND
    assert [name for name in "ab" if has(world, name, BASE)] == [warm]


@pytest.mark.long
def test_a_node_without_the_layers_joins_in_if_the_work_outlasts_their_transfer() -> None:
    world = mesh(a=AMD, b=AMD)
    nodes_of(world, submit(world, stored(world, {AMD: [BASE]}), on="a"))
    job = submit(world, stored(world, {AMD: [BASE]}), 2, estimate_s=50)
    assert sorted(nodes_of(world, job)) == ["a", "b"]


def test_the_layers_of_another_platform_do_not_count() -> None:
    world = mesh(amd=AMD, arm=ARM)
    for small, large, name in ((AMD, ARM, "amd"), (ARM, AMD, "arm")):
        image = stored(world, {small: [name.encode()], large: [BASE]})
        assert nodes_of(world, submit(world, image)) == [name]


@pytest.mark.long
def test_each_stage_runs_where_its_own_image_fits() -> None:
    world = mesh(amd=AMD, arm=ARM)
    second = StageSpec("second", "command", image=stored(world, {ARM: [b"arm"]}))
    shards = (ShardSpec(), ShardSpec(stage=1, takes=(0,)))
    spec = JobSpec("job", "command", shards, stages=(second,), image=stored(world, {AMD: [b"amd"]}))
    job = world.submit("ground", spec)
    assert ended(world, job).row.status == "completed"
    assert [node for _, node in steps(world, job, "offered")] == ["amd", "arm"]


@pytest.mark.long
def test_a_later_pass_wins_if_the_layers_would_not_fit_into_the_earlier_one() -> None:
    passes = [(0, 1, 0, 40), (0, 2, 100, 110), (0, 1, 200, 210), (0, 2, 700, 760)]
    world = mesh(passes, warm=AMD, cold=AMD)
    nodes_of(world, submit(world, stored(world, {AMD: [BASE, b"1"]}), on="warm"))
    world.run_for(50 * SECOND - world.now)
    assert nodes_of(world, submit(world, stored(world, {AMD: [BASE, b"2"]}))) == ["warm"]
    assert world.now < 210 * SECOND


@pytest.mark.long
def test_a_restarted_node_does_not_fetch_its_layers_again() -> None:
    world = mesh(a=AMD)
    nodes_of(world, submit(world, stored(world, {AMD: [BASE]})))
    world.kill("a")
    world.restart("a")
    world.run_for(5 * SECOND)
    begun_at = world.now
    assert nodes_of(world, submit(world, stored(world, {AMD: [BASE]}))) == ["a"]
    assert world.now - begun_at < 10 * SECOND


@pytest.mark.long
def test_guardians_supply_the_layers_after_a_loss_and_an_old_node_gets_none() -> None:
    world = mesh(amd=AMD, arm=ARM, old=AMD, x="", y="")
    image = stored(world, {AMD: [b"amd"], ARM: [b"arm"]})
    job = submit(world, image, estimate_s=40, guardians=5, sink=world.host("x").id)
    world.run_for(10 * SECOND)
    ((_, first),) = steps(world, job, "offered")
    world.destroy("ground")
    world.destroy(first)
    assert nodes_of(world, job) == [{"amd": "arm", "arm": "amd"}[first]]
    assert not has(world, "old", b"amd")
