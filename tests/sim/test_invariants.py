"""Tests that violate the checker's rules on purpose, to show that each check can fire."""

from dataclasses import replace

import pytest

from meshd.core import (
    FrameReceived,
    LinkDown,
    LinkUp,
    PayloadLost,
    PayloadOffered,
    ReportJob,
    Started,
    TimerFired,
)
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import SPACECRAFT
from protocols.priority import Priority
from protocols.types import MILLISECOND, MINUTE, SECOND, JobId, LinkId, NodeId, PacketId
from sim.engine.blob_store import MemoryBlobStore
from sim.engine.host import IDLE_WAKES_MAX, Host
from sim.engine.identity import modelled_verifier
from sim.engine.medium import LinkChannel, Transmission
from sim.invariants.checker import InvariantChecker
from sim.invariants.invariant import Violation
from sim.invariants.packets import packets_so_far
from sim.outcomes.outcome import PacketOutcome
from sim.scenario.actions import Pause, Resume, Slow
from sim.world import World
from tests.sim.sample_worlds import IDLE, LIGHT, START, cabled, submit

LINK = LinkId(1)
"""The id of the link that the `checkers` fixture brings up."""


@pytest.fixture
def host() -> Host:
    return cabled("ab").host("a")


@pytest.fixture
def checkers(host: Host) -> InvariantChecker:
    checkers = InvariantChecker(modelled_verifier())
    checkers.before_event(host, Started(), START)
    checkers.before_event(host, LinkUp(LINK, NodeId("b"), True), START)
    return checkers


def test_lawful_events_pass(checkers: InvariantChecker, host: Host):
    checkers.before_event(host, FrameReceived(LINK, b"x"), START + 1)
    checkers.before_event(host, LinkDown(LINK, "peer-closed"), START + 2)
    checkers.on_frame_arrived(
        LinkChannel(lambda at: LIGHT, 1e9), Transmission(START, START + LIGHT)
    )


def test_time_never_goes_back(checkers: InvariantChecker, host: Host):
    with pytest.raises(Violation, match="time never goes back"):
        checkers.before_event(host, TimerFired(), START - 1)


def test_no_frame_comes_over_a_closed_link(checkers: InvariantChecker, host: Host):
    checkers.before_event(host, LinkDown(LINK, "peer-closed"), START)
    with pytest.raises(Violation, match="closed link"):
        checkers.before_event(host, FrameReceived(LINK, b"x"), START)


def test_a_link_id_is_used_once(checkers: InvariantChecker, host: Host):
    checkers.before_event(host, LinkDown(LINK, "peer-closed"), START)
    with pytest.raises(Violation, match="used once"):
        checkers.before_event(host, LinkUp(LINK, NodeId("b"), True), START)


def test_the_dead_hear_nothing(checkers: InvariantChecker, host: Host):
    checkers.on_killed(host)
    with pytest.raises(Violation, match="a crashed node receives no event"):
        checkers.before_event(host, TimerFired(), START)


def test_nothing_is_faster_than_light(checkers: InvariantChecker):
    with pytest.raises(Violation, match="faster than light"):
        checkers.on_frame_arrived(
            LinkChannel(lambda at: LIGHT, 1e9), Transmission(START, START + LIGHT - 1)
        )


def test_nothing_departs_after_the_contact(checkers: InvariantChecker):
    with pytest.raises(Violation, match="departs outside its contact"):
        checkers.on_frame_arrived(
            LinkChannel(lambda at: LIGHT, 1e9, START), Transmission(START, START + LIGHT)
        )


def test_every_refusal_has_a_code(checkers: InvariantChecker, host: Host):
    with pytest.raises(Violation, match="code"):
        checkers.before_event(host, LinkDown(LINK, ""), START)
    with pytest.raises(Violation, match="code"):
        checkers.on_effect(host, PayloadLost(PacketId("p"), "app", NodeId("b"), "", NodeId("a")))
    with pytest.raises(Violation, match="code"):
        checkers.on_effect(host, ReportJob(JobId("j"), "failed"))


