"""The input files of simulated jobs take neither memory nor room in a trace."""

import tracemalloc

import pytest

from sim.engine.repeated_bytes import RepeatedBytes, compacted
from sim.engine.trace import Trace
from tests.scheduler.placement.own_rule_jobs import run_job


@pytest.mark.long
@pytest.mark.extended
def test_simulated_inputs_take_no_memory():
    tracemalloc.start()
    try:
        _, job = run_job(None, shards=40, input_bytes=2_000_000, estimate_s=0.5)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert job.row.status.value == "completed"
    assert peak < 40 * 2_000_000 / 2


def test_compacted_data_reads_back_the_same():
    data = (b"abcdefgh" * 200)[:-3]
    stored = compacted(data)
    assert isinstance(stored, RepeatedBytes)
    for start, stop in ((0, None), (3, 4), (5, 1_030), (1_590, 9_000), (9_000, 9_001)):
        assert stored[start:stop] == data[start:stop]
    assert compacted(data + b"!") == data + b"!"


def test_a_trace_covers_a_piece_of_a_blob_without_storing_it():
    written = []
    hashes = set()
    for middle in (b"a", b"b"):
        trace = Trace()
        trace.sink = written.append
        trace.add_entry(0, 0, 1, 0, bytes(100_000) + middle + bytes(100_000))
        hashes.add(trace.hash)
    assert (len(hashes), max(map(len, written)) < 100) == (2, True)
