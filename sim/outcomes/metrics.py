"""The named metrics that are computed from a run's outcome, and the evaluation of `expect`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from math import nan
from typing import Literal, TypeAlias

from meshd.base.names import did_you_mean
from meshd.scheduler.jobs.states import JobStatus, Phase
from protocols.types import MICROSECOND, MILLISECOND, SECOND
from sim.outcomes.flows import emulator_metric_names
from sim.outcomes.outcome import Outcome, Sample
from sim.outcomes.parity import TOLERANCE_NS
from sim.scenario.errors import ScenarioError
from sim.scenario.schema import Expectation, Scenario
from sim.scenario.script_source import ScriptUse

_COUNTERS = ("note.", "trace_items", "late_ms")
"""Name prefixes of the driver counters, whose full names are known only after a run."""


def _rank(ordered: Sequence[float], percent: float) -> float:
    """Return the nearest-rank percentile of sorted values, or NaN if there are none."""
    return ordered[max(0, -int(-len(ordered) * percent // 100) - 1)] if ordered else float("nan")


@dataclass(frozen=True)
class _Figures:
    """Intermediate values of an outcome that several metrics share, each computed once."""

    outcome: Outcome

    @cached_property
    def latency_ns(self) -> list[int]:
        found = (packet.latency_ns for packet in self.outcome.packets)
        return sorted(value for value in found if value is not None)

    @cached_property
    def excess_ns(self) -> list[int]:
        return self._of_arrived("excess_ns")

    @cached_property
    def sending_ns(self) -> list[int]:
        return self._of_arrived("sending_ns")

    @cached_property
    def queued_ns(self) -> list[int]:
        return self._of_arrived("queued_ns")

    @cached_property
    def waited_ns(self) -> list[int]:
        return self._of_arrived("waited_ns")

    def _of_arrived(self, what: str) -> list[int]:
        """Return the sorted values of the attribute `what` of all delivered packets that
        have it.
        """
        found = (getattr(p, what) for p in self.outcome.packets if p.arrived_at is not None)
        return sorted(value for value in found if value is not None)

    @cached_property
    def letter_ns(self) -> list[int]:
        """The sorted times from posting each delivered letter to receiving its acknowledgement."""
        ended = ((each.settled_at, each) for each in self.outcome.letters)
        return sorted(
            at - each.posted_at for at, each in ended if at is not None and each.state == "ok"
        )

    @cached_property
    def request_ns(self) -> list[int]:
        """The sorted times from sending each request to a served model to receiving its answer."""
        ended = ((each.ended_at, each) for each in self.outcome.requests if not each.code)
        return sorted(at - each.sent_at for at, each in ended if at is not None)

    @cached_property
    def job_ns(self) -> list[int]:
        ended = ((job.ended_at, job.submitted_at) for job in self.outcome.jobs)
        return sorted(end - begin for end, begin in ended if end is not None)

    @cached_property
    def series(self) -> dict[str, list[Sample]]:
        """The mesh-wide samples, grouped by metric. Per-node and per-link samples are left out."""
        found: dict[str, list[Sample]] = {}
        for sample in self.outcome.samples:
            if not sample.subject:
                found.setdefault(sample.metric, []).append(sample)
        return found

    def last(self, metric: str) -> float:
        rows = self.series.get(metric)
        return rows[-1].value if rows else float("nan")

    def most(self, metric: str, of_none: float = float("nan")) -> float:
        return max((sample.value for sample in self.series.get(metric, ())), default=of_none)

    def first_s(self, metric: str, at_least: float) -> float:
        """Return the seconds from the start until a metric first reached `at_least`; NaN
        if never.
        """
        for sample in self.series.get(metric, ()):
            if sample.value >= at_least:
                return (sample.at - self.outcome.start) / SECOND
        return float("nan")

    @cached_property
    def path_changes(self) -> int:
        """The number of packets whose path differs from the previous one between the same nodes."""
        last: dict[tuple[str, str], tuple[str, ...]] = {}
        changes = 0
        for packet in self.outcome.packets:
            if packet.path:
                pair = (packet.source, packet.destination)
                changes += last.get(pair, packet.path) != packet.path
                last[pair] = packet.path
        return changes

    def energy_wh(self, of: Literal["energy_j", "battery_j"]) -> float:
        """Return the sum of an energy field over all shard receipts in Wh; NaN if there
        are none.
        """
        shards = (shard for job in self.outcome.jobs for shard in job.shards)
        found = [value for shard in shards if (value := getattr(shard, of)) is not None]
        return sum(found) / 3_600 if found else nan

    def lost(self) -> int:
        return sum(
            packet.lost != "" and packet.arrived_at is None for packet in self.outcome.packets
        )


_Measure: TypeAlias = Callable[[_Figures], float]


def _percentiles(name: str, of: str, unit_ns: int, meaning: str) -> dict[str, tuple[str, _Measure]]:
    """Define the metrics `<name>_p50`, `_p90`, `_p99` and `_worst` of a list of durations.

    Args:
        of: The attribute of `_Figures` that holds the sorted durations in nanoseconds.
        unit_ns: The unit of the metrics, in nanoseconds.
        meaning: The description of the durations, for people.
    """

    def measure(percent: float) -> _Measure:
        return lambda figures: _rank(getattr(figures, of), percent) / unit_ns

    words = {"p50": 50.0, "p90": 90.0, "p99": 99.0, "worst": 100.0}
    return {
        f"{name}_{word}": (f"{meaning}, {word}", measure(percent))
        for word, percent in words.items()
    }


METRICS: dict[str, tuple[str, _Measure]] = {
    "packets_sent": ("packets sent by applications", lambda f: len(f.outcome.packets)),
    "packets_delivered": ("packets that arrived", lambda f: len(f.latency_ns)),
    "packets_lost": ("packets dropped with an error code", lambda f: f.lost()),
    "packets_held": (
        "packets still in a node's custody at the end",
        lambda f: len(f.outcome.packets) - len(f.latency_ns) - f.lost(),
    ),
    "packets_repeated": (
        "duplicate deliveries of packets",
        lambda f: f.outcome.counters.get("packets_repeated", 0.0),
    ),
    **_percentiles("latency_ms", "latency_ns", MILLISECOND, "latency of delivered packets"),
    **_percentiles("excess_us", "excess_ns", MICROSECOND, "latency beyond the router's prediction"),
    **_percentiles("sending_us", "sending_ns", MICROSECOND, "serialisation delay over all hops"),
    **_percentiles("queued_us", "queued_ns", MICROSECOND, "queueing delay over all hops"),
    **_percentiles("waited_us", "waited_ns", MICROSECOND, "delay from waits for links and detours"),
    "letters_posted": ("letters sent by applications", lambda f: len(f.outcome.letters)),
    "letters_delivered": ("letters whose delivery was acknowledged", lambda f: len(f.letter_ns)),
    **_percentiles(
        "letter_ms", "letter_ns", MILLISECOND, "time from posting a letter to its receipt"
    ),
    "streams_opened": ("streams opened by applications", lambda f: len(f.outcome.streams)),
    "streams_completed": (
        "streams that delivered all their bytes and were closed",
        lambda f: sum(each.ended_at is not None and not each.code for each in f.outcome.streams),
    ),
    "stream_bytes_delivered": (
        "bytes that the receivers of streams have read",
        lambda f: sum(each.delivered_bytes for each in f.outcome.streams),
    ),
    "requests_sent": ("requests to served models", lambda f: len(f.outcome.requests)),
    "requests_answered": ("requests that got the model's output", lambda f: len(f.request_ns)),
    "requests_failed": (
        "requests that ended with an error code",
        lambda f: sum(each.code != "" for each in f.outcome.requests),
    ),
    **_percentiles("request_ms", "request_ns", MILLISECOND, "time from a request to its answer"),
    "jobs_submitted": ("jobs submitted to a node", lambda f: len(f.outcome.jobs)),
    "jobs_completed": (
        "jobs with every result delivered",
        lambda f: sum(job.status == JobStatus.COMPLETED for job in f.outcome.jobs),
    ),
    "shards_delivered": (
        "shards whose result reached the sink",
        lambda f: sum(s.phase == Phase.DELIVERED for job in f.outcome.jobs for s in job.shards),
    ),
    "shards_replaced": (
        "times that a shard was placed again",
        lambda f: sum(job.replaced for job in f.outcome.jobs),
    ),
    "job_s_worst": (
        "seconds from a job's submission to its end, worst",
        lambda f: _rank(f.job_ns, 100) / SECOND,
    ),
    "job_s_p50": (
        "seconds from a job's submission to its end, median",
        lambda f: _rank(f.job_ns, 50) / SECOND,
    ),
    "service_turns": (
        "turns completed by the services of `serve` actions, at nodes that are running",
        lambda f: f.outcome.counters.get("service_turns", nan),
    ),
    "energy_wh": (
        "energy used by shards, according to their receipts",
        lambda f: f.energy_wh("energy_j"),
    ),
    "battery_wh": ("energy that shards drew from batteries", lambda f: f.energy_wh("battery_j")),
    "charge_share_least": (
        "lowest sampled state of charge of any battery, 0 to 1",
        lambda f: min((s.value for s in f.series.get("charge_share_least", ())), default=nan),
    ),
    "temperature_c_most": (
        "highest sampled temperature of any node",
        lambda f: f.most("temperature_c_most"),
    ),
    "alive": ("nodes alive at the end", lambda f: f.last("alive")),
    "nodes_whole": ("nodes that were simulated in full", lambda f: len(f.outcome.nodes)),
    "links_missing": (
        "planned links that are not up at the end",
        lambda f: f.last("links_planned") - f.last("links_up"),
    ),
    "known_share": (
        "fraction of the live nodes that a live node knows at the end, mean",
        lambda f: f.last("known_share"),
    ),
    "known_s": (
        "seconds until all live nodes knew each other",
        lambda f: f.first_s("known_share", 1.0),
    ),
    "held_most": (
        "highest sampled number of packets in one node's custody",
        lambda f: f.most("held_max", 0.0),
    ),
    "path_changes": (
        "packets whose path differs from the previous packet's between the same nodes",
        lambda f: f.path_changes,
    ),
    "link_utilisation_worst": (
        "highest utilisation of any link in any sampling interval, 0 to 1",
        lambda f: f.most("link_utilisation_worst"),
    ),
    "broken": ("failed claims and errors of user code", lambda f: len(f.outcome.broken)),
    "events": ("events handled", lambda f: f.outcome.counters.get("events", float("nan"))),
}
"""The built-in metrics by name, each with its description and the function that computes it.

