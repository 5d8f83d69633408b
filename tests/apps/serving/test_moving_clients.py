"""Check the claims of the moving-clients benchmark with only a few simulated clients."""

import numpy as np
import pytest

from protocols.types import MILLISECOND, MINUTE, SPEED_OF_LIGHT_KM_S
from tests.bench.moving_clients import outcome_of
from tests.bench.moving_clients_model import ClientLoad

pytestmark = pytest.mark.long


def test_handovers_lose_no_frame_and_keep_their_gaps() -> None:
    outcome = outcome_of(ClientLoad(clients=6), 15 * MINUTE)
    both = outcome.samples[2]
    one = outcome.samples[1]
    assert len(both) == len(one) == len(outcome.switches) >= 12
    assert [sample.lost for sample in both + one] == [0] * len(both + one)
    assert max(sample.gap_ns for sample in both) < 50 * MILLISECOND
    assert max(sample.gap_ns - sample.handshake_ns for sample in one) < 20 * MILLISECOND
    assert max(sample.gap_ns for sample in one) > 20 * MILLISECOND
    away_km = np.concatenate(outcome.orbit_ms) / 2e3 * SPEED_OF_LIGHT_KM_S
    assert 530 < away_km.min() < away_km.max() < 1_200  # from the zenith to 25 degrees elevation
