"""Published files under the simulator: their lists on other nodes, and jobs that take them."""

from random import Random

import pytest

from meshd.core import BlobStored, FilePublished, FileRemoved, FilesWanted, TrustRevoked
from meshd.daemon.handlers.job_diagnosis import diagnose_inputs
from meshd.network.files import listings, published
from meshd.network.files.listings import POLL_NS
from meshd.scheduler.jobs.states import JobStatus
from protocols.cid import cid_of
from protocols.codecs import FILE
from protocols.files import CHANGES_MAX, FILE_PORT, FileChanges, PublishedFile
from protocols.types import HOUR, MINUTE, SECOND
from sim.drivers.heap.mesh_operator import MeshOperator
from sim.invariants.invariant import Violation
from sim.invariants.leftovers import owner_counts
from sim.scenario.actions import Revoke
from sim.world import World
from tests.network.files import file_worlds
from tests.network.files.file_worlds import PICTURE, listed, own, passes, publish, submit_held
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.zones.zone_worlds import RINGS, mesh
from tests.sim.sample_worlds import START, cabled


def line() -> World:
    """Return the line a - b - c, in which a follows the files of the others."""
    world = cabled("ab", "bc")
    world.run_for(5 * SECOND)
    world.inject(world.host("a"), FilesWanted())
    return world


sent = file_worlds.sent


# --- a node's own files ---------------------------------------------------------------------------


def test_a_file_stays_pinned_across_a_restart_until_it_is_replaced_or_removed():
    world = line()
    for name, data in (("one", b"same"), ("two", b"same"), ("three", b"old"), ("three", b"new")):
        publish(world, "c", name, data)
    world.run_for(SECOND)
    before = own(world, "c")
    world.kill("c")
    world.restart("c")
    world.run_for(11 * MINUTE)
    assert own(world, "c") == before
    assert owner_counts(world.node("c")) == {cid_of(b"same"): 2, cid_of(b"new"): 1}
    for name in ("one", "three", "unknown"):
        world.inject(world.host("c"), FileRemoved(name))
    world.run_for(SECOND)
    assert owner_counts(world.node("c")) == {cid_of(b"same"): 1}


def test_a_node_refuses_a_bad_name_a_missing_blob_and_too_many_files(monkeypatch):
    monkeypatch.setattr(published, "PUBLISHED_MAX", 1)
    world = line()
    publish(world, "c", "first")
    world.run_for(SECOND)
    cid = cid_of(b"first")
    asked = (("../x", cid), ("first", cid_of(b"absent")), ("second", cid))
    node = world.node("c")
    notes = [node.handle(FilePublished(name, cid, 5), world.now) for name, cid in asked]
    codes = [note.fields["code"] for (note,) in notes]
    assert codes == ["bad-file-name", "blob-missing", "files-full"]


# --- lists on other nodes -------------------------------------------------------------------------


@pytest.mark.long
def test_a_gap_costs_one_request_and_a_pass_brings_only_the_changes(sent):
    world = passes()
    for number in range(3 * CHANGES_MAX):
        publish(world, "sat", f"early/{number}")
    world.run_for(10 * MINUTE)
    assert listed(world, "ground", "sat") == own(world, "sat")
    sent.clear()
    publish(world, "sat", "late")
    world.inject(world.host("sat"), FileRemoved("early/7"))
    world.run_until(START + 94 * MINUTE)
    (listing,) = world.node("ground").listings.view().values()
    assert not sent and listing.as_of < START + MINUTE and "late" not in listing.table.files
    world.run_until(START + 95 * MINUTE + 5 * SECOND)
    assert listed(world, "ground", "sat") == own(world, "sat")
    assert listing.as_of > START + 95 * MINUTE
    world.run_until(START + 3 * HOUR)
    assert len(sent) == 2 and sum(len(offer.payload) for offer in sent) < 200


def test_a_follower_knows_the_files_after_a_restart_in_a_gap():
    world = passes()
    publish(world, "sat", "picture")
    world.run_for(10 * MINUTE)
    world.kill("ground")
    world.restart("ground")
    world.run_for(SECOND)
    (listing,) = world.node("ground").listings.view().values()
    assert list(listing.table.files) == ["picture"] and START < listing.as_of < START + MINUTE


def test_a_node_that_restarts_without_files_is_forgotten():
    world = line()
    publish(world, "c", "picture")
    world.run_for(2 * POLL_NS)
    world.wipe("c")
    world.restart("c")
    world.run_for(2 * POLL_NS)
    assert not world.node("a").listings.view()
    rows = [key for key in world.host("a").rows if key.startswith("list")]
    assert rows == [f"listing-empty/{world.host('c').id}"]