A function returns NaN if the run has nothing to measure.
"""


def compute_metrics(outcome: Outcome) -> dict[str, float]:
    """Return all built-in metrics of an outcome, its counters and its script's metrics, by name."""
    if outcome.programs:  # The built-in metrics are about daemons, which the emulator does not run.
        return {**outcome.counters, **outcome.measured}
    figures = _Figures(outcome)
    return {
        **{name: float(compute(figures)) for name, (_, compute) in METRICS.items()},
        **outcome.counters,
        **outcome.measured,
    }


def evaluate_expectations(scenario: Scenario, outcome: Outcome) -> tuple[Expectation, ...]:
    """Evaluate each clause of the scenario's `expect` table against the outcome.

    Under the real driver, upper bounds on `excess_us` are widened to allow for software overhead.

    Raises:
        ScenarioError: If a clause names an unknown metric.
    """
    values = compute_metrics(outcome)
    clauses = []
    for clause, expected in scenario.expect.items():
        name, holds = _clause(clause, values)
        if name.startswith("excess_us") and clause.endswith("_max"):
            expected += _software_us(outcome)
        value = values[name]
        clauses.append(Expectation(clause, expected, value, holds(value, expected)))
    return tuple(clauses)


def _software_us(outcome: Outcome) -> float:
    """Return the real driver's allowance for socket and software delay, in microseconds.

    The allowance is the per-hop tolerance times the hops of the longest path; 0 for other drivers.
    """
    if outcome.driver != "real":
        return 0.0
    hops = max((len(packet.path) - 1 for packet in outcome.packets if packet.path), default=0)
    return hops * TOLERANCE_NS["real"] / MICROSECOND


