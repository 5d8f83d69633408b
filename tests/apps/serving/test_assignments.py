"""Replica assignments follow the satellite passes, and clients switch on their own clocks."""

from meshd.apps.serving.logic.assignments import MARGIN_NS, HandoverNeeds, ReplicaAssigner
from meshd.apps.serving.logic.choice import (
    UNANSWERED_MAX,
    count_heartbeats,
    route_of,
    serving_nodes,
)
from meshd.apps.serving.logic.coverage import PlaceCoverage
from meshd.apps.serving.logic.lead_times import ANSWER_MAX_NS, ANSWER_MEMORY_NS, LeadTimes
from meshd.apps.serving.logic.quota import RequestQuota
from meshd.base.waits import REAL_TIME
from meshd.network.forwarding.liveness import Liveness
from protocols.serve import Directory, ModelPart, ModelSpec, ReplicaAssignment
from protocols.types import MILLISECOND, SECOND, Cid, NodeId

A, B, C, D = map(NodeId, "abcd")


def coverage_with(**passes: tuple[int, int]) -> PlaceCoverage:
    spans = {NodeId(node): [(a * SECOND, b * SECOND)] for node, (a, b) in passes.items()}
    return PlaceCoverage(spans, dict.fromkeys(spans, 0))


def follow(
    assigner: ReplicaAssigner, sky: PlaceCoverage, seconds: range, slow: str = ""
) -> list[tuple]:
    steps = (assigner.advance(sky, lambda node, _: node != slow, at * SECOND) for at in seconds)
    return [(change.at / SECOND, change.after, change.why) for step in steps for change in step]


def test_the_longest_stay_serves_and_its_successor_takes_over_before_it_sets() -> None:
    sky = coverage_with(a=(0, 100), b=(0, 300), c=(200, 400), d=(280, 700))
    assigner = ReplicaAssigner("", [0], keeps_standbys=False)
    assert follow(assigner, sky, range(240)) == [(0, B, "begun")]
    assert assigner.assignments == [ReplicaAssignment("", 0, B)]
    follow(assigner, sky, range(240, 241))
    assert assigner.assignments == [ReplicaAssignment("", 0, B, D, 300 * SECOND - MARGIN_NS)]
    assert follow(assigner, sky, range(241, 600)) == [(299.5, D, "left")]


def test_a_satellite_that_rises_at_the_last_moment_follows_only_if_no_other_does() -> None:
    sky = coverage_with(a=(0, 100), b=(50, 200), c=(100, 900))
    assert follow(ReplicaAssigner("", [0], keeps_standbys=False), sky, range(101))[1] == (
        99.5,
        B,
        "left",
    )


def test_with_one_antenna_the_switch_is_where_the_contacts_meet() -> None:
    changes = follow(
        ReplicaAssigner("", [0], keeps_standbys=False),
        coverage_with(a=(0, 90), b=(90, 200)),
        range(100),
    )
    assert changes == [(0, A, "begun"), (90, B, "left")]


def test_a_holder_stays_over_a_gap_and_while_its_successor_is_not_loaded() -> None:
    sky = coverage_with(a=(0, 50), b=(200, 250), c=(300, 400))
    changes = follow(ReplicaAssigner("", [0], keeps_standbys=False), sky, range(350), slow="b")
    assert changes == [(0, A, "begun"), (300, C, "left")]


def assigner_with(start_s: int, answer_s: int, *, is_isolated: bool = False) -> ReplicaAssigner:
    assigner = ReplicaAssigner("", [0], keeps_standbys=False)
    assigner.needs = HandoverNeeds(start_s * SECOND, answer_s * SECOND, is_isolated)
    return assigner


def test_a_slow_start_and_a_long_answer_move_the_handover_earlier() -> None:
    sky = coverage_with(a=(0, 600), b=(100, 1_200))
    assigner = assigner_with(100, 30)
    follow(assigner, sky, range(370))
    assert assigner.assignments == [ReplicaAssignment("", 0, A)]
    follow(assigner, sky, range(370, 371))
    assert assigner.assignments == [ReplicaAssignment("", 0, A, B, 570 * SECOND - MARGIN_NS)]
    assigner.needs = HandoverNeeds(100 * SECOND, 50 * SECOND)
    assert follow(assigner, sky, range(371, 700)) == [(549.5, B, "left")]


def test_a_successor_is_overhead_after_a_start_that_outlasts_the_pass() -> None:
    sky = coverage_with(a=(0, 100), b=(50, 200), c=(150, 400))
    assert follow(assigner_with(300, 0), sky, range(200)) == [(0, A, "begun"), (150, C, "left")]


def test_an_isolated_successor_rises_in_time_unless_it_would_soon_set_too() -> None:
    def successor(b_sets: int, *, is_isolated: bool) -> NodeId:
        sky = coverage_with(a=(0, 300), b=(200, b_sets), c=(280, 900))
        return follow(assigner_with(30, 20, is_isolated=is_isolated), sky, range(301))[1][1]

    assert successor(500, is_isolated=True) == B
    assert successor(500, is_isolated=False) == successor(310, is_isolated=True) == C


