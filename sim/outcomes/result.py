"""The summary of one run: its metrics, and whether its expectations were met."""

import math
from collections import Counter
from collections.abc import Iterable

import msgspec

from meshd.base.names import some_names
from meshd.core.gpus import GPU_SHORTAGE
from protocols.types import SECOND
from sim.outcomes.deadlines import Verdicts
from sim.outcomes.flows import BEHIND_COUNTER, behind_warning, lateness_text
from sim.outcomes.load import Congestion
from sim.outcomes.metrics import RANKS, RunMetrics
from sim.outcomes.outcome import (
    FLOW_BYTES_COUNTER,
    LATENESS_COUNTER,
    UNREPEATABLE,
    WHOLE_PEAK_COUNTER,
    Outcome,
)
from sim.outcomes.tokens import token_figures, tokens_text
from sim.outcomes.workflows import workflow_rows
from sim.scenario.schema import WHOLE_MODES, Expectation, Scenario

LATENESS_MAX_MS = 1_000.0
"""Lag behind real time above which an overloaded computer may explain unmet expectations."""

LINK_ROWS_MAX = 12
"""Maximum number of cut and mended links that a run's summary lists one by one."""


class RunResult(msgspec.Struct, frozen=True):
    """The summary of a run that `meshsim run` prints.

    With a deterministic driver, only `wall_seconds` depends on the machine.
    """

    scenario: str
    driver: str
    seed: int
    trace_hash: str
    nodes: int
    sim_seconds: float
    wall_seconds: float
    metrics: dict[str, float]
    """The value of each metric by name. It is NaN if there was nothing to measure, and infinite
    if it is the time of something that failed. JSON has null for both.
    """
    lost: dict[str, int]
    """Number of packets that were dropped, by error code."""
    timeline: tuple[tuple[float, str, tuple[str, ...]], ...]
    """The actions performed, as (seconds after the start, action name, affected nodes)."""
    expectations: tuple[Expectation, ...]
    broken: tuple[str, ...]
    measured: tuple[str, ...] = ()
    """Names of the entries in `metrics` that the experiment's script recorded."""
    mode: str = "full"
    infinite: tuple[str, ...] = ()
    """Names of the entries in `metrics` that are infinite."""
    lower_bounds: tuple[str, ...] = ()
    """Names of the entries in `metrics` that unfinished items may still raise."""
    replaced: dict[str, float] = {}
    """The true values of the built-in metrics that the script replaced in `metrics`."""
    claims: int = 0
    """Number of claims that the script made."""
    warnings: tuple[str, ...] = ()
    incomplete: bool = False
    """Whether an error or an interruption ended the run, so that its metrics cover only a part."""
    claims_held: dict[str, int] = {}
    """The number of times that each of the script's claims held, by its description."""

    @property
    def true_metrics(self) -> dict[str, float]:
        """The metrics by name, with the true values of those that the script replaced."""
        return {**self.metrics, **self.replaced}

    @property
    def has_checks(self) -> bool:
        """Whether the run had an expectation or a claim, so that `met` says something about it."""
        return bool(self.expectations or self.claims or self.broken)

    @property
    def met(self) -> bool:
        """Whether the run passed: all expectations were met, and no claim failed."""
        return not self.broken and all(item.met for item in self.expectations)


def claim_rows(result: RunResult) -> list[tuple[bool, str]]:
    """Return whether each claim held and its text, with repeats counted and failures last."""
    return [
        (holds, text if count == 1 else f"{text} ({count:,} times)")
        for holds, counts in ((True, result.claims_held), (False, Counter(result.broken)))
        for text, count in counts.items()
    ]


def repeat_warning(result: RunResult) -> str:
    """Return sentences that say why a run's folder cannot repeat it, or "" if it can."""
    reasons = (each for each in result.warnings if each.startswith(UNREPEATABLE))
    text = " ".join(f"{each[0].upper()}{each[1:]}." for each in reasons)
    return text and f"{text} Run the program that made it again, with the seed {result.seed}."


def has_unsaved_rule(result: RunResult) -> bool:
    """Return whether a rule of the run was a Python object, which its folder cannot hold."""
    return " is a Python object;" in repeat_warning(result)


