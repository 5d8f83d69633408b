"""Tests that a stalled service gives the reason in its status and in errors to its callers."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from meshd.daemon.api.schema import PrepareBlobsRequest
from meshd.daemon.api.schema.services import (
    AskServiceRequest,
    StartServiceRequest,
    StopServiceRequest,
)
from meshd.daemon.handlers.blobs import BlobsApi
from meshd.daemon.handlers.disk import DiskApi
from meshd.demo.constellation import EPOCH
from meshd.host.config import Config
from meshd.node.requests.services import find_service
from meshd.orbits.contacts.coverage import coverage_of
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.jobspec import RegionSpec
from protocols.types import MINUTE
from tests.daemon.conftest import DaemonGroup, open_daemons, until

pytestmark = pytest.mark.long

LONDON = RegionSpec(51.5, -0.1, 1_000.0)
"""The region within 1,000 km of London."""


def turn(*command: str, **placement: Any) -> dict[str, Any]:
    shards = [{"command": command}]
    return {"name": "s", "kind": "command", "shards": shards, "placement": placement}


async def test_a_service_whose_turns_fail_is_not_waited_for(group: DaemonGroup) -> None:
    daemon = await group.up("a", Config(name="a", allow_command=True))
    services = daemon.api.services
    await services.start(StartServiceRequest("bad", turn("sh", "-c", "exit 3", "sh"), 1.0))
    await until(lambda: find_service(daemon.context, "bad").failures > 1)
    with pytest.raises(MeshError, match="bad does not answer: its last turn") as refused:
        await services.ask("bad", AskServiceRequest("x", 60.0))
    assert refused.value.code == "command-failed"
    assert not find_service(daemon.context, "bad").requests


async def test_a_request_that_fails_a_turn_does_not_stop_the_service(group: DaemonGroup) -> None:
    """The next turn does not get the same request again."""
    daemon = await group.up("a", Config(name="a", allow_command=True))
    services = daemon.api.services
    picky = turn("sh", "-c", 'test "${1-sh}" != bad && echo "${1-sh}"', "sh")
    await services.start(StartServiceRequest("picky", picky, 600.0))
    await until(lambda: find_service(daemon.context, "picky").row.turn == 1)
    with pytest.raises(MeshError, match="picky failed on this request") as refused:
        await services.ask("picky", AskServiceRequest("bad", 60.0))
    assert refused.value.code == "command-failed"
    await until(lambda: find_service(daemon.context, "picky").failures == 0)
    assert (await services.ask("picky", AskServiceRequest("good", 60.0))).text == "good\n"


async def test_a_service_without_a_node_over_its_region_names_the_next_one(tmp_path: Path) -> None:
    config = Config(constellation="iridium", epoch=EPOCH)
    async with open_daemons(config, tmp_path) as fleet:
        group = DaemonGroup(fleet)
        home = await group.up("home", msgspec.structs.replace(config, name="home"))
        router = home.node.router
        services = home.api.services
        await until(lambda: router.plan is not None)
        assert router.plan is not None
        place = msgspec.to_builtins(LONDON)
        await services.start(StartServiceRequest("count", turn("true", region=place), 1.0))
        assert "no node known here is over its region" in services.get("count").message
        first = group.shared.clock.now() + MINUTE
        interval = next(s for s in coverage_of(router.plan, LONDON).stays() if s.begin > first)
        name = router.plan.names[interval.site]
        group.join(await group.up("sat", Config(name="sat", satellite=name)), home)
        await until(lambda: router.cluster.directory.node_at(interval.site) is not None)
        assert "no node is over its region; sat comes" in services.get("count").message
        expected = r"may still be processed\): no node is over its region; sat comes"
        with pytest.raises(MeshError, match=expected):
            await services.ask("count", AskServiceRequest("x", 0.1))


async def test_a_full_store_names_the_stopped_service_that_fills_it(group: DaemonGroup) -> None:
    daemon = await group.up("a", Config(name="a", allow_command=True, blobs_max_mb=8))
    services = daemon.api.services
    await services.start(StartServiceRequest("big", turn("head", "-c4000000", "/dev/zero"), 600.0))
    await until(lambda: find_service(daemon.context, "big").row.turn == 1)
    await services.stop("big", StopServiceRequest())
    parts = (await DiskApi(daemon.context).usage()).parts
    (part,) = (each for each in parts if each.advice.startswith("meshd service rm big@"))
    identity = part.advice.split()[-1]
    prepare = daemon.api.bind(BlobsApi.prepare)
    upload = PrepareBlobsRequest({cid_of(b"other"): 5_000_000})
    with pytest.raises(MeshError, match=f"`meshd service rm` frees: {identity}"):
        await prepare(request=upload)
    await services.remove(identity)
    await until(lambda: daemon.blobs.ledger.bytes_pinned < 1_000_000)
    await prepare(request=upload)
