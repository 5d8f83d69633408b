"""Tests that a sink acknowledges a result only once it is on disk, and keeps the first result."""

import pytest
from msgspec.structs import replace

import protocols
from meshd.core import (
    BlobWanted,
    Effect,
    Note,
    OwnerKind,
    PayloadOffered,
    Persist,
    ReportJob,
)
from meshd.scheduler.jobs.sink import sink as limits
from meshd.scheduler.jobs.sink.sink import Sink
from protocols.cid import cid_of
from protocols.job import JobMessage, ResultReady, ResultStored, ResultUnavailable
from protocols.types import SECOND, Cid, JobId, NodeId
from tests.node.machines import lone_sink

T0 = 1_000 * SECOND
"""The time at which each test starts."""

ME = NodeId("me")
"""The sink under test."""

LEADER = NodeId("boss")
"""The coordinator that announces the results."""

B = NodeId("B")
"""The first holder of the shard."""

C = NodeId("C")
"""A later holder of the shard."""

J = JobId("j")
OUT = cid_of(b"out")
"""The output of the shard's first run."""

OTHER = cid_of(b"other")
"""A different output, from a later run."""


def ready(output: Cid = OUT, epoch: int = 1, holder: NodeId = B, shard: int = 0) -> ResultReady:
    return ResultReady(J, shard, epoch, shard, "name", 1, output, holder)


def make_sink() -> Sink:
    return lone_sink(ME, {OUT: 12, OTHER: 0}.__getitem__, stored=(OUT, OTHER))


def messages(effects: list[Effect]) -> list[tuple[NodeId, JobMessage]]:
    return [
        (e.destination, protocols.JOB.decode(e.payload))
        for e in effects
        if isinstance(e, PayloadOffered)
    ]


def test_a_result_is_fetched_stored_and_acknowledged() -> None:
    sink = make_sink()
    assert sink.on_ready(LEADER, ready(), T0) == [
        BlobWanted(OUT, B, 60 * SECOND, owner=OwnerKind.ARRIVING_RESULT, tenant="//")
    ]
    persist, report, message = sink.on_blob_stored(OUT, T0)
    assert isinstance(persist, Persist) and persist.key == "result/j/0"
    assert report == ReportJob(J, "stored", 0, B)
    assert messages([message]) == [(LEADER, ResultStored(J, 0, 1, OUT, 12))]
    assert sink.view()[J][0].output == OUT


def test_result_under_way_is_not_fetched_twice() -> None:
    sink = make_sink()
    sink.on_ready(LEADER, ready(), T0)
    assert sink.on_ready(LEADER, ready(), T0) == []


def test_a_later_epoch_replaces_the_fetch_from_the_old_holder() -> None:
    sink = make_sink()
    sink.on_ready(LEADER, ready(), T0)
    effects = sink.on_ready(LEADER, ready(OTHER, 2, C), T0)
    assert effects == [
        BlobWanted(OTHER, C, 60 * SECOND, owner=OwnerKind.ARRIVING_RESULT, tenant="//")
    ]
    assert OUT not in sink.holds
    assert sink.on_blob_stored(OUT, T0) == []
    assert messages(sink.on_blob_stored(OTHER, T0)) == [(LEADER, ResultStored(J, 0, 2, OTHER))]


def test_first_result_stays() -> None:
    sink = make_sink()
    sink.on_ready(LEADER, ready(), T0)
    sink.on_blob_stored(OUT, T0)
    assert messages(sink.on_ready(LEADER, ready(OTHER, 2, C), T0)) == [
        (LEADER, ResultStored(J, 0, 2, OUT, 12))
    ]
    stranger = sink.on_ready(C, ready(OTHER, 2, C), T0)
    assert messages(stranger) == [(C, ResultUnavailable(J, 0, 2, "already-settled"))]


def test_a_repeated_announcement_is_answered_only_after_another_write() -> None:
    """The first write may still wait for the disk, and an answer from memory would overtake it."""
    sink = make_sink()
    sink.on_ready(LEADER, ready(), T0)
    first_write, *_ = sink.on_blob_stored(OUT, T0)
    write, answer = sink.on_ready(LEADER, ready(), T0 + SECOND)
    assert write == first_write
    assert messages([answer]) == [(LEADER, ResultStored(J, 0, 1, OUT, 12))]


def test_two_shards_with_the_same_bytes_are_two_results() -> None:
    sink = make_sink()
    sink.on_ready(LEADER, ready(shard=0), T0)
    sink.on_ready(LEADER, ready(shard=1), T0)
    acknowledgements = messages(sink.on_blob_stored(OUT, T0))
    assert acknowledgements == [
        (LEADER, ResultStored(J, 0, 1, OUT, 12)),
        (LEADER, ResultStored(J, 1, 1, OUT, 12)),
    ]


def test_a_result_that_cannot_be_fetched_is_reported() -> None:
    sink = make_sink()
    sink.on_ready(LEADER, ready(), T0)
    note, message = sink.on_blob_failed(OUT, "fetch-timeout", T0)
    assert note == Note("result-unfetched", {"job": J, "code": "fetch-timeout"})
    assert messages([message]) == [(LEADER, ResultUnavailable(J, 0, 1, "fetch-timeout"))]
    assert sink.on_ready(LEADER, ready(), T0) == [
        BlobWanted(OUT, B, 60 * SECOND, owner=OwnerKind.ARRIVING_RESULT, tenant="//")
    ]


def test_results_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RESULTS_MAX", 1)
    sink = make_sink()
    sink.on_ready(LEADER, ready(), T0)
    full = sink.on_ready(LEADER, ready(OTHER, shard=1), T0)
    assert messages(full) == [(LEADER, ResultUnavailable(J, 1, 1, "sink-full"))]


def test_a_full_sink_keeps_the_results_of_ended_jobs_until_they_are_removed(monkeypatch) -> None:
    monkeypatch.setattr(limits, "RESULTS_MAX", 1)
    sink = lone_sink(ME, lambda cid: 0, has_ended=lambda job: True)
    old, new = (ResultReady(JobId(job), 0, 1, 0, job, 1, OUT, B) for job in ("old", "new"))
    sink.on_ready(LEADER, old, T0)
    sink.on_blob_stored(OUT, T0)
    full = sink.on_ready(LEADER, new, T0)
    assert messages(full) == [(LEADER, ResultUnavailable(new.job, 0, 1, "sink-full"))]
    assert list(sink.by_job) == ["old"]
    sink.forget(old.job)
    sink.on_ready(LEADER, new, T0)
    sink.on_blob_stored(OUT, T0)
    assert list(sink.by_job) == ["new"]


def test_results_survive_a_restart() -> None:
    sink = make_sink()
    sink.on_ready(LEADER, ready(), T0)
    persist = sink.on_blob_stored(OUT, T0)[0]
    assert isinstance(persist, Persist) and persist.value is not None
    restarted = make_sink()
    restarted.restore(((persist.key, persist.value),))
    assert OUT in restarted.holds
    assert restarted.view() == sink.view()


@pytest.mark.parametrize(("announced", "fetched"), [(None, 5), (0, 0), (8, 8), (10, 10)])
def test_a_result_is_fetched_with_its_announced_priority(
    announced: int | None, fetched: int
) -> None:
    sink = make_sink()
    effects = sink.on_ready(LEADER, replace(ready(), priority=announced), T0)
    assert effects == [
        BlobWanted(OUT, B, 60 * SECOND, fetched, owner=OwnerKind.ARRIVING_RESULT, tenant="//")
    ]
    sink.on_blob_stored(OUT, T0)
    assert bool(sink.rows[J, 0].urgent) == (fetched == 10)
