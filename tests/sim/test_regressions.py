"""Regression tests for node bugs that the simulator found. Each docstring describes the bug."""

from dataclasses import replace
from itertools import pairwise

import msgspec
import pytest

from meshd.core import BlobWanted, JobCancelled, ShardFinished
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.jobs.states import JobStatus, job_specs
from meshd.scheduler.power.spacecraft import SPACECRAFT
from protocols.cid import cid_of
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, NodeId
from sim.engine.modelled_shards import HostWorkers
from sim.scenario.actions import ClearDisk, FillDisk, Serve, Submit, Swallow
from sim.scenario.workload import modelled_job, modelled_service_turn
from sim.world import World, submit_job
from sim.world_options import WorldOptions
from tests.sim.operator_steps import start_service
from tests.sim.sample_worlds import START, cabled, planned, submit
from tests.stored_scenarios import violation_in


def test_a_node_sleeps_while_its_dial_is_under_way():
    """Guard against a retry that falls due during a dial and wakes the node in a busy loop."""
    world = cabled("ab")
    world.run_for(SECOND)
    world.kill("b")
    world.run_for(30 * SECOND)
    assert world.events < 200


def test_a_burst_larger_than_an_outbox_gets_through():
    """Guard against a livelock in which 7.6 MB for one neighbour overflow its 4 MiB outbox.

    The overflow would close the link before any acknowledgement returns, and every reconnection
    would retransmit the whole burst.
    """
    world = cabled("ab")
    world.run_for(SECOND)
    for _ in range(40):
        world.send("a", "b", bytes(190_000))
    world.run_for(30 * SECOND)
    assert world.count_packets() == {"sent": 40, "delivered": 40, "lost": 0, "held": 0}


def test_a_packet_is_not_bounced_while_news_of_a_dead_relay_spreads():
    """Guard against a transient routing loop between nodes a and b after relay k dies.

    b knows of the failure and returns the packet to a, which does not know yet and sends it to b
    again. That would use up all 64 hops before the next gossip flush, 100 ms later.
    """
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
    """Guard against a failed turn releasing the service's state before the next turn pins it."""
    world = cabled("ab")
    world.run_for(12 * SECOND)
    turn, program = modelled_service_turn(1, Serve(source="a", name="count", estimate_s=0.5))
    start_service(world, "a", "count", turn, program, SECOND, 8)
    world.run_for(3 * SECOND)
    world.injector.table[FillDisk](FillDisk(nodes=("a", "b")))
    world.run_for(6 * SECOND)
    world.injector.table[ClearDisk](ClearDisk(nodes=("a", "b")))
    world.run_for(120 * SECOND)
    (service,) = world.node("a").services.view()
    assert (service.row.stopped, service.row.turn) == (True, 8)


@pytest.mark.long
def test_work_that_nobody_has_power_for_is_not_offered_all_the_time():
    """Guard against offering shards every second to nodes that have all declined them.

    That would cost 130 events a second for two shards.
    """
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
    """Guard against the submitter of a finished job timing out after 10 s, as if not accepted."""
    world = cabled("ab", "bc")
    world.run_for(12 * SECOND)
    world.injector.table[Swallow](Swallow(nodes=("b",)))  # no packet from a reaches c
    job = submit(world, "a", "a", 1, 0.05)
    world.run_for(30 * SECOND)
    told = [report.what for _, report in world.recorder.jobs[job].steps]
    assert told[-3:] == ["accepted", "delivered", "completed"]


def test_a_result_is_announced_in_the_first_contact_with_its_sink():
    """Guard against missing a short contact because a result's announcement is retried too late.

    The announcement lives 30 s and the path to the sink opens in 85 s, so it is refused at once. A
    retry after 2 x 85 + 20 s would come after the contact has ended.
    """
    world = planned((0, 1, 0, 1_000), (1, 2, 0, 10), (1, 2, 100, 130))
    world.run_for(12 * SECOND)
    job = submit(world, "n0", "n2", 2, 2.0)
    world.run_until(START + 131 * SECOND)
    view = world.job(job)
    assert view is not None
    assert view.row.status is JobStatus.COMPLETED


@pytest.mark.long
def test_a_holder_whose_lease_went_to_another_is_told_so():
    """Guard against a stale holder keeping its shard and resending Finished every 2 s for 600 s."""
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


