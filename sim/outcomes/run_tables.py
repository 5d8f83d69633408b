"""The tables of a run's samples, packets, letters, requests and jobs, as rows or as DataFrames."""

from collections.abc import Callable, Iterable
from math import nan
from typing import Any, NamedTuple, TypeAlias

from meshd.base.distribution import install_command
from protocols.errors import InputError
from protocols.types import MICROSECOND, MILLISECOND, SECOND, Duration, Instant
from sim.outcomes.durations import (
    first_token_timing,
    job_timing,
    letter_timing,
    packet_timing,
    request_timing,
)
from sim.outcomes.outcome import JobOutcome, LetterOutcome, Outcome

SAMPLES = ("at_ns", "after_s", "metric", "subject", "value")
"""Column names of `samples.csv`, which has one row per sampled value."""

PACKETS = (
    *("packet", "source", "destination", "port", "size_bytes", "sent_at_ns", "sent_after_s"),
    *("predicted_at_ns", "arrived_at_ns", "latency_ms", "excess_us", "lost"),
    *("sending_us", "queued_us", "waited_us"),
    *("path", "predicted_path", "ending"),
)
"""Column names of `packets.csv`, which has one row per packet."""

JOBS = ("job", "name", "node", "at_ns", "after_s", "what", "shard", "holder", "code")
"""Column names of `jobs.csv`, which has one row per event of a job or shard."""

JOB_TIMES = (
    *("job", "name", "node", "submitted_at_ns", "submitted_after_s", "job_s", "ending"),
    *("status", "code", "shards", "shards_delivered", "shards_replaced", "late_cause"),
)
"""Column names of `job_times.csv`, which has one row per job."""

LETTERS = (
    *("letter", "source", "destination", "stream", "posted_at_ns", "posted_after_s"),
    *("letter_ms", "ending", "state"),
)
"""Column names of `letters.csv`, which has one row per letter."""

CLIENT_JOBS = tuple("client_job_s" if name == "job_s" else name for name in JOB_TIMES)
"""Column names of `client_jobs.csv`, which has one row per job of a client."""

CLIENT_LETTERS = tuple("client_letter_ms" if name == "letter_ms" else name for name in LETTERS)
"""Column names of `client_letters.csv`, which has one row per letter of a client."""

REQUESTS = (
    *("model", "source", "sent_at_ns", "sent_after_s", "request_ms", "ending", "node", "code"),
    *("first_token_ms", "tokens", "tokens_per_s", "verdict"),
)
"""Column names of `requests.csv`, which has one row per request to a served model."""

Frame: TypeAlias = Any
"""A pandas DataFrame, typed as `Any` because pandas is optional."""

Rows = Iterable[tuple[Any, ...]]
"""The rows of a table."""


class RunTable(NamedTuple):
    """A table that every run has: its column names, and the function that yields its rows."""

    header: tuple[str, ...]
    rows: Callable[[Outcome], Rows]


def frame_of(header: tuple[str, ...], rows: Rows) -> Frame:
    """Return rows as a DataFrame in which empty cells are NaN, as they are when read from CSV."""
    cells = [[nan if cell in (None, "") else cell for cell in row] for row in rows]
    return import_pandas().DataFrame(cells, columns=header)


def import_pandas() -> Any:
    """Return the module pandas, or raise `InputError` "pandas-missing"."""
    try:
        import pandas
    except ImportError:
        message = "loading results needs pandas, from the extra [research]: "
        raise InputError("pandas-missing", message + install_command("pandas")) from None
    return pandas


def _samples(outcome: Outcome) -> Rows:
    for each in outcome.samples:
        yield (*_instant(each.at, outcome), each.metric, each.subject, each.value)


def _packets(outcome: Outcome) -> Rows:
    for p in outcome.packets:
        timing = packet_timing(p, outcome.finish)
        yield (
            *(p.packet, p.source, p.destination, p.port, p.size_bytes),
            *(*_instant(p.sent_at, outcome), p.predicted_at, p.arrived_at),
            *(_in(p.latency_ns, MILLISECOND), _in(p.excess_ns, MICROSECOND), p.lost),
            *(_in(ns, MICROSECOND) for ns in (p.sending_ns, p.queued_ns, p.waited_ns)),
            *(" > ".join(p.path), " > ".join(p.predicted_path), timing and timing.ending),
        )


def _job_events(outcome: Outcome) -> Rows:
    for job in outcome.jobs:
        for step in job.steps:
            event = (*_instant(step.at, outcome), step.what, step.shard, step.node, step.code)
            yield (job.job, job.name, job.node, *event)


def _job_times(jobs: Iterable[JobOutcome], outcome: Outcome) -> Rows:
    for job in jobs:
        ending, time_ns = job_timing(job, outcome.finish)
        yield (
            *(job.job, job.name, job.node, *_instant(job.submitted_at, outcome)),
            *(time_ns / SECOND, ending, job.status, job.code),
            *(job.size, job.delivered, job.replaced, job.late_cause),
        )


def _letters(letters: Iterable[LetterOutcome], outcome: Outcome) -> Rows:
    for each in letters:
        ending, time_ns = letter_timing(each, outcome.finish)
        yield (
            *(each.letter, each.source, each.destination, each.stream),
            *(*_instant(each.posted_at, outcome), time_ns / MILLISECOND, ending, each.state),
        )


def _requests(outcome: Outcome) -> Rows:
    for each in outcome.requests:
        ending, time_ns = request_timing(each, outcome.finish)
        sent = (each.model, each.source, *_instant(each.sent_at, outcome))
        first = first_token_timing(each, outcome.finish)
        tokens = (first and first.time_ns / MILLISECOND, each.tokens, each.tokens_per_s)
        yield (*sent, time_ns / MILLISECOND, ending, each.node, each.code, *tokens, each.verdict)


def _instant(at: Instant, outcome: Outcome) -> tuple[Instant, float]:
    """Return an instant, and the seconds from the start of the run to it."""
    return at, (at - outcome.start) / SECOND


def _in(value: Duration | None, unit_ns: int) -> float | None:
    return None if value is None else value / unit_ns


RUN_TABLES = {
    "packets": RunTable(PACKETS, _packets),
    "letters": RunTable(LETTERS, lambda run: _letters(run.letters, run)),
    "requests": RunTable(REQUESTS, _requests),
    "job_times": RunTable(JOB_TIMES, lambda run: _job_times(run.jobs, run)),
    "jobs": RunTable(JOBS, _job_events),
    "samples": RunTable(SAMPLES, _samples),
    "client_jobs": RunTable(CLIENT_JOBS, lambda run: _job_times(run.client_jobs or (), run)),
    "client_letters": RunTable(CLIENT_LETTERS, lambda run: _letters(run.client_letters or (), run)),
}
"""The tables of every run, by the name of their file without `.csv`."""
