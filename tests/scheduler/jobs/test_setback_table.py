"""Tests of the table of setbacks against the retry budgets that the manual promises."""

import pytest

from meshd.scheduler.jobs.coordinator.setback_table import (
    SETBACKS,
    Cause,
    Charge,
    Setback,
    SetbackHistory,
)
from protocols.types import SECOND, NodeId


def judged(causes: list[Cause]) -> list[Setback]:
    """Return what the table makes of setbacks that one shard has in turn."""
    histories = [SetbackHistory()]
    for cause in causes:
        histories.append(histories[-1].after(Setback(cause, NodeId("b"), "code", 0)))
    return [history.recent[0] for history in histories[1:]]


@pytest.mark.parametrize("cause", Cause)
def test_a_cause_is_free_as_often_as_promised(cause: Cause) -> None:
    charged = (
        Cause.RUN_FAILED,
        Cause.REPEATED_DAMAGE,
        Cause.BEYOND_REPAIR,
        Cause.INPUT_MISSING,
        Cause.RESULT_TOO_LARGE,
        Cause.FILES_MISSING,
    )
    limited = {Cause.DAMAGE: 3, Cause.FILES_LOST: 2, Cause.FILES_UNFETCHED: 8}
    free = {**limited, **dict.fromkeys(charged, 0)}.get(cause, 20)
    are_free = [SETBACKS[each.cause].charge is Charge.NOTHING for each in judged([cause] * 20)]
    assert are_free == [True] * free + [False] * (20 - free)


def test_all_kinds_of_missing_room_share_one_backoff() -> None:
    setbacks = judged([Cause.HOLDER_FULL, Cause.STORE_FAILED, *[Cause.SINK_FULL] * 6])
    assert [each.until // SECOND for each in setbacks] == [2, 4, 8, 16, 32, 64, 120, 120]


@pytest.mark.parametrize(("cause", "wait_s"), [(Cause.FILES_FULL, 2), (Cause.LONE_MAKER, 30)])
def test_giving_up_an_unpublished_result_does_not_end_the_wait(cause: Cause, wait_s: int) -> None:
    assert judged([cause, Cause.RESULT_UNUSED])[-1].until == wait_s * SECOND


def test_earlier_shards_run_again_at_every_third_failed_fetch() -> None:
    setbacks = judged([Cause.OUTPUT_UNFETCHED] * 6)
    assert [each.cause is Cause.OUTPUT_LOST for each in setbacks] == [False, False, True] * 2
