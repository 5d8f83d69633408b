"""The metrics of a run under the emulator: its totals, its flows and its programs.

A flow is all the traffic from one site to another, and is named like `London>Sydney`.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from math import inf, nan
from statistics import median_low

from sim.outcomes.outcome import LATENESS_COUNTER, FlowPath, Outcome, Sample
from sim.scenario.schema import Scenario

BEHIND_COUNTER = "fell_behind"
"""Name of the counter that is 1 if the emulator did not keep up with real time."""

RATE = "throughput_mbps"
"""Name of the sampled metric that holds the rate at which a flow's packets arrived."""

TOTAL_METRICS = {
    RATE: "mean rate of all flows together while any was active, with IP headers",
    "programs_failed": "programs that ended with an error or never started",
    "ip_packets_delivered": "IP packets that arrived",
    "ip_packets_dropped": "IP packets that were dropped, for any cause",
    "ip_packets_overflowed": "IP packets that were dropped because a link's queue was full",
    "path_changes": "times that the path of a flow changed, counting each direction",
    "late_ms_p50": "time by which packets left the emulator late, p50",
    "late_ms_p99": "time by which packets left the emulator late, p99",
    LATENESS_COUNTER: "time by which packets left the emulator late, worst",
    BEHIND_COUNTER: "1 if this computer did not keep up with real time, and otherwise 0",
}
"""The metrics of a whole emulation, with their descriptions."""

FLOW_METRICS = {
    RATE: "mean rate of a flow from its first packet to its last, with IP headers",
    "rtt_ms": "median of a flow's sampled round-trip times, with queues; a total loss is infinite",
    "queue_ms": "median of a flow's longest wait in one queue in each sampling interval",
    "dropped": "packets of a flow that were dropped",
    "path_changes": "times that the path of a flow changed",
}
"""The metrics of each flow, which follow its name and a dot, with their descriptions."""

FLOWS_MAX = 12
"""Number of busiest flows that get metrics, in addition to those that `expect` names."""


def flow_name(source: str, destination: str) -> str:
    return f"{source}>{destination}"


def expected_flows(scenario: Scenario) -> list[str]:
    """Return the names of the flows that the clauses of `expect` are about."""
    return list(dict.fromkeys(each.rpartition(".")[0] for each in scenario.expect if ">" in each))


def emulator_metric_names(scenario: Scenario) -> list[str]:
    """Return the names of the metrics that the expectations of an emulation may use."""
    return [
        *TOTAL_METRICS,
        *(f"{flow}.{name}" for flow in expected_flows(scenario) for name in FLOW_METRICS),
        *(f"{name}.exit_code" for name in scenario.named_programs),
    ]


def is_detail(metric: str) -> bool:
    """Return whether this is a flow's metric other than its throughput and round-trip time."""
    return ">" in metric and not metric.endswith((f".{RATE}", ".rtt_ms"))


def meaning_of(metric: str) -> str:
    """Return the description of one of the emulator's metrics, or "" for any other name."""
    if ">" in metric:
        return FLOW_METRICS.get(metric.rpartition(".")[2], "")
    return TOTAL_METRICS.get(metric, "")


def busiest_flows(samples: Iterable[Sample]) -> dict[str, float]:
    """Return the sum of each flow's throughput samples, with the busiest flow first."""
    totals: dict[str, float] = defaultdict(float)
    for sample in samples:
        if sample.metric == RATE:
            totals[sample.subject] += sample.value
    return dict(sorted(totals.items(), key=lambda item: (-item[1], item[0])))


def path_changes(paths: Iterable[FlowPath]) -> Iterator[FlowPath]:
    """Yield each path that replaced a different path of its flow."""
    last: dict[tuple[str, str], tuple[str, ...]] = {}
    for span in paths:
        if last.get((span.source, span.destination), span.path) != span.path:
            yield span
        last[span.source, span.destination] = span.path


def flow_metrics(outcome: Outcome, expected: Iterable[str]) -> dict[str, float]:
    """Compute the metrics of the busiest flows and of the `expected` ones."""
    series: dict[tuple[str, str], list[Sample]] = defaultdict(list)
    for sample in outcome.samples:
        series[sample.subject, sample.metric].append(sample)
    changed = [flow_name(each.source, each.destination) for each in path_changes(outcome.paths)]
    metrics = {}
    for flow in (*list(busiest_flows(outcome.samples))[:FLOWS_MAX], *expected):
        metrics[f"{flow}.{RATE}"] = mean_rate(outcome, series[flow, RATE])
        # A flow has a rate of 0 only in an interval in which all its packets were dropped.
        failed = [inf for sample in series[flow, RATE] if not sample.value]
        rtts = [*(sample.value for sample in series[flow, "rtt_ms"]), *failed]
        waits = [sample.value for sample in series[flow, "queue_ms"]]
        metrics[f"{flow}.rtt_ms"] = median_low(rtts or [nan])
        metrics[f"{flow}.queue_ms"] = median_low(waits or [nan])
        metrics[f"{flow}.dropped"] = float(sum(s.value for s in series[flow, "dropped"]))
        metrics[f"{flow}.path_changes"] = float(changed.count(flow))
    return metrics


def mean_rate(outcome: Outcome, rates: list[Sample]) -> float:
    """Return the time average of sampled rates, from the first one's interval to the last one's.

    An interval without a sample counts as idle, and rates of the same interval add up.
    """
    if not rates:
        return 0.0
    ends = [sample.at for sample in outcome.samples if sample.metric == "late_ms"]
    begins = dict(zip(reversed(ends), reversed([outcome.start, *ends][:-1]), strict=True))
    volume = sum(sample.value * (sample.at - begins[sample.at]) for sample in rates)
    return volume / max(1, rates[-1].at - begins[rates[0].at])


def lateness_text(counters: Mapping[str, float]) -> str:
    """Describe how late packets left the emulator."""
    ranks = ("p50", "p99", "worst")
    return ", ".join(f"{rank} {counters[f'late_ms_{rank}']:.3f} ms" for rank in ranks)


def behind_warning(counters: Mapping[str, float]) -> str:
    """Return the warning for an emulation that did not keep up with real time."""
    return (
        f"this computer could not keep up (packets left late by {lateness_text(counters)}), so the"
        " results do not show the modelled network. Stop other work, or lower emulator.rate"
    )
