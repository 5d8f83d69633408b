"""Blobs, jobs, standing jobs and letters get through links of a few kilobits.

Each bound is the transmission time of the data, with an allowance for headers that the test names.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from meshd.core import ReadBlob
from meshd.network.blobs.server import BlobServer
from meshd.scheduler.placement.replicas import choose_replicas
from meshd.scheduler.standing.member import StandingMember
from protocols.blob import Want
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.cid import cid_of
from protocols.types import HOUR, MINUTE, SECOND
from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.mesh import Mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.scenario.topology import build_topology
from sim.world import World
from tests.network.blobs.fetch_worlds import arrival, fetch, world_of
from tests.sim.modes.drawn_traffic import scenario_with

BEGIN_S = 30
"""Time at which the work begins, when the handshake and the first gossip are over."""

TABLES = pytest.mark.parametrize("table", ["contacts", "cables"])
"""Runs a test on a planned link and on an unplanned one, with the same bounds."""


class Cost(NamedTuple):
    """The time that some work took, and the bytes that it sent in each direction."""

    seconds: int
    up_bytes: int
    down_bytes: int


def cost_of(
    up_bps: float,
    down_bps: float,
    is_done: Callable[[World], object],
    table: str = "contacts",
    **keys: Any,
) -> Cost:
    """Run work between `ground` and `sat`, whose one link must last, and check that it ends.

    Args:
        table: "contacts" for a planned link, or "cables" for one that the nodes must measure.
    """
    link = {"between": ["ground", "sat"], "rate_bps": up_bps, "back_rate_bps": down_bps}
    link |= {"to": "9h"} if table == "contacts" else {}
    mesh_keys = {"members": ["ground", "sat"], table: [link], "node": {"beats": "frames"}}
    scenario = scenario_with({"duration": "1h", "sample_every": "1h", **mesh_keys, **keys})
    topology = build_topology(scenario, Path())

    async def measure(mesh: Mesh) -> Cost:
        assert isinstance(mesh, NodeMesh)
        world = mesh.world
        runner = ScenarioRunner(scenario, topology, mesh)
        await runner.run_until(scenario.start + BEGIN_S * SECOND - 1)
        (link,) = world.links.all_links
        ends = [link.transmitters[link.side(world.host(name).index)] for name in scenario.members]
        before = [end.taken_bytes for end in ends]
        for second in range(1, 1_000):
            await runner.run_until(scenario.start + (BEGIN_S + second) * SECOND)
            if is_done(world):
                assert world.links.all_links == [link]
                return Cost(second, *(e.taken_bytes - n for e, n in zip(ends, before, strict=True)))
        raise AssertionError("the work did not end")

    return run_mesh(scenario, topology, 1, measure)


def standing_cost(up_bps: float, down_bps: float, files: int, keys: Any = (), **job: int) -> Cost:
    def is_done(world: World) -> bool:
        jobs = world.node("ground").standing.jobs.values()
        return sum(len(each.results) for each in jobs) == files

    at = f"{BEGIN_S}s"
    timeline = [
        {"do": "standing", "from": "ground", "on": "sat", "at": at, "estimate_s": 0.01, **job}
    ]
    timeline += [
        {
            "do": "publish",
            "from": "sat",
            "name": f"f{n}",
            "size_bytes": 99,
            "at": f"{BEGIN_S + 0.1}s",
        }
        for n in range(files)
    ]
    return cost_of(up_bps, down_bps, is_done, timeline=timeline, **dict(keys))


@pytest.mark.long
def test_a_small_result_costs_about_a_hundred_bytes_upwards() -> None:
    cost = standing_cost(32e3, 1e6, 96, model_bytes=100, output_bytes=68)
    assert cost.up_bytes < 96 * 100 + 2_000  # The order and the program take the 2,000.


@pytest.mark.long
def test_results_of_a_member_that_pushes_none_are_confirmed_together(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A member of release 0.4.0 waits for requests. Each result cost 616 bytes upwards there."""
    monkeypatch.setattr(StandingMember, "_push", lambda *_: [])
    assert standing_cost(32e3, 1e6, 48, model_bytes=100).up_bytes < 48 * 350


