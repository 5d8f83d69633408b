"""Tests that a batch of requests respects the limits on arguments, time and answers."""

import pytest

from meshd.scheduler.services.batch_size import (
    BASE_BATCH,
    TAKEN_MAX,
    fitting_count,
    size_after_turn,
)
from protocols.bounds import TEXT_MAX
from protocols.job import ANSWERS_BYTES_MAX
from protocols.jobspec import ARGUMENTS_MAX, JobSpec, Limits, ShardSpec
from protocols.types import SECOND


def job(words: int = 1) -> JobSpec:
    return JobSpec("x", "command", (ShardSpec(command=("x",) * words),), limits=Limits(wall_s=60))


def test_a_long_command_or_long_texts_leave_room_for_fewer_requests():
    assert fitting_count(job(), ["x" * TEXT_MAX] * TAKEN_MAX) == TAKEN_MAX
    assert fitting_count(job(), ["\N{ROCKET}" * TEXT_MAX] * TAKEN_MAX) == BASE_BATCH
    assert fitting_count(job(ARGUMENTS_MAX - 20), ["x"] * TAKEN_MAX) == 20


@pytest.mark.parametrize(("took_s", "size"), [(0, TAKEN_MAX), (5, 30), (50, BASE_BATCH)])
def test_a_slow_program_gets_no_batch_that_risks_its_timeout(took_s, size):
    assert size_after_turn(job(), 10, took_s * SECOND, None) == size


@pytest.mark.parametrize(("length", "size"), [(0, TAKEN_MAX), (2_000, 8), (ANSWERS_BYTES_MAX, 1)])
def test_a_batch_has_as_many_requests_as_their_answers_have_room(length, size):
    assert size_after_turn(job(), 1, 1, [bytes(length)]) == size
