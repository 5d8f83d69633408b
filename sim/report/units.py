"""Derives units and headings from metric names, such as "ms" from `latency_ms_p50`."""

from math import isinf

SHARE = "of 1"
"""The unit shown for a fraction between 0 and 1."""

_STATISTICS = ("p50", "p90", "p99", "worst", "mean", "min", "max", "least", "most")
"""Suffixes of a metric name that denote a statistic and follow the unit."""

_UNITS = {
    "ms": "ms",
    "us": "µs",
    "ns": "ns",
    "s": "s",
    "bytes": "B",
    "mb": "MB",
    "bps": "bit/s",
    "mbps": "Mb/s",
    "hz": "Hz",
    "km": "km",
    "deg": "°",
    "c": "°C",
    "k": "K",
    "w": "W",
    "wh": "Wh",
    "j": "J",
    "share": SHARE,
    "utilisation": SHARE,
}
"""Unit symbol for each unit suffix of a metric name."""


def unit_of(metric: str) -> str:
    """Return the unit that a metric's name ends in, ignoring statistics, or "" for a count.

    For example, `latency_ms_p50` gives "ms" and `traffic_bytes_s` gives "B/s".
    """
    if metric == "on_time":
        return SHARE
    parts = metric.rpartition(".")[2].split("_")
    while len(parts) > 1 and parts[-1] in _STATISTICS:
        parts.pop()
    if len(parts) > 2 and parts[-2:] == ["bytes", "s"]:
        return "B/s"
    return _UNITS.get(parts[-1], "") if len(parts) > 1 else ""


def metric_title(metric: str) -> str:
    """Turn a metric's name into a heading: `battery_share` becomes "Battery share"."""
    text = metric.replace("_", " ").replace(".", ": ")
    return text[:1].upper() + text[1:]


def format_number(value: float) -> str:
    """Format a number with thousands separators. NaN becomes "none", and infinity "never"."""
    if value != value:
        return "none"
    if isinf(value):
        return "never" if value > 0 else "-∞"
    if value == int(value) and abs(value) < 1e15:
        return f"{int(value):,}"
    if abs(value) >= 100:
        return f"{value:,.1f}"
    return f"{value:.4g}" if abs(value) >= 1e-4 else f"{value:.2e}"
