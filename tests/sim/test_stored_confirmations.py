"""Tests that a node confirms nothing from memory while its disk is behind.

Commits are slow here, and every payload arrives twice, so that each repeat finds a pending write.
"""

from typing import get_args

import pytest

from meshd.core import Note, PayloadArrived, PayloadOffered, Persist
from meshd.core.commits import WRITE_BARRIER
from meshd.core.residents import RemoveResident, StopResident
from meshd.core.standing import StandingJobStopped
from meshd.network.forwarding.forwarder import Forwarder
from meshd.network.letters.mailbox import Mailbox
from meshd.node.node import Node
from meshd.scheduler.jobs import removals
from meshd.scheduler.jobs.coordinator import checkpoints
from meshd.scheduler.jobs.outputs import publications
from meshd.scheduler.replication import barriers
from meshd.scheduler.replication.state import RaftOutput
from meshd.scheduler.residents import origin as resident_origin
from meshd.scheduler.services import server
from meshd.scheduler.standing import member
from meshd.scheduler.standing.ended_jobs import EndedJobs
from protocols.codecs import LinkMessage
from protocols.files import FILE_PORT, AskDelivered, CheckCopies, ShardOutputs
from protocols.job import AskKept
from protocols.recovery import RECOVERY_PORT, ReadRecord
from protocols.service import SERVICE_CALL_PORT, ServiceCall
from protocols.standing import OUTCOME_PORT, StandingReport
from protocols.types import MILLISECOND, SECOND
from sim.invariants.confirmations import CODECS, CONFIRMATIONS
from sim.invariants.invariant import Violation
from sim.scenario.files import parse_scenario
from sim.world import World
from sim.world_options import WorldOptions
from tests.scheduler.outputs.copy_worlds import publishing
from tests.scheduler.residents.resident_fleet import Fleet
from tests.scheduler.standing import standing_worlds
from tests.sim.sample_worlds import cabled
from tests.stored_scenarios import StoredScenario

SLOW_DISKS = WorldOptions(commit_ns=100 * MILLISECOND)

UNSTORED = "nothing is confirmed before it is stored"

NO_CONFIRMATIONS = {
    # Requests and orders, which their sender repeats or withdraws after a restart.
    *[
        "Probe",
        "Steal",
        "Yield",
        "Offer",
        "InputsReady",
        "Adopt",
        "Release",
        "ResultReady",
        "CancelRequest",
        "RemoveJobs",
        "AskKept",
        "AskRuns",
        "RequestVote",
        "ListFiles",
        "PublishOutputs",
        "CopyOutputs",
        "AskDelivered",
        "KeepCopies",
        "DiscardOutputs",
        "CheckCopies",
        "Letter",
        "StandingOrder",
        "StandingStop",
        "StandingRecall",
        "ResidentOrder",
        "ServiceCall",
        "Renewal",
        "FindJobs",
        "ReadRecord",
        "MemberRemoved",
    ],
    # Reports on leases and runs, which a holder keeps only in memory. A lost one is run again.
    *[
        "Bid",
        "Accept",
        "Decline",
        "Renew",
        "Finished",
        "Overdue",
        "Overloaded",
        "LogOutput",
        "CheckpointSaved",
        "RunsReport",
    ],
    # Refusals, hints and soft state, on which no node deletes or acknowledges anything.
    *[
        "NotLeader",
        "NewGuardians",
        "ResultUnavailable",
        "JobExists",
        "CheckpointAvailable",
        "NodeHeartbeat",
        "NodeHeartbeatReply",
        "FileChanges",
        "JobsFound",
    ],
    # The upkeep of links, packets that are not yet acknowledged, and gossip.
    *[
        "Hello",
        "Instance",
        "Heartbeat",
        "Bye",
        "Packet",
        "RoutedPacket",
        "Refused",
        "RuleValue",
        "Digest",
        "Listing",
        "Have",
        "Ask",
        "Records",
    ],
}
"""The names of the messages that promise nothing about their sender's disk."""


def test_every_message_is_classified():
    """A new message goes into `CONFIRMATIONS` if its receiver relies on the sender's disk."""
    unions = [LinkMessage, *(codec._decoder.type for codec in CODECS.values())]
    names = {each.__name__ for union in unions for each in get_args(union)}
    assert names - {each.__name__ for each in CONFIRMATIONS} == NO_CONFIRMATIONS


@pytest.fixture
def repeats(monkeypatch):
    """Deliver each payload of a protocol with confirmations twice, in separate events."""
    handle_event = World.handle_event
    deliveries_of = Node._deliveries_of
    arrivals = []

    def note_arrival(node, event):
        if type(event) is PayloadArrived and event.port in CODECS:
            arrivals.append(event)
        return deliveries_of(node, event)

    def handle_and_repeat(world, host, event):
        handle_event(world, host, event)
        for arrived in arrivals:
            if arrived is not event:
                world.post(host, arrived, world.now + 50 * MILLISECOND)
        arrivals.clear()

    monkeypatch.setattr(Node, "_deliveries_of", note_arrival)
    monkeypatch.setattr(World, "handle_event", handle_and_repeat)