def test_the_files_of_a_revoked_node_stay_listed_as_out_of_reach(sent):
    world = full_mesh(operators=1)
    publish(world, "c", "picture")
    world.run_for(5 * SECOND)
    world.inject(world.host("a"), FilesWanted())
    world.run_for(5 * SECOND)
    MeshOperator(world).table[Revoke](Revoke(nodes=("c",)))
    world.run_for(5 * SECOND)
    world.kill("a")
    world.restart("a")
    sent.clear()
    world.inject(world.host("a"), FilesWanted())
    world.run_for(5 * SECOND)
    (listing,) = world.node("a").listings.view().values()
    assert listing.is_excluded and list(listing.table.files) == ["picture"] and not sent


def test_the_list_of_an_excluded_node_is_followed_again_once_it_is_accepted():
    world = line()
    publish(world, "c", "picture")
    world.run_for(2 * POLL_NS)
    listings_of_a = world.node("a").listings
    listings_of_a.handle(TrustRevoked(world.host("c").id, "certificate-expired"), world.now)
    assert listings_of_a.view()[world.host("c").id].is_excluded
    world.kill("c")
    world.restart("c")
    publish(world, "c", "later")
    world.run_for(2 * POLL_NS)
    assert list(listed(world, "a", "c")) == ["picture", "later"]


