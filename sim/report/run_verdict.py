"""The parts of a run's report that judge it: the verdict, the warnings and the expectations.

A folder may come from a release that computed its metrics differently. `recomputed` judges such a
run again from its outcome, so that the report's figures agree with its plots.
"""

from html import escape
from math import isfinite, isnan, nan

from msgspec.structs import replace

from sim.outcomes.flows import BEHIND_COUNTER
from sim.outcomes.outcome import UNREPEATABLE
from sim.outcomes.result import claim_rows, lateness_warning, summarize_run
from sim.report import html
from sim.report.run_folder import FailedTest, RunRecord, SavedRun
from sim.report.units import format_number, unit_of
from sim.scenario.schema import Expectation

FAILURES_MAX = 10
"""Maximum number of failures that the top of a report lists. Its tables have all of them."""

_FROM_OUTCOME = ("metrics", "expectations", "infinite", "lower_bounds", "replaced")
"""The fields of a `RunRecord` that depend on how a release computes its metrics."""


def recomputed(run: SavedRun) -> RunRecord:
    """Return a run's record with the metrics and expectations that this release computes.

    A metric keeps its stored value if an older outcome lacks the data to compute it.
    """
    stored = run.record
    judged = {each.name for each in stored.expectations}
    expect = {name: value for name, value in stored.asked.expect.items() if name in judged}
    scenario = replace(stored.asked, expect=expect)
    result = summarize_run(scenario, run.outcome, stored.wall_seconds)
    kept = {
        name: value
        for name, value in stored.metrics.items()
        if isfinite(value) and isnan(result.metrics.get(name, nan))
    }
    if kept:
        outcome = replace(run.outcome, counters=run.outcome.counters | kept)
        result = summarize_run(scenario, outcome, stored.wall_seconds)
    return replace(stored, **{field: getattr(result, field) for field in _FROM_OUTCOME})


def value_text(record: RunRecord, metric: str, value: float) -> html.Number:
    """Format the value of a metric, with "≥" if unfinished items may still raise it."""
    return html.Number(f"{'≥ ' if metric in record.lower_bounds else ''}{format_number(value)}")


def _changed(stored: RunRecord, record: RunRecord) -> list[tuple[html.Markup, str, str]]:
    """Return the name, the stored value and the present value of each metric that differs."""
    texts = (
        (name, value_text(stored, name, value), value_text(record, name, record.metrics[name]))
        for name, value in stored.metrics.items()
        if name in record.metrics
    )
    return [(html.code(name), before, now) for name, before, now in texts if before != now]


def corrections_html(stored: RunRecord, record: RunRecord) -> str:
    """Return a table of the metrics whose stored values differ from the recomputed ones."""
    return html.table(("metric", "in result.json", "recomputed"), _changed(stored, record))


def verdict_text(record: RunRecord) -> str:
    """Return the verdict on a run in a few words, with a mark that does not depend on colour."""
    if record.failed_tests:
        return "✗ Test failed"
    if record.metrics.get(BEHIND_COUNTER):
        return "✗ Not valid"
    if record.incomplete:
        return "✗ Incomplete"
    if not record.met:
        return "✗ Not as expected"
    return "✓ As expected" if record.has_checks else "Not checked"


def verdict_html(stored: RunRecord, record: RunRecord) -> str:
    """Return the verdict for the top of the page, with what has failed and with all warnings.

    Args:
        stored: The record as the run's folder has it.
        record: The result of `recomputed`.
    """
    tests = record.failed_tests or ()
    failures: list[str] = [_failed_test(each) for each in tests]
    failures += [_failure(record, each) for each in record.expectations if not each.met]
    listed = {each.summary for each in tests}
    failures += [f"broken: {claim}" for claim in record.broken if claim not in listed]
    if len(failures) > FAILURES_MAX:
        failures[FAILURES_MAX:] = [f"and {len(failures) - FAILURES_MAX:,} more, listed below"]
    # The section "Run it again" says why the folder cannot repeat the run.
    warnings = [each for each in record.warnings if not each.startswith(UNREPEATABLE)]
    warnings += filter(None, [lateness_warning(record)])
    if record.asked.expect and not record.expectations:
        warnings.append("the run ended early, so its expectations were not evaluated")
    if _changed(stored, record):
        warnings.append(_recomputation_warning(stored, record))
    text = verdict_text(record)
    if text.startswith("✗"):
        verdict = html.notice("failed", text, failures)
    elif record.has_checks:
        verdict = f'<p class="verdict good">{escape(text)}</p>'
    else:
        verdict = f'<p class="verdict">{text}: the run records no expectation and no claim.</p>'
    return verdict + (html.notice("warned", "⚠ Warnings", warnings) if warnings else "")


def _failed_test(test: FailedTest) -> html.Markup:
    return html.Markup(f"{escape(test.summary)}<pre>{escape(test.message)}</pre>")


def _recomputation_warning(stored: RunRecord, record: RunRecord) -> str:
    then = f"meshsim {stored.versions.get('meshd', '')}"
    text = (
        f"this page computes all figures again from the run's outcome. Some differ from those "
        f"that {then} stored, and are listed under Corrected figures. For example, percentiles now "
        "include the items that failed or did not finish."
    )
    if stored.met == record.met:
        return text
    return f"{text} By its stored figures, the run had {'passed' if stored.met else 'failed'}."


def _failure(record: RunRecord, item: Expectation) -> str:
    metric, expected, measured = _clause_texts(record, item)
    return f"{metric}: expected {expected}, measured {measured}"


def _clause_texts(record: RunRecord, item: Expectation) -> tuple[str, str, str]:
    """Return the metric, the expected value and the measured value of a clause of `expect`."""
    metric = item.name
    relation = "="
    if metric not in record.metrics:
        metric, _, bound = metric.rpartition("_")
        relation = "≥" if bound == "min" else "≤"
    unit = unit_of(metric)
    expected = format_number(item.expected)
    measured = format_number(item.measured)
    if measured == expected and item.measured != item.expected:  # Rounding hides the difference.
        expected = f"{item.expected:,}"
        measured = f"{item.measured:,}"
    if isfinite(item.measured):
        measured = f"{measured} {unit}".strip()
    remark = "the script's own value" if metric in record.replaced else item.remark
    remark = remark and f" ({remark})"
    return metric, f"{relation} {expected} {unit}".strip(), measured + remark


def expectations_html(record: RunRecord) -> str:
    """Return tables of the expectations and of the claims, or ""."""
    rows = []
    for item in record.expectations:
        metric, *values = _clause_texts(record, item)
        rows.append((html.verdict(item.met, "met", "not met"), html.code(metric), *values))
    claims = [(html.verdict(holds, "held", "broken"), text) for holds, text in claim_rows(record)]
    return html.table(("", "metric", "expected", "measured"), rows) + html.table(
        ("", "claim"), claims
    )
