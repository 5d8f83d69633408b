"""Tests that an overloaded node lengthens its timeouts, and that a healthy node does not."""

import pytest

from meshd.base.waits import Pace
from meshd.cluster.local_health import HOPS, MULTIPLIER_MAX, PROMPT_NS, TURNS, WAKES, LocalHealth
from meshd.core import PayloadOffered, TimerFired
from protocols.types import HOUR, MILLISECOND, SECOND
from tests.routing.late_timers import overload
from tests.scheduler.jobs.coordinator_harness import T0, CoordinatorHarness
from tests.scheduler.jobs.ring_worlds import ring

pytestmark = pytest.mark.usefixtures("no_probes")


def test_a_node_measures_how_late_its_timers_fire() -> None:
    node = ring().node("a")
    assert node.router.cluster.local_health.slack_ns == 0
    due = node.next_deadline()
    assert due is not None
    node.handle(TimerFired(), due + 80 * MILLISECOND)
    assert node.router.cluster.local_health.slack_ns == TURNS * 80 * MILLISECOND // WAKES


def test_late_answers_of_neighbours_count_though_timers_are_in_time() -> None:
    health = LocalHealth()
    health.on_late_answer(PROMPT_NS)
    assert health.slack_ns == 0
    health.on_late_answer(PROMPT_NS + 2 * SECOND)
    assert health.slack_ns == HOPS * 2 * SECOND // WAKES


def test_offers_last_longer_on_an_overloaded_node() -> None:
    usual = CoordinatorHarness()
    busy = CoordinatorHarness()
    busy.router.cluster.local_health.on_late_timer(80 * MILLISECOND)
    ends = [harness.submit() and harness.coordinator.next_deadline() for harness in (usual, busy)]
    assert ends[1] - ends[0] == 2 * busy.router.cluster.local_health.slack_ns > 0


def test_a_suspended_computer_recovers_soon() -> None:
    health = LocalHealth()
    health.on_late_timer(HOUR)
    assert health.slack_ns == TURNS * SECOND // WAKES
    for _ in range(60):
        health.on_late_timer(0)
    assert health.slack_ns < MILLISECOND


def test_lasting_lateness_raises_the_multiplier_up_to_its_limit() -> None:
    health = overload(LocalHealth(), 4, HOUR)
    assert (health.multiplier, health.pace, health.allowance_ns) == (4, Pace(4), 30 * SECOND)
    assert overload(health, 1_000, HOUR).multiplier == MULTIPLIER_MAX


def test_pauses_and_late_answers_are_no_overload() -> None:
    health = LocalHealth()
    for number in range(1, 100):
        health.on_late_answer(3 * SECOND)
        health.on_timer(number * HOUR, number * HOUR + (0 if number % 4 else 30 * SECOND))
        assert health.multiplier == 1


def test_lateness_is_judged_in_real_time() -> None:
    assert overload(LocalHealth(Pace(300)), 300, HOUR).pace == Pace(300)
    assert overload(LocalHealth(Pace(300)), 900, HOUR).pace == Pace(900)


@pytest.mark.parametrize(("after_s", "multiplier"), [(19, 8), (20, 4), (40, 2), (86_400, 1)])
def test_the_multiplier_decays_once_timers_are_punctual(after_s: int, multiplier: int) -> None:
    health = overload(LocalHealth(), 8, HOUR)
    health.on_timer(HOUR + after_s * SECOND, HOUR + after_s * SECOND)
    assert health.multiplier == multiplier


def test_an_overloaded_coordinator_grants_long_leases() -> None:
    harness = CoordinatorHarness()
    overload(harness.router.cluster.local_health, 2, T0)
    harness.submit()
    assert T0 + 30 * SECOND <= expiry_of_first_lease(harness) < T0 + 80 * SECOND


def test_an_overload_that_follows_an_offer_extends_its_lease_for_a_while() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    overload(harness.router.cluster.local_health, 3, T0)
    assert T0 + 20 * SECOND < expiry_of_first_lease(harness) < T0 + 40 * SECOND


def expiry_of_first_lease(harness: CoordinatorHarness) -> int:
    """Fire a coordinator's timers until the first shard loses its holder, and return that time."""
    offered = harness.row()
    while harness.row() == offered:
        at = harness.coordinator.next_deadline()
        harness.coordinator.wake(at)
    return at


@pytest.mark.parametrize(("port", "lifetime_s"), [("job", 35), ("blob", 35), ("app", 5)])
def test_overload_extends_no_lifetime_that_a_user_chose(port: str, lifetime_s: int) -> None:
    world = ring(("a", "b"))
    node = world.node("a")
    overload(node.router.cluster.local_health, 4, world.now)
    offer = PayloadOffered(world.next_packet_id("a"), world.host("b").id, port, b"", 5 * SECOND)
    node.handle(offer, world.now)
    (held,) = node.forwarder.view()
    assert held.packet.expires_at == world.now + lifetime_s * SECOND
    assert held.wake_at == held.due_at + 8 * SECOND