@pytest.mark.long
def test_a_job_larger_than_all_queues_waits_for_room():
    """Guard against a busy loop of offers and refusals when all shard queues are full.

    Within one node the loop would overflow the stack, and between nodes it would repeat 66 times a
    second. Two nodes with one slot each can queue 130 shards.
    """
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


@pytest.mark.long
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
    """Guard against a stale "link down" statement surviving its author's restart.

    If the link is up after the restart, the node has no change to announce. Other nodes would then
    avoid the link for the statement's lifetime of 24 hours.
    """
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
    """Guard against sending gossip records while a node's first commit is still in progress.

    After a crash at that moment, the node would reuse their sequence numbers for other statements.
    """
    world = cabled("ab", physics=WorldOptions(commit_ns=300 * MILLISECOND))
    world.run_for(250 * MILLISECOND)
    assert world.host("a").rows == {}
    assert world.node("a").neighbours.view() == ()
    world.run_for(SECOND)
    assert "sequence" in world.host("a").rows
    assert world.node("a").neighbours.view()[0].ready


@pytest.mark.parametrize("apart", [10 * SECOND, 0], ids=["suspected before", "killed together"])
def test_the_dead_do_not_rise_when_their_only_neighbour_starts_again(apart: int):
    """Guard against a dead node counting as alive for a day after its only neighbour restarts.

    The restarted neighbour has withdrawn its old suspicion or never had one, and has no reason to
    dial the dead node.
    """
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
    """Guard against the order to stop a shard overtaking its start, which waits for a commit."""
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


@pytest.mark.long
def test_a_node_whose_workers_crash_at_once_fails_no_job(monkeypatch: pytest.MonkeyPatch):
    """Guard against a crashing node, idle again after 2 ms, getting the same shard three times."""
    run = HostWorkers.run

    def crash(self, shard):
        if self.host.name != "b":
            return run(self, shard)
        crashed = ShardFinished(shard.run, "crashed", "no file descriptor is left")
        return world.post(self.host, crashed, world.now + 2 * MILLISECOND)

    monkeypatch.setattr(HostWorkers, "run", crash)
    world = cabled("ab", "bc")
    world.run_for(12 * SECOND)
    job = submit(world, "a", "a", 20, 1.0)
    world.run_for(30 * SECOND)
    view = world.job(job)
    assert view is not None and view.row.status is JobStatus.COMPLETED
    assert max(shard.row.failures for shard in view.shards) == 1


def test_a_blob_is_asked_for_again_as_soon_as_a_partition_has_healed():
    """Guard against a fetch waiting minutes for the replies to requests that were dropped.

    During the partition, the only planned path opens minutes later. Requests are dropped because
    they would expire before that, so the fetch must not wait for that path's round trip.
    """
    world = planned((0, 1, 0, 1_000), (1, 2, 0, 1_000), (0, 3, 400, 900), (2, 3, 400, 900))
    world.run_for(5 * SECOND)
    source = world.host("n0")
    fetcher = world.host("n2")
    cid = source.blobs.put(b"a result")
    world.partition(["n2"])
    world.run_for(10 * SECOND)
    world.post(fetcher, BlobWanted(cid, source.id, 60 * SECOND))
    world.run_for(15 * SECOND)
    assert cid not in fetcher.blobs.cids()
    world.heal()
    world.run_for(12 * SECOND)
    assert cid in fetcher.blobs.cids()


@pytest.mark.long
def test_a_blob_that_is_claimed_again_during_a_commit_stays():
    """Guard against a release, held back by a commit, that removes a blob in renewed use."""
    assert violation_in("blob-claimed-during-commit") == ""


@pytest.mark.long
@pytest.mark.parametrize(
    "scenario",
    [
        "whole-during-partition",
        "roll-call-at-the-end",
        "standby-between-contacts",
        "link-closed-while-meeting",
        "loss-report-behind-failed-commit",
        "link-state-lost-at-the-end",
        "pass-with-unequal-clocks",
        "lease-displaced-as-it-is-accepted",
        "task-repeated-after-a-rollback",
        "damaged-wrong-result",
        "link-that-times-out-at-one-end",
        "model-stopped-by-another-operator",
        "late-pass-at-the-end",
        "removed-job-whose-damaged-disk-is-wiped",
    ],
)
def test_no_invariant_fails_in_a_healthy_mesh(scenario):
    """Guard against false alarms of the simulator and its invariants."""
    assert violation_in(scenario) == ""


