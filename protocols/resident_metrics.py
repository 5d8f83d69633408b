"""The metrics of a resident program: a few named gauges, which travel in its node's reports."""

import math
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, SupportsFloat, TypeAlias

from msgspec import Meta

from protocols.errors import InputError

METRICS_MAX = 16
"""Maximum number of metrics that one run of a resident program may set."""

METRIC_NAME_CHARS_MAX = 64
"""Maximum length of the name of a resident program's metric."""

METRIC_NAME = r"\A[A-Za-z_][A-Za-z0-9_]*\Z"
"""Pattern of a metric's name. It is that of Prometheus, which reserves colons for its rules."""

MetricName: TypeAlias = Annotated[
    str, Meta(min_length=1, max_length=METRIC_NAME_CHARS_MAX, pattern=METRIC_NAME)
]

MetricValue: TypeAlias = Annotated[float, Meta(ge=-sys.float_info.max, le=sys.float_info.max)]
"""A finite number. The bounds exclude both infinities and NaN."""

ResidentMetrics: TypeAlias = Annotated[dict[MetricName, MetricValue], Meta(max_length=METRICS_MAX)]
"""The latest value of each of a program's metrics, by name."""


def parse_metrics(metrics: object) -> dict[str, float]:
    """Check the metrics that a program passes, and return their values as floats.

    Raises:
        InputError: "bad-request" if a name is invalid, a value is not a finite number, or there are
            more than `METRICS_MAX`.
    """
    if not isinstance(metrics, Mapping):
        message = "metrics must map names to numbers, as in {'queue': 12}"
        raise InputError("bad-request", f"{message}, but are a {type(metrics).__name__}")
    parsed = {_parse_name(name): _parse_value(name, value) for name, value in metrics.items()}
    return merge_metrics({}, parsed)


def merge_metrics(known: Mapping[str, float], new: Mapping[str, float]) -> dict[str, float]:
    """Return a run's metrics after a heartbeat has set some of them, sorted by name.

    Raises:
        InputError: "bad-request" if there would be more than `METRICS_MAX`.
    """
    merged = {**known, **new}
    if len(merged) > METRICS_MAX:
        message = (
            f"a program can set at most {METRICS_MAX} metrics in one run, so there is no room for "
            f"{list(merged)[METRICS_MAX]}; use fewer names, and send other data as letters"
        )
        raise InputError("bad-request", message)
    return dict(sorted(merged.items()))


def _parse_name(name: object) -> str:
    if isinstance(name, str) and len(name) <= METRIC_NAME_CHARS_MAX and re.match(METRIC_NAME, name):
        return str(name)
    message = (
        f"{name!r:.80} cannot name a metric; use up to {METRIC_NAME_CHARS_MAX} letters, digits and "
        "underscores, and do not begin with a digit"
    )
    raise InputError("bad-request", message)


def _parse_value(name: str, value: object) -> float:
    if isinstance(value, SupportsFloat) and not isinstance(value, str):
        with suppress(OverflowError, TypeError, ValueError):  # Such as a huge integer or an array.
            if math.isfinite(number := float(value)):
                return number
    is_long = isinstance(value, int)  # Python may refuse to write all of its digits.
    shown = "too large" if is_long else f"{value!r:.80}"
    raise InputError("bad-request", f"the metric {name} must be a finite number, but is {shown}")
