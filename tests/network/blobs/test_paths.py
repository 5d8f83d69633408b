"""Tests, in simulated time, that blob transfers saturate slow, long and parallel paths."""

import pytest

from meshd.core import BlobWanted
from meshd.network.blobs.paths import WINDOW_BASE
from protocols.types import MINUTE, SECOND
from tests.bench.simulated_transfers import side_by_side, simulated_s

pytestmark = pytest.mark.long


@pytest.mark.extended
@pytest.mark.parametrize(
    ("mbps", "light_ms", "size_mb", "share"),
    [
        ([1], 10, 4, 0.9),
        ([100], 37, 160, 0.9),
        ([20, 20, 20], 10, 40, 2.5 / 3),
        ([40, 10, 1], 10, 40, 0.8),
    ],
)
def test_a_blob_fills_its_paths_and_is_sent_once(
    mbps: list[int], light_ms: int, size_mb: int, share: float
) -> None:
    world = side_by_side(mbps, light_ms)
    assert share < 8 * size_mb / sum(mbps) / simulated_s(world, size_mb * 10**6) < 1
    assert world.medium.bytes_carried < 1.05 * 2 * size_mb * 10**6


@pytest.mark.parametrize("relay", ["n1", "n3"])
def test_the_other_paths_go_on_when_one_is_lost(relay: str) -> None:
    world = side_by_side([20, 20, 20], 10)
    world.at(world.now + 2 * SECOND, lambda: world.kill(relay))
    assert simulated_s(world, 40 * 10**6) < 8 * 40 / 20


def test_the_window_follows_the_bandwidth_delay_product() -> None:
    """The path holds 25 MB, which is four times `WINDOW_BASE`."""
    world = side_by_side([1_000], 50)
    source, _, target = world.hosts.values()
    world.deliver(target, BlobWanted(source.blobs.put(bytes(50 * 10**6)), source.id, MINUTE))
    requested = 0
    while fetches := list(world.node(target.name).blobs.fetches()):
        requested = max(requested, len(fetches[0].asked))
        world.run_for(SECOND // 20)
    assert requested > 2 * WINDOW_BASE
    assert 1 <= world.medium.bytes_carried / (2 * 50 * 10**6) < 1.02