def play(*actions: str, duration_s: int = 15) -> None:
    """Run a timeline on three cabled nodes with slow disks, and raise any violation."""
    text = f"""
        name = "slow-disks"
        question = "?"
        method = "-"
        expectation = "-"
        duration = "{duration_s}s"
        members = ["a", "b", "c"]
        node = {{ commit = "100ms" }}
        cables = [
            {{ between = ["a", "b"] }}, {{ between = ["a", "c"] }}, {{ between = ["b", "c"] }}
        ]
        timeline = [{", ".join("{" + action + "}" for action in actions)}]
    """
    if details := StoredScenario(parse_scenario(text), 1).run().details:
        raise Violation(details)


JOB = 'do = "submit", at = "3s", from = "a", to = "c", on = "b", shards = 1, estimate_s = 2.0'


def publish_outputs():
    play(JOB + ', publish = "out", publish_copies = 1')


def remove_job():
    play(JOB, 'do = "remove", at = "12s", job = "job-1"')


def save_checkpoints():
    play(JOB + ", checkpoint_s = 0.5")


def replicate_job():
    play(JOB + ", guardians = 3")


def post_letter():
    play('do = "post", at = "3s", from = "a", to = "b"')


def show_unguarded_service():
    serve = 'do = "serve", at = "3s", from = "a", on = "c", every = "0.1s", estimate_s = 0.1'
    serve += ", guardians = 1"
    show = 'do = "show-service", from = "b", at = "{}ms"'
    play(serve, *(show.format(at_ms) for at_ms in range(5_000, 6_000, 70)))


def stop_standing_job():
    world = cabled("ab", physics=SLOW_DISKS)
    world.run_for(3 * SECOND)
    standing_worlds.start(world, "a", "b")
    world.inject(world.host("a"), StandingJobStopped("filter"))
    world.run_for(2 * SECOND)
    assert standing_worlds.state(world, "a") == "stopped"


def remove_resident():
    fleet = Fleet(SLOW_DISKS)
    fleet.start(on="b")
    fleet.wait(2)
    fleet.ask(StopResident("fire"))
    fleet.wait(2)
    fleet.ask(RemoveResident("fire"))
    fleet.wait(3)


NO_BARRIER = Note("no-barrier", {})


@pytest.mark.long
@pytest.mark.parametrize(
    ("run", "message", "owner", "guard", "without_guard"),
    [
        (publish_outputs, "OutputsPublished", publications, "WRITE_BARRIER", NO_BARRIER),
        (remove_job, "JobsRemoved", removals, "WRITE_BARRIER", NO_BARRIER),
        (save_checkpoints, "CheckpointStored", checkpoints, "WRITE_BARRIER", NO_BARRIER),
        (show_unguarded_service, "ServiceReply", server, "WRITE_BARRIER", NO_BARRIER),
        (stop_standing_job, "StandingReport", member, "WRITE_BARRIER", NO_BARRIER),
        (remove_resident, "ResidentReportSeen", resident_origin, "WRITE_BARRIER", NO_BARRIER),
        (replicate_job, "Append", barriers, "write_barrier", lambda raft: RaftOutput()),
        (
            post_letter,
            "Receipt",
            Mailbox,
            "_known_row",
            lambda self, stored: (
                NO_BARRIER if self.knows(stored.source, stored.letter.id) else None
            ),
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_repeat_overtakes_a_commit_only_without_its_guard(
    repeats, monkeypatch, run, message, owner, guard, without_guard
):
    run()
    monkeypatch.setattr(owner, guard, without_guard)
    with pytest.raises(Violation, match=f"{UNSTORED}: ., {message}"):
        run()


def test_an_invariant_finds_custody_that_is_accepted_before_its_commit(monkeypatch):
    receive = Forwarder._receive

    def write_last(*arguments):
        return sorted(receive(*arguments), key=lambda effect: type(effect) is Persist)

    world = cabled("ab", "bc", physics=SLOW_DISKS)
    world.run_for(3 * SECOND)
    monkeypatch.setattr(Forwarder, "_receive", write_last)
    world.send("a", "c", b"cargo", durable=True)
    with pytest.raises(Violation, match=f"{UNSTORED}: b, Accepted"):
        world.run_for(SECOND)


@pytest.mark.parametrize(
    ("port", "question"),
    [
        (FILE_PORT, lambda job, maker: AskDelivered(ShardOutputs(job, 0, maker), 0)),
        (FILE_PORT, lambda job, maker: CheckCopies(1, ())),
        ("job", lambda job, maker: AskKept(job, 1, "p")),
        (RECOVERY_PORT, lambda job, maker: ReadRecord(job, 0, 0)),
        (SERVICE_CALL_PORT, lambda job, maker: ServiceCall(1, "discard", "gone@00000000")),
        (OUTCOME_PORT, lambda job, maker: StandingReport("gone@00000000", "running")),
    ],
)
def test_an_answer_on_which_a_peer_may_delete_data_waits_for_earlier_writes(
    port, question, monkeypatch
):
    monkeypatch.setattr(EndedJobs, "is_removed", lambda _, job: job == "gone@00000000")
    world = publishing()
    world.run_for(5 * SECOND)
    node = world.node("a")
    (job,) = node.scheduler.catalogue.led
    asker = world.host("b").id
    payload = CODECS[port].encode(question(job, asker))
    path = (world.now, (asker,), (world.now,))
    arrived = PayloadArrived(world.next_packet_id("b"), asker, port, payload, *path)
    barrier, answer, *_ = node.handle(arrived, world.now)
    assert barrier == WRITE_BARRIER
    assert type(answer) is PayloadOffered and answer.destination == asker
