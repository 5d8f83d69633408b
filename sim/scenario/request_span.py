"""The number and the span of a scenario's requests, which its `duration` must cover.

A request is a job, or a request to a model that has a deadline.
"""

import math
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from meshd.base.units import parse_seconds
from protocols.errors import MeshError
from protocols.types import SECOND
from sim.scenario.actions import Infer, Submit, TableAction
from sim.scenario.cells import reading
from sim.scenario.errors import ScenarioError, at_key
from sim.scenario.input_files import table_text
from sim.scenario.schema import Scenario
from sim.scenario.table_rows import RequestTable, read_requests

MARGIN_S = 5
"""Time after the last deadline in which the nodes can report why a request was late."""

POISSON_DEVIATIONS = 5
"""Number of standard deviations by which a Poisson flow is allowed to outlast its mean."""


class RequestSpan(NamedTuple):
    """The requests of one entry of a scenario."""

    requests: int
    due_s: float
    """Time after the start of the run by which all of them are decided."""
    summary: str = ""
    """The number, span and rate of the requests in words, if they come from a table."""


def request_spans(scenario: Scenario, folder: Path) -> Iterator[RequestSpan]:
    """Yield the span of each entry with deadlines, or raise `ScenarioError` for a bad table."""
    for where, entry in _entries(scenario):
        if not entry.table:
            yield _flow_span(entry)
            continue
        with at_key(f"{where}.table"):
            text = table_text(scenario, folder, entry.table)
            with reading("bad-csv", Path(entry.table).name):
                yield _table_span(entry, read_requests(text, entry))


def table_summaries(scenario: Scenario, folder: Path) -> list[str]:
    """Describe each table in one line. An invalid table is left for the schedule to report."""
    with suppress(MeshError):
        return [span.summary for span in request_spans(scenario, folder) if span.summary]
    return []


def decides_duration(scenario: Scenario) -> bool:
    """Return whether the requests decide the length of a run that has no `duration`."""
    return any(entry.table or isinstance(entry, Infer) for _, entry in _entries(scenario))


def request_noun(scenario: Scenario) -> str:
    """Return "requests" if a scenario sends some with deadlines to a model, and else "jobs"."""
    has_model = any(isinstance(entry, Infer) for _, entry in _entries(scenario))
    return "requests" if has_model else "jobs"


def covering_duration_s(scenario: Scenario, folder: Path) -> int:
    """Return a length of run that decides every request, or 0 if a table is invalid."""
    with suppress(MeshError):
        spans = request_spans(scenario, folder)
        return math.ceil(max((span.due_s for span in spans), default=0)) + MARGIN_S
    return 0


def covered_requests(scenario: Scenario, folder: Path) -> int:
    """Return the number of requests, or raise `ScenarioError` if a run cannot decide them all."""
    spans = list(request_spans(scenario, folder))
    count = sum(span.requests for span in spans)
    due_s = max((span.due_s for span in spans), default=0)
    if due_s > scenario.duration_ns / SECOND:
        problem = f"a run of {scenario.duration} cannot judge all {count:,} requests"
        advice = f"raise duration to {math.ceil(due_s)}s, which is the last deadline"
        if any(entry.table for _, entry in _entries(scenario)):
            advice += ', or remove it; to use a part of a table, write part = ["0s", "10m"] there'
        raise ScenarioError(f"{problem}: {advice}", "duration")
    return count


def _entries(scenario: Scenario) -> Iterator[tuple[str, TableAction]]:
    """Yield the key path and the action of each entry whose requests have deadlines."""
    for key in ("jobs", "timeline"):
        for index, entry in enumerate(getattr(scenario, key)):
            if isinstance(entry, Submit) or (isinstance(entry, Infer) and entry.has_deadline):
                yield f"{key}[{index}]", entry


def _flow_span(entry: TableAction) -> RequestSpan:
    count = entry.count if isinstance(entry.count, int) else 1
    gaps: float = count - 1
    if isinstance(entry, Submit) and entry.arrivals == "poisson":
        gaps = count + POISSON_DEVIATIONS * math.sqrt(count)
    last_s = parse_seconds(entry.at) + gaps / (entry.rate_hz or 1)
    return RequestSpan(count, last_s + entry.deadline_s if count else 0)


def _table_span(entry: TableAction, table: RequestTable) -> RequestSpan:
    """Return the span of a table. Under a `load` above 1, a row's copies last until the next."""
    times_s = [row.after_ns / SECOND for row in table.rows]
    latest_s = [*times_s[1:], times_s[-1]] if (entry.load or 1) > 1 else times_s
    key = "deadline_s" if isinstance(entry, Submit) else "last_token_within"
    limits = [row.values.get(key, getattr(entry, key)) for row in table.rows]
    deadlines_s = {each: replace(entry, **{key: each}).deadline_s for each in dict.fromkeys(limits)}
    due_s = max(at_s + deadlines_s[limit] for at_s, limit in zip(latest_s, limits, strict=True))
    count = round(len(times_s) * (entry.load or 1))
    span_s = times_s[-1] - times_s[0]
    text = (
        f"{Path(entry.table or '').name}: {count:,} requests in {timedelta(seconds=round(span_s))}"
    )
    if span_s:
        text += f", or {count / span_s:.3g} a second"
    if entry.part:
        rows = f"{len(times_s):,} of {table.total:,} rows"
        text += f"; only the part from {' to '.join(entry.part)}, with {rows}"
    if table.left_out:
        text += f"; {table.left_out:,} rows never ran"
    return RequestSpan(count, parse_seconds(entry.at) + due_s, text)