def test_no_node_is_asked_unless_it_has_files_and_somebody_follows(sent):
    world = cabled("ab", "bc")
    publish(world, "c", "picture")
    world.inject(world.host("c"), FilesWanted())
    world.run_for(2 * POLL_NS)
    assert sent == []


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_lists_converge_after_crashes_lost_disks_and_forgotten_removals(seed, monkeypatch):
    monkeypatch.setattr(published, "REMOVALS_MAX", 2)
    monkeypatch.setattr(published, "CHANGES_MAX", 3)
    rng = Random(seed)
    world = line()
    for _ in range(12):
        for _ in range(rng.randrange(12)):
            publish(world, "c", str(rng.randrange(20)), rng.randbytes(4))
            world.inject(world.host("c"), FileRemoved(str(rng.randrange(30))))
        world.run_for(SECOND)
        world.inject(world.host("a"), FilesWanted())
        world.run_for(rng.randrange(SECOND // 8))
        node = rng.choice("abcc")
        rng.choice([world.kill, world.kill, world.wipe])(node)
        world.restart(node)
        world.run_for(10 * SECOND)
    world.inject(world.host("a"), FilesWanted())
    world.run_for(2 * POLL_NS)
    assert listed(world, "a", "c") == own(world, "c")


def test_the_invariant_notices_a_list_that_is_not_checked(monkeypatch):
    monkeypatch.setattr("meshd.network.files.table._hash", lambda value: 0)
    monkeypatch.setattr(published, "REMOVALS_MAX", 0)
    world = line()
    publish(world, "c", "older")
    publish(world, "c", "first")
    world.run_for(2 * POLL_NS)
    world.inject(world.host("c"), FileRemoved("first"))
    publish(world, "c", "second")
    with pytest.raises(Violation, match="a complete list"):
        world.run_for(2 * POLL_NS)


def test_a_full_follower_keeps_its_old_list_and_shows_its_age(monkeypatch):
    monkeypatch.setattr(listings, "LISTED_MAX", 1)
    world = line()
    publish(world, "c", "first")
    world.run_for(2 * POLL_NS)
    full_at = world.now
    publish(world, "c", "second")
    world.run_for(2 * POLL_NS)
    (listing,) = world.node("a").listings.view().values()
    assert list(listing.table.files) == ["first"] and listing.as_of <= full_at


def test_a_node_whose_list_never_adds_up_is_not_asked_in_a_loop(sent, monkeypatch):
    real = published.PublishedFiles.changes

    def wrong(*arguments, **options):
        assert len(sent) < 30
        changes = real(*arguments, **options)
        return FileChanges(changes.after, changes.until, changes.added[:1], (), changes.checksum)

    monkeypatch.setattr(published.PublishedFiles, "changes", wrong)
    monkeypatch.setattr(published, "CHANGES_MAX", 2)
    world = line()
    for name in "xyz":
        publish(world, "c", name)
    world.run_for(2 * POLL_NS)
    (listing,) = world.node("a").listings.view().values()
    assert listing.as_of == 0 and sent


def test_a_reply_that_is_malformed_or_was_not_asked_for_changes_nothing():
    world = line()
    file = PublishedFile("made-up", cid_of(b""), 0, 1)
    for payload in (b"\xc1", b"", FILE.encode(FileChanges(0, 1, (file,), (), None))):
        world.send("c", "a", payload, FILE_PORT)
    world.run_for(SECOND)
    assert not world.node("a").listings.view()
    assert world.node("a").refusals.by_author[world.host("c").id].messages == 2


# --- jobs -----------------------------------------------------------------------------------------


def watch_picture(world: World) -> set[str]:
    """Return a set that collects the name of each node that stores `PICTURE` from now on."""
    names: set[str] = set()
    handle = world.handle_event

    def noted(host, event):
        if isinstance(event, BlobStored) and event.cid == cid_of(PICTURE):
            names.add(host.name)
        handle(host, event)

    world.handle_event = noted
    return names


@pytest.mark.parametrize("runner", "bc")
def test_only_the_node_of_the_shard_fetches_a_published_input(runner):
    world = line()
    having_picture = watch_picture(world)
    publish(world, "c", "picture", PICTURE)
    job = submit_held(world, "a", "c", runner)
    world.run_for(20 * SECOND)
    assert world.job(job).row.status is JobStatus.COMPLETED
    assert having_picture == {runner, "c"}
    assert owner_counts(world.node("c"))[cid_of(PICTURE)] == 1


@pytest.mark.long
@pytest.mark.parametrize(("size", "stays"), [(len(PICTURE), False), (10**9, True)])
def test_only_a_small_input_leaves_a_busy_holder_over_links_of_unknown_rate(size, stays):
    world = line()
    publish(world, "c", "picture", PICTURE)
    submit_held(world, "a", "c", "c")
    world.run_for(SECOND // 4)
    job = submit_held(world, "a", "c", size=size)
    world.run_for(10 * SECOND)
    assert (world.job(job).rows[0].holder == world.host("c").id) == stays


def test_a_job_on_a_removed_file_fails_and_says_so():
    world = line()
    publish(world, "c", "picture", PICTURE)
    world.inject(world.host("c"), FileRemoved("picture"))
    job = submit_held(world, "a", "c", "c")
    world.run_for(MINUTE)
    assert world.job(job).row.code == "blob-missing"
    assert "is no longer on c" in diagnose_inputs(world.job(job), world.node("a").cluster.directory)


@pytest.mark.long
def test_a_job_whose_holder_is_lost_for_good_fails_and_says_so():
    world = line()
    publish(world, "c", "picture", PICTURE)
    world.run_for(SECOND)
    world.destroy("c")
    job = submit_held(world, "a", "c", deadline_s=300)
    world.run_for(301 * SECOND)
    view = world.job(job)
    assert view.row.status is JobStatus.FAILED
    assert "only on c, which is gone" in diagnose_inputs(view, world.node("a").cluster.directory)


@pytest.mark.long
@pytest.mark.parametrize("runner", ["sat", "ground"])
def test_a_job_that_is_submitted_in_a_gap_gets_its_input(runner):
    world = passes()
    having_picture = watch_picture(world)
    publish(world, "sat", "picture", PICTURE)
    world.run_for(10 * MINUTE)
    job = submit_held(world, "ground", "sat", runner, deadline_s=36_000)
    world.run_until(START + 97 * MINUTE)
    view = world.job(job)
    assert (view.row.status, view.replaced) == (JobStatus.COMPLETED, 0)
    assert having_picture == {runner, "sat"}


@pytest.mark.long
@pytest.mark.parametrize("runners", [(), (0,), (8,)])
def test_a_far_node_of_a_lattice_lists_its_files_and_gives_them_to_a_job(runners):
    world, names = mesh(RINGS)
    home = world.host(names[0])
    holder = world.host(names[21])
    publish(world, holder.name, "picture", PICTURE)
    world.introduce(home, [holder.id, *(world.host(names[site]).id for site in runners)])
    for site in (21, *runners):
        world.ping(home.name, names[site])
    world.run_for(2 * SECOND)
    world.inject(home, FilesWanted((holder.id,), follow=False))
    world.run_for(SECOND)
    assert list(listed(world, home.name, holder.name)) == ["picture"]
    job = submit_held(world, home.name, holder.name, *(names[s] for s in runners), size=10**9)
    world.run_for(10 * SECOND)
    (row,) = world.job(job).rows
    assert world.job(job).row.status is JobStatus.COMPLETED
    assert world.name_of(row.holder) == names[runners[0] if runners else 21]