def lateness_warning(result: RunResult) -> str:
    """Return a warning if a failed run lagged so far behind real time that it proves nothing.

    The result is "" if the run passed or kept up with real time.
    """
    if result.driver == "emulator":
        return behind_warning(result.metrics) if result.metrics[BEHIND_COUNTER] else ""
    late_ms = result.metrics.get(LATENESS_COUNTER, 0.0)
    if result.met or late_ms <= LATENESS_MAX_MS:
        return ""
    return (
        f"this computer ran up to {late_ms / 1_000:.1f} s late, which may explain the unmet"
        " expectations. Try a lower --speed, more --processes, or --driver full, which uses"
        " simulated time"
    )


def summarize_run(scenario: Scenario, outcome: Outcome, wall_seconds: float) -> RunResult:
    """Compute the metrics of a finished run, and evaluate the scenario's expectations.

    Raises:
        ScenarioError: If an expectation names an unknown metric.
    """
    lost: dict[str, int] = {}
    for packet in sorted(outcome.packets, key=lambda packet: packet.lost):
        if packet.lost and packet.arrived_at is None:
            lost[packet.lost] = lost.get(packet.lost, 0) + 1
    metrics = RunMetrics(outcome)
    return RunResult(
        scenario=scenario.name,
        driver=outcome.driver,
        seed=outcome.seed,
        trace_hash=outcome.trace_hash,
        nodes=len(outcome.nodes) + outcome.dormant,
        sim_seconds=(outcome.finish - outcome.start) / SECOND,
        wall_seconds=round(wall_seconds, 3),
        metrics=metrics.values,
        lost=lost,
        timeline=tuple(
            ((done.at - outcome.start) / SECOND, done.what, done.nodes) for done in outcome.happened
        ),
        expectations=metrics.evaluate(scenario),
        broken=outcome.broken,
        measured=tuple(outcome.measured),
        mode=outcome.mode,
        infinite=tuple(name for name, value in metrics.values.items() if value == math.inf),
        lower_bounds=metrics.lower_bounds,
        replaced={name: v for name, v in metrics.built_in.items() if name in outcome.measured},
        claims=outcome.claims,
        claims_held=outcome.claims_held,
        warnings=outcome.warnings,
    )


def summarize_failed_run(scenario: Scenario, outcome: Outcome, wall_seconds: float) -> RunResult:
    """Summarise a run that ended early as incomplete, without evaluating its expectations."""
    result = summarize_run(msgspec.structs.replace(scenario, expect={}), outcome, wall_seconds)
    return msgspec.structs.replace(result, incomplete=True)


def result_rows(result: RunResult, outcome: Outcome) -> list[tuple[str, str]]:
    """Format a run's summary for the terminal, as rows of (label, value)."""
    if outcome.programs:
        return _emulation_rows(result, outcome)
    got = result.true_metrics
    lost = ", ".join(f"{count} {code}" for code, count in result.lost.items()) or "none"
    events = got.get("events", 0.0)
    speed = f" ({events / max(result.wall_seconds, 1e-9):,.0f} a second)" if events else ""
    rows = [
        ("driver, seed", f"{result.driver}, {result.seed}"),
        ("mode", result.mode + flow_share(result)),
        ("nodes", f"{result.nodes}{whole_share(result)}"),
        ("simulated", f"{result.sim_seconds:g} s in {result.wall_seconds:.1f} s"),
        ("events", f"{events:,.0f}{speed}"),
        (
            "packets",
            f"{got['packets_sent']:.0f} sent, {got['packets_delivered']:.0f} delivered, "
            f"{got['packets_held']:.0f} held",
        ),
        ("packets lost", lost),
        ("latency", _spread(result, "latency_ms", "ms")),
        ("beyond prediction", _spread(result, "excess_us", "us")),
        *_congestion_rows(result, outcome),
        *_job_rows(result, outcome),
        *_gpu_rows(outcome),
        *workflow_rows(outcome),
    ]
    if outcome.results or any(what == "standing" for _, what, _ in result.timeline):
        urgent = sum(each.urgent for each in outcome.results)
        failed = sum(each.code != "ok" for each in outcome.results)
        counts = f"{len(outcome.results)} collected, of which {urgent} urgent and {failed} failed"
        rows.append(("standing results", counts))
    rows += _application_rows(result)
    rows += _client_rows(result)
    if LATENESS_COUNTER in outcome.counters:
        late = f"at worst {outcome.counters[LATENESS_COUNTER]:.1f} ms"
        rows.append(("behind real time", f"{late}, when this computer could not keep up"))
    rows += _timeline_rows(result)
    hashed = "trace" if result.mode in WHOLE_MODES else "fates"
    return [*rows, (hashed, result.trace_hash)] if result.trace_hash else rows


