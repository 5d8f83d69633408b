"""Nodes are taken out of a resident program, and other origins take programs over."""

from dataclasses import replace as with_fields

import pytest
from msgspec.structs import replace

from meshd.core import RequestMade
from meshd.core.folder_owner import FolderOwner
from meshd.core.residents import RemoveResident, StopResident
from meshd.core.trust.policy import TrustPolicy
from meshd.host.adapters.home_folder import resident_folder
from meshd.host.adapters.owner_files import folder_owners, record_owner
from meshd.scheduler.residents import member
from meshd.scheduler.residents.copy_rows import COPY_ROW, CopyRow, reattach_folders
from meshd.scheduler.residents.takeovers import Namesakes
from protocols.errors import MeshError
from protocols.resident import ResidentOrder
from protocols.types import SECOND, NodeId
from tests.scheduler.residents.resident_fleet import Fleet, running


def take_over(fleet: Fleet, at: str, on: str = "b", **options) -> None:
    fleet.start(at=at, on=on, text=f"from {at}", takes_over=True, **options)
    fleet.wait(12)


def take_out(fleet: Fleet, node: str) -> tuple[str, ...]:
    return fleet.ask(StopResident("fire", nodes=(fleet.world.host(node).id,)))


def origins_on(fleet: Fleet, node: str) -> list[str]:
    names = {host.id: name for name, host in fleet.world.hosts.items()}
    return [names[copy.row.origin] for copy in fleet.world.node(node).residents.member.installed()]


def test_a_held_node_shows_that_it_fails() -> None:
    fleet = Fleet()
    fleet.start("crash")
    fleet.wait(20)
    fleet.update("second", "crash", canary="b")
    assert fleet.shown()["c"].is_held
    assert fleet.shown()["c"].state == "backoff"


def test_a_node_that_is_taken_out_skips_updates_and_returns_with_its_folder() -> None:
    fleet = running()
    folder = fleet.row("b").program
    run = fleet.run_at("c")
    take_out(fleet, "b")
    fleet.reboot("b")
    fleet.wait(60)
    assert (fleet.states(), fleet.run_at("c")) == ("b stopped 1, c running 1", run)
    fleet.update("second")
    fleet.wait(12)
    assert fleet.states() == "b stopped 1, c running 2"
    fleet.update("second", on="b")
    fleet.wait(12)
    assert (fleet.states(), fleet.row("b").program) == ("b running 2, c running 2", folder)


def test_taking_out_the_only_canary_releases_no_unproven_version() -> None:
    fleet = running()
    fleet.update("second", "crash", canary="b")
    assert "no canary is left" in take_out(fleet, "b")[0]
    fleet.wait(30)
    assert fleet.states() == "b stopped 2, c held 1"


def test_a_restored_origin_learns_which_node_was_taken_out_and_stops_no_other() -> None:
    fleet = running()
    backup = fleet.backup("a")
    take_out(fleet, "b")
    fleet.reboot("a", backup)
    fleet.wait(90)
    fleet.update("second")
    fleet.wait(12)
    assert fleet.states() == "b stopped 1, c running 2"


def test_a_takeover_keeps_the_folder_and_the_version_to_roll_back_to() -> None:
    fleet = running()
    before = replace(fleet.row("b"))
    take_over(fleet, "c", behaviour="crash")
    after = fleet.row("b", "c")
    assert (after.program, after.current) == (before.program, before.proven)
    assert fleet.states("c") == "b rolled-back 1"
    assert fleet.states() == "b taken-over 0, c running 1"


def drop_notices(fleet: Fleet, count: int) -> list[int]:
    """Make "a" miss its first notices of a takeover, and return the times at which any arrive."""
    origin = fleet.world.node("a").residents.origin
    on_report = origin.on_report
    arrivals = []

    def on_lossy_report(node, report, now):
        if report.state == "taken-over" and report.stamp:
            arrivals.append(now)
            if len(arrivals) <= count:
                return []
        return on_report(node, report, now)

    origin.on_report = on_lossy_report
    return arrivals


def test_the_notice_of_a_takeover_is_repeated_until_the_old_origin_has_it() -> None:
    fleet = running()
    arrivals = drop_notices(fleet, 2)
    take_over(fleet, "c")
    fleet.wait(400)
    assert (fleet.states(), len(arrivals)) == ("b taken-over 0, c running 1", 3)


def test_the_notice_of_a_takeover_is_given_up_when_the_origin_would_ask(monkeypatch) -> None:
    monkeypatch.setattr(member, "REFRESH_NS", 20 * SECOND)
    fleet = running()
    arrivals = drop_notices(fleet, 100)
    take_over(fleet, "c")
    fleet.wait(400)
    assert len(arrivals) == 2


@pytest.mark.parametrize("is_restored", [False, True])
def test_the_old_origin_has_no_say(is_restored: bool) -> None:
    fleet = running()
    backup = fleet.backup("a")
    take_over(fleet, "c")
    run = fleet.row("b", "c").starts
    if is_restored:
        fleet.reboot("a", backup)
    fleet.update("second", on="b")
    fleet.wait(60)
    for request in (StopResident("fire"), RemoveResident("fire")):
        fleet.ask(request)
        fleet.wait(15)
    assert (fleet.states("c"), fleet.row("b", "c").starts) == ("b running 1", run)
    assert not fleet.world.node("a").residents.origin.is_listed("fire")


def test_a_takeover_waits_for_a_full_disk_and_keeps_the_folder() -> None:
    fleet = running()
    folder = fleet.row("b").program
    host = fleet.world.host("b")
    host.blobs.full = True
    fleet.world.sick_disk(host).add("full")
    take_over(fleet, "c")
    assert "running" not in fleet.states("c")
    host.blobs.full = False
    fleet.world.sick_disk(host).remove("full")
    fleet.wait(120)
    assert (fleet.states("c"), fleet.row("b", "c").program) == ("b running 1", folder)


