"""Links and routes over passes that are earlier, later or shorter than predicted."""

import msgspec
import pytest

import protocols
from meshd.core import CloseLink, FrameReceived, TimerFired
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.pass_reports import Correction, corrected
from protocols import record
from protocols.link import Heartbeat
from protocols.record import Statement, Suspicion, SuspicionReport
from protocols.types import HOUR, MILLISECOND, SECOND
from tests.network.forwarding.neighbours_harness import BEGIN, FINISH, L1, A, NeighboursHarness
from tests.network.forwarding.spoiled_passes import is_linked, verdict, world_with

PREDICTED = [("g", "sat", 1000, 1060), ("g", "sat", 4000, 4060)]

either_dials = pytest.mark.parametrize("seed", [1, 2, 3])
"""The seed decides the node ids, and so which end of a link dials."""


def moved(start, end):
    return [("g", "sat", start, end), PREDICTED[1]]


def arrival_s(world, packet):
    return world.recorder.sent[packet].arrived_at / SECOND


@pytest.mark.long
@either_dials
@pytest.mark.parametrize("start", [830, 880, 1020, 1120, 1225])
def test_packets_cross_a_pass_that_has_moved_by_up_to_three_minutes(seed, start):
    """The far station is behind a cable, and learns of the pass only through gossip."""
    first = ("g", "sat", 0, 30)
    true = [first, *moved(start, start + 60)]
    world = world_with([first, *PREDICTED], true, seed=seed, cables=[("far", "g")])
    world.run_until(100 * SECOND)
    ends = (("far", "sat"), ("sat", "far"))
    packets = [world.send(*pair, lifetime_ns=2 * HOUR) for pair in ends]
    world.run_until(1500 * SECOND)
    assert all(start <= arrival_s(world, packet) < start + 11 for packet in packets)
    assert verdict(world, "far", "sat") is verdict(world, "sat", "g") is None


@either_dials
def test_a_pass_that_has_moved_further_is_missed(seed):
    world = world_with(PREDICTED, moved(1245, 1305), seed=seed)
    world.run_until(100 * SECOND)
    packet = world.send("g", "sat", lifetime_ns=2 * HOUR)
    world.run_until(3000 * SECOND)
    assert verdict(world, "g", "sat") == "suspect"
    world.run_until(4100 * SECOND)
    assert 4000 < arrival_s(world, packet) < 4001
    assert verdict(world, "g", "sat") is None


@pytest.mark.long
@either_dials
@pytest.mark.parametrize("heartbeat_ns", [0, SECOND])
def test_a_link_that_always_works_is_one_link_with_three_minutes_on_each_side(seed, heartbeat_ns):
    world = world_with(PREDICTED, [("g", "sat", 0, 9000)], seed=seed, heartbeat_ns=heartbeat_ns)
    for at_s, expected in ((819, False), (821, True), (1239, True), (1241, False), (2000, False)):
        world.run_until(at_s * SECOND)
        assert is_linked(world, "g", "sat") == is_linked(world, "sat", "g") == expected
    assert len(world.links.all_links) == 1


def test_a_reply_to_a_probe_that_is_read_after_the_margin_closes_the_link():
    harness = NeighboursHarness(A)
    harness.ready(L1, BEGIN)
    harness.router.predicts_gap = lambda node, at: at >= FINISH
    harness.neighbours.handle(TimerFired(), FINISH)
    reply = FrameReceived(L1, protocols.LINK.encode(Heartbeat(FINISH, FINISH)))
    effects = harness.neighbours.handle(reply, FINISH + 200 * SECOND)
    assert any(isinstance(each, CloseLink) for each in effects)


