"""Tests of planned outages among real daemons that have standing links."""

from collections.abc import Iterator
from functools import partial

import numpy as np
import pytest
import trio

from meshd.apps.serving.models.package import package_onnx
from meshd.apps.serving.schema import ServeRequest
from meshd.cli.outage import change_outages
from meshd.client import AsyncMesh
from meshd.client.connection import Client
from meshd.client.upload import upload
from meshd.daemon.api.schema.outages import OutageRequest
from meshd.daemon.daemon import Daemon
from meshd.examples import DIGITS
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_star import star

pytestmark = pytest.mark.long


async def change(daemon: Daemon, path: str, **request: str) -> None:
    """Change an outage as `meshd outage` does, which has the personal operator sign it."""
    client = Client(daemon.home)
    await trio.to_thread.run_sync(
        partial(change_outages, client, f"/v1/outages{path}", None, **request)
    )


@pytest.mark.extended
async def test_a_served_model_hands_over_before_an_outage_without_losing_a_frame(
    group: DaemonGroup,
) -> None:
    station, a, _ = await star(group)
    package = package_onnx(DIGITS / "digits.onnx")
    await trio.to_thread.run_sync(upload, Client(station.home), package.blobs)
    await station.api.models.serve(ServeRequest("digits", **package.fields, on=["a", "b"]))
    image = np.load(DIGITS / "images.npy")[0]
    served_by: list[str] = []

    async def announce() -> None:
        await until(lambda: bool(served_by), 60)
        await a.api.outages.add(OutageRequest("a", "+60s", "10m"))

    def frames() -> Iterator[np.ndarray]:
        while "b" not in served_by:
            yield image

    async with trio.open_nursery() as nursery:
        nursery.start_soon(announce)
        async for answer in AsyncMesh(station.home).infer("digits", frames(), window=1):
            assert answer.error is None
            served_by.append(answer.node)
    last = station.api.models.served_model("digits").hand_overs[-1]
    assert (served_by[0], last.before, last.after, last.why) == ("a", "a", "b", "left")


async def test_links_close_during_an_outage_and_reopen_when_it_is_cancelled(
    group: DaemonGroup,
) -> None:
    station, a, _ = await star(group)

    def is_linked() -> bool:
        return station.node.neighbours.ready_link(a.context.me) is not None

    await change(station, "", node="a", at="+2s", duration="10m")
    await until(lambda: bool(a.api.outages.list_outages().outages) and not is_linked())
    assert station.node.membership.verdict(a.context.me) is None
    await change(station, "/cancel", which="a")
    await until(lambda: is_linked() and not a.api.outages.list_outages().outages)
