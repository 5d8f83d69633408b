"""Tests of publishing versions of the sky on real daemons, and of planning with them."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio

from meshd.cli.sky_signing import SIGNED, publish_as
from meshd.client.connection import Client
from meshd.daemon.daemon import Daemon
from meshd.daemon.planner import ContactPlanner, PlanSource
from meshd.host.config import Config
from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.sky import format_time
from meshd.orbits.sky.changes import NewElements, NewStation
from meshd.orbits.sky.element_schedule import ElementUpdate, Provenance
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import HOUR, SECOND
from tests.daemon import published_skies
from tests.daemon.conftest import DaemonGroup, open_daemons, until
from tests.daemon.element_files import SETS, newer, omm
from tests.daemon.operator_meshes import member, operator
from tests.daemon.published_skies import SOON, four, names_at, publish
from tests.orbits.contacts.skies import NOON
from tests.orbits.sky.sample_versions import OSLO, T0, orbit, sky_of, version

group = published_skies.group


@pytest.mark.long
async def test_dry_run_shows_what_a_launch_does_on_every_node(group: DaemonGroup) -> None:
    a, b = [await group.up(name, Config(name=name, catalog=four(group))) for name in "ab"]
    group.join(a, b)
    await until(lambda: len(a.node.cluster.directory.members) == 2)
    sets = (replace(newer(2)[1], name="Eagle"), *SETS[2:5])
    options = {"complete": True, "stations": ("Troll=-72,2.5",)}
    shown = await publish(a, *sets, publish=False, dry_run=True, **options)
    effects = shown.effects
    assert (effects.added, effects.retired) == ([SETS[4].name, "Troll"], [SETS[0].name])
    assert (effects.changed, effects.renamed) == ([SETS[1].name], {SETS[1].name: "Eagle"})
    assert (shown.at, shown.taken, a.api.elements.status().versions) == (format_time(SOON), 4, [])
    assert await publish(a, *sets, **options) == shown
    assert [each.sky for each in a.api.elements.status().waiting] == [shown.sky]
    await until(lambda: names_at(b, SOON) == {"Troll", *(each.name for each in SETS[1:5])})
    (listed,) = b.api.elements.status().versions
    assert (listed.number, listed.author, listed.state) == (1, "a", "pending")
    await until(lambda: not a.api.elements.status().behind)
    assert (await publish(a, withdraw=1)).version == 1
    await until(lambda: not b.api.elements.status().waiting)


@pytest.mark.long
async def test_added_site_restarts_with_its_first_files_and_plans_with_the_version(
    tmp_path: Path, group: DaemonGroup
) -> None:
    (tmp_path / "five.json").write_text(omm(tuple(SETS[:5])))
    first = Config(catalog=four(group), satellite=SETS[4].name)
    with pytest.raises(NotFound, match="must be in --catalog or --stations at the first start"):
        Daemon(group.fleet.home("a"), first, group.shared)
    a = await group.up("a", Config(catalog=(str(tmp_path / "five.json"),), satellite=SETS[4].name))
    answer = await publish(a, *newer(5), complete=True)
    await group.kill("a")
    async with open_daemons(Config(epoch=format_time(SOON)), group.folder) as later:
        again = await later.start("a", first)
        await until(lambda: again.node.router.plan is not None)
        assert again.node.router.plan.sky_digest == answer.sky
        assert again.api.events.counts["plan"] == 1


@pytest.mark.long
async def test_useless_requests_publish_nothing(group: DaemonGroup) -> None:
    a = await group.up("a", Config(name="a", catalog=four(group)))
    unknown = await publish(a, SETS[5])
    assert (unknown.taken, unknown.refused[0].code) == (0, "unknown-satellite")
    unseen = "station,satellite,start,end\nOslo,nobody,2025-09-23T13:00:00Z,2025-09-23T13:05:00Z\n"
    for options, message in [
        ({"publish": False, "close": ("Oslo",)}, "add --publish"),
        ({"complete": True}, "need files of orbits"),
        ({"withdraw": 1, "close": ("Oslo",)}, "--withdraw takes no"),
        ({"close": ("Oslo",), "at": format_time(NOON)}, "too soon"),
        ({"bookings": {"week.csv": unseen}}, "nothing is published.*week.csv line 2"),
    ]:
        with pytest.raises(InputError, match=message):
            await publish(a, **options)
    assert a.api.elements.status().versions == []


@pytest.mark.long
async def test_operator_is_told_of_success_although_its_copy_is_not_saved(
    group: DaemonGroup,
) -> None:
    acme = operator(group, "acme")
    a = await member(group, "a", acme, catalog=four(group))
    (acme.folder / SIGNED).mkdir()
    request = {"stations": ["Troll=-72,2.5"]}
    answer = await trio.to_thread.run_sync(publish_as, acme.folder, Client(a.home), request)
    assert answer["version"] == 1 and "the next needs --force" in answer["warnings"][-1]


@pytest.mark.long
async def test_operator_signs_only_on_top_of_its_last_manifest(group: DaemonGroup) -> None:
    acme = operator(group, "acme", SETS[0].name, "Troll")
    a, b = [await member(group, name, acme, catalog=four(group)) for name in "ab"]

    async def signed(daemon: Daemon, **request):
        return await trio.to_thread.run_sync(publish_as, acme.folder, Client(daemon.home), request)

    with pytest.raises(MeshError, match="this node may not publish versions"):
        await publish(a, *newer(1))
    answer = await signed(a, documents={"new.json": omm(newer(2))})
    assert (answer["taken"], answer["refused"][0]["code"]) == (1, "not-entitled")
    assert (acme.folder / SIGNED).exists()
    with pytest.raises(MeshError, match="could undo versions"):
        await signed(b, stations=["Troll=-72,2.5"])
    group.join(a, b)
    await until(lambda: [each.state for each in b.api.elements.status().versions] == ["pending"])
    second = await signed(b, stations=["Troll=-72,2.5"])
    await until(lambda: [each.sky for each in a.api.elements.status().waiting] == [second["sky"]])
    assert [each.author for each in a.api.elements.status().versions] == ["acme", "acme"]
    await signed(a, withdraw=2)
    await until(lambda: "Troll" not in names_at(b, SOON))


@pytest.mark.parametrize(("issued", "hour"), [(4 * SECOND, -2), (6 * SECOND, -1)])
def test_single_set_beats_a_version_only_if_it_was_issued_later(issued: int, hour: int) -> None:
    sky = sky_of([1, 2], hour=-3)
    source = PlanSource(sky, policy_for(sky))
    sets = (orbit(1, -1), orbit(2, -1))
    source.updates.take((ElementUpdate(T0 + HOUR, sets, (Provenance("", T0 + issued),) * 2),))
    source.updates.take_versions((version(2, NewElements(orbit(1, -2)), issued=5 * SECOND),))
    assert source.at(T0 + HOUR).sky.elements == sets
    assert source.at(T0 + 2 * HOUR).sky.elements == (orbit(1, hour), sets[1])
    assert source.next_change(T0 + HOUR) == T0 + 2 * HOUR


@pytest.mark.long
async def test_plan_is_rebuilt_if_a_station_moves_under_its_name() -> None:
    sky = sky_of([1, 2], stations=[OSLO])
    source = PlanSource(sky, policy_for(sky))
    planner = ContactPlanner()
    plan = await planner.at(source, T0)
    moved = replace(OSLO, latitude_deg=10.0)
    source.updates.take_versions((version(1, NewStation(moved)),))
    expected = build_plan(sky.with_stations([moved]), source.policy, plan.start, plan.end)
    assert (await planner.changed(plan, source, T0 + HOUR)).digest == expected.digest