@pytest.mark.long
def test_a_coordinator_that_is_restored_from_a_backup_joins_its_jobs_group():
    """Guard against it founding a second group, which replaces its replica of the first."""
    assert violation_in("coordinator-restored-from-backup") == ""


@pytest.mark.long
def test_a_backup_from_before_the_guardians_may_fail_a_job_whose_files_are_gone():
    """Guard against a false alarm: the manual lists this among the exceptions to the promises."""
    assert violation_in("backup-from-before-the-guardians") == ""


@pytest.mark.long
def test_a_restarted_coordinator_stops_waiting_once_its_link_is_back():
    """Guard against it expecting its holders' claims only at the next pass, minutes later."""
    assert violation_in("coordinator-restarts-before-a-link") == ""


@pytest.mark.long
def test_a_removed_guardian_keeps_no_checkpoint():
    """Guard against it pinning one that was announced just before its removal."""
    assert violation_in("removed-guardian-checkpoint") == ""


@pytest.mark.long
def test_a_lease_ends_soon_after_the_link_to_its_holder_has_recovered():
    """Guard against a lost offer that waits for a contact which is no longer needed."""
    assert violation_in("lease-after-link-recovery") == ""


@pytest.mark.long
def test_a_delayed_message_does_not_bring_a_stopped_model_back():
    assert violation_in("stopped-model-delayed-message") == ""


@pytest.mark.long
def test_a_suspect_is_not_declared_dead_because_its_outage_begins():
    assert violation_in("suspect-whose-outage-begins") == ""


@pytest.mark.long
def test_a_stage_does_not_resume_from_a_checkpoint_of_another_input():
    """Guard against resuming after the stage before it has run again, with another output."""
    assert violation_in("checkpoint-of-another-input") == ""


def test_a_simulated_shard_may_run_for_hours():
    """Guard against a wall-time limit of ten estimates, which exceeded what a job may ask for."""
    action = Submit(source="a", sink="a", shards=1, estimate_s=14_400.0, deadline_s=20_000.0)
    spec = modelled_job(action, NodeId("a"), [cid_of(b"input")], cid_of(b"model"))
    assert job_specs.decode(msgspec.msgpack.encode(spec)).limits.wall_s == 144_000


@pytest.mark.long
def test_a_packet_for_a_destroyed_node_may_expire_as_the_run_ends():
    """Guard against taking the report of that loss for a packet that stays in custody."""
    assert violation_in("expiry-at-the-end") == ""


def test_a_shard_that_is_stopped_as_it_is_started_does_not_run():
    assert violation_in("shard-that-ends-after-its-job") == ""


@pytest.mark.long
def test_a_holder_that_hears_no_verdict_on_its_coordinator_turns_to_the_guardians(monkeypatch):
    """Guard against renewing forever with a destroyed node, beyond the reach of suspicions."""
    monkeypatch.setattr(ShardRunner, "on_verdict", lambda *_: [])
    world = cabled("ab", "ac", "bc", "bd", "cd")
    world.run_for(2 * SECOND)
    job = submit(world, "a", "b", shards=8, estimate_s=10.0)
    world.run_for(3 * SECOND)
    assert world.node("d").scheduler.runner.held
    world.destroy("a")
    world.run_for(2 * MINUTE)
    assert world.job(job).row.status is JobStatus.COMPLETED
    assert [name for name in "bcd" if world.node(name).scheduler.runner.held] == []


@pytest.mark.long
def test_a_hello_in_flight_at_the_end_of_a_contact_does_not_prolong_it():
    """Guard against packets that are sent on a link whose handshake ended after its contact."""
    assert violation_in("handshake-after-the-contact") == ""


@pytest.mark.long
def test_a_refused_link_does_not_end_the_isolation_of_a_revoked_node():
    """Guard against a false alarm: no refutation can reach a node whose links are refused."""
    assert violation_in("revoked-node-alone") == ""


