"""The estimate of an unplanned link's rate must not promise more than a real socket delivers."""

import pytest

from meshd.base.waits import REAL_TIME
from meshd.network.forwarding.lanes import Lane, LinkLanes
from protocols.priority import Priority
from protocols.types import MILLISECOND, SECOND

FRAME = 10_000
"""Size of a packet, which takes 40 ms at the measured rate."""


def full_lane(planned_byte_ns: float) -> Lane:
    """Return a lane measured at 2 Mb/s, with four packets in flight and a 20 ms round trip."""
    link = LinkLanes(REAL_TIME)
    link.set_plan((planned_byte_ns, planned_byte_ns), 10 * MILLISECOND, 0)
    lane = link.lanes[Priority.INTERACTIVE]
    lane.measured_byte_ns = 4_000.0
    lane.flight_count = 4
    lane.flight_bytes = 4 * FRAME
    return lane


@pytest.mark.parametrize(("planned_byte_ns", "own_ms"), [(0, 40), (1_000, 30), (4_000, 0)])
def test_the_wait_includes_the_transmission_time_that_the_plan_lacks(planned_byte_ns, own_ms):
    """Four packets take 160 ms, of which the round trip of 20 ms has already passed."""
    assert full_lane(planned_byte_ns).link_wait_ns() == (140 + own_ms) * MILLISECOND


@pytest.mark.parametrize(
    ("planned_byte_ns", "size_bytes", "flight_bytes", "is_full"),
    [
        (0, 500, 149_000, False),
        (0, 500, 150_000, True),
        (0, FRAME, 40_000, True),
        (1, 500, 40_000, True),
    ],
)
def test_small_packets_get_a_wider_window_without_a_plan(
    planned_byte_ns, size_bytes, flight_bytes, is_full
):
    """At 2 Mb/s, the usual 140 ms hold 35 kB, and 600 ms hold 150 kB."""
    lane = full_lane(planned_byte_ns)
    lane.flight_bytes = flight_bytes
    assert lane.is_full(size_bytes) == is_full


@pytest.mark.parametrize(("pause_s", "is_remembered"), [(1, True), (4, False)])
def test_a_short_pause_in_an_overload_does_not_reopen_the_first_window(pause_s, is_remembered):
    lane = full_lane(0)
    lane.on_overflow(100 * SECOND)
    lane.flight_count = lane.flight_bytes = 0
    now = (100 + pause_s) * SECOND
    lane.on_answer(now - 60 * MILLISECOND, 0, FRAME, now)
    assert lane.window_bytes == (35_000 if is_remembered else 1 << 20)
