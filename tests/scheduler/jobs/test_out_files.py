"""Tests that the other files in `out/` are voted on, and stored together with their result."""

import pytest

from meshd.core import Effect, Persist
from protocols.cid import cid_of
from protocols.job import Finished, ResultReady, ResultStored, ResultUnavailable
from protocols.types import SECOND, Cid, NodeId
from tests.node.machines import lone_sink
from tests.scheduler.jobs.coordinator_harness import (
    OUT,
    B,
    C,
    CoordinatorHarness,
    D,
    J,
    messages,
    reports,
)
from tests.scheduler.jobs.verified_jobs import T0, place_all, submit_verified

pytestmark = pytest.mark.usefixtures("no_probes")

FILES = cid_of(b"files")
"""The archive of a correct run."""

WRONG = cid_of(b"wrong")
"""The archive of a run whose output is correct and whose files are not."""

READY = ResultReady(J, 0, 1, 0, "name", 1, OUT, B, None, "command", (FILES,))
"""The announcement of a result that has other files."""


def finish(
    harness: CoordinatorHarness, node: NodeId, number: int, files: tuple[Cid, ...] | None
) -> list[Effect]:
    epoch = harness.row(number).epoch
    report = Finished(J, number, epoch, "ok", "", OUT, 3, SECOND, out_files=files)
    return [*harness.coordinator.on_message(node, report, T0), *place_all(harness)]


def announced(effects: list[Effect]) -> list[tuple[NodeId, tuple[Cid, ...] | None]]:
    ready = [message for _, message in messages(effects) if isinstance(message, ResultReady)]
    return [(message.holder, message.out_files) for message in ready]


@pytest.mark.parametrize("wrong", [(WRONG,), (), None])
def test_a_run_with_the_right_output_and_wrong_files_is_outvoted(wrong) -> None:
    harness = CoordinatorHarness()
    submit_verified(harness, "dup")
    assert announced(finish(harness, B, 0, wrong) + finish(harness, C, 1, (FILES,))) == []
    effects = finish(harness, D, 2, (FILES,))
    assert announced(effects) == [(C, (FILES,))]
    assert ("replaced", 0, "outvoted") in reports(effects)


@pytest.mark.parametrize("order", [(OUT, FILES), (FILES, OUT)])
def test_a_result_is_acknowledged_with_its_files_and_keeps_them(order: tuple[Cid, Cid]) -> None:
    sink = lone_sink(D, lambda _: 5)
    assert [wanted.cid for wanted in sink.on_ready(C, READY, T0)] == [OUT, FILES]
    assert sink.on_blob_stored(order[0], T0) == []
    effects = sink.on_blob_stored(order[1], T0)
    assert messages(effects) == [(C, ResultStored(J, 0, 1, OUT, 10))]
    rows = tuple((row.key, row.value) for row in effects if isinstance(row, Persist))
    restarted = lone_sink(D, lambda _: 0)
    restarted.restore(rows)
    assert list(restarted.holds.owners) == [OUT, FILES]
    restarted.forget(J)
    assert not restarted.holds.owners


def test_a_result_whose_files_cannot_be_fetched_is_unavailable() -> None:
    sink = lone_sink(D, lambda _: 0)
    sink.on_ready(C, READY, T0)
    sink.on_blob_stored(OUT, T0)
    effects = sink.on_blob_failed(FILES, "store-full", T0)
    assert not sink.holds.owners
    assert messages(effects) == [(C, ResultUnavailable(J, 0, 1, "store-full"))]
    assert not sink.rows and not sink.expected
