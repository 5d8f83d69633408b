"""Builds the HTML report that compares one scenario's results under several drivers."""

import os
from collections.abc import Mapping, Sequence
from html import escape
from pathlib import Path

from protocols.errors import InputError
from sim.experiment import DriverName
from sim.outcomes.parity import ParityResult
from sim.outcomes.result import RunResult, claim_rows
from sim.report import html
from sim.report.driver_table import TextRow, driver_rows, parity_rows
from sim.report.run_folder import REPORT_FILE
from sim.report.units import format_number
from sim.scenario.schema import Expectation, Scenario


def write_driver_report(
    folder: Path,
    scenario: Scenario,
    results: Sequence[RunResult],
    agreements: Sequence[ParityResult],
    runs: Mapping[DriverName, Path],
) -> Path:
    """Write the report that compares drivers into `folder`, and return the report's path.

    Args:
        results: One result per driver, starting with the reference driver.
        agreements: The comparison of each further driver with the reference driver.
        runs: Each driver's run folder, whose own report is linked.

    Raises:
        InputError: "folder-unwritable".
    """
    drivers = tuple(result.driver for result in results)
    text = html.page(
        f"{scenario.name}, {len(drivers)} drivers",
        _header(scenario, results, agreements),
        html.question_block(scenario.question, scenario.method, scenario.expectation),
        html.section("Expectations", _expectations(results)),
        html.section("Results", html.table(("", *drivers), driver_rows(results))),
        html.section("Parity", _parity(drivers, agreements)),
        html.section("Report for each driver", _links(folder, runs)),
    )
    try:
        folder.mkdir(parents=True, exist_ok=True)
        (folder / REPORT_FILE).write_text(text, encoding="utf-8")
    except OSError as error:
        message = f"cannot write {folder / REPORT_FILE}: {error.strerror or error}"
        raise InputError("folder-unwritable", message) from None
    return folder / REPORT_FILE


def _header(
    scenario: Scenario, results: Sequence[RunResult], agreements: Sequence[ParityResult]
) -> str:
    met = all(result.met for result in results) and all(parity.holds for parity in agreements)
    facts = f"seed {results[0].seed} · {results[0].nodes:,} nodes · {results[0].sim_seconds:,g} s"
    has_checks = any(result.has_checks for result in results)
    good = "As expected, and all drivers agree" if has_checks else "All drivers agree"
    verdict = html.verdict(met, good, "Expectations not met, or drivers disagree")
    return (
        f'<header><h1>{escape(scenario.name)}</h1><p class="facts">{escape(facts)} of mission time'
        f'</p><p class="verdict">{verdict}</p></header>'
    )


def _expectations(results: Sequence[RunResult]) -> str:
    """Return HTML tables of each expectation's value per driver, and of the claims."""
    rows = []
    for clauses in zip(*(result.expectations for result in results), strict=True):
        values = [(item.met, _measured(item, clauses[0].expected)) for item in clauses]
        cells = (html.verdict(met, value, value) for met, value in values)
        rows.append((html.code(clauses[0].name), format_number(clauses[0].expected), *cells))
    drivers = (result.driver for result in results)
    claims = [
        (html.verdict(holds, "held", "broken"), result.driver, text)
        for result in results
        for holds, text in claim_rows(result)
    ]
    return html.table(("", "expected", *drivers), rows) + html.table(
        ("", "driver", "claim"), claims
    )


def _measured(item: Expectation, expected: float) -> str:
    """Format a clause's value with its remark, and with its own bound if that is not `expected`."""
    own_bound = f"expected {format_number(item.expected)}" if item.expected != expected else ""
    remarks = "; ".join(filter(None, (item.remark, own_bound)))
    return format_number(item.measured) + (f" ({remarks})" if remarks else "")


def _parity(drivers: TextRow, agreements: Sequence[ParityResult]) -> str:
    verdicts = (
        html.verdict(
            parity.holds, "agrees", "disagrees" if parity.differences else "timing differs"
        )
        for parity in agreements
    )
    rows = [("", "", *verdicts), *parity_rows(agreements)]
    differences = [(text,) for parity in agreements for text in parity.differences]
    method = (
        f"Every packet and job is compared with its counterpart under the {drivers[0]} driver: "
        "routes, hops, refusals, the nodes that held each shard, and results. Equally short "
        "paths count as the same. Time differences are given as median / 99th percentile / maximum."
    )
    table = html.table(("", *drivers), rows)
    return html.paragraph(method) + table + html.table(("different",), differences)


def _links(folder: Path, runs: Mapping[DriverName, Path]) -> str:
    pages = {driver: os.path.relpath(path / REPORT_FILE, folder) for driver, path in runs.items()}
    items = (
        f'<li><a href="{escape(page)}">{escape(driver)}</a></li>' for driver, page in pages.items()
    )
    return f"<ul>{''.join(items)}</ul>"
