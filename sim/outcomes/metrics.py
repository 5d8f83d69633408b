"""The named metrics that are computed from a run's outcome, and the evaluation of `expect`."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from math import inf, isnan, nan
from statistics import median
from typing import NamedTuple, TypeAlias

from meshd.base.names import did_you_mean
from meshd.scheduler.jobs.lateness import MEANINGS
from protocols.types import MICROSECOND, MILLISECOND, SECOND
from sim.engine.frame_tally import FrameKind
from sim.outcomes.deadlines import REQUEST_MEANINGS, UNDECIDED, Verdicts
from sim.outcomes.durations import (
    Durations,
    PacketTime,
    Percentile,
    Timing,
    first_token_timing,
    job_timing,
    letter_timing,
    packet_timing,
    request_timing,
)
from sim.outcomes.flows import emulator_metric_names
from sim.outcomes.load import goodput_mbps, offered_mbps, queued_ms_mean
from sim.outcomes.outcome import (
    FLOW_BYTES_COUNTER,
    LATENESS_COUNTER,
    WHOLE_PEAK_COUNTER,
    Outcome,
    Sample,
)
from sim.outcomes.parity import TOLERANCE_NS
from sim.outcomes.tokens import fleet_tokens_per_s, joules_per_token
from sim.outcomes.workflows import ground_bytes, needed_bytes, worst_time_ratio
from sim.scenario.errors import ScenarioError
from sim.scenario.schema import Expectation, Scenario
from sim.scenario.script_source import ScriptUse

_COUNTERS = ("note.", "trace_items", "late_ms")
"""Name prefixes of the driver counters, whose full names are known only after a run."""


RANKS = {"p50": 50.0, "p90": 90.0, "p99": 99.0, "worst": 100.0}
"""The percentiles that are reported of each time, by the suffix of their metric."""


class TimedQuantity(NamedTuple):
    """A time that is measured for each packet, letter, request or job."""

    meaning: str
    unit_ns: int
    timings: Callable[[Outcome], Iterable[Timing | None]]
    failures: str
    """Name of the metric that counts the items that have failed."""


def _packet_timings(part: PacketTime, outcome: Outcome) -> Iterable[Timing | None]:
    is_measured = part in ("latency_ns", "excess_ns") or outcome.driver == "heap"
    return (packet_timing(each, outcome.finish, part) for each in outcome.packets if is_measured)


def _of_packets(meaning: str, part: PacketTime, unit_ns: int = MICROSECOND) -> TimedQuantity:
    return TimedQuantity(meaning, unit_ns, partial(_packet_timings, part), "packets_lost")


TIMES = {
    "latency_ms": _of_packets("latency of all packets", "latency_ns", MILLISECOND),
    "excess_us": _of_packets("latency beyond the router's prediction", "excess_ns"),
    "sending_us": _of_packets("serialisation delay over all hops", "sending_ns"),
    "queued_us": _of_packets("queueing delay over all hops, in custody and in links", "queued_ns"),
    "waited_us": _of_packets("delay from waits for links and detours", "waited_ns"),
    "letter_ms": TimedQuantity(
        "time from posting a letter to its receipt",
        MILLISECOND,
        lambda outcome: (letter_timing(each, outcome.finish) for each in outcome.letters),
        "letters_failed",
    ),
    "request_ms": TimedQuantity(
        "time from a request to its answer",
        MILLISECOND,
        lambda outcome: (request_timing(each, outcome.finish) for each in outcome.requests),
        "requests_failed",
    ),
    "first_token_ms": TimedQuantity(
        "time from a request to a language model to its first token",
        MILLISECOND,
        lambda outcome: (first_token_timing(each, outcome.finish) for each in outcome.requests),
        "requests_failed",
    ),
    "job_s": TimedQuantity(
        "time from a job's submission to its completion",
        SECOND,
        lambda outcome: (job_timing(each, outcome.finish) for each in outcome.jobs),
        "jobs_failed",
    ),
    "client_letter_ms": TimedQuantity(
        "time from a client's posting of a letter to its receipt",
        MILLISECOND,
        lambda run: (letter_timing(each, run.finish) for each in run.client_letters or ()),
        "client_letters_failed",
    ),
    "client_job_s": TimedQuantity(
        "time from a client's submission of a job to its completion",
        SECOND,
        lambda run: (job_timing(each, run.finish) for each in run.client_jobs or ()),
        "client_jobs_failed",
    ),
}
"""The times whose percentiles are metrics, by the name that those metrics begin with."""

_PERCENTILES = {f"{time}_{rank}": (time, RANKS[rank]) for time in TIMES for rank in RANKS}
"""The key in `TIMES` and the percentage of each metric that is a percentile."""


def durations_of(outcome: Outcome, time: str) -> Durations:
    """Return the distribution of one of the `TIMES`, such as "job_s", in the unit of its name."""
    return Durations.of(TIMES[time].timings(outcome), TIMES[time].unit_ns)


@dataclass(frozen=True)
class _Figures:
    """Intermediate values of an outcome that several metrics share, each computed once."""

    outcome: Outcome
    _durations: dict[str, Durations] = field(default_factory=dict)

    def times(self, time: str) -> Durations:
        if time not in self._durations:
            self._durations[time] = durations_of(self.outcome, time)
        return self._durations[time]

    def percentile(self, metric: str) -> Percentile:
        time, percent = _PERCENTILES[metric]
        return self.times(time).percentile(percent)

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
        """Return the seconds from the start until a metric first reached `at_least`.

        The result is infinite if it never did, and NaN if the metric was not measured.
        """
        for sample in self.series.get(metric, ()):
            if sample.value >= at_least:
                return (sample.at - self.outcome.start) / SECOND
        return nan if isnan(self.last(metric)) else inf

    @cached_property
    def verdicts(self) -> Verdicts:
        return Verdicts.of(self.outcome)

    @cached_property
    def path_changes(self) -> int:
        """The number of packets whose path differs from the previous one between the same nodes."""
        last: dict[tuple[str, str, bool], tuple[str, ...]] = {}
        changes = 0
        for packet in self.outcome.packets:
            if packet.path:
                pair = (packet.source, packet.destination, packet.port == "ping")
                changes += last.get(pair, packet.path) != packet.path
                last[pair] = packet.path
        return changes


_Measure: TypeAlias = Callable[[_Figures], float]


def _percentiles(time: str) -> dict[str, tuple[str, _Measure]]:
    """Define the metrics `<time>_p50`, `_p90`, `_p99` and `_worst` of one of the `TIMES`."""

    def measure(metric: str) -> _Measure:
        return lambda figures: figures.percentile(metric).value

    meaning = TIMES[time].meaning
    return {f"{time}_{rank}": (f"{meaning}, {rank}", measure(f"{time}_{rank}")) for rank in RANKS}


def _client_metrics(
    items: str, time: str, begun: str, done: str
) -> dict[str, tuple[str, _Measure]]:
    """Define the counts and percentiles of the "jobs" or "letters" of clients.

    The counts are NaN for a stored run that did not record its clients, since it may have had some.
    """

    def measure(count: Callable[[Durations], int]) -> _Measure:
        return lambda f: nan if f.outcome.client_jobs is None else count(f.times(time))

    counts = {
        begun: (f"were {begun}", measure(len)),
        done: (f"were {done}", measure(lambda times: len(times.finished))),
        "failed": ("ended with an error", measure(lambda times: times.failed)),
        "unfinished": (f"are neither {done} nor failed", measure(lambda t: len(t.unfinished))),
    }
    return {
        f"client_{items}_{state}": (f"{items} of clients that {meaning}", count)
        for state, (meaning, count) in counts.items()
    } | _percentiles(time)


def _counted(meanings: dict[str, str]) -> dict[str, tuple[str, _Measure]]:
    """Define metrics that a driver counts. They are NaN for a run that has not counted them."""

    def measure(name: str) -> _Measure:
        return lambda figures: figures.outcome.counters.get(name, nan)

    return {name: (meaning, measure(name)) for name, meaning in meanings.items()}


def _late(cause: str) -> tuple[str, _Measure]:
    """Define the metric `late.<cause>`."""
    items, meanings = ("jobs", MEANINGS) if cause in MEANINGS else ("requests", REQUEST_MEANINGS)
    return f"late {items}, of which each {meanings[cause]}", lambda f: f.verdicts.counts[cause]


def _traffic(kind: FrameKind, frames: str) -> dict[str, tuple[str, _Measure]]:
    """Define the metrics `<kind>_messages` and `<kind>_bytes`."""
    return _counted(
        {
            f"{kind}_messages": f"{frames}, counted at each hop (heap driver)",
            f"{kind}_bytes": f"bytes of the {kind} messages, with their headers",
        }
    )


METRICS: dict[str, tuple[str, _Measure]] = {
    "packets_sent": ("packets sent by applications", lambda f: len(f.outcome.packets)),
    "packets_delivered": ("packets that arrived", lambda f: len(f.times("latency_ms").finished)),
    "packets_lost": ("packets that will never arrive", lambda f: f.times("latency_ms").failed),
    "packets_held": (
        "packets of applications that are still under way at the end",
        lambda f: len(f.times("latency_ms").unfinished),
    ),
    "packets_repeated": (
        "duplicate deliveries of packets",
        lambda f: f.outcome.counters.get("packets_repeated", 0.0),
    ),
    "packets_congested": (
        "lost packets that were dropped because a queue was too long",
        lambda f: sum(packet.is_congested for packet in f.outcome.packets),
    ),
    **_counted({"packets_looped": "packets sent back to a node they had visited (heap driver)"}),
    **_traffic("data", "packets of applications, letters, streams and files"),
    **_traffic("signalling", "messages of gossip, handshakes, routing and the control of jobs"),
    **_traffic("ack", "acknowledgements and refusals of packets between neighbours"),
    **_traffic("heartbeat", 'heartbeats and their replies, if node.beats is "frames"'),
    "offered_mbps": (
        "offered load: payload of the packets sent, over the period of sending",
        lambda f: offered_mbps(f.outcome.packets),
    ),
    "goodput_mbps": (
        "goodput: payload of the packets that arrived, from the first sending to the last arrival",
        lambda f: goodput_mbps(f.outcome.packets),
    ),
    "queued_ms_mean": (
        "mean queueing delay of the packets that arrived (heap driver)",
        lambda f: queued_ms_mean(f.outcome.packets),
    ),
    **_percentiles("latency_ms"),
    **_percentiles("excess_us"),
    **_percentiles("sending_us"),
    **_percentiles("queued_us"),
    **_percentiles("waited_us"),
    "letters_posted": ("letters sent by applications", lambda f: len(f.outcome.letters)),
    "letters_delivered": (
        "letters whose delivery was acknowledged",
        lambda f: len(f.times("letter_ms").finished),
    ),
    "letters_failed": ("letters that ended with an error", lambda f: f.times("letter_ms").failed),
    "letters_unfinished": (
        "letters whose senders still wait for a receipt at the end",
        lambda f: len(f.times("letter_ms").unfinished),
    ),
    **_percentiles("letter_ms"),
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
    "requests_answered": (
        "requests that got the model's output",
        lambda f: len(f.times("request_ms").finished),
    ),
    "requests_failed": (
        "requests that ended with an error code",
        lambda f: f.times("request_ms").failed,
    ),
    "requests_unfinished": (
        "requests that still wait for their answers at the end",
        lambda f: len(f.times("request_ms").unfinished),
    ),
    **_percentiles("request_ms"),
    **_percentiles("first_token_ms"),
    "tokens_per_s": (
        "rate of a response's tokens after its first, median of the complete responses",
        lambda f: median([rate for r in f.outcome.requests if (rate := r.tokens_per_s)] or [nan]),
    ),
    "fleet_tokens_per_s": (
        "tokens of all responses per second, from the first request to the last answer",
        lambda f: fleet_tokens_per_s(f.outcome),
    ),
    "joules_per_token": (
        "`energy_wh` in joules, divided by the tokens of all responses",
        lambda f: joules_per_token(f.outcome),
    ),
    "jobs_submitted": ("jobs submitted to a node", lambda f: len(f.outcome.jobs)),
    "jobs_completed": (
        "jobs with every result delivered",
        lambda f: len(f.times("job_s").finished),
    ),
    "jobs_failed": ("jobs that failed or were refused", lambda f: f.times("job_s").failed),
    "jobs_unfinished": (
        "jobs that were cancelled, or have not ended by the end of the run",
        lambda f: len(f.times("job_s").unfinished),
    ),
    "jobs_undecided": (
        "jobs that have not ended and whose deadlines lie beyond the end of the run",
        lambda f: f.verdicts.counts[UNDECIDED],
    ),
    "on_time_of": ("number of jobs that `on_time` covers", lambda f: f.verdicts.counts.total()),
    "on_time": (
        "share of all jobs that completed by their deadlines, 0 to 1; an undecided job has not",
        lambda f: f.verdicts.on_time_share,
    ),
    **{f"late.{cause}": _late(cause) for cause in (*MEANINGS, *REQUEST_MEANINGS)},
    "shards_delivered": (
        "shards whose result reached the sink, directly or through later stages",
        lambda f: sum(job.delivered for job in f.outcome.jobs),
    ),
    "shards_replaced": (
        "times that a shard was placed again",
        lambda f: sum(job.replaced for job in f.outcome.jobs),
    ),
    "shards_rerun": (
        "repeated work: runs of shards that had been started before, on any node (heap driver)",
        lambda f: f.outcome.counters.get("shards_rerun", nan),
    ),
    **_percentiles("job_s"),
    **_client_metrics("letters", "client_letter_ms", "posted", "delivered"),
    **_client_metrics("jobs", "client_job_s", "submitted", "completed"),
    "workflow_heft_s": (
        "time that HEFT with full knowledge takes for a replayed workflow, the longest",
        lambda f: max((each.heft_s or nan for each in f.outcome.workflows), default=nan),
    ),
    "workflow_bound_s": (
        "larger of a workflow's critical path and its work divided by the slots, the longest",
        lambda f: max((each.bound_s or nan for each in f.outcome.workflows), default=nan),
    ),
    "workflow_time_ratio": (
        "time of a replayed workflow divided by that of HEFT, the highest",
        lambda f: worst_time_ratio(f.outcome),
    ),
    "workflow_ground_mb": (
        "megabytes that crossed the links of the nodes at which workflows were submitted",
        lambda f: ground_bytes(f.outcome) / 1e6,
    ),
    "workflow_ground_ratio": (
        "that traffic divided by the size of the workflows' inputs and final outputs",
        lambda f: ground_bytes(f.outcome) / needed_bytes(f.outcome),
    ),
    "service_turns": (
        "turns completed by the services of `serve` actions",
        lambda f: f.outcome.counters.get("service_turns", nan),
    ),
    **_counted(
        {
            "energy_wh": "energy used by replicas, resident programs and shards, even failed ones",
            "battery_wh": "the part of that energy that batteries supplied",
            "gpu_energy_wh": "the part of `energy_wh` that shards used on GPUs, if they have gpu_w",
            "gpu_share": "share of the time of all GPUs for which they were lent, 0 to 1",
            "charge_share_mean": "state of charge of the running nodes, mean over time, 0 to 1",
            "charge_share_least": "lowest state of charge of any running node at any time, 0 to 1",
            "battery_cycles_mean": "battery wear in equivalent full cycles, mean of the nodes",
            "battery_cycles_most": "equivalent full cycles of the most worn battery",
            "temperature_c_most": "highest temperature of any running node at any time",
        }
    ),
    "alive": ("nodes alive at the end", lambda f: f.last("alive")),
    "nodes_whole": ("nodes that were simulated in full", lambda f: len(f.outcome.nodes)),
    "links_missing": (
        "contacts and cables between running nodes that are not up at the end",
        lambda f: f.last("links_planned") - f.last("links_up"),
    ),
    "known_share": (
        "fraction of the live nodes that a live node knows at the end, mean",
        lambda f: f.last("known_share"),
    ),
    "known_s": (
        "time until all live nodes first knew each other",
        lambda f: f.first_s("known_share", 1.0),
    ),
    "held_most": (
        "highest sampled number of packets in one node's custody, the daemons' own included",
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


class RunMetrics:
    """The metrics of one outcome, each computed once."""

    def __init__(self, outcome: Outcome) -> None:
        self._outcome = outcome
        self._figures = _Figures(outcome)

    @cached_property
    def built_in(self) -> dict[str, float]:
        """The built-in metrics and the driver's counters, by name."""
        # The built-in metrics are about daemons, which the emulator does not run.
        table = {} if self._outcome.programs else METRICS
        computed = {name: float(compute(self._figures)) for name, (_, compute) in table.items()}
        return {**computed, **self._outcome.counters}

    @cached_property
    def values(self) -> dict[str, float]:
        """All metrics by name. One that the script has recorded replaces a built-in one."""
        return {**self.built_in, **self._outcome.measured}

    @cached_property
    def lower_bounds(self) -> tuple[str, ...]:
        """Names of the built-in percentiles that fall on unfinished items."""
        names = (name for name in _PERCENTILES if name not in self._outcome.measured)
        return tuple(name for name in names if self._figures.percentile(name).is_lower_bound)

    def evaluate(self, scenario: Scenario) -> tuple[Expectation, ...]:
        """Evaluate each clause of the scenario's `expect` table.

        Under the real driver, upper bounds on `excess_us` are widened for software overhead.

        Raises:
            ScenarioError: If a clause names an unknown metric.
        """
        clauses = []
        for clause, expected in scenario.expect.items():
            name, holds = _clause(clause, self.values)
            if name.startswith("excess_us") and clause.endswith("_max"):
                expected += _software_us(self._outcome)
            value, remark = self._judged(name, scenario)
            clauses.append(Expectation(clause, expected, value, holds(value, expected), remark))
        return tuple(clauses)

    def _judged(self, name: str, scenario: Scenario) -> tuple[float, str]:
        """Return the value with which a clause about a metric is compared, and a remark on it.

        A scenario that expects some failures has a clause of its own for them. Its bounds on times
        are then about the other items, because no time could meet them otherwise.
        """
        if name not in _PERCENTILES or name in self._outcome.measured:
            return self.values[name], ""
        time, percent = _PERCENTILES[name]
        durations = self._figures.times(time)
        failures = TIMES[time].failures
        allowing = [clause for clause in (failures, f"{failures}_max") if clause in scenario.expect]
        remarks = []
        if allowing and durations.failed:
            remarks.append(f"without the {durations.failed:,} that {allowing[0]} covers")
            durations = replace(durations, failed=0)
        value, is_lower_bound = durations.percentile(percent)
        if value == inf:
            remarks.append(f"{durations.failed:,} of {len(durations):,} failed")
        if is_lower_bound:
            count = len(durations.unfinished)
            remarks.append(f"at least, with {count:,} of {len(durations):,} unfinished")
        return value, "; ".join(remarks)


def is_built_in(name: str) -> bool:
    """Return whether a name belongs to a built-in metric or to a counter of a driver."""
    counters = ("trace_items", FLOW_BYTES_COUNTER, LATENESS_COUNTER, WHOLE_PEAK_COUNTER)
    return name in METRICS or name in counters or name.startswith("note.")


def compute_metrics(outcome: Outcome) -> dict[str, float]:
    """Return all built-in metrics of an outcome, its counters and its script's metrics, by name."""
    return RunMetrics(outcome).values


def evaluate_expectations(scenario: Scenario, outcome: Outcome) -> tuple[Expectation, ...]:
    """Evaluate each clause of the scenario's `expect` table against the outcome.

    Raises:
        ScenarioError: If a clause names an unknown metric.
    """
    return RunMetrics(outcome).evaluate(scenario)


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