def _gpu_rows(outcome: Outcome) -> list[tuple[str, str]]:
    """Format the row of the GPUs' use and energy, if the run had GPUs."""
    counters = outcome.counters
    if "gpu_share" not in counters:
        return []
    text = f"lent for {counters['gpu_share']:.1%} of their time"
    if counters.get("gpu_energy_wh"):
        text += f", {_three_digits(counters['gpu_energy_wh'])} Wh"
    if lost := sum(run.code == GPU_SHORTAGE for run in outcome.runs):
        text += f"; runs lost to sick GPUs: {lost:,}"
    return [("GPUs", text)]


def _congestion_rows(result: RunResult, outcome: Outcome) -> list[tuple[str, str]]:
    """Format the rows that name congestion and the fullest links, if the run had either."""
    congestion = Congestion.of(outcome)
    rows = []
    if congestion.effect:
        got = result.true_metrics
        figures = {
            "offered {} Mb/s": got["offered_mbps"],
            "goodput {} Mb/s": got["goodput_mbps"],
            "mean queueing delay {} ms": got["queued_ms_mean"],
        }
        load = (text.format(_three_digits(v)) for text, v in figures.items() if not math.isnan(v))
        rows += [("congestion", congestion.effect), ("load", ", ".join(load))]
    if congestion.bottlenecks:
        rows.append(("fullest links", congestion.bottlenecks))
    return rows


def _timeline_rows(result: RunResult) -> list[tuple[str, str]]:
    """Format the actions of the timeline, except letters, which have a row of counts.

    If many links were cut or mended, one row counts them instead.
    """
    counts = Counter(what for _, what, _ in result.timeline)
    is_many = counts["cut"] + counts["mend"] > LINK_ROWS_MAX
    counted = ("post", "cut", "mend") if is_many else ("post",)
    actions = (each for each in result.timeline if each[1] not in counted)
    rows = [(f"at {at:g} s", f"{what} {_few(nodes)}") for at, what, nodes in actions]
    if is_many:
        text = f"{counts['cut']:,} cut, {counts['mend']:,} mended; result.json lists them"
        rows.append(("links", text))
    return rows


def _emulation_rows(result: RunResult, outcome: Outcome) -> list[tuple[str, str]]:
    got = result.metrics
    delivered = f"{got['ip_packets_delivered']:,.0f} delivered"
    return [
        ("driver, seed", f"{result.driver}, {result.seed}"),
        ("emulated", f"{result.sim_seconds:.1f} s"),
        ("packets", f"{delivered}, {got['ip_packets_dropped']:,.0f} dropped"),
        ("left late by", lateness_text(got)),
        *((each.name, f"on {each.site}, {each.ending}") for each in outcome.programs),
        *_timeline_rows(result),
    ]


def measurement_rows(measured: dict[str, float]) -> list[tuple[str, str]]:
    """Format the values that a script recorded under plain names, which belong in no table."""
    return [(name, _three_digits(value)) for name, value in measured.items() if "." not in name]


def measurement_table(measured: dict[str, float]) -> tuple[tuple[str, ...], list[tuple[str, ...]]]:
    """Return the header and rows of the values that a script recorded as `row.column`."""
    rows: dict[str, dict[str, float]] = {}
    for name, value in measured.items():
        is_flow = ">" in name  # The name of a site may contain a dot.
        row, dot, column = name.rpartition(".") if is_flow else name.partition(".")
        if dot:
            rows.setdefault(row, {})[column] = value
    columns = dict.fromkeys(column for row in rows.values() for column in row)
    return ("", *columns), [
        (name, *(_three_digits(cells[column]) if column in cells else "-" for column in columns))
        for name, cells in rows.items()
    ]