def test_one_event_may_adopt_a_run_and_hand_its_job_over():
    world = cabled("ab")
    world.run_for(SECOND)
    job = JobId("j")
    reports = [ReportJob(job, "adopted", 3, NodeId("b")), ReportJob(job, "handed-over")]
    world.checker.after_event(world.host("a"), TimerFired(), reports)
    assert not world.checker.reached["work was adopted after a gap"]


def test_a_shard_is_delivered_once_and_a_job_ends_once(checkers: InvariantChecker, host: Host):
    delivered = ReportJob(JobId("j"), "delivered", 3)
    ended = ReportJob(JobId("j"), "completed")
    for report, law in ((delivered, "delivered once"), (ended, "ends once")):
        checkers.on_effect(host, report)
        with pytest.raises(Violation, match=law):
            checkers.on_effect(host, report)


def test_a_packet_does_not_vanish():
    world = cabled("ab")
    world.run_for(SECOND)
    packet = PacketId("ghost")
    world.recorder.sent[packet] = PacketOutcome(packet, "a", "b", "app", 0, START)
    with pytest.raises(Violation, match="vanish"):
        world.count_packets()
    world.recorder.died.add(packet)
    assert world.count_packets()["lost"] == 1
    (outcome,) = packets_so_far(world.recorder, world.packets_held())
    assert outcome.lost == "node-killed"


def test_a_parcel_is_given_up_when_each_payload_in_it_is() -> None:
    """A batch's source reports the loss of each payload, never the id of the batch itself."""
    world = cabled("ab")
    world.run_for(SECOND)
    a = world.host("a")
    b = world.host("b")
    world.partition(["b"])
    world.node("a").cluster.local_health.on_late_answer(10 * SECOND)
    for number in range(3):  # the first payload is sent unbatched
        offer = (PacketId(f"p{number}"), b.id, "job", b"", 10 * SECOND)
        world.inject(a, PayloadOffered(*offer, priority=Priority.CONTROL))
    world.run_for(3 * SECOND)
    assert "parcel" in {held.packet.port for held in world.node("a").forwarder.view()}
    world.run_for(MINUTE)
    assert world.node("a").forwarder.view() == ()


def test_a_node_paused_while_working_may_be_hot_until_it_has_cooled() -> None:
    """The battery stays full throughout, which must not end the allowance for overheating."""
    world = World(1, start=START)
    always_light = replace(SPACECRAFT["bench"], lamp_period_ns=0)
    world.add("a", work=WorkPolicy(2, craft=always_light))
    world.add("b", work=IDLE)
    world.start()
    world.connect("a", "b", LIGHT)
    world.run_for(SECOND)
    world.injector.table[Slow](Slow(nodes=("a",), lag="0ms", speed=0.05))
    submit(world, "a", "a", 2, 5.0)
    world.run_for(SECOND)
    world.injector.table[Pause](Pause(nodes=("a",)))
    world.run_for(MINUTE)
    world.injector.table[Resume](Resume(nodes=("a",)))
    supply = world.node("a").scheduler.runner.supply
    assert isinstance(supply, SolarSupply)
    world.run_for(MILLISECOND)
    assert supply.view(world.now).temperature_k > always_light.hot_k
    world.run_for(MINUTE)


def test_a_node_that_wakes_for_ever_is_caught(host: Host):
    for _ in range(IDLE_WAKES_MAX):
        host.check_wake_loop(START)
    with pytest.raises(AssertionError, match="wakes for ever"):
        host.check_wake_loop(START)
    host.check_wake_loop(START + 1)


def test_blobs_in_memory_verify_what_they_store():
    blobs = MemoryBlobStore()
    cid = blobs.put(b"abcdef")
    blobs.release(cid)
    assert blobs.read(cid, 0, 3) is None
    assert blobs.write(cid, 0, b"abc", 6) == "partial"
    assert blobs.write(cid, 0, b"abc", 6) == "partial"
    assert blobs.write(cid, 0, b"abc", 7) == "bad-piece"
    assert blobs.write(cid, 3, b"def", 6) == "stored"
    assert blobs.get(cid) == b"abcdef"
    blobs.release(cid)
    assert blobs.write(cid, 0, b"wrong!", 6) == "hash-mismatch"
    assert blobs.cids() == ()
