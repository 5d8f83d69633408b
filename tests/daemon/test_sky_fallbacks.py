"""Tests of the publications that make no version, and of versions that cannot be planned."""

from pathlib import Path

import pytest
import trio

from meshd.cli.sky_signing import publish_as
from meshd.client.connection import Client
from meshd.daemon import planner, sky_publisher
from meshd.daemon.daemon import Daemon
from meshd.daemon.planner import ContactPlanner, PlanSource
from meshd.host.config import Config
from meshd.network.sky import manifests
from meshd.orbits.contacts import policy_for
from meshd.orbits.sky import format_time
from meshd.orbits.sky.changes import NewElements, NewStation, Retirement
from meshd.orbits.sky.element_schedule import TICK_NS
from protocols.errors import InputError, MeshError
from protocols.types import HOUR, SECOND
from tests.daemon import published_skies
from tests.daemon.conftest import DaemonGroup, open_daemons, until
from tests.daemon.element_files import SETS, newer, omm
from tests.daemon.operator_meshes import member, operator
from tests.daemon.published_skies import SOON, four, names_at, publish
from tests.orbits.contacts.skies import NOON
from tests.orbits.sky.sample_versions import LIMA, OSLO, T0, orbit, sky_of, version

group = published_skies.group

LINKS = """
def links(sky, at):
    assert len(sky.names) < 5, "five are too many"
    return []
"""
"""A link function that fails for more than four satellites."""


def epoch_at(daemon: Daemon, at: int) -> int:
    return daemon.plan_source.at(at).sky.elements[0].epoch


@pytest.mark.long
@pytest.mark.parametrize("site", ["", SETS[0].name], ids=["version", "record"])
async def test_author_corrects_only_its_own_set_with_an_older_one(group: DaemonGroup, site) -> None:
    a = await group.up("a", Config(name="a", catalog=four(group), satellite=site))
    b = await group.up("b", Config(name="b", catalog=four(group)))
    group.join(a, b)
    wrong = await publish(a, *newer(1, 9 * SECOND))
    assert isinstance(wrong.version, int) == (not site)
    for each in a, b:
        await until(lambda each=each: epoch_at(each, SOON) == SETS[0].epoch + 9 * SECOND)
    assert [each.code for each in (await publish(b, *newer(1))).refused] == ["superseded"]
    right = await publish(a, *newer(1))
    assert right.taken == 1 and f"older elements replace newer for {SETS[0].name}" in right.warnings
    await until(lambda: epoch_at(b, SOON) == SETS[0].epoch + SECOND)


@pytest.mark.long
async def test_operator_publishes_plain_elements_for_a_time_that_is_past(
    group: DaemonGroup,
) -> None:
    acme = operator(group, "acme")
    a = await member(group, "a", acme, catalog=four(group))

    async def signed(at: int, **options):
        request = {"documents": {"new.json": omm(newer(2))}, "at": format_time(at), **options}
        return await trio.to_thread.run_sync(publish_as, acme.folder, Client(a.home), request)

    for at, options in (NOON, {"add": True}), (NOON + SECOND, {}):
        with pytest.raises(MeshError, match=r"too soon|multiple of ten"):
            await signed(at, **options)
    answer = await signed(NOON - HOUR)
    assert (answer["at"], answer["taken"]) == (format_time(NOON - HOUR), 2)
    await until(lambda: a.node.router.plan.sky_digest == answer["sky"])
    assert epoch_at(a, NOON) == SETS[0].epoch + SECOND


@pytest.mark.long
async def test_operator_publishes_plain_elements_through_a_daemon_that_is_behind(group) -> None:
    acme = operator(group, "acme")
    a, b = [await member(group, name, acme, catalog=four(group)) for name in "ab"]
    for daemon, after in (a, SECOND), (b, 2 * SECOND):
        request = {"documents": {"new.json": omm(newer(5, after))}}
        answer = await trio.to_thread.run_sync(
            publish_as, acme.folder, Client(daemon.home), request
        )
        assert (answer["taken"], "version" in answer) == (4, daemon is a)
    group.join(a, b)
    await until(lambda: epoch_at(a, SOON) == SETS[0].epoch + 2 * SECOND)
    assert len(a.api.elements.status().versions) == 1


