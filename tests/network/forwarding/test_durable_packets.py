"""Tests that a durable packet which a relay has acknowledged survives the relay's crash."""

import pytest

from protocols.types import MILLISECOND, SECOND, Duration
from sim.experiment import open_scenario, run_experiment
from sim.invariants.encryption import plain_text_of
from sim.outcomes.parity import compare_outcomes
from sim.world import World, post_letter
from sim.world_options import WorldOptions
from tests.sim.sample_worlds import cabled, planned


def carried_over_a_crash(durable: bool) -> World:
    """Run a world in which n1 crashes and restarts while it holds a packet for a later contact."""
    world = planned((0, 1, 0, 1_000), (1, 2, 0, 8), (1, 2, 60, 120))
    world.run_for(10 * SECOND)
    world.send("n0", "n2", b"hello", lifetime_ns=300 * SECOND, durable=durable)
    world.run_for(5 * SECOND)
    (held,) = world.node("n1").forwarder.view()
    assert plain_text_of(held.packet, world.host("n2")) == b"hello"
    world.kill("n1")
    assert world.count_packets()["held"] == durable
    world.run_for(5 * SECOND)
    world.restart("n1")
    world.run_for(100 * SECOND)
    return world


@pytest.mark.parametrize("durable", [True, False])
def test_a_packet_outlives_the_crash_of_its_only_custodian_if_it_is_durable(durable: bool) -> None:
    world = carried_over_a_crash(durable)
    ends = {"delivered": int(durable), "lost": int(not durable)}
    assert world.count_packets() == {"sent": 1, **ends, "held": 0}
    assert not any(key.startswith("custody/") for host in world.hosts.values() for key in host.rows)


def latency_over_a_relay(commit_ns: Duration) -> Duration | None:
    world = cabled("ab", "bc", physics=WorldOptions(commit_ns=commit_ns))
    world.run_for(10 * SECOND)
    world.send("a", "c", b"hello", durable=True)
    world.run_for(10 * SECOND)
    (sent,) = world.recorder.delivered()
    return sent.latency_ns


def test_only_the_acknowledgement_of_a_durable_packet_waits_for_the_disk() -> None:
    assert latency_over_a_relay(80 * MILLISECOND) == latency_over_a_relay(0)


def test_a_packet_is_in_custody_once_what_it_is_made_of_is_on_disk() -> None:
    """A packet in custody earlier could leave over a link that comes up during the commit."""
    world = cabled("ab", physics=WorldOptions(commit_ns=50 * MILLISECOND))
    world.run_for(10 * SECOND)
    post_letter(world, "a", "b", b"hello")
    world.run_for(49 * MILLISECOND)
    assert len(world.node("a").letters.outbox.view()) == 1
    assert world.node("a").forwarder.view() == ()
    world.run_for(2 * MILLISECOND)
    assert len(world.node("a").forwarder.view()) == 1


@pytest.mark.long
def test_letters_fare_alike_on_a_heap_and_among_whole_daemons() -> None:
    """Compare the heap and full drivers on a stream of letters whose relay crashes and restarts."""
    document = open_scenario("letters")
    heap, full = (run_experiment(document, driver, 1) for driver in ("heap", "full"))
    assert compare_outcomes(heap, full).differences == []
    assert [letter.state for letter in full.letters] == ["ok"] * 13
    waits = [a.settled_at - b.settled_at for a, b in zip(full.letters, heap.letters, strict=True)]
    assert max(map(abs, waits)) < MILLISECOND
