"""The Prometheus metrics of resident programs, as their nodes have last reported them."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from prometheus_client.core import GaugeMetricFamily, Metric

from meshd.core.residents import ResidentNodeView, ResidentView
from protocols.types import SECOND, NodeId


def resident_gauges(
    views: Sequence[ResidentView], name_of: Callable[[NodeId], str]
) -> Iterator[Metric]:
    """Yield the programs' own metrics, with the age and the version of each node's report."""
    values = GaugeMetricFamily(
        "meshd_resident_metric",
        "A number that a resident program has set with a heartbeat, as of its node's last report.",
        labels=("program", "node", "name"),
    )
    ages = GaugeMetricFamily(
        "meshd_resident_report_age_seconds",
        "Age of a node's last report about a resident program, in mission time.",
        labels=("program", "node"),
    )
    versions = GaugeMetricFamily(
        "meshd_resident_version",
        "Version of a resident program in a node's last report, or 0 if none has run there.",
        labels=("program", "node"),
    )
    for labels, report in _reports_by_labels(views, name_of).items():
        if report.age_ns is not None:
            ages.add_metric(labels, report.age_ns / SECOND)
            versions.add_metric(labels, report.version)
        for name, value in report.metrics.items():
            values.add_metric((*labels, name), value)
    yield from (values, ages, versions)


def _reports_by_labels(
    views: Sequence[ResidentView], name_of: Callable[[NodeId], str]
) -> dict[tuple[str, str], ResidentNodeView]:
    """Return one report for each program and node name, because a series must not occur twice.

    Nodes that share a name also get their ids. Programs of several origins can share a name on this
    node, but only one of them runs, and that one is chosen.
    """
    names = {report.node: name_of(report.node) for view in views for report in view.nodes}
    uses = Counter(names.values())
    reports: dict[tuple[str, str], ResidentNodeView] = {}
    for view in sorted(views, key=lambda view: not view.is_stopped):
        for report in view.nodes:
            name = names[report.node]
            reports[view.name, name if uses[name] == 1 else f"{name} {report.node}"] = report
    return reports
