"""Tests of an announced outage among whole nodes of a small lattice."""

import pytest

from protocols.types import MINUTE
from tests.bench.outages import lattice_warning

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_no_packet_is_lost_and_every_bitmap_shows_the_outage_before_it_begins() -> None:
    found = lattice_warning()
    assert (found.packets_lost, found.suspicions) == (0, 0)
    assert found.neighbours_ns < found.everyone_ns < 3 * MINUTE
