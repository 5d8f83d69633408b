"""Tests that earliest-finish placement matches a brute-force search and makes use of slack."""

from collections import Counter
from collections.abc import Sequence
from itertools import combinations_with_replacement

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.orbits.sunlight import SunlightProfile
from meshd.scheduler.placement.candidates import Candidate, table_of, with_energy_cost
from meshd.scheduler.placement.earliest_finish import from_beacons
from protocols.record import Power
from protocols.types import NodeId
from tests.scheduler.placement.placed_shards import place

NAMES = [NodeId(letter) for letter in "ABCD"]
"""The node ids of the generated candidates."""

ESTIMATE = 100
"""The run time of every shard at speed 1, in nanoseconds."""


candidate_lists = st.lists(
    st.builds(
        Candidate,
        node=st.just(NodeId("")),
        slots=st.integers(0, 2),
        wait_ns=st.integers(0, 300),
        speed=st.sampled_from([0.5, 1.0, 2.0, 3.0]),
        to_ns=st.integers(0, 50),
        back_ns=st.integers(0, 50),
    ),
    max_size=4,
).map(
    lambda samples: [
        Candidate(name, c.slots, c.wait_ns, c.speed, c.to_ns, c.back_ns)
        for name, c in zip(NAMES, samples, strict=False)
    ]
)


def finishes(candidate: Candidate, shards: int) -> list[int]:
    """Compute directly when each result reaches the sink if one node runs `shards` shards."""
    slots = [max(3 * candidate.to_ns, candidate.wait_ns)] * candidate.slots
    ends = []
    for _ in range(shards):
        slots.sort()
        slots[0] += round(ESTIMATE / candidate.speed)
        ends.append(slots[0] + candidate.back_ns)
    return ends


def finish_of(counts: dict[NodeId, int], candidates: list[Candidate]) -> list[int]:
    return sorted(
        end
        for candidate in candidates
        for end in finishes(candidate, counts.get(candidate.node, 0))
    )


@pytest.mark.long
@pytest.mark.extended
@settings(max_examples=200)
@given(candidate_lists, st.integers(0, 5))
def test_placement_equals_brute_force(candidates: list[Candidate], shards: int) -> None:
    placed = place(range(shards), ESTIMATE, candidates)
    usable = [candidate for candidate in candidates if candidate.slots]
    if not usable:
        assert placed == []
        return
    assert [shard for shard, _ in placed] == list(range(shards))
    placed_ends = finish_of(Counter(node for _, node in placed), candidates)
    choices = combinations_with_replacement([candidate.node for candidate in usable], shards)
    best = min(finish_of(Counter(choice), candidates) for choice in choices)
    # Every result arrives as early as possible, not just the last one.
    assert placed_ends == best


@pytest.mark.long
@pytest.mark.extended
@settings(max_examples=200)
@given(
    candidate_lists,
    st.dictionaries(st.integers(0, 5), st.lists(st.sampled_from(NAMES), unique=True).map(tuple)),
)
def test_each_shard_goes_to_its_earliest_finish(
    candidates: list[Candidate], declined: dict[int, tuple[NodeId, ...]]
) -> None:
    counts: dict[NodeId, int] = {}
    expected = []
    for shard in range(6):
        eligible = [
            candidate
            for candidate in candidates
            if candidate.slots and candidate.node not in declined.get(shard, ())
        ]
        if not eligible:
            continue
        ends = {
            candidate.node: finishes(candidate, counts.get(candidate.node, 0) + 1)[-1]
            for candidate in eligible
        }
        node = min(ends, key=lambda name: (ends[name], name))
        counts[node] = counts.get(node, 0) + 1
        expected.append((shard, node))
    assert place(range(6), ESTIMATE, candidates, declined) == expected


def test_ties_go_to_the_first() -> None:
    alike = [Candidate(name, 1, 0, 1.0, 5, 5) for name in NAMES]
    assert place(range(5), ESTIMATE, alike) == [
        (0, "A"),
        (1, "B"),
        (2, "C"),
        (3, "D"),
        (4, "A"),
    ]


def test_a_node_that_declined_gets_no_offer() -> None:
    candidates = [
        Candidate(NodeId("A"), 1, 0, 1.0, 1, 1),
        Candidate(NodeId("B"), 1, 900, 1.0, 1, 1),
    ]
    assert place([0, 1], ESTIMATE, candidates, {0: (NodeId("A"),)}) == [(0, "B"), (1, "A")]
    assert place([0], ESTIMATE, candidates, {0: (NodeId("A"), NodeId("B"))}) == []


FAST = Candidate(NodeId("fast"), 1, 0, 2.0, 0, 0)
"""An idle node with twice the normal speed."""

SLOW = Candidate(NodeId("slow"), 1, 0, 0.5, 0, 0)
"""An idle node with half the normal speed."""

FULL = Candidate(NodeId("full"), 98, 10_000, 1.0, 0, 0)
"""A node with many busy slots, which makes the overall utilization high."""


def chosen_node(candidates: Sequence[Candidate], last_ns: int) -> NodeId:
    """Return the node chosen for a 100 ns shard whose job cannot finish before `last_ns`."""
    places = from_beacons(table := with_energy_cost(table_of(candidates), ESTIMATE, 0), 1)
    row = places.assign(ESTIMATE, places.ends_ns(ESTIMATE), last_ns=last_ns)
    assert row is not None
    return table.nodes[row]


@pytest.mark.parametrize(("last_ns", "node"), [(0, "fast"), (199, "fast"), (250, "slow")])
def test_work_with_slack_leaves_the_fast_node_to_others(last_ns: int, node: str) -> None:
    assert chosen_node([FAST, SLOW, FULL], last_ns) == node


def test_the_fast_node_is_chosen_where_many_are_idle() -> None:
    """Fast slots are plentiful, so it is not worth risking a wrong estimate on the slow node."""
    assert chosen_node([FAST, SLOW], 250) == "fast"


def test_work_with_slack_runs_in_sunlight() -> None:
    spent = Power(10, 333)  # at this charge, the eclipse penalty is 0.4 of the work
    lit = SLOW._replace(power=spent)
    dark = lit._replace(node=NodeId("dark"), light=SunlightProfile((), (0.0,)))
    assert chosen_node([FAST, dark], 400) == "fast"
    assert chosen_node([FAST, dark, lit], 400) == "slow"


@pytest.mark.long
@given(
    candidate_lists.filter(lambda candidates: any(candidate.slots for candidate in candidates)),
    st.integers(0, 1_000),
)
def test_work_with_slack_is_late_only_where_it_has_to_be(
    candidates: list[Candidate], last_ns: int
) -> None:
    ends = {
        candidate.node: finishes(candidate, 1)[-1] for candidate in candidates if candidate.slots
    }
    assert ends[chosen_node(candidates, last_ns)] <= max(last_ns, min(ends.values()))
