"""How published files end under the simulator: limits, retention, damage and wrong clocks."""

from dataclasses import replace

import pytest

from meshd.core import (
    Effect,
    FileAdded,
    FileExpected,
    FilePublished,
    FileRemoved,
    FilesWanted,
    Note,
)
from meshd.core.blob_ledger import footprint
from meshd.core.storage import KEEP_ALL, Retention
from meshd.network.files import published
from meshd.network.files.listings import POLL_NS
from meshd.network.files.published import REPAIR_WAIT_NS, PublishedFiles
from protocols.cid import cid_of
from protocols.codecs import FILE
from protocols.files import FileChanges
from protocols.types import HOUR, MINUTE, SECOND
from sim.invariants import keeping
from sim.invariants.leftovers import owner_counts
from sim.world import World
from tests.network.files import file_worlds
from tests.network.files.file_worlds import listed, own, publish
from tests.sim.sample_worlds import LIGHT, WORKER

sent = file_worlds.sent

DAY = 24 * HOUR


def pair(retention: Retention = KEEP_ALL, store_bytes: int = 0) -> World:
    """Return the nodes a and c, of which a follows the files of c."""
    world = World(1, start=1_000 * DAY)
    world.add("a", work=WORKER)
    host = world.add("c", work=WORKER)
    host.config = replace(host.config, file_retention=retention, store_bytes=store_bytes)
    world.start()
    world.connect("a", "c", LIGHT)
    world.run_for(5 * SECOND)
    world.inject(world.host("a"), FilesWanted())
    return world


def publish_all(world: World, names: str) -> None:
    for name in names:
        publish(world, "c", name)
    world.run_for(SECOND)


def reboot(world: World, offset_ns: int = 0) -> None:
    world.kill("c")
    world.set_clock(world.host("c"), offset_ns)
    world.restart("c")
    world.run_for(SECOND)


@pytest.fixture
def effects(monkeypatch) -> list[Effect]:
    """Collect the effects and signals of every node's published files."""
    seen: list[Effect] = []
    handle = PublishedFiles.handle

    def noted(*arguments):
        made = handle(*arguments)
        seen.extend(made)
        return made

    monkeypatch.setattr(PublishedFiles, "handle", noted)
    return seen


def notes(effects: list[Effect]) -> list[tuple[str, object]]:
    return [(e.code, e.fields.get("code", e.fields["name"])) for e in effects if type(e) is Note]


# --- limits and retention -------------------------------------------------------------------------


@pytest.mark.parametrize("retention", [KEEP_ALL, Retention(age_ns=DAY)])
def test_a_full_node_refuses_a_file_by_its_disk_space_and_frees_its_blob(retention, effects):
    world = pair(retention, store_bytes=3 * footprint(1))
    publish_all(world, "xyz")
    assert list(own(world, "c")) == ["x", "y"] and notes(effects) == [
        ("file-refused", "files-full")
    ]
    assert cid_of(b"z") not in world.node("c").blobs.pins


@pytest.mark.parametrize("limit", ["retention", "store", "count"])
def test_a_retention_by_size_removes_the_oldest_files_at_any_limit(limit, monkeypatch):
    for module in (published, keeping):
        monkeypatch.setattr(module, "PUBLISHED_MAX", 2 if limit == "count" else 9)
    size = (2 if limit == "retention" else 9) * footprint(1)
    world = pair(Retention(size_bytes=size), 3 * footprint(1) if limit == "store" else 0)
    publish_all(world, "wxyz")
    assert list(own(world, "c")) == ["y", "z"]
    assert set(owner_counts(world.node("c"))) == {cid_of(b"y"), cid_of(b"z")}


def test_room_is_made_ahead_but_not_for_a_file_that_can_never_fit():
    world = pair(Retention(size_bytes=3 * footprint(1)))
    publish_all(world, "xyz")
    for size, left in ((1 << 20, "xyz"), (5_000, "xz")):
        world.inject(world.host("c"), FileExpected("x", size))
        world.run_for(SECOND)
        assert "".join(own(world, "c")) == left


@pytest.mark.long
@pytest.mark.parametrize("offset_ns", [0, 400 * DAY, -400 * DAY])
def test_a_file_lives_for_its_retention_whatever_the_clock_shows_after_a_reboot(offset_ns):
    world = pair(Retention(age_ns=4 * MINUTE))
    publish_all(world, "x")
    world.run_for(2 * MINUTE)
    publish_all(world, "y")
    reboot(world, offset_ns)
    publish_all(world, "z")
    assert abs(own(world, "c")["z"].date - world.now - offset_ns) <= 2 * SECOND
    world.run_for(MINUTE)
    assert list(own(world, "c")) == ["x", "y", "z"]
    world.run_for(2 * MINUTE)
    assert list(own(world, "c")) == ["y", "z"]


