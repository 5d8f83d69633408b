"""An event reaches only the machines that need it, and no machine's deadline is missed."""

from pathlib import Path

import pytest

from meshd.core import PayloadArrived, ReportJob, StatementAccepted, TimerFired
from meshd.node.node import _NEVER, Node
from meshd.node.subscribers import SUBSCRIBERS, Part
from protocols.record import KINDS
from protocols.types import MINUTE, SECOND
from tests.node.call_counts import settled_mesh
from tests.sim.sample_worlds import submit
from tests.stored_scenarios import StoredScenario

SCENARIOS = Path(__file__).parents[1] / "mutants" / "scenarios"


@pytest.fixture
def audited_deadlines(monkeypatch):
    """Compare the cached deadline of every machine with its real one, after every event."""
    cached_deadline = Node.next_deadline

    def audited_deadline(node):
        earliest = cached_deadline(node)
        for part in Part:
            if node._in_use >> part & 1:
                at = node._machines[part].next_deadline()
                is_cached = node._deadlines[part] == (_NEVER if at is None else at)
                assert is_cached, f"the node has missed a new deadline of {part.name}"
        return earliest

    monkeypatch.setattr(Node, "next_deadline", audited_deadline)


def reached_by(world, event):
    node = world.node("a")
    node.handle(event, world.now)
    return [part for part in Part if node.touched >> part & 1]


def events_of(machine):
    """Return a list to which each further event of a machine is appended."""
    events = []
    handle = machine.handle
    machine.handle = lambda event, now: events.append(event) or handle(event, now)
    return events


@pytest.mark.parametrize(
    ("port", "parts"),
    [("job", [Part.SCHEDULER]), ("blob", [Part.BLOBS]), ("parcel", []), ("app", [])],
)
def test_a_payload_reaches_only_the_owner_of_its_port(port, parts):
    world = settled_mesh()
    payload = PayloadArrived("p", world.host("b").id, port, b"", world.now, (), ())
    assert reached_by(world, payload) == parts


def test_a_beacon_reaches_the_scheduler_and_counts_as_a_sign_of_life():
    world = settled_mesh()
    beacon = StatementAccepted(world.host("b").id, world.node("b").config.work.idle, world.now)
    assert reached_by(world, beacon) == [Part.NEIGHBOURS, Part.SCHEDULER]


def test_every_kind_of_statement_has_subscribers_or_a_signal_of_its_own():
    assert {KINDS[body] for body in KINDS.keys() - SUBSCRIBERS} == {"orbit", "sky", "sky-held"}
    assert all(Part.NEIGHBOURS in SUBSCRIBERS[body] for body in KINDS.keys() & SUBSCRIBERS)


def test_services_and_standing_jobs_hear_nothing_of_another_job_but_its_end():
    world = settled_mesh()
    services = events_of(world.node("a").services)
    member = events_of(world.node("a").standing_member)
    submit(world, "a", "a", 2, 0.1)
    world.run_for(5 * SECOND)
    assert services == []
    assert [(type(each), each.what) for each in member] == [(ReportJob, "completed")]


def test_an_answered_heartbeat_does_not_wake_its_sender_for_a_retry():
    world = settled_mesh()
    events = events_of(world.node("a").neighbours)
    world.run_for(MINUTE)
    assert events.count(TimerFired()) <= 2 * 60  # Each of two links has one in a second.


@pytest.mark.long
@pytest.mark.usefixtures("audited_deadlines")
@pytest.mark.parametrize(
    "name",
    [
        "burst-on-a-slow-link",
        "forgotten-stop",
        "full-store",
        "one-missed-pass",
        "outputs-never-withdrawn",
        "renewal-forgotten",
        "restored-jobs-resume",
        "wrong-dates",
    ],
)
def test_no_change_of_a_deadline_is_missed(name):
    assert StoredScenario.from_file(SCENARIOS / f"{name}.toml").run().details == ""


@pytest.mark.usefixtures("audited_deadlines")
def test_the_audit_notices_a_machine_that_does_not_report():
    world = settled_mesh()
    world.node("a").neighbours.report_deadline = lambda: None
    with pytest.raises(AssertionError, match="NEIGHBOURS"):
        world.run_for(2 * SECOND)
