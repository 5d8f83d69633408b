"""Tests of `drain` and `undrain`: the whole mesh sees a drain, and work moves off the node."""

from collections.abc import Iterator

import msgspec
import numpy as np
import pytest
import trio

from meshd.apps.serving.models.package import package_onnx
from meshd.apps.serving.schema import ServeRequest
from meshd.client import AsyncMesh
from meshd.client.connection import Client
from meshd.client.upload import upload
from meshd.daemon.api.schema import DrainAnswer, RouteEnds
from meshd.daemon.daemon import Daemon
from meshd.examples import DIGITS
from meshd.node.requests.job_admission import check_candidates
from meshd.queries.query import RouteQuery
from meshd.queries.scene.schema import SceneRequest
from protocols.errors import MeshError
from protocols.jobspec import JobSpec
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_star import star

pytestmark = pytest.mark.long


def drained_at(daemon: Daemon) -> list[str]:
    """Return the drained nodes, after checking that status, nodes and dashboard agree on them."""
    names = daemon.api.nodes.status().drained_nodes
    assert [row.name for row in daemon.api.nodes.nodes() if row.drained] == names
    (state,) = daemon.api.scene.scene(SceneRequest()).states
    assert [row.key for row in state.nodes if row.drained] == names
    return names


async def test_every_node_sees_a_drain_begin_and_end(group: DaemonGroup) -> None:
    station, a, b = await star(group)
    await a.api.shutdown.drain()
    await until(lambda: drained_at(a) == drained_at(station) == drained_at(b) == ["a"])
    assert [each.api.nodes.status().drained for each in (a, b)] == [True, False]
    assert (await a.api.shutdown.undrain()).was_drained
    assert not (await a.api.shutdown.undrain()).was_drained
    await until(lambda: not drained_at(b) and b.api.nodes.nodes()[0].slots == 1)
    with pytest.raises(MeshError, match="shares its process"):
        a.api.shutdown.restart()
    a.stop()
    await until(lambda: b.api.nodes.nodes()[0].state == "left")
    assert drained_at(b) == []


async def test_a_job_for_a_drained_node_is_refused_with_that_reason(group: DaemonGroup) -> None:
    station, a, _ = await star(group)
    await a.api.shutdown.drain()
    await until(lambda: {row.name for row in station.api.nodes.nodes() if row.slots} == {"b"})
    await until(lambda: drained_at(station) == ["a"])
    keys = {"name": "job", "kind": "wasm", "shards": [{}], "network": "host"}
    spec = msgspec.convert(keys | {"placement": {"nodes": [a.context.me]}}, JobSpec)
    with pytest.raises(MeshError, match="a: it is drained; meshd undrain"):
        check_candidates(station.context, spec)


@pytest.mark.extended
async def test_a_served_model_moves_off_a_drained_node_without_losing_a_frame(
    group: DaemonGroup,
) -> None:
    station, a, b = await star(group)
    package = package_onnx(DIGITS / "digits.onnx")
    await trio.to_thread.run_sync(upload, Client(station.home), package.blobs)
    await station.api.models.serve(ServeRequest("digits", **package.fields, on=["a", "b"]))
    image = np.load(DIGITS / "images.npy")[0]
    served_by: list[str] = []

    async def drain_a() -> None:
        await until(lambda: bool(served_by), 60)
        await a.api.shutdown.drain()
        await until(lambda: not a.api.models.serving.host.controllers(), 60)

    def frames() -> Iterator[np.ndarray]:
        while "b" not in served_by:
            yield image

    async with trio.open_nursery() as nursery:
        nursery.start_soon(drain_a)
        async for answer in AsyncMesh(station.home).infer("digits", frames(), window=1):
            assert answer.error is None
            served_by.append(answer.node)
    assert served_by[0] == "a"
    last = station.api.models.served_model("digits").hand_overs[-1]
    assert (last.before, last.after, last.why) == ("a", "b", "left")
    # The last node that can serve the model keeps it, and the drain says so.
    assert await b.api.shutdown.drain() == DrainAnswer(shards=0, packets=0, replicas=1)


async def test_a_route_query_names_the_drained_relay(group: DaemonGroup) -> None:
    station, a, _ = await star(group)
    await station.api.shutdown.drain()
    await until(lambda: bool(drained_at(a)))
    with pytest.raises(MeshError, match=f"`meshd undrain` on {drained_at(a)[0]}"):
        await a.api.routes.route(RouteEnds("a", "b"), RouteQuery())
