"""Tests of auctions: the best bid wins, and a node that does not answer causes little delay."""

from random import Random

import numpy as np
import pytest

from meshd.scheduler.placement import auction as limits
from meshd.scheduler.placement.auction import PATIENCE_NS, PROBES_MAX, Auctioneer
from meshd.scheduler.placement.candidates import Candidate, CandidateTable, table_of
from meshd.scheduler.placement.explain import IN_TIME, rank_candidates
from meshd.scheduler.placement.request import Lot
from protocols.job import Bid, Probe
from protocols.types import MILLISECOND, MINUTE, SECOND, NodeId

T0 = 1_000 * SECOND
"""The time at which each auction opens."""

WORK = 4 * SECOND
"""The run time of a typical shard in these tests."""


def nodes(count: int, wait_ns: int = SECOND) -> CandidateTable:
    """Return a table of `count` busy nodes, each a millisecond farther away than the last."""
    return table_of(
        [
            Candidate(NodeId(f"n{i:03}"), 1, wait_ns, 1.0, i * MILLISECOND, i * MILLISECOND)
            for i in range(count)
        ]
    )


def bid_of(probe: Probe, start_ns: int, code: str = "ok") -> Bid:
    return Bid(probe.ask, code, () if code != "ok" else (start_ns,), 1.0)


def winners(auctions: Auctioneer) -> list[NodeId | None]:
    return [
        node for auction in auctions.take_results() for _, node in sorted(auction.nodes.items())
    ]


def test_no_node_is_probed_while_all_are_idle() -> None:
    auctions = Auctioneer(Random(1))
    assert auctions.open("job", [Lot(WORK)] * 2, nodes(9, wait_ns=0), T0) == []
    assert winners(auctions) == ["n000", "n001"]


def test_no_node_is_probed_when_the_trip_is_longer_than_the_work() -> None:
    auctions = Auctioneer(Random(1))
    assert auctions.open("job", [Lot(MILLISECOND)], nodes(9), T0) == []
    assert winners(auctions) == ["n000"]


def test_the_best_bid_wins_once_every_bid_is_in() -> None:
    auctions = Auctioneer(Random(1))
    probes = auctions.open("job", [Lot(WORK)], nodes(40), T0)
    assert len({node for node, _ in probes}) == 4
    for number, (node, probe) in enumerate(probes):
        assert winners(auctions) == []
        auctions.on_bid(node, bid_of(probe, (4 - number) * SECOND), T0 + 100 * MILLISECOND)
    assert winners(auctions) == [probes[-1][0]]
    assert auctions.next_deadline() is None


