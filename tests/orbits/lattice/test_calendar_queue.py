"""The calendar queue against `heapq`, and the search that uses it against recorded results."""

import heapq
import random

import numpy as np
import pytest

from meshd.orbits.lattice import PathFinder
from meshd.orbits.lattice.kernels import calendar_queue as calendar
from tests.orbits.lattice.whole_graph import lattice_of

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("words", "bits"), [(0, 24), (64, 24), (8_000, 24), (8_000, 35)])
def test_entries_leave_in_the_order_of_a_heap(words: int, bits: int) -> None:
    rng = random.Random(words + bits)
    queues = calendar.Calendars(
        np.empty((1, 3_000, 2), np.int64),
        np.empty((1, words), np.int64),
        np.empty((1, calendar.BUCKETS), np.int32),
        np.empty((1, calendar.USED + 1), np.int64),
    )
    calendar.clear(queues, 0)
    expected = [(-5, 0)]
    calendar.enqueue(queues, 0, *expected[0])
    for step in range(3_001):
        key, item = heapq.heappop(expected)
        calendar.advance(queues, 0)
        assert (queues.heaps[0, 0, 0], calendar.dequeue(queues, 0)) == (key, item)
        for _ in range(3 if step < 1_000 else 0):
            entry = key + rng.choice([-1, 0, rng.getrandbits(bits)]), rng.getrandbits(31)
            heapq.heappush(expected, entry)
            calendar.enqueue(queues, 0, *entry)


def test_long_searches_settle_and_find_what_a_search_with_plain_heaps_did() -> None:
    finder = PathFinder(lattice_of("spacex-odc"))
    for ends, at, settled, sites in RECORDED:
        path = finder.find(*ends, at, lookahead_ns=0)
        assert (path.settled, sum(path.sites)) == (settled, sites)


RECORDED = (
    ((757_020, 994_820), 1_806_474_842_882_364_333, 51_435, 27_095_310),
    ((359_196, 558_899), 1_826_119_682_446_924_600, 51_964, 9_488_535),
    ((915_215, 505_393), 1_823_563_249_787_337_701, 60_643, 13_322_820),
    ((838_238, 555_243), 1_816_895_216_120_029_743, 69_038, 14_749_395),
    ((515_384, 424_036), 1_823_298_278_693_898_711, 80_075, 12_816_845),
    ((945_764, 820_389), 1_809_429_203_555_333_381, 84_083, 22_375_305),
)
"""The ends and instant of some searches, with the satellites settled and the sum of the path."""
