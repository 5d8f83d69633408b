"""What a daemon predicts for users and for its dashboard, with a contact plan and in a lattice."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import numpy as np
import pytest

from meshd.daemon.api.schema import ContactsRequest, RouteEnds
from meshd.daemon.api.schema.outages import OutageRequest
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from meshd.orbits.sky import format_time
from meshd.queries.query import RouteQuery
from meshd.queries.scene.schema import FrameRequest, PairRequest, SceneRequest
from protocols.types import MINUTE, SECOND
from tests.daemon.conftest import open_daemons, until
from tests.orbits.both_geometries import START, both_geometries

pytestmark = [pytest.mark.long, both_geometries]

DURING = START + 10 * MINUTE
"""The start of a frame of the dashboard, all of which lies within the tests' outage."""


def config_of(isl: str, **settings: object) -> Config:
    constellation = "D:900:55:168/12/1"
    epoch = format_time(START)
    return Config(constellation=constellation, isl=isl, epoch=epoch, slots=0, **settings)  # type: ignore[arg-type]


@asynccontextmanager
async def satellite(isl: str, folder: Path) -> AsyncIterator[tuple[Daemon, str, list[str]]]:
    """Run the daemon of one satellite, and yield it with its site and its two peers in the ring."""
    name = "s-1-2"
    config = config_of(isl, satellite=name)
    async with open_daemons(config, folder) as fleet:
        daemon = await fleet.start(name, config)
        await until(lambda: daemon.node.cluster.geometry.has_orbits, 60)
        yield daemon, name, ["s-1-1", "s-1-3"]


async def test_routes_and_the_dashboard_avoid_a_planned_outage(isl: str, tmp_path: Path) -> None:
    async with satellite(isl, tmp_path) as (daemon, name, (a, b)):
        api = daemon.api
        at_s = DURING / SECOND

        async def uses_it() -> dict[str, bool]:
            query = RouteQuery(at=format_time(DURING), by="hops")
            links = ContactsRequest(start=format_time(DURING), span="1m")
            spans = (await api.scene.route(PairRequest(at_s, a, b))).spans
            brief = await api.scene.route(PairRequest(spans[0].begin_s, a, b, brief=True))
            assert brief.spans[0].path == spans[0].path
            assert len(brief.spans) == 1
            frame = await api.scene.frame(FrameRequest(at_s, name))
            rows = np.frombuffer(frame.contacts, "<i4").reshape(-1, 4)
            open_rows = rows[(rows[:, 2] <= 0) & (rows[:, 3] > 0)]
            return {
                "route": name in (await api.routes.route(RouteEnds(a, b), query))["path"],
                "links": bool((await api.routes.contacts(links)).links),
                "spans": any(name in span.path for span in spans),
                "frame": frame.names.index(name) in open_rows[:, :2],
                "pair": "paired" in (await api.scene.pair(PairRequest(at_s, a, name))).link,
            }

        assert set((await uses_it()).values()) == {True}
        await api.outages.add(OutageRequest(name, format_time(DURING - MINUTE), "7m"))
        assert [view for view, is_used in (await uses_it()).items() if is_used] == []


async def test_the_dashboard_tells_a_node_from_the_site_of_its_name(
    isl: str, tmp_path: Path
) -> None:
    config = config_of(isl, name="s-1-2")
    async with open_daemons(config, tmp_path) as fleet:
        daemon = await fleet.start("a", config)
        await until(lambda: daemon.node.cluster.geometry.has_orbits, 60)
        assert daemon.api.scene.scene(SceneRequest()).me == f"s-1-2 {daemon.context.me[-6:]}"
