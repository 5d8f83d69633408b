"""The blobs that the origin expects a new version of a resident program to send to its nodes."""

from meshd.scheduler.residents.transfers import lacking_blobs
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, PlatformImage, ShardSpec
from tests.scheduler.residents.resident_fleet import Fleet, running


def transfers(fleet, *texts):
    """Return the sets of blobs in the last result, as the texts that have these blobs."""
    names = {cid_of(text.encode()): text for text in texts}
    return sorted(" ".join(names[cid] for cid in cids) for cids in fleet.result.transfers)


def test_a_first_version_crosses_whole_but_not_to_its_origin():
    fleet = Fleet()
    fleet.start(on="ab")
    assert transfers(fleet, "first") == ["first"]
    fleet.start(on="a", name="smoke")
    assert transfers(fleet) == []


def test_a_file_that_the_nodes_have_reported_crosses_only_to_a_new_node():
    fleet = Fleet()
    fleet.start(on="b")
    fleet.wait(12)
    fleet.update("first", watchdog_s=600, on="c")
    assert transfers(fleet, "first") == ["", "first"]
    assert fleet.result.changes == ("watchdog set to 600 s", "nodes added: c")


def test_a_silent_node_may_have_either_version_and_so_is_sure_of_neither():
    for text in ("first", "second"):
        fleet = running()
        fleet.world.kill("b")
        fleet.update("second", canary="b")
        fleet.update(text, canary="b")
        held = "" if text == "first" else text
        assert transfers(fleet, text) == sorted({held, text})


def test_a_revert_after_a_rollback_sends_nothing():
    fleet = running()
    fleet.update("second", "crash", canary="b")
    fleet.wait(60)
    assert fleet.states() == "b rolled-back 1, c held 1"
    fleet.update("first")
    assert transfers(fleet) == [""]


def test_the_version_numbers_of_an_earlier_origin_count_for_nothing():
    fleet = running()
    fleet.start("crash", at="c", on="b", text="second", takes_over=True)
    fleet.wait(60)
    assert fleet.states("c") == "b rolled-back 1"
    fleet.update("second", at="c")
    assert transfers(fleet, "second") == ["second"]


def test_a_node_of_an_unknown_platform_may_lack_the_image_of_any():
    image = {"linux/amd64": PlatformImage("a", ("b",)), "linux/arm64": PlatformImage("c", ("d",))}
    spec = JobSpec("fire", "command", (ShardSpec(),), image=image)
    assert lacking_blobs(spec, [spec], ()) == set("abcd")