# --- damage ---------------------------------------------------------------------------------------


def damage(world: World, data: bytes, *, is_found_at_start: bool) -> None:
    host = world.host("c")
    host.blobs.flip(cid_of(data), 0)
    if is_found_at_start:
        world.kill("c")
        host.blobs.release(cid_of(data))
        world.restart("c")
    else:
        assert not host.blobs.verify(cid_of(data))
    world.run_for(REPAIR_WAIT_NS // 2)


@pytest.mark.parametrize("is_found_at_start", [False, True])
def test_publishing_again_repairs_a_file_without_adding_it_twice(is_found_at_start, effects):
    world = pair()
    publish_all(world, "x")
    before = own(world, "c")
    damage(world, b"x", is_found_at_start=is_found_at_start)
    publish_all(world, "x")
    world.run_for(MINUTE)
    assert own(world, "c") == before and owner_counts(world.node("c")) == {cid_of(b"x"): 1}
    assert sum(type(each) is FileAdded for each in effects) == 1 and not notes(effects)


@pytest.mark.parametrize("is_found_at_start", [False, True])
def test_a_file_that_is_not_repaired_is_dropped_and_reported_once(is_found_at_start, effects):
    world = pair()
    publish_all(world, "xy")
    damage(world, b"x", is_found_at_start=is_found_at_start)
    assert list(own(world, "c")) == ["x", "y"]
    world.run_for(2 * POLL_NS)
    assert list(listed(world, "a", "c")) == ["y"] and not world.node("c").blobs.pins.lost
    reboot(world)
    world.run_for(MINUTE)
    assert notes(effects) == [("file-lost", "x")]


# --- lists on other nodes -------------------------------------------------------------------------


def names_sent(offers: list) -> int:
    replies = [m for m in (FILE.decode(each.payload) for each in offers) if type(m) is FileChanges]
    return sum(len(reply.added) + len(reply.removed) for reply in replies)


def test_files_that_come_and_go_between_two_requests_cost_nothing(sent, monkeypatch):
    monkeypatch.setattr(published, "REMOVALS_MAX", 8)
    world = pair()
    publish_all(world, "xyz")
    world.run_for(2 * POLL_NS)
    sent.clear()
    world.inject(world.host("c"), FileRemoved("y"))
    world.run_for(SECOND // 10)
    files = world.node("c").files
    for number in range(300):
        files.handle(FilePublished(str(number), cid_of(b"x"), 1), world.now)
        files.handle(FileRemoved(str(number)), world.now)
    world.run_for(2 * POLL_NS)
    assert list(listed(world, "a", "c")) == ["x", "z"] and names_sent(sent) == 1


def test_files_that_a_retention_removes_are_not_named_even_after_a_restart(sent):
    world = pair(Retention(size_bytes=6 * footprint(1)))
    publish_all(world, "abcdef")
    world.run_for(2 * POLL_NS)
    sent.clear()
    publish_all(world, "gh")
    reboot(world)
    world.run_for(3 * POLL_NS)
    assert listed(world, "a", "c") == own(world, "c") and names_sent(sent) == 2


def test_a_file_that_is_replaced_and_removed_between_two_requests_is_named_once(sent):
    world = pair()
    publish_all(world, "xy")
    world.run_for(2 * POLL_NS)
    sent.clear()
    publish(world, "c", "y", b"new")
    world.inject(world.host("c"), FileRemoved("y"))
    world.run_for(2 * POLL_NS)
    assert list(listed(world, "a", "c")) == ["x"] and names_sent(sent) == 1


@pytest.mark.parametrize("offset_ns", [400 * DAY, -400 * DAY])
def test_a_list_follows_a_node_that_began_with_a_wrong_clock(offset_ns):
    world = pair()
    publish_all(world, "x")
    world.run_for(2 * POLL_NS)
    world.wipe("c")
    world.set_clock(world.host("c"), offset_ns)
    world.restart("c")
    publish_all(world, "y")
    reboot(world)
    world.connect("a", "c", LIGHT)
    publish_all(world, "z")
    world.run_for(3 * POLL_NS)
    assert list(listed(world, "a", "c")) == ["y", "z"]
    (listing,) = world.node("a").listings.view().values()
    assert world.now - 2 * POLL_NS < listing.as_of <= world.now