@either_dials
def test_a_pass_on_time_is_not_delayed_and_is_not_dialled_after_its_end(seed):
    world = world_with(PREDICTED, PREDICTED, seed=seed)
    world.run_until(1000 * SECOND + 100 * MILLISECOND)
    assert is_linked(world, "g", "sat")
    world.run_until(1063 * SECOND)
    assert not is_linked(world, "g", "sat")
    deadlines = [world.node(name).neighbours.next_deadline() for name in ("g", "sat")]
    assert deadlines == [(4000 - 180) * SECOND] * 2


@either_dials
def test_a_probe_does_not_keep_a_dead_link_into_the_next_contact(seed):
    passes = [PREDICTED[0], ("g", "sat", 1061.25, 1200)]
    world = world_with(passes, passes, seed=seed)
    world.run_until(1060 * SECOND + 100 * MILLISECOND)
    packet = world.send("g", "sat")
    world.run_until(1070 * SECOND)
    assert 1061.25 < arrival_s(world, packet) < 1062


def test_links_of_a_connected_mesh_keep_to_their_contacts():
    always = [("g", "sat", 0, 8 * 3600), ("h", "sat", 0, 8 * 3600)]
    world = world_with([always[0], ("h", "sat", 1000, 1060)], always, cables=[("g", "h")])
    for at_s, expected in ((999, False), (1001, True), (1059, True), (1061, False)):
        world.run_until(at_s * SECOND)
        assert is_linked(world, "h", "sat") == expected
    world.kill("sat")
    world.run_for(5 * SECOND)
    assert verdict(world, "h", "sat") == "gone"


def test_a_missing_pass_is_predicted_to_resume_and_then_given_up():
    predicted = [("g", "sat", 1000, 1600), PREDICTED[1]]
    world = world_with(predicted, predicted[1:], cables=[("far", "g")])
    router = world.node("far").router
    for at_s, arrives_s in ((1002, 1181), (1180, 1181), (1182, 4000)):
        world.run_until(at_s * SECOND)
        route = router.predict(world.host("far").id, world.host("sat").id, world.now)
        assert route.arrive // SECOND == arrives_s
    assert world.node("g").router.missing_neighbours == (world.host("sat").id,)


def test_the_stale_report_of_the_end_behind_a_gap_is_not_believed():
    world = world_with(PREDICTED, moved(1000, 1100), cables=[("far", "g")])
    router = world.node("far").router
    for at_s, arrives_s in ((1090, 1090), (1110, 4000)):
        world.run_until(at_s * SECOND)
        route = router.predict(world.host("sat").id, world.host("far").id, world.now)
        assert route.arrive // SECOND == arrives_s


@pytest.mark.parametrize(
    ("begin", "finish", "is_up", "expected"),
    [
        (80, 100, True, [(80, 200), (500, 600)]),
        (200, 260, True, [(100, 260), (500, 600)]),
        (100, 150, False, [(150, 200), (500, 600)]),
        (100, 200, False, [(500, 600)]),
        (200, 550, True, [(100, 200), (500, 600)]),
        (300, 400, True, [(100, 200), (500, 600)]),
    ],
)
def test_a_correction_changes_only_the_contact_that_it_adjoins(begin, finish, is_up, expected):
    rows = [(0, 1, 100, 200), (0, 1, 500, 600), (1, 2, 100, 200), (1, 3, 100, 200)]
    plan = plan_from_contacts(["satellite"] * 4, rows, 1, (0, 1000))
    changed = corrected(plan, (Correction(0, 1, begin, finish, is_up),), frozenset([3]))
    assert changed.intervals_by_pair() == {(0, 1): expected, (1, 2): [(100, 200)]}


def test_only_a_suspicion_that_counts_passes_is_longer_than_in_earlier_releases():
    report = SuspicionReport((Suspicion(1, 10), Suspicion(2, 20, passes=2)))
    signed = record.sign(Statement("a", 1, 0, 1, report), lambda data: b"")
    assert msgspec.msgpack.decode(signed.statement)[4] == ["doubts", [[1, 10], [2, 20, 2]]]
    assert record.read(signed).body == report
