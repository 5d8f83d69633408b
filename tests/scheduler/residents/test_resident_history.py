"""An origin's history of versions, across restarts, restores, a full store and release 0.9.0."""

from meshd.core import OwnerKind
from meshd.core.residents import RemoveResident, StopResident
from meshd.network.blobs.pins import PinSet
from meshd.scheduler.residents.history import VERSION_ROW, VERSIONS_MAX, VersionHistory
from meshd.scheduler.residents.rollout import ProgramRow
from protocols.cid import cid_of
from protocols.jobspec import File, JobSpec, ShardSpec
from protocols.resident import ResidentOrder
from tests.scheduler.residents.resident_fleet import running


def versions(fleet):
    return fleet.world.node("a").residents.origin.history.versions.get("fire", [])


def stored(fleet):
    return {
        key: row for key, row in fleet.backup("a").items() if key.startswith(VERSION_ROW.prefix)
    }


def with_history(fleet, history):
    """Return the origin's rows with an older history, as release 0.9.0 leaves them."""
    return {
        key: row for key, row in fleet.backup("a").items() if key not in stored(fleet)
    } | history


def test_the_latest_versions_and_their_files_outlast_a_restart_but_not_a_removal() -> None:
    fleet = running()
    for number in range(2, VERSIONS_MAX + 3):
        fleet.update(f"text {number}", canary="bc")
        if number == 3:
            fleet.wait(60)  # Until the nodes have proven a later version, the first is in use.
    fleet.reboot("a")
    holds = fleet.world.node("a").blobs.holds
    assert [each.number for each in versions(fleet)] == list(range(3, VERSIONS_MAX + 3))
    assert {each.changes for each in versions(fleet)} == {("file fire.py changed",)}
    assert len(stored(fleet)) == VERSIONS_MAX
    assert cid_of(b"text 3") in holds and cid_of(b"text 2") not in holds
    fleet.ask(StopResident("fire"))
    fleet.ask(RemoveResident("fire"))
    assert not stored(fleet) and not holds.of_kind(OwnerKind.RESIDENT)


def test_a_version_that_the_previous_release_has_ordered_joins_the_history() -> None:
    fleet = running()
    fleet.reboot("a", with_history(fleet, {}))
    fleet.update("second")
    fleet.reboot("a")
    first, second = versions(fleet)
    assert (first.number, first.ordered_at, first.spec.files[0].cid) == (1, None, cid_of(b"first"))
    assert second.ordered_at and second.changes == ("file fire.py changed",)


def test_a_namesake_from_the_previous_release_inherits_no_version() -> None:
    fleet = running()
    fleet.update("second")
    old = stored(fleet)
    fleet.ask(StopResident("fire"))
    fleet.ask(RemoveResident("fire"))
    fleet.start(text="another")
    for text in ("another 2", "another 3"):
        fleet.update(text)
    fleet.reboot("a", with_history(fleet, old))
    assert [each.number for each in versions(fleet)] == [3]


def test_a_restored_origin_keeps_what_it_knew_and_invents_no_version() -> None:
    fleet = running()
    backup = fleet.backup("a")
    fleet.update("second", canary="bc")
    fleet.reboot("a", backup)
    fleet.wait(60)
    fleet.update("third")
    assert [(each.number, each.changes) for each in versions(fleet)] == [(1, ()), (3, ())]


def test_the_oldest_files_give_way_beyond_their_share_and_in_a_crowded_store() -> None:
    pins = PinSet()
    history = VersionHistory(pins, 100 << 20)
    cids = [cid_of(bytes([number])) for number in range(5)]
    for number, cid in enumerate(cids, 1):
        pins.put(cid, 0)
        pins.set_size(cid, 4 << 20)
        pins.holds.declare(OwnerKind.RESIDENT, "fire", [cid])
        spec = JobSpec("fire", "command", (ShardSpec(),), files=(File("model", cid),))
        history.record(ProgramRow(ResidentOrder("fire", number, "run", number, spec)), None, number)
        history.make_room()
        for each in cids:
            pins.settle(each)
    assert [cid in pins.holds for cid in cids] == [False, False, True, True, True]
    pins.set_size(cid_of(b"other work"), 60 << 20)
    assert history.is_crowded
    history.make_room()
    assert [cid in pins.holds for cid in cids] == [False, False, False, True, True]
    assert len(history.versions["fire"]) == 5
