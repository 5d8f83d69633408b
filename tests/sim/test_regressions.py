"""What the simulator found in the nodes: each was a bug once, and stays mended."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

import pytest
from sample_worlds import START, cabled, planned, submit

from meshd.core import BlobWanted, JobCancelled, ShardFinished
from meshd.jobs.shard_runner import WorkPolicy
from meshd.jobs.states import JobStatus
from meshd.power.spacecraft import SPACECRAFT
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.engine.modelled_shards import HostExecutor
from sim.scenario.actions import ClearDisk, FillDisk, Serve, Swallow
from sim.scenario.workload import modelled_service_turn
from sim.world import World, WorldOptions


def test_a_node_sleeps_while_its_dial_is_under_way():
    """Mended: a retry that fell due during a dial woke the node without end."""
    world = cabled("ab")
    world.run_for(SECOND)
    world.kill("b")
    world.run_for(30 * SECOND)
    assert world.events < 200


def test_a_burst_larger_than_an_outbox_gets_through():
    """7.6 MB held for one neighbour overflow its 4 MiB outbox, which ends the link before any
    Accepted is back; the link comes up, all is sent again, and so for ever."""
    world = cabled("ab")
    world.run_for(SECOND)
    for _ in range(40):
        world.send("a", "b", bytes(190_000))
    world.run_for(30 * SECOND)
    assert world.count_packets() == {"sent": 40, "delivered": 40, "lost": 0, "held": 0}


def test_a_packet_is_not_bounced_while_news_of_a_dead_relay_spreads():
    """b knows that k is gone and sends the packet back to a, which does not know yet and sends it
    to b again: 64 hops are used up before the next flush of gossip, 100 ms later."""
    world = cabled("sa", "ab", "kb", "kd", "sx", "xy", "yz", "zw", "wd", delay_ns=MILLISECOND)
    world.run_for(5 * SECOND)
    world.kill("k")
    world.run_for(10 * MILLISECOND)
    packet = world.send("s", "d")
    world.run_for(5 * SECOND)
    sent = world.recorder.sent[packet]
    assert sent.lost == ""
    assert max(sent.path.count(node) for node in sent.path) <= 2


def test_a_service_keeps_its_state_while_the_disk_is_full():
    """A failed turn let go of the state before the next had asked for it: nobody had it then."""
    world = cabled("ab")
    world.run_for(12 * SECOND)
    turn, program = modelled_service_turn(1, Serve(source="a", name="count", estimate_s=0.5))
    world.serve("a", "count", turn, program, SECOND, 8)
    world.run_for(3 * SECOND)
    world.injector.table[FillDisk](FillDisk(nodes=("a", "b")))
    world.run_for(6 * SECOND)
    world.injector.table[ClearDisk](ClearDisk(nodes=("a", "b")))
    world.run_for(120 * SECOND)
    (service,) = world.node("a").services.view()
    assert (service.row.stopped, service.row.turn) == (True, 8)


@pytest.mark.long
def test_work_that_nobody_has_power_for_is_not_offered_all_the_time():
    """All had declined, and were asked again each second: 130 events a second for two shards."""
    craft = replace(SPACECRAFT["bench"], lamp_period_ns=HOUR, lamp_night_ns=HOUR // 2)
    world = World(1, start=HOUR)
    for name in "abcdefgh":
        world.add(name, work=WorkPolicy(1, craft=craft))
    world.start()
    for a, b in pairwise("abcdefgh"):
        world.connect(a, b, MILLISECOND)
    world.run_for(5 * MINUTE)
    before = world.events
    submit(world, "a", "a", 2, 20.0)
    world.run_for(2 * MINUTE)
    assert world.events - before < 6_000


def test_a_job_that_ends_before_its_guardians_answer_is_accepted_all_the_same():
    """Who submitted it waited for ten seconds and was told that it was not."""
    world = cabled("ab", "bc")
    world.run_for(12 * SECOND)
    world.injector.table[Swallow](Swallow(nodes=("b",)))  # c hears nothing of a
    job = submit(world, "a", "a", 1, 0.05)
    world.run_for(30 * SECOND)
    told = [report.what for _, report in world.recorder.jobs[job].steps]
    assert told[-3:] == ["accepted", "delivered", "completed"]


def test_a_result_is_announced_in_the_first_contact_with_its_sink():
    """Ready lives 30 s, the way to the sink opens in 85: it is refused at once, and the book looks
    again only after 2 x 85 + 20 s, when the contact is over."""
    world = planned((0, 1, 0, 1_000), (1, 2, 0, 10), (1, 2, 100, 130))
    world.run_for(12 * SECOND)
    job = submit(world, "n0", "n2", 2, 2.0)
    world.run_until(START + 131 * SECOND)
    view = world.job(job)
    assert view is not None
    assert view.row.status is JobStatus.COMPLETED


def test_a_holder_whose_lease_went_to_another_is_told_so():
    """It keeps the shard and its blobs, and says Finished every 2 s, for 600 s."""
    world = cabled("ab", "bc")
    world.run_for(12 * SECOND)
    job = submit(world, "a", "a", 6, 8.0)
    world.run_for(2 * SECOND)
    assert world.node("c").scheduler.runner.view()
    world.partition(["c"])
    world.run_for(45 * SECOND)
    world.heal()
    world.run_for(60 * SECOND)
    view = world.job(job)
    assert view is not None
    assert view.row.status is JobStatus.COMPLETED
    assert world.node("c").scheduler.runner.view() == ()


def test_a_job_larger_than_all_queues_waits_for_room():
    """Once it was offered, declined and offered again within one instant, until the stack was
    full; between nodes it went round 66 times a second. Two nodes with a slot each have room for
    130 shards."""
    world = cabled("ab")
    world.run_for(12 * SECOND)
    job = submit(world, "a", "a", 300, 0.1)
    before = world.events
    world.run_for(60 * SECOND)
    view = world.job(job)
    assert view is not None
    assert view.row.status is JobStatus.COMPLETED
    assert max(shard.row.epoch for shard in view.shards) <= 3
    assert world.events - before < 20_000


def test_a_job_larger_than_all_queues_survives_a_restart():
    world = cabled("ab")
    world.run_for(12 * SECOND)
    job = submit(world, "a", "a", 200, 0.1)
    world.run_for(SECOND)
    world.kill("a")
    world.run_for(SECOND)
    world.restart("a")
    world.connect("a", "b")
    world.run_for(90 * SECOND)
    view = world.job(job)
    assert view is not None
    assert view.row.status is JobStatus.COMPLETED


def test_blobs_left_by_a_life_before_may_go_after_a_while():
    world = cabled("ab")
    world.run_for(SECOND)
    left = world.host("b").blobs.put(b"of a job that is long over")
    world.kill("b")
    world.run_for(SECOND)
    world.restart("b")
    world.run_for(599 * SECOND)
    assert left in world.host("b").blobs.cids()
    world.run_for(5 * SECOND)
    assert left not in world.node("b").blobs.pins


def test_what_a_node_said_of_its_links_in_a_life_before_is_said_anew():
    """It had told all that a link was down; after its restart the link was up, so it had nothing to
    tell, and everybody else kept away from that link for the 24 hours that its word lived."""
    world = planned((0, 1, 0, 1_000), (1, 2, 0, 1_000), (0, 2, 0, 1_000), seed=3)
    world.run_for(3 * SECOND)
    world.medium.partitions.cut(1, 2)
    world.links.reachability_changed()
    world.run_for(20 * SECOND)
    world.kill("n1")
    world.medium.partitions.clear()
    world.restart("n1")
    world.run_for(30 * SECOND)
    ends = world.host("n1").id, world.host("n2").id
    way = world.node("n0").router.predict(*ends, world.now)
    assert way is not None
    assert way.path == ends


def test_no_number_is_used_before_it_is_reserved_on_disk():
    """While the first commit of a life was under way, links came up and records were sent; killed
    in that instant, the next life said other things under the same numbers."""
    world = cabled("ab", physics=WorldOptions(commit_ns=300 * MILLISECOND))
    world.run_for(250 * MILLISECOND)
    assert world.host("a").rows == {}
    assert world.node("a").neighbours.view() == ()
    world.run_for(SECOND)
    assert "sequence" in world.host("a").rows
    assert world.node("a").neighbours.view()[0].ready


@pytest.mark.parametrize("apart", [10 * SECOND, 0], ids=["doubted before", "dead with it"])
def test_the_dead_do_not_rise_when_their_only_neighbour_starts_again(apart: int):
    """It withdrew the doubts of its life before, or never had any, and had no reason to dial: who
    was dead was alive to everybody for a day."""
    world = cabled("ab", "cb")
    world.run_for(10 * SECOND)
    world.kill("c")
    world.run_for(apart)
    world.kill("b")
    world.run_for(SECOND)
    world.restart("b")
    world.run_for(30 * SECOND)
    dead = world.host("c").id
    for name in "ab":
        assert world.node(name).membership.verdict(dead) == "gone"
    world.restart("c")
    world.run_for(30 * SECOND)
    for name in "ab":
        assert world.node(name).membership.verdict(dead) is None


def test_a_shard_that_is_released_before_it_begins_never_does():
    """Its order stood behind the rows of the shard before it, and the word to stop it did not."""
    world = World(1, start=START, physics=WorldOptions(commit_ns=300 * MILLISECOND))
    world.add("a", work=WorkPolicy(1))
    world.start()
    world.run_for(12 * SECOND)
    submit(world, "a", "a", 1, 2.0)
    world.run_for(SECOND)
    second = submit(world, "a", "a", 1, 60.0)
    while len(world.node("a").scheduler.runner.view()) < 2:
        world.run_for(10 * MILLISECOND)
    (first, _) = world.node("a").scheduler.runner.view()
    world.run_until(first[1].since + 1_900 * MILLISECOND)
    world.inject(world.host("a"), JobCancelled(second))
    world.run_for(2 * SECOND)
    assert world.host("a").runs == {}


def test_a_node_whose_workers_crash_at_once_fails_no_job(monkeypatch: pytest.MonkeyPatch):
    """It was idle again after 2 ms, and so the first choice for the same shard, three times."""
    run = HostExecutor.run

    def crash(self, shard):
        if self.host.name != "b":
            return run(self, shard)
        crashed = ShardFinished(shard.run, "crashed", "no file descriptor is left")
        return world.post(self.host, crashed, world.now + 2 * MILLISECOND)

    monkeypatch.setattr(HostExecutor, "run", crash)
    world = cabled("ab", "bc")
    world.run_for(12 * SECOND)
    job = submit(world, "a", "a", 20, 1.0)
    world.run_for(30 * SECOND)
    view = world.job(job)
    assert view is not None and view.row.status is JobStatus.COMPLETED
    assert max(shard.row.failures for shard in view.shards) == 1


def test_a_blob_is_asked_for_again_as_soon_as_a_partition_has_healed():
    """While it lasted, the plan had another way, minutes ahead: questions were lost, as they would
    have expired before that, and the fetch waited for as long as an answer would have taken."""
    world = planned((0, 1, 0, 1_000), (1, 2, 0, 1_000), (0, 3, 400, 900), (2, 3, 400, 900))
    world.run_for(5 * SECOND)
    source, fetcher = world.host("n0"), world.host("n2")
    cid = source.blobs.put(b"a result")
    world.partition(["n2"])
    world.run_for(10 * SECOND)
    world.post(fetcher, BlobWanted(cid, source.id, 60 * SECOND))
    world.run_for(15 * SECOND)
    assert cid not in fetcher.blobs.cids()
    world.heal()
    world.run_for(12 * SECOND)
    assert cid in fetcher.blobs.cids()
