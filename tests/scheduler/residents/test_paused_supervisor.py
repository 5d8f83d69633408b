"""Time in which a daemon did not run neither proves a version nor fails it."""

import pytest

from protocols.types import SECOND
from sim.engine.host import EventBacklog
from tests.scheduler.residents.resident_fleet import Fleet, running


def pause(fleet: Fleet, seconds: float) -> None:
    host = fleet.world.host("b")
    fleet.world.hold_events(host, EventBacklog(None))
    fleet.wait(seconds)
    fleet.world.release_events(host)


def test_a_pause_proves_no_version() -> None:
    fleet = running()
    fleet.update("second", canary="b")
    pause(fleet, 15)
    fleet.wait(7)
    assert fleet.states("b") == "b proving 2"
    fleet.wait(4)
    assert fleet.states("b") == "b running 2"


def test_a_pause_trips_no_watchdog() -> None:
    fleet = Fleet()
    fleet.start(watchdog_s=4)
    supervisor = fleet.world.node("b").residents.member.installed()[0].supervisor
    for _ in range(3):
        supervisor.on_heartbeat(supervisor.process, fleet.world.now)
        supervisor.review(fleet.world.now + 5 * SECOND)  # A daemon takes its timers first.
        assert supervisor.row.failures == 0


@pytest.mark.parametrize(("behaviour", "state"), [("good", "running 2"), ("hang", "rolled-back 1")])
def test_proofs_and_watchdogs_end_where_every_timer_is_late(behaviour, state) -> None:
    fleet = running()
    fleet.update("second", behaviour, canary="b", watchdog_s=4 * (behaviour == "hang"))
    fleet.world.hold_events(fleet.world.host("b"), EventBacklog(2 * SECOND))
    fleet.wait(120)
    assert fleet.states("b") == f"b {state}"


@pytest.mark.parametrize("watchdog_s", [0, 4])
def test_a_proven_program_needs_no_timer_events(watchdog_s: int) -> None:
    fleet = Fleet()
    fleet.start(watchdog_s=watchdog_s)
    fleet.wait(15)
    supervisor = fleet.world.node("b").residents.member.installed()[0].supervisor
    reviews = []
    review = supervisor.review
    supervisor.review = lambda now: reviews.append(now) or review(now)
    fleet.wait(20)
    assert len(reviews) == (10 if watchdog_s else 0)  # These are its heartbeats.
