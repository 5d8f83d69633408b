"""Tests that incrementally updated candidate tables equal tables built from scratch."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.orbits.sunlight import ALWAYS_SUNLIT, SunlightProfile
from meshd.scheduler.placement.candidates import (
    Candidate,
    CandidateCache,
    CandidateTable,
    table_of,
    with_energy_cost,
)
from protocols.record import Power
from protocols.types import SECOND, NodeId
from tests.scheduler.power.shadow import NEVER_SUNLIT

NAMES = [NodeId(f"n{number}") for number in range(12)]
"""The node ids from which generated candidates are sampled."""

any_candidate = st.builds(
    Candidate,
    node=st.sampled_from(NAMES),
    slots=st.integers(0, 2),
    wait_ns=st.integers(0, 3).map(lambda wait_s: wait_s * SECOND),
    speed=st.sampled_from([0.5, 1.0, 2.0]),
    to_ns=st.integers(0, 50),
    back_ns=st.integers(0, 50),
    room=st.integers(0, 3),
    free=st.none() | st.integers(1, 2),
    power=st.none() | st.builds(Power, st.integers(0, 15), st.integers(330, 340)),
    light=st.sampled_from(
        [ALWAYS_SUNLIT, NEVER_SUNLIT, SunlightProfile((2 * SECOND, 5 * SECOND), (0.0, 1.0, 0.5))]
    ),
)


def same(a: CandidateTable, b: CandidateTable) -> bool:
    return all(np.array_equal(x, y) for x, y in zip(a, b, strict=True) if x is not a.powers)


@pytest.mark.long
@pytest.mark.extended
@given(
    st.lists(any_candidate, min_size=8, max_size=8),
    st.lists(st.dictionaries(st.integers(0, 7), any_candidate, max_size=3)),
)
def test_a_cache_follows_every_change(
    candidates: list[Candidate], changes: list[dict[int, Candidate]]
) -> None:
    cache = CandidateCache()
    tables = [(cache.table_of(candidates), candidates)]
    for change in changes:
        candidates = [change.get(row, before) for row, before in enumerate(candidates)]
        tables.append((cache.table_of(candidates), candidates))
    tables.append((cache.table_of(candidates[2:]), candidates[2:]))
    for table, source in tables:  # earlier tables stay as they were
        fresh = table_of(source)
        assert same(table, fresh)
        assert same(with_energy_cost(table, SECOND, 0), with_energy_cost(fresh, SECOND, 0))


def test_a_node_may_publish_that_it_is_never_free() -> None:
    far = Candidate(NAMES[0], 1, 1 << 62, 1.0, 0, 0, power=Power(0, 333), light=NEVER_SUNLIT)
    assert len(with_energy_cost(table_of([far]), SECOND, SECOND).cost_ns) == 1
