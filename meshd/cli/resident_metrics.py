"""Reads the metrics of a resident program from a command line, and writes them for tables."""

from collections.abc import Iterable, Mapping

from protocols.errors import InputError

EXACT_INTEGER_MAX = 2**53
"""The number below which a float holds every integer exactly."""


def parse_assignments(words: Iterable[str]) -> dict[str, float]:
    """Parse words such as "queue=12".

    Raises:
        InputError: "bad-request" if a word has another form, or repeats a name.
    """
    metrics: dict[str, float] = {}
    for word in words:
        name, _, value = word.partition("=")
        if name in metrics:
            raise InputError("bad-request", f"the metric {name!r} is given twice; give it once")
        try:
            metrics[name] = float(value)
        except ValueError:
            message = f"{word!r} is not a metric; write NAME=NUMBER, as in queue=12"
            raise InputError("bad-request", message) from None
    return metrics


def format_metrics(metrics: Mapping[str, float]) -> list[str]:
    """Return a word such as "queue=12" for each metric.

    Whole numbers are exact, and others have six significant digits.
    """
    return [f"{name}={_format_value(value)}" for name, value in metrics.items()]


def _format_value(value: float) -> str:
    is_exact = value == int(value) and abs(value) < EXACT_INTEGER_MAX
    return str(int(value)) if is_exact else f"{value:.6g}"