def _job_rows(result: RunResult, outcome: Outcome) -> list[tuple[str, str]]:
    got = result.true_metrics
    shards = f"{got['shards_delivered']:.0f} of {sum(job.size for job in outcome.jobs)}"
    jobs = _counts(result, "jobs", "submitted", "completed")
    rows = [("jobs", f"{jobs}; {shards} shards delivered, {got['shards_replaced']:.0f} replaced")]
    if outcome.jobs:
        rows.append(("job time", _spread(result, "job_s", "s", ("p50", "worst"))))
    if verdicts := Verdicts.of(outcome).summary:
        rows.append(("on time", verdicts))
    return rows


def _application_rows(result: RunResult) -> list[tuple[str, str]]:
    """Format the rows about letters, streams and requests to served models, if the run had any."""
    got = result.true_metrics
    rows = []
    if got["letters_posted"]:
        rows.append(("letters", _counts(result, "letters", "posted", "delivered")))
        rows.append(("time to receipt", _spread(result, "letter_ms", "ms")))
    if got["streams_opened"]:
        rows.append(("streams", _counts(result, "streams", "opened", "completed")))
    if got["requests_sent"]:
        rows.append(("requests", _counts(result, "requests", "sent", "answered", "failed")))
        rows.append(("request latency", _spread(result, "request_ms", "ms")))
    if not math.isnan(got.get("first_token_ms_p50", math.nan)):
        rows.append(("time to first token", _spread(result, "first_token_ms", "ms")))
    if not math.isnan(got.get("tokens_per_s", math.nan)):
        rows.append(("tokens per second", f"{got['tokens_per_s']:.1f}"))
    if served := tokens_text(*token_figures(got)):
        rows.append(("fleet's output", served))
    return rows


def _client_rows(result: RunResult) -> list[tuple[str, str]]:
    """Format the rows about the jobs and letters of clients, if the run had any."""
    got = result.true_metrics
    rows = []
    if got.get("client_jobs_submitted", 0) > 0:
        rows.append(("client jobs", _counts(result, "client_jobs", "submitted", "completed")))
        rows.append(("client job time", _spread(result, "client_job_s", "s", ("p50", "worst"))))
    if got.get("client_letters_posted", 0) > 0:
        rows.append(("client letters", _counts(result, "client_letters", "posted", "delivered")))
        rows.append(("client time to receipt", _spread(result, "client_letter_ms", "ms")))
    return rows


def _counts(result: RunResult, items: str, *states: str) -> str:
    """Count the items in the given states, and the failed and unfinished ones if there are any."""
    got = result.true_metrics
    others = (state for state in ("failed", "unfinished") if got.get(f"{items}_{state}"))
    shown = dict.fromkeys((*states, *others))
    return ", ".join(f"{got[f'{items}_{state}']:.0f} {state}" for state in shown)


def flow_share(result: RunResult) -> str:
    """Return the words that follow a run's mode, or "" if it is not `flows`."""
    size = result.metrics.get(FLOW_BYTES_COUNTER)
    return "" if size is None else f" ({size / 1e6:,.1f} MB moved as flows, at approximate times)"


def whole_share(result: RunResult) -> str:
    """Return the words that follow a run's number of nodes, or "" if none could be dormant."""
    peak = result.metrics.get(WHOLE_PEAK_COUNTER)
    if peak is None:
        return ""
    return f", of which {result.metrics['nodes_whole']:,.0f} were whole ({peak:,.0f} at once)"


def _few(names: tuple[str, ...]) -> str:
    return some_names(names, 4)


def _spread(result: RunResult, time: str, unit: str, ranks: Iterable[str] = RANKS) -> str:
    """Format percentiles of a time. One that falls on a failed item is "never"."""
    parts = []
    for rank in ranks:
        value = result.true_metrics[f"{time}_{rank}"]
        at_least = "≥ " if f"{time}_{rank}" in result.lower_bounds else ""
        if value == math.inf:
            parts.append(f"{rank} never")
        elif not math.isnan(value):
            parts.append(f"{rank} {at_least}{value:.3f} {unit}")
    return ", ".join(parts) or "-"


def expectation_text(item: Expectation) -> str:
    """Format a clause of `expect` with its measured value, for the terminal."""
    measured = "never" if item.measured == math.inf else f"{item.measured:g}"
    remark = f"; {item.remark}" if item.remark else ""
    return f"{item.name} = {measured} (expected {item.expected:g}{remark})"


def _three_digits(value: float) -> str:
    """Round to three significant digits, or write a larger number in full."""
    return f"{value:,.0f}" if abs(value) >= 999.5 else f"{value:.3g}"
