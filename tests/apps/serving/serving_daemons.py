"""Starts real daemons that serve a model, and calls them from a test."""

import http.client
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import numpy as np
import trio

from meshd.apps.serving.models.package import ModelPackage
from meshd.apps.serving.schema import ServeRequest
from meshd.client.connection import Client
from meshd.client.upload import upload
from meshd.daemon.daemon import Daemon
from meshd.examples import DIGITS
from meshd.host.config import Config
from tests import patience
from tests.daemon.conftest import DaemonGroup, open_daemons, until

IMAGES = np.load(DIGITS / "images.npy")[:300]
"""Digit images that are sent as frames to the example model."""


@asynccontextmanager
async def star(folder: Path, *names: str) -> AsyncIterator[tuple[DaemonGroup, Daemon]]:
    """Start a station without slots, linked to each named node. Light emulation allows
    link faults.
    """
    async with open_daemons(Config(), folder) as fleet:
        group = DaemonGroup(fleet)
        station = await group.up("station", Config(name="station", slots=0, emulate_light=True))
        for name in names:
            group.join(station, await group.up(name, Config(name=name, emulate_light=True)))
        size = 1 + len(names)
        await until(
            lambda: all(
                len(d.node.cluster.directory.members) == size for d in fleet.daemons.values()
            )
        )
        with patience.fail_after(90):
            yield group, station


async def serve(daemon: Daemon, package: ModelPackage, name: str, **options: Any) -> None:
    await trio.to_thread.run_sync(upload, Client(daemon.home), package.blobs)
    await daemon.api.models.serve(ServeRequest(name, **package.fields, **options))
    await until_loaded(daemon, name)


async def until_loaded(daemon: Daemon, name: str) -> None:
    def states() -> set[str]:
        return {row.state for row in daemon.api.models.served_model(name).replicas}

    await until(lambda: states() == {"ready"}, 60)


def silence(group: DaemonGroup, name: str) -> None:
    """Kill a node and black-hole its links, so that its peers see no connection close."""
    group.shared.laboratory.cut_off(group.fleet.daemons[name].context.me)
    group.fleet.kill(name)


async def in_thread(work: Callable[[], Any]) -> Any:
    return await trio.to_thread.run_sync(work, abandon_on_cancel=True)


def status_of(base_url: str, path: str, **headers: str) -> tuple[int, str]:
    connection = http.client.HTTPConnection(base_url.split("/")[2], timeout=patience.HUNG_S)
    connection.request("GET", path, headers=headers)
    with connection.getresponse() as response:
        return response.status, json.load(response).get("error", {}).get("code", "")