def test_work_is_placed_at_once_where_no_later_bid_could_win() -> None:
    auctions = Auctioneer(Random(1))
    probes = sorted(auctions.open("job", [Lot(WORK)] * 2, nodes(99), T0))
    (near, probe), (second, other), *_ = probes
    auctions.on_bid(near, bid_of(probe, 0), T0 + 2 * MILLISECOND)
    (auction,) = auctions.take_results()
    assert auction.nodes == {0: near}  # the other beacons show a wait of one second
    assert {choice.node: choice.chosen for choice in rank_candidates(auction, 0)}[near]
    auctions.on_bid(second, bid_of(other, 9 * SECOND), T0 + 4 * MILLISECOND)
    assert winners(auctions) == [] and len(auctions) == 1  # a third may be free sooner
    for node, probe in probes[2:]:
        auctions.on_bid(node, bid_of(probe, 2 * SECOND), T0 + SECOND // 2)
    assert winners(auctions) == [probes[2][0]] and len(auctions) == 0


def test_a_node_without_room_gets_no_more_of_the_same_job() -> None:
    near = Candidate(NodeId("near"), 1, SECOND, 1.0, 0, 0, room=1)
    far = [Candidate(NodeId(f"far{i}"), 1, 99 * SECOND, 1.0, 9, 9) for i in range(9)]
    auctions = Auctioneer(Random(1))
    probes = dict(auctions.open("job", [Lot(WORK)] * 3, table_of([near, *far]), T0))
    auctions.on_bid(near.node, bid_of(probes.pop(near.node), 0), T0)
    assert winners(auctions) == [near.node]
    for node, probe in probes.items():
        auctions.on_bid(node, bid_of(probe, 99 * SECOND), T0 + 1)
    assert near.node not in winners(auctions) and len(auctions) == 0


def test_a_silent_node_is_skipped_after_the_slowest_round_trip() -> None:
    auctions = Auctioneer(Random(1))
    probes = auctions.open("job", [Lot(WORK)], nodes(40), T0)
    _, *others = probes
    for node, probe in others:
        auctions.on_bid(node, bid_of(probe, 2 * SECOND), T0 + 50 * MILLISECOND)
    until = auctions.next_deadline()
    slowest = max(int(node[1:]) for node, _ in probes)
    assert until == T0 + 2 * slowest * MILLISECOND + PATIENCE_NS
    auctions.wake(until - 1)
    assert winners(auctions) == []
    auctions.wake(until)
    (node,) = winners(auctions)
    assert node in {node for node, _ in others}


def test_a_slot_is_held_for_the_slowest_round_trip_and_no_longer() -> None:
    """Unused reservations block other work: a longer hold slows short jobs by a tenth."""
    probes = Auctioneer(Random(1)).open("job", [Lot(WORK)], nodes(99), T0)
    farthest = max(int(node[1:]) for node, _ in probes)
    assert {probe.hold_ns for _, probe in probes} == {2 * farthest * MILLISECOND}
    probes = Auctioneer(Random(1)).open("job", [Lot(WORK)], nodes(9), T0)
    assert {probe.hold_ns for _, probe in probes} == {PATIENCE_NS}  # nodes need time to answer, too


@pytest.mark.parametrize(("queue_ns", "near"), [(4 * SECOND, 10), (6 * SECOND, 8)])
def test_small_work_gets_the_slots_that_need_no_link_when_links_are_congested(
    queue_ns: int, near: int
) -> None:
    """Giving the local slots to short shards leaves fewer shards waiting for a link."""
    here, there = (Candidate(NodeId(name), 1, 0, 1.0, 0, 0) for name in ("here", "there"))
    table = table_of([here, there])
    table = table._replace(over=np.array([-1, 0]), queue_ns=np.array([0, queue_ns]))
    auctions = Auctioneer(Random(1))
    works = (8, 10)
    assert auctions.open("job", [Lot(work * SECOND, (), 1) for work in works], table, T0) == []
    assert dict(zip(works, winners(auctions), strict=True))[near] == "here"


def test_without_bids_beacons_decide() -> None:
    auctions = Auctioneer(Random(1))
    auctions.open("job", [Lot(WORK)], nodes(40), T0)
    auctions.wake(T0 + SECOND)
    assert winners(auctions) == ["n000"]


def test_a_declining_node_gets_no_work_and_the_auction_ends_without_waiting() -> None:
    auctions = Auctioneer(Random(1))
    probes = auctions.open("job", [Lot(WORK)], nodes(40), T0)
    for node, probe in probes:
        auctions.on_bid(node, bid_of(probe, 0, "queue-full"), T0)
        auctions.on_bid(NodeId("stranger"), bid_of(probe, 0), T0)
    (auction,) = auctions.take_results()
    assert auction.nodes[0] is not None
    assert auction.nodes[0] not in {node for node, _ in probes}
    reasons = {choice.node: choice.why for choice in rank_candidates(auction, 0)}
    assert {reasons[node] for node, _ in probes} == {"declined: queue-full"}
    assert reasons[auction.nodes[0]] == "its result arrives first"


def test_schedulers_with_the_same_knowledge_probe_different_nodes() -> None:
    probed = [
        {node for node, _ in Auctioneer(Random(seed)).open("job", [Lot(WORK)], nodes(100), T0)}
        for seed in range(8)
    ]
    assert len(set.union(*probed)) > 16


def test_better_nodes_are_probed_more_often() -> None:
    table = table_of(
        [Candidate(NodeId(f"n{i:03}"), 1, 1 + i * SECOND // 2, 1.0, 0, 0) for i in range(40)]
    )
    auctions = Auctioneer(Random(1))
    count = [0] * 40
    for number in range(200):
        for node, _ in auctions.open("job", [Lot(WORK)], table, T0 + number):
            count[int(node[1:])] += 1
    assert count[0] > 2 * count[6] > 2 * count[20]


def test_a_second_bid_of_a_node_is_ignored() -> None:
    auctions = Auctioneer(Random(1))
    probes = sorted(auctions.open("job", [Lot(WORK)] * 2, nodes(99), T0))
    (near, probe), *_ = probes
    auctions.on_bid(near, bid_of(probe, 0), T0 + 2 * MILLISECOND)
    assert winners(auctions) == [near]
    auctions.on_bid(near, bid_of(probe, 0, "queue-full"), T0 + 3 * MILLISECOND)
    assert winners(auctions) == [] and len(auctions) == 1


def test_auctions_and_their_probes_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "AUCTIONS_MAX", 2)
    auctions = Auctioneer(Random(1))
    for _ in range(2):
        assert len(auctions.open("job", [Lot(WORK)] * 99, nodes(168), T0)) == PROBES_MAX
    assert auctions.open("job", [Lot(WORK)], nodes(168), T0) == []
    assert winners(auctions) == ["n000"]  # placed from beacons alone


def test_a_second_shard_of_a_job_goes_where_it_ends_first() -> None:
    """A shard that has just been placed is counted exactly once in its node's wait."""
    near = Candidate(NodeId("near"), 1, MILLISECOND, 1.0, MILLISECOND, 0)
    late = Candidate(NodeId("late"), 1, 800 * MILLISECOND, 1.0, 2 * MILLISECOND, 0)
    auctions = Auctioneer(Random(1))
    probes = dict(auctions.open("job", [Lot(SECOND)] * 2, table_of([near, late]), 0))
    auctions.on_bid(near.node, bid_of(probes[near.node], MILLISECOND), 2 * MILLISECOND)
    (first,) = auctions.take_results()
    assert first.nodes == {0: "near"}
    assert SECOND < first.ends_at[0] < SECOND + 10 * MILLISECOND
    assert [choice.why for choice in rank_candidates(first, 0)] == [
        "its result arrives first",
        "799 ms slower",
    ]
    auctions.on_bid(late.node, bid_of(probes[late.node], 1_500 * MILLISECOND), 4 * MILLISECOND)
    (second,) = auctions.take_results()
    assert second.nodes == {1: "near"}  # at 2.0 s, and not at 2.5
    assert second.ends_at[1] - first.ends_at[0] == SECOND


@pytest.mark.parametrize(("queue_ns", "short"), [(0, "slow"), (4 * SECOND, "fast")])
def test_a_short_shard_leaves_the_fast_node_to_a_long_one(queue_ns: int, short: str) -> None:
    """The short shard has slack because the job waits for the long one, unless links are busy."""
    candidates = [Candidate(NodeId(f"fast{i}"), 1, SECOND, 2.0, 0, 0) for i in range(9)]
    candidates += [Candidate(NodeId(f"slow{i}"), 1, SECOND, 0.5, 0, 0) for i in range(9)]
    auctions = Auctioneer(Random(1))
    table = table_of(candidates)
    table = table._replace(queue_ns=table.queue_ns + queue_ns)
    probes = auctions.open("job", [Lot(SECOND), Lot(10 * SECOND)], table, T0)
    assert {node[:4] for node, _ in probes} == {"fast", "slow"}
    for node, probe in probes:
        speed = 2.0 if node.startswith("fast") else 0.5
        auctions.on_bid(node, Bid(probe.ask, "ok", (0,), speed), T0 + MILLISECOND)
    auctions.wake(T0 + MINUTE)
    results = auctions.take_results()
    nodes = {index: node for auction in results for index, node in auction.nodes.items()}
    assert {index: node and node[:4] for index, node in nodes.items()} == {0: short, 1: "fast"}
    if short == "fast":
        return
    first, *others = rank_candidates(next(auction for auction in results if 0 in auction.nodes), 0)
    assert (first.node, first.why) == (nodes[0], IN_TIME)
    assert "1500 ms faster, but left for a more urgent shard" in {choice.why for choice in others}
