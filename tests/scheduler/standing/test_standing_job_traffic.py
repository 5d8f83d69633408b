"""Tests that a standing job's member sends no needless reports."""

import pytest

from meshd.core import Event, PayloadArrived
from meshd.node.node import Node
from protocols.standing import ORDER_PORT, OUTCOME_PORT
from sim.scenario.actions import Submit
from sim.world import submit_job
from tests.scheduler.standing.standing_worlds import SATELLITE, files, publish, running, until
from tests.sim.sample_worlds import WORKER


def watch(monkeypatch: pytest.MonkeyPatch) -> list[Event]:
    """Return a list that collects the events and signals that all nodes deliver from now on."""
    events: list[Event] = []
    deliveries_of = Node._deliveries_of

    def record(self: Node, event: Event) -> object:
        events.append(event)
        return deliveries_of(self, event)

    monkeypatch.setattr(Node, "_deliveries_of", record)
    return events


def test_a_report_that_waits_for_its_link_is_sent_once(monkeypatch: pytest.MonkeyPatch) -> None:
    world = running()
    publish(world, "images/a")
    until(world, 104)
    events = watch(monkeypatch)
    until(world, 106)
    ports = [event.port for event in events if isinstance(event, PayloadArrived)]
    unasked = ports[: ports.index(ORDER_PORT)]  # Each of the origin's orders gets a report too.
    assert unasked.count(OUTCOME_PORT) == 1
    assert files(world) == ["images/a"]


def test_a_file_that_waits_for_a_slot_is_not_renewed_every_few_seconds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = running()
    own = {"source": SATELLITE, "sink": SATELLITE, "on": SATELLITE, "guardians": 1}
    submit_job(world, Submit(shards=WORKER.slots, estimate_s=400, **own))  # type: ignore[arg-type]
    until(world, 20.5)
    publish(world, "images/a")
    events = watch(monkeypatch)
    until(world, 22.5)
    renewals = [event for event in events if isinstance(event, PayloadArrived)]
    assert world.node(SATELLITE).scheduler.runner.schedule.waiting == 1
    assert len(renewals) <= 13  # The long shards are renewed every 10 s.
    until(world, 107)
    assert files(world) == ["images/a"]
