"""What status, doctor, metrics and the dashboard's scene say about the health of a daemon's sky."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from meshd.cli.doctor import _daemon
from meshd.cli.status import _behind
from meshd.client.connection import Client
from meshd.core import Publish
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from meshd.orbits.contacts import build_plan
from meshd.orbits.sky import format_time
from meshd.orbits.sky.timescale import DAY
from meshd.queries.scene.prediction import frame_of
from meshd.queries.scene.schema import SceneRequest
from protocols.cid import cid_of
from protocols.sky import SKY_TTL_NS, ListedVersion, SkyManifest
from protocols.types import HOUR, MINUTE, SECOND
from tests.daemon.conftest import DaemonGroup, open_daemons, until
from tests.daemon.element_files import omm
from tests.orbits.contacts.polar_trains import FAIR, T0, sky_with, train


@pytest.fixture
async def group(tmp_path: Path) -> AsyncIterator[DaemonGroup]:
    async with open_daemons(Config(epoch=format_time(T0)), tmp_path / "homes") as fleet:
        yield DaemonGroup(fleet)


async def station(group: DaemonGroup, age_ns: int = 0, **settings: object) -> Daemon:
    """Start the only station of a train of four satellites, whose elements have this age."""
    sets = (replace(e, epoch=T0 - age_ns) for e in sky_with(train("s", 4, 0.5, 15.1)).elements)
    file = group.folder.parent / "train.json"
    file.write_text(omm(tuple(sets)))
    sky = {"catalog": (str(file),), "stations": ("Pole=88,15",), "city": "Pole", "isl": "none"}
    daemon = await group.up("a", Config(name="a", **{"ground": "all", **sky, **settings}))
    await until(lambda: daemon.node.router.plan is not None)
    await until(lambda: len(daemon.node.cluster.directory.members) == 1)
    return daemon


async def findings(daemon: Daemon) -> dict[str, str]:
    """Return the findings of `meshd doctor` about the sky, none of which may be a failure."""
    found = await trio.to_thread.run_sync(lambda: list(_daemon(Client(daemon.home))))
    subjects = ("orbit-", "satellite-", "sky-", "lasers-")
    of_sky = [each for each in found if each.what.startswith(subjects)]
    assert all(each.state == "warning" for each in of_sky)
    return {each.what: f"{each.found}; {each.advice}" for each in of_sky}


@pytest.mark.parametrize(("left_ns", "state"), [(HOUR, "expiring"), (-HOUR, "expired")])
async def test_doctor_and_metrics_name_elements_that_run_out(
    group: DaemonGroup, left_ns: int, state: str
) -> None:
    daemon = await station(group, 14 * DAY - left_ns)
    ((code, text),) = (await findings(daemon)).items()
    assert code == f"orbit-{state}"
    assert all(part in text for part in ("s0", "s3", format_time(T0 + left_ns), "meshd elements"))
    samples = dict(line.rsplit(" ", 1) for line in daemon.api.metrics.text().splitlines())
    assert samples[f'meshd_orbits_running_out{{state="{state}"}}'] == "4.0"
    assert float(samples['meshd_orbit_expiry_seconds{satellite="s3"}']) == (T0 + left_ns) / SECOND


@pytest.mark.long
async def test_doctor_names_lasers_that_stay_down(group: DaemonGroup, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text("def links(sky, at):\n    return [(0, 1)]\n")
    daemon = await station(group, isl=f"{tmp_path}/mine.py:links", link=("isl_range_max_km=0.001",))
    assert "s0 to s1" in (await findings(daemon))["lasers-unusable"]


async def test_doctor_suggests_fair_for_a_starving_satellite(group: DaemonGroup) -> None:
    ((code, text),) = (await findings(await station(group, ground="longest"))).items()
    assert code == "satellite-starved" and "s1" in text and "--ground fair" in text


@pytest.mark.long
@pytest.mark.parametrize(
    ("ahead_ns", "warning"), [(2 * HOUR, None), (10 * MINUTE, "takes effect"), (0, "took effect")]
)
async def test_a_node_that_lacks_a_version_is_shown_at_once_and_warned_of_when_it_is_due(
    group: DaemonGroup, ahead_ns: int, warning: str | None
) -> None:
    """No node has the version's blob, so the daemon stays behind."""
    daemon = await station(group)
    api = daemon.api
    assert api.nodes.status().nodes_behind == [] and not api.nodes.nodes()[0].behind
    version = ListedVersion(7, T0 + ahead_ns, T0, cid_of(b"lost"), 4)
    daemon.driver.post(Publish(SkyManifest((version,)), SKY_TTL_NS))
    await until(lambda: bool(daemon.node.sky.awaited()))
    status = await trio.to_thread.run_sync(Client(daemon.home).get, "/v1/status")
    assert _behind(status) == [("behind", "a (lacks version 7); this node is fetching version 7")]
    assert api.nodes.nodes()[0].behind and api.scene.scene(SceneRequest()).states[0].nodes[0].behind
    state = "pending" if ahead_ns else "in-effect"
    assert f'meshd_nodes_behind{{version="{state}"}} 1.0' in api.metrics.text()
    found = await findings(daemon)
    assert f"is 7, which {warning}" in found["sky-behind"] if warning else found == {}


def test_a_frame_takes_its_positions_from_the_sky_of_its_plan() -> None:
    satellites = train("s", 3, 20.0, 15.1)
    before = sky_with(satellites)
    plan = build_plan(before, FAIR, T0, T0 + HOUR)
    assert frame_of(plan, sky_with(satellites[1:]), T0) == frame_of(plan, before, T0)
