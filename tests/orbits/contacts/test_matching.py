"""Tests of the matching, interval diff and ranking kernels against simple reference versions."""

import networkx
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.orbits.kernels.interval_diff import PairIntervals, differing_pairs
from meshd.orbits.kernels.matching import match, match_sides, parts
from meshd.orbits.kernels.pair_ranking import RankedPairs, replaced

N = 9
"""Number of satellites in the generated graphs."""


@st.composite
def pairs(draw: st.DrawFn) -> list[tuple[int, int, int]]:
    """Generate a ranked list of pairs (i, j, side), where i < j and `side` is the terminal of i."""
    all_pairs = [(i, j) for i in range(N) for j in range(i + 1, N)]
    drawn = draw(st.lists(st.sampled_from(all_pairs), unique=True))
    return [(i, j, draw(st.integers(0, 3))) for i, j in drawn]


def columns(rows: list[tuple[int, int, int]]) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    i, j, side = np.array(rows, dtype=np.int64).reshape(-1, 3).T.copy()
    return i, j, side.astype(np.int8)


def match_in_three_passes(rows: list[tuple[int, int, int]], free: list[int]) -> list[int]:
    """Compute the result of `match_sides` naively, with three full passes over all pairs."""
    graph = networkx.Graph()
    used = set[tuple[int, int]]()
    free_terminals = list(free)
    graph.add_nodes_from(range(N))
    matched = [0] * len(rows)
    for pass_name in ("span", "sides", "any"):
        for row, (i, j, side) in enumerate(rows):
            ends = {(i, side), (j, side ^ 1)}
            if (
                matched[row]
                or not (free_terminals[i] and free_terminals[j])
                or (pass_name != "any" and ends & used)
            ):
                continue
            if pass_name == "span" and networkx.has_path(graph, i, j):
                continue
            matched[row] = 1
            free_terminals[i] = free_terminals[i] - 1
            free_terminals[j] = free_terminals[j] - 1
            graph.add_edge(i, j)
            used |= ends if pass_name != "any" else set()
    return matched


free_of = st.lists(st.integers(0, 4), min_size=N, max_size=N)


@pytest.mark.long
@given(pairs(), free_of)
def test_sides_are_matched_as_in_three_plain_passes(
    rows: list[tuple[int, int, int]], free: list[int]
) -> None:
    result = match_sides(*columns(rows), np.array(free, dtype=np.int8))
    assert result.tolist() == match_in_three_passes(rows, free)


def test_more_pairs_than_one_batch_are_matched_correctly() -> None:
    """The matching is correct when there are more pairs than the kernel filters in one batch."""
    rng = np.random.default_rng(1)
    n = 400
    count = 9_000
    i = rng.integers(0, n, count)
    j = (i + rng.integers(1, n, count)) % n
    side = rng.integers(0, 4, count).astype(np.int8)
    free = rng.integers(0, 5, n).astype(np.int8)
    result = match_sides(i, j, side, free.copy())
    part = list(range(n))
    used = set[tuple[int, int]]()
    free_terminals = free.tolist()
    matched = [0] * count
    for pass_name in ("span", "sides", "any"):
        for row, (a, b, own) in enumerate(zip(i.tolist(), j.tolist(), side.tolist(), strict=True)):
            ends = {(a, own), (b, own ^ 1)}
            if (
                matched[row]
                or not (free_terminals[a] and free_terminals[b])
                or (pass_name != "any" and ends & used)
            ):
                continue
            if pass_name == "span" and part[a] == part[b]:
                continue
            if pass_name == "span":
                part = [part[a] if p == part[b] else p for p in part]
            matched[row] = 1
            used = used | ends
            free_terminals[a] = free_terminals[a] - 1
            free_terminals[b] = free_terminals[b] - 1
    assert result.tolist() == matched


@pytest.mark.long
@given(pairs(), free_of)
def test_any_terminals_are_matched_in_order(
    rows: list[tuple[int, int, int]], free: list[int]
) -> None:
    i, j, _ = columns(rows)
    free_terminals = list(free)
    matched = []
    for a, b, _ in rows:
        matched.append(int(free_terminals[a] > 0 and free_terminals[b] > 0))
        free_terminals[a] = free_terminals[a] - matched[-1]
        free_terminals[b] = free_terminals[b] - matched[-1]
    assert match(i, j, np.array(free, dtype=np.int8)).tolist() == matched


@pytest.mark.long
@given(pairs())
def test_connected_components_equal_those_of_networkx(rows: list[tuple[int, int, int]]) -> None:
    graph = networkx.Graph([(i, j) for i, j, _ in rows])
    graph.add_nodes_from(range(N))
    first = {node: min(part) for part in networkx.connected_components(graph) for node in part}
    i, j, _ = columns(rows)
    assert parts(i, j, N).tolist() == [first[node] for node in range(N)]


@pytest.mark.long
@given(
    st.lists(st.tuples(st.integers(0, 5), st.integers(0, 9), st.integers(1, 3))),
    st.lists(st.tuples(st.integers(0, 5), st.integers(0, 9), st.integers(1, 3))),
)
def test_differing_intervals_are_those_in_one_list_alone(
    first: list[tuple[int, int, int]], second: list[tuple[int, int, int]]
) -> None:
    lists = [sorted({(p, b, b + length) for p, b, length in rows}) for rows in (first, second)]
    runs = [
        PairIntervals(*np.array(rows, dtype=np.int64).reshape(-1, 3).T.copy()) for rows in lists
    ]
    assert differing_pairs(*runs).tolist() == [
        p for p, _, _ in sorted(set(lists[0]) ^ set(lists[1]))
    ]


@pytest.mark.parametrize("satellite", range(4))
def test_candidates_of_one_satellite_are_replaced_in_order(satellite: int) -> None:
    """Candidates with equal keys end up ordered by pair, as they would in a freshly built list."""
    rng = np.random.default_rng(satellite)
    all_rows = [(int(rng.integers(3)), i, j) for i in range(6) for j in range(i + 1, 6)]
    others = sorted(row for row in all_rows if satellite not in row[1:])
    own_rows = sorted((int(rng.integers(3)), i, j) for _, i, j in all_rows if satellite in (i, j))
    stale = sorted((9, i, j) for _, i, j in all_rows if satellite in (i, j))
    result = replaced(ranked_pairs(sorted(others + stale)), satellite, ranked_pairs(own_rows))
    assert list(
        zip(result.key.tolist(), result.i.tolist(), result.j.tolist(), strict=True)
    ) == sorted(others + own_rows)
    assert (result.side == result.key).all()


def ranked_pairs(rows: list[tuple[int, int, int]]) -> RankedPairs:
    key, i, j = np.array(rows, dtype=np.int64).reshape(-1, 3).T.copy()
    return RankedPairs(i, j, key.astype(np.uint64), key.astype(np.int8))