def test_a_stop_that_is_not_stored_is_not_even_retransmitted() -> None:
    fleet = running()
    host = fleet.world.host("a")
    fleet.world.sick_disk(host).add("hangs")
    fleet.world.inject(host, RequestMade(1, StopResident("fire")))
    fleet.wait(60)
    assert fleet.row("b").goal == "run"
    fleet.world.sick_disk(host).remove("hangs")
    fleet.wait(60)
    assert fleet.row("b").goal == "stop"


def test_a_canary_that_forgets_its_takeover_proves_nothing_with_its_old_version() -> None:
    fleet = running()
    backup = fleet.backup("b")
    fleet.update("second", "crash", canary="b")
    take_over(fleet, "c")
    fleet.world.kill("c")
    fleet.reboot("b", backup)
    fleet.wait(90)
    assert fleet.states() == "b running 1, c held 1"


def test_the_old_origin_can_take_back_one_node_and_leave_the_other() -> None:
    fleet = running()
    take_over(fleet, "c", on="bc")
    with pytest.raises(MeshError, match="taken out or taken over"):
        fleet.update("second")
    take_over(fleet, "a")
    fleet.ask(StopResident("fire"))
    fleet.wait(2)
    assert fleet.states() == "b stopped 2, c taken-over 0"
    assert fleet.states("c") == "b taken-over 0, c running 1"


@pytest.mark.parametrize("arrivals", [(20, 30), (30, 20), (30, 30)])
def test_the_later_takeover_wins_in_any_order_of_arrival(arrivals: tuple[int, int]) -> None:
    rows = {"a": CopyRow(NodeId("a"), "fire", 10, "run", program="folder")}
    for origin, stamp in zip("cb", arrivals, strict=True):
        order = ResidentOrder("fire", stamp + 100 * (stamp == 20), "stop", takeover=stamp)
        namesakes = Namesakes(NodeId(origin), order, rows.values(), lambda row: False)
        if not namesakes.refusal(allows_takeover=True) and (row := namesakes.predecessor()):
            tombstone = row.hand_over(NodeId(origin), stamp)
            rows |= {tombstone.origin: tombstone, origin: row}
    winner = max(zip(arrivals, "cb", strict=True))[1]
    assert [row.origin for row in rows.values() if row.program] == [winner]


@pytest.mark.parametrize("is_listed", [False, True])
def test_without_an_operator_only_a_listed_node_takes_over(is_listed: bool) -> None:
    fleet = Fleet()
    host = fleet.world.host("b")
    listed = tuple(fleet.world.host(name).id for name in ("ac" if is_listed else "a"))
    host.config = with_fields(host.config, trust=TrustPolicy(allow=listed))
    fleet.reboot("b")
    fleet.wait(30)
    fleet.start()
    take_over(fleet, "c")
    if is_listed:
        assert fleet.states("c") == "b running 1"
        return
    assert fleet.states("c") == "b takeover-not-allowed 0"
    for request in (StopResident("fire"), RemoveResident("fire")):
        fleet.ask(request, at="c")
    assert fleet.states() == "b running 1, c running 1"


def test_a_node_that_was_taken_out_before_it_started_stays_taken_over() -> None:
    fleet = Fleet()
    fleet.start(canary="c")
    take_out(fleet, "b")
    take_over(fleet, "c")
    fleet.reboot("a")
    fleet.wait(60)
    assert fleet.shown()["b"].state == "taken-over"


def test_a_late_report_of_a_stop_does_not_hide_a_takeover() -> None:
    fleet = running()
    take_over(fleet, "c")
    rollout = fleet.world.node("a").residents.origin.rollouts["fire"]
    lost = rollout.nodes[fleet.world.host("b").id]
    rollout.on_report(lost, replace(lost.report, state="stopped", booted_at=0, takeover=0))
    assert fleet.shown()["b"].state == "taken-over"


def test_a_node_with_its_maximum_of_programs_hands_one_over(monkeypatch) -> None:
    fleet = running()
    monkeypatch.setattr("meshd.scheduler.residents.member.RESIDENTS_MAX", 1)
    take_over(fleet, "c")
    assert fleet.states("c") == "b running 1"


@pytest.mark.parametrize("has_program", [False, True])
@pytest.mark.parametrize("recorded", ["a", "c"])
def test_a_node_restored_to_before_a_takeover_keeps_the_folder(has_program, recorded) -> None:
    fleet = running()
    backup = fleet.backup("b") if has_program else {}
    rows = {"a": replace(fleet.row("b"))}
    take_over(fleet, "c")
    row = (rows | {"c": fleet.row("b", "c")})[recorded]
    owner = FolderOwner(row.program, row.origin, row.name, row.stamp, row.takeover)
    changes = reattach_folders(backup, [owner])
    if recorded == "c":
        claims = [each.origin for _, each in COPY_ROW.read(changes.items()) if each.has_folder]
        assert claims == [row.origin]
    fleet.reboot("b", backup | changes)
    fleet.wait(90)
    assert (origins_on(fleet, "b"), fleet.row("b", "c").program) == (["c"], row.program)


def test_a_folders_owner_file_follows_a_takeover_but_not_an_update(tmp_path) -> None:
    first = FolderOwner("fire-1", NodeId("a"), "fire", 10)
    taken = FolderOwner("fire-1", NodeId("c"), "fire", 20, 20)
    resident_folder(tmp_path, "fire-1").mkdir(parents=True)
    for owner, expected in ((first, first), (replace(first, stamp=15), first), (taken, taken)):
        record_owner(tmp_path, owner)
        assert list(folder_owners(tmp_path).values()) == [expected]