def test_an_endless_answer_causes_at_most_one_handover_a_minute_and_is_forgotten() -> None:
    times = LeadTimes(REAL_TIME)
    times.on_answer(100 * ANSWER_MAX_NS, 0)
    assert times.answer_ns == ANSWER_MAX_NS
    sky = coverage_with(**{f"s{at}": (at, at + 620) for at in range(-600, 1_800, 10)})
    assigner = assigner_with(5, times.answer_ns // SECOND, is_isolated=True)
    assert 1 < len(follow(assigner, sky, range(0, 1_200, 5))) <= 1 + 1_200 // 60
    times.on_answer(SECOND, 2 * ANSWER_MEMORY_NS)
    assert times.answer_ns == SECOND


def test_three_nodes_share_three_stages_and_their_standbys() -> None:
    assigner = ReplicaAssigner("", [0, 1, 2], keeps_standbys=True)
    follow(assigner, PlaceCoverage({}, {A: 0, B: 0, C: 0}), range(3))
    assert [assignment.holder for assignment in assigner.assignments] == [A, B, C]
    assert all(
        assignment.successor not in (None, assignment.holder) for assignment in assigner.assignments
    )
    standby = assigner.assignments[1].successor
    assert follow(assigner, PlaceCoverage({}, {A: 0, C: 0}), range(3, 5)) == [(3, standby, "lost")]
    assert all(
        {assignment.holder, assignment.successor} == {A, C} for assignment in assigner.assignments
    )
    assert follow(assigner, PlaceCoverage({}, {}), range(5, 7)) == []


def test_without_a_constellation_a_replica_moves_only_to_a_node_that_is_much_nearer() -> None:
    assigner = ReplicaAssigner("", [0], keeps_standbys=False)
    ms = MILLISECOND
    follow(assigner, PlaceCoverage({}, {A: 20 * ms, B: 30 * ms}), range(2))
    assert follow(assigner, PlaceCoverage({}, {B: 15 * ms, A: 20 * ms}), range(2, 5)) == []
    assert follow(assigner, PlaceCoverage({}, {B: 5 * ms, A: 20 * ms}), range(5, 8)) == [
        (5, B, "left")
    ]


def test_a_client_switches_by_its_clock_and_falls_back_to_any_loaded_node() -> None:
    directory = Directory(
        "m", None, (ReplicaAssignment("", 0, A, B, 10),), ((A, 0), (B, 0), (C, 0))
    )
    asked = (((), 9), ((), 10), ((A,), 9), ((A, B), 9), ((A, B, C), 9))
    assert [serving_nodes(directory, *each) for each in asked] == [[A], [B], [B], [C], []]


def test_a_route_is_that_of_the_nearest_place() -> None:
    spec = ModelSpec(1, "m", "chat", (ModelPart(Cid("x")),) * 2, 0)
    assignments = (
        ReplicaAssignment("far", 0, A),
        ReplicaAssignment("far", 1, B),
        ReplicaAssignment("near", 0, C, A),
        ReplicaAssignment("near", 1, D),
    )
    directory = Directory("m", spec, assignments, ((B, 1),))
    delays = {A: 9, C: 1}
    assert route_of(directory, delays, (), 0) == ((C, A), (D, B))
    assert route_of(directory, delays, (C, D), 0) == ((A, None), (B, None))
    assert route_of(directory, delays, (B, D), 0) is None


def test_a_node_is_silent_after_missed_heartbeats_and_a_far_one_later() -> None:
    liveness = Liveness(UNANSWERED_MAX)
    when = {}
    for heartbeat in range(1, 20):
        count_heartbeats(liveness, {A: 0, B: SECOND, C: 0})
        liveness.on_heard(C)
        when = dict.fromkeys(liveness.silent, heartbeat) | when
    assert when == {A: UNANSWERED_MAX + 1, B: UNANSWERED_MAX + 6}
    assert liveness.on_heard(A) and liveness.silent == {B}


def test_a_quota_admits_its_rate_of_each_client_and_returns_the_wait() -> None:
    quota = RequestQuota(10)
    waits = [quota.admit(A, step * MILLISECOND) for step in range(5_001)]
    assert waits.count(0) == 10 + 50  # the bucket, and five seconds
    assert waits[10] == 90 * MILLISECOND
    assert quota.admit(B, 5 * SECOND) == 0


def test_an_assigner_that_calls_itself_settled_would_change_nothing() -> None:
    sky = coverage_with(a=(0, 100), b=(0, 300), c=(200, 400), d=(280, 500))
    for keeps_standbys, slow in ((False, ""), (False, "d"), (True, "")):
        assigner = ReplicaAssigner("", [0], keeps_standbys=keeps_standbys)
        settled = 0
        for second in range(600):
            before = list(assigner.assignments)
            is_settled = assigner.is_settled(sky, second * SECOND)
            follow(assigner, sky, range(second, second + 1), slow)
            assert not is_settled or assigner.assignments == before
            settled += is_settled
        assert settled > 50