@pytest.mark.long
def test_a_job_that_loses_its_sink_may_publish_an_output_on_two_nodes():
    """Guard against a false alarm: the manual lists this among the outcomes of publishing."""
    assert violation_in("published-again-for-a-new-sink") == ""


@pytest.mark.long
def test_files_may_wait_while_their_result_is_larger_than_the_rest_of_the_store():
    """Guard against a false alarm: the store is under 90% full, but has no room for a result."""
    assert violation_in("result-larger-than-the-rest") == ""


@pytest.mark.long
def test_a_verified_job_is_taken_over_with_results_from_before_its_group():
    """Guard against the crash of a new leader that takes a delivered copy for a shard."""
    assert not violation_in("takeover-with-delivered-copies")


@pytest.mark.long
def test_the_last_guardian_of_a_forgotten_attempt_does_not_contradict_a_retry():
    """Guard against a check that confuses two attempts with one number after a restore."""
    assert violation_in("retry-beside-a-stranded-guardian") == ""


@pytest.mark.long
def test_a_guardian_whose_disk_is_rolled_back_is_told_again_of_a_removal():
    """Guard against it holding the removed job's blobs until the job's deadline."""
    assert violation_in("rolled-back-guardian-of-a-removed-job") == ""


@pytest.mark.long
def test_a_maker_that_is_cut_off_waits_to_hear_of_a_second_holder():
    """Guard against a job that fails with `no-second-holder` only because of a partition."""
    assert violation_in("second-holder-behind-a-partition") == ""


@pytest.mark.long
def test_a_planned_dial_is_not_taken_for_that_of_a_seed():
    """Guard against a false alarm when a jump of the clock makes both fall due in one event."""
    assert violation_in("planned-dial-as-a-search-begins") == ""


@pytest.mark.long
def test_a_shard_that_began_before_its_job_had_guardians_is_adopted():
    """Guard against a holder that knows no guardian, and keeps its shard until the deadline."""
    world = cabled("ab", "ac", "bc")
    world.cut_off(["c"])
    world.run_for(5 * SECOND)
    job = submit_job(world, Submit(source="a", sink="b", on=("b",), shards=1, estimate_s=90.0))
    world.run_for(2 * SECOND)
    held = world.host("b").running.scheduler.runner.held
    (shard,) = held.values()
    assert shard.offer.guardians == ()
    world.heal()
    world.run_for(30 * SECOND)
    world.destroy("a")
    world.run_for(70 * SECOND)
    assert (world.job(job).row.status, held) == (JobStatus.COMPLETED, {})


@pytest.mark.long
def test_an_adoption_after_a_rollback_is_not_taken_for_the_start_of_a_pipeline():
    """Guard against a false alarm: the shard was running already."""
    assert violation_in("pipeline-adopted-after-a-rollback") == ""


@pytest.mark.long
def test_a_leader_that_is_elected_again_adopts_as_a_new_leader():
    """Guard against a false alarm about leases that had expired in its earlier term."""
    assert violation_in("adopted-in-a-later-term") == ""


@pytest.mark.long
def test_a_backup_brings_back_an_older_state_even_if_the_disk_was_empty():
    """Guard against a false alarm: the rollback lost no row, but a service repeats a turn."""
    assert violation_in("rollback-after-a-wipe") == ""


@pytest.mark.long
def test_a_new_node_with_a_wrong_date_may_link_during_its_peers_pass():
    """Guard against a false alarm: an empty disk shows no jump of the date."""
    assert violation_in("new-disk-with-a-wrong-date") == ""


@pytest.mark.long
def test_a_stream_keeps_a_letters_place_while_both_ends_have_a_wrong_date():
    """Guard against a later letter that overtakes it, so that it fails with `stream-passed`."""
    assert violation_in("stream-under-two-wrong-dates") == ""


@pytest.mark.long
def test_an_attempt_that_its_user_has_removed_does_not_count_as_lost():
    """Guard against a false alarm when the restored origin has only the record of the retry."""
    assert violation_in("removal-after-a-restored-retry") == ""


@pytest.mark.long
def test_a_lost_offer_is_retransmitted_and_a_removal_spares_a_forgotten_retry():
    assert violation_in("offer-lost-with-its-relay") == ""