def validate_expectations(scenario: Scenario, use: ScriptUse) -> None:
    """Check before a run that each clause of `expect` names a metric that the run can produce.

    The check is skipped for names that may exist only after a script has run: the script's own
    metrics and the run's counters.

    Raises:
        ScenarioError: If a clause names an unknown metric.
    """
    if not use.is_complete or use.has_other_measures:
        return
    later = (*use.measures, *_COUNTERS) if scenario.script else ()
    for clause in scenario.expect:
        if not clause.startswith(later):
            _clause(clause, dict.fromkeys((*METRICS, *sorted(use.measures)), 0.0))


def validate_emulator_expectations(scenario: Scenario) -> None:
    """Check before an emulation that each clause of `expect` names one of its metrics.

    Raises:
        ScenarioError: If a clause names an unknown metric.
    """
    for clause in scenario.expect:
        _clause(clause, dict.fromkeys(emulator_metric_names(scenario), 0.0))


def _clause(clause: str, values: dict[str, float]) -> tuple[str, Callable[[float, float], bool]]:
    """Return the metric that an `expect` key names, and its comparison: equal, `_min` or `_max`."""
    if clause in values:
        return clause, lambda value, expected: value == expected
    name, _, bound = clause.rpartition("_")
    if name in values and bound == "min":
        return name, lambda value, expected: value >= expected
    if name in values and bound == "max":
        return name, lambda value, expected: value <= expected
    hint = did_you_mean(clause, [*values, *(f"{n}_{b}" for n in values for b in ("min", "max"))])
    raise ScenarioError(f"no metric is called {clause!r}{hint}", f"expect.{clause}")