@pytest.mark.long
@TABLES
@pytest.mark.parametrize("beats", ["modelled", "frames"])
@pytest.mark.parametrize(("up_bps", "down_bps"), [(1_200, 1_200), (4e3, 1e6), (9_600, 9_600)])
def test_a_program_goes_up_once(up_bps: float, down_bps: float, beats: str, table: str) -> None:
    """Headers and acknowledgements add half to the smallest pieces, and the reports a quarter."""
    keys = {"node": {"beats": beats}, "table": table}
    cost = standing_cost(up_bps, down_bps, 1, keys, model_bytes=40_000)
    assert cost.up_bytes < 1.75 * 40_000
    assert cost.seconds < 2 * 40_000 * 8 / up_bps


@pytest.mark.long
@TABLES
def test_results_come_down_a_thin_link_once(table: str) -> None:
    cost = standing_cost(1e6, 4e3, 8, {"table": table}, model_bytes=100, output_bytes=6_000)
    assert cost.down_bytes < 1.5 * 8 * 6_000


@pytest.mark.long
@TABLES
def test_small_shards_keep_their_leases_behind_the_offers_of_others(table: str) -> None:
    """An offer, an input and a release take about 1,000 bytes, which is 2 s at 4 kb/s."""
    job = {"from": "ground", "to": "ground", "shards": 40, "at": f"{BEGIN_S}s", "estimate_s": 0.1}
    runs: list[int] = []

    def is_done(world: World) -> bool:
        runs[:] = world.shard_runs.values()
        return len(world.node("ground").scheduler.sink.rows) == 40

    cost = cost_of(
        4e3,
        1e6,
        is_done,
        table,
        jobs=[job | {"model_bytes": 1_000, "input_bytes": 100}],
        timeline=[{"do": "drain", "nodes": "ground", "at": "1s"}],
    )
    assert runs == [1] * 40
    assert 40 * 500 < cost.up_bytes < 40 * 1_500
    assert cost.seconds < 40 * 3


@TABLES
def test_letters_that_take_minutes_are_sent_once(table: str) -> None:
    flow = {"count": 3, "pairs": [["ground", "sat"]], "size_bytes": 40_000, "at": f"{BEGIN_S}s"}
    cost = cost_of(
        4e3,
        4e3,
        lambda world: not world.node("ground").letters.outbox.view(),
        table,
        letters=[flow | {"lifetime": "1h"}],
    )
    assert 3 * 40_000 < cost.up_bytes < 1.1 * 3 * 40_000
    assert cost.seconds < 1.1 * 3 * 80


@pytest.mark.long
def test_a_blob_continues_over_passes_that_are_shorter_than_a_full_piece() -> None:
    """A pass of 100 s carries 50 kB, of which headers and the last piece waste up to a third."""
    passes = [("ground", "sat", hour * 3_600, hour * 3_600 + 100) for hour in range(1, 8)]
    world = world_of(passes, 4e3)
    assert arrival(world, fetch(world, 100_000)) < 3 * HOUR + 100 * SECOND


def test_a_full_piece_for_an_earlier_release_outlives_its_transmission_and_is_sent_once() -> None:
    world = world_of([("ground", "sat", 0, 3_600)], 4e3)
    server = BlobServer(world.node("sat").context)
    want = Want(cid_of(b"blob"), 0, CHUNK_BYTES_MAX)
    (read,) = server.on_want(world.host("ground").id, want, world.now)
    assert isinstance(read, ReadBlob) and read.lifetime_ns > 262 * SECOND
    assert server.on_want(world.host("ground").id, want, world.now + 4 * MINUTE) == []
    assert server.on_piece_sent(read.packet, world.now + 5 * MINUTE) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("rate_bps", "count"), [pytest.param(9_600, 0, marks=pytest.mark.extended), (32e3, 1)]
)
def test_no_guardian_is_chosen_behind_a_link_that_heartbeats_would_fill(
    rate_bps: float, count: int
) -> None:
    world = world_of([("ground", "sat", 0, 9 * 3_600)], rate_bps)
    world.run_for(20 * SECOND)
    node = world.node("ground")
    me = world.host("ground").id
    chosen = choose_replicas(
        node.router, node.router.cluster, node.scheduler.loads, me, (), world.now + HOUR, world.now
    )
    assert len(list(chosen)) == count
