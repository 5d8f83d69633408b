"""Tests that pipeline placement finds the earliest finish, compared with a brute-force search."""

from itertools import product

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.scheduler.placement.candidates import NEVER_NS, Candidate, Longs, table_of
from meshd.scheduler.placement.earliest_finish import from_beacons, place_pipelines
from meshd.scheduler.placement.request import Lot
from protocols.types import NodeId

NAMES = [NodeId(letter) for letter in "ABCD"]
"""The node ids of the generated candidates."""

TRIPS = st.integers(0, 50)
"""A strategy for one-way delays, in nanoseconds."""

candidates = st.lists(
    st.tuples(
        st.integers(0, 300),
        st.sampled_from([0.5, 1.0, 2.0]),
        st.integers(0, 50),
        st.integers(0, 50),
    ),
    min_size=1,
    max_size=4,
)  # wait, speed, delay to the node, delay to the sink


def candidates_from(samples: list[tuple[int, float, int, int]]) -> list[Candidate]:
    return [Candidate(NAMES[i], 9, w, s, to, back) for i, (w, s, to, back) in enumerate(samples)]


@pytest.mark.long
@given(candidates, st.lists(st.integers(1, 200), min_size=1, max_size=4), st.data())
@settings(deadline=None)
def test_a_pipeline_ends_as_early_as_by_trying_all_nodes_for_all_shards(
    samples: list[tuple[int, float, int, int]], works: list[int], data: st.DataObject
) -> None:
    count = len(samples)
    flat = st.lists(st.integers(0, 400), min_size=count * count, max_size=count * count)
    gaps = np.array(data.draw(flat), np.int64).reshape(count, count)

    def transfer_ns(row: int, size_bytes: int) -> Longs:
        return gaps[row]

    table = table_of(candidates_from(samples))
    lots = [Lot(work, gang=0) for work in works]
    rounds = list(
        place_pipelines(from_beacons(table, 9), lots, range(len(lots)), lambda _: [], transfer_ns)
    )
    _, ends, last = rounds[-1]
    best = NEVER_NS
    for rows in product(range(count), repeat=len(works)):
        at = 0
        for step, (row, work) in enumerate(zip(rows, works, strict=True)):
            input_at = at + int(gaps[rows[step - 1], row]) if step else 0
            start = max(input_at, int(table.ready_ns[row]), int(table.wait_ns[row]))
            at = start + round(work / float(table.speed[row]))
        best = min(best, at + int(table.after_ns[rows[-1]]))
    assert last is not None and abs(int(ends[last]) - best) <= len(works)  # rounding error


def test_a_pipeline_without_a_node_for_one_shard_is_not_placed() -> None:
    table = table_of(candidates_from([(0, 1.0, 0, 0)]))
    lots = [Lot(5, gang=0), Lot(5, gang=0), Lot(5, gang=2)]
    refused = [[], [0], []]
    rounds = place_pipelines(
        from_beacons(table, 9), lots, range(3), refused.__getitem__, lambda row, size: np.zeros(1)
    )
    assert [row for _, _, row in rounds] == [None, None, 0]
