"""Adaptive batching: the number of queued requests that one turn of a service takes."""

from collections.abc import Sequence
from itertools import accumulate

from protocols.bounds import TEXT_MAX
from protocols.job import ANSWERS_BYTES_MAX
from protocols.jobspec import ARGUMENTS_MAX, JobSpec
from protocols.types import SECOND, Duration

TAKEN_MAX = 64
"""Maximum number of queued requests that are passed to one turn of a service."""

BASE_BATCH = 16
"""Number of requests for which a service's command and its timeout must always have room."""

_TEXTS_BYTES = BASE_BATCH * 4 * TEXT_MAX
"""The room for one turn's requests in a job's offer, which is that of the longest base batch."""


def fitting_count(spec: JobSpec, texts: Sequence[str]) -> int:
    """Return how many of the first texts can be further arguments of a job's command."""
    totals = accumulate(len(text.encode()) for text in texts)
    room = ARGUMENTS_MAX - len(spec.shards[0].command)
    return min(room, sum(total <= _TEXTS_BYTES for total in totals))


def size_after_turn(
    spec: JobSpec, count: int, took_ns: Duration, answers: Sequence[bytes] | None
) -> int:
    """Return the size of the next batch, by extrapolation from a turn with `count` requests.

    A batch exceeds `BASE_BATCH` only if it should take at most a quarter of the timeout. Its
    answers should fit their file, even if two of them are as long as the longest of this turn.
    """
    timeout_ns = round(min(spec.limits.wall_s, spec.deadline_s) * SECOND)
    size = max(BASE_BATCH, count * timeout_ns // max(1, 4 * took_ns))
    if answers:
        lengths = [len(answer) + 1 for answer in answers]
        mean = sum(lengths) / len(lengths)
        size = min(size, int((ANSWERS_BYTES_MAX - 2 * (max(lengths) - mean)) / mean))
    return max(1, min(size, TAKEN_MAX))


def size_after_overflow(count: int) -> int:
    """Return the size of the next batch after `count` answers have not fitted their file."""
    return max(1, count // 4)
