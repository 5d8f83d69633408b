"""Tests of the sizes of child jobs, and of the files that their shards wait for."""

import pytest

from meshd.scheduler.jobs.child_files import ChildFiles
from meshd.scheduler.jobs.coordinator.child_sizes import child_sizes
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, ShardSpec

MODEL, SMALL, MANIFEST, PART = (cid_of(bytes([number])) for number in range(4))
SPEC = JobSpec(
    "j", "onnx", (ShardSpec(SMALL), ShardSpec(MANIFEST)), model=MODEL, parts={MANIFEST: (PART,)}
)


@pytest.mark.parametrize(
    ("shards", "capacities", "sizes"),
    [
        (50, [0, 40, 20], [0, 40, 20]),
        (180, [0, 40, 20], [0, 120, 60]),
        (9, [0, 0], [5, 5]),
        (9, [], []),
    ],
)
def test_hosts_get_shards_in_proportion_to_their_free_slots(
    shards: int, capacities: list[int], sizes: list[int]
) -> None:
    assert child_sizes(shards, capacities) == sizes


def test_a_shard_waits_for_the_program_and_for_all_parts_of_its_own_input() -> None:
    files = ChildFiles.of(SPEC, starts_whole=False)
    assert files.missing == [MODEL, SMALL, MANIFEST, PART]
    assert (files.on_stored(SMALL), files.can_start) == ([0], False)
    assert (files.on_stored(MODEL), files.can_start) == ([], True)
    assert (files.on_stored(MANIFEST), files.on_stored(PART)) == ([], [1])