@pytest.mark.long
async def test_author_beyond_the_limit_publishes_only_single_sets(group, monkeypatch) -> None:
    monkeypatch.setattr(manifests, "AUTHORS_MAX", 1)
    a, b = [await group.up(name, Config(name=name, catalog=four(group))) for name in "ab"]
    group.join(a, b)
    await publish(a, stations=("Troll=-72,2.5",))
    await until(lambda: "Troll" in names_at(b, SOON))
    with pytest.raises(MeshError) as refused:
        await publish(b, close=("Troll",))
    assert refused.value.code == "sky-versions-full"
    answer = await publish(b, *newer(2))
    assert "single element sets" in answer.warnings[-1]
    await until(lambda: a.plan_source.at(SOON).sky.digest == answer.sky)
    assert epoch_at(a, SOON) == SETS[0].epoch + SECOND


@pytest.mark.long
async def test_lattice_refuses_a_version(group: DaemonGroup) -> None:
    a = await group.up("a", Config(name="a", constellation="D:20000:55:3/1/0", isl="lattice"))
    with pytest.raises(InputError, match="a lattice's sky cannot change"):
        await publish(a, stations=("Troll=-72,2.5",))


@pytest.mark.long
async def test_daemon_outlives_a_version_that_it_cannot_plan(
    tmp_path: Path, group: DaemonGroup, monkeypatch
) -> None:
    (tmp_path / "rule.py").write_text(LINKS)
    config = Config(name="a", catalog=four(group), isl=f"{tmp_path}/rule.py:links")
    a = await group.up("a", config)
    good = await publish(a, *newer(4))
    later = {"at": format_time(SOON + TICK_NS), "add": True}
    with pytest.raises(InputError, match=r"no plan can be built.*five are too many"):
        await publish(a, SETS[4], **later)
    with monkeypatch.context() as careless:
        careless.setattr(sky_publisher, "check_plan", lambda *_: None)
        careless.setattr(sky_publisher, "laser_changes", lambda *_: (0,) * 6)
        await publish(a, SETS[4], **later)
    await group.kill("a")
    async with open_daemons(Config(epoch=later["at"]), group.folder) as fleet:
        a = await fleet.start("a", config)
        await until(lambda: a.node.router.plan is not None)
        assert a.node.router.plan.sky_digest == good.sky
        assert [each.state for each in a.api.elements.status().versions] == [
            "in-effect",
            "unusable",
        ]
        status = await trio.to_thread.run_sync(Client(a.home).get, "/v1/status")
        assert "five are too many" in "".join(status["warnings"])
        repaired = await publish(a, *newer(5)[1:], complete=True)
        assert [each.sky for each in a.api.elements.status().waiting] == [repaired.sky]
        assert a.plan_source.updates.warnings(SOON + 2 * TICK_NS) == []


@pytest.mark.long
async def test_running_planner_keeps_the_last_sky_until_a_version_repairs_it(monkeypatch) -> None:
    def build_plan(sky, *rest, original=planner.build_plan):
        if "Lima" in sky.names:
            raise OverflowError
        return original(sky, *rest)

    monkeypatch.setattr(planner, "build_plan", build_plan)
    sky = sky_of([1, 2])
    source = PlanSource(sky, policy_for(sky))
    plans = ContactPlanner()
    plan = await plans.at(source, T0)
    bad = version(2, NewStation(LIMA), NewElements(orbit(3)))
    source.updates.take_versions(
        (version(3, Retirement("Lima")), bad, version(1, NewStation(OSLO)))
    )
    plan = await plans.changed(plan, source, T0 + 2 * HOUR)
    assert plan.names == ("sat-1", "sat-2", "Oslo")
    assert "OverflowError" in source.updates.warnings(T0)[0]
    plan = await plans.changed(plan, source, T0 + 3 * HOUR)
    assert plan.names == ("sat-1", "sat-2", "sat-3", "Oslo")


def test_version_with_too_many_sites_is_set_aside_before_it_is_planned(monkeypatch) -> None:
    monkeypatch.setattr(planner, "STATES_MAX", planner.WINDOW_NS // planner.STEP_NS)
    sky = sky_of([1])
    source = PlanSource(sky, policy_for(sky))
    source.updates.take_versions(tuple(version(n, NewElements(orbit(n))) for n in (2, 3)))
    assert source.at(T0 + 3 * HOUR).sky.names == ("sat-1", "sat-2")
