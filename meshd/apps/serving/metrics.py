"""The Prometheus metrics of served language models."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

if TYPE_CHECKING:
    from meshd.apps.serving.chat import Chats


def chat_metrics(chats: Chats) -> Iterator[Metric]:
    """Yield the metrics of the requests that programs have sent through this daemon."""
    requests = CounterMetricFamily(
        "meshd_model_requests",
        "Ended requests to a language or embedding model, one for each choice, by finish "
        "reason (`stop` for embeddings), error code or `cancelled`.",
        labels=("model", "outcome"),
    )
    tokens = CounterMetricFamily(
        "meshd_model_tokens",
        "Tokens of kind `prompt`, `cached` (the part of the prompts that came from the prefix "
        "cache) or `completion`.",
        labels=("model", "kind"),
    )
    running = GaugeMetricFamily(
        "meshd_model_requests_running", "Requests in progress, not queued.", labels=("model",)
    )
    waiting = GaugeMetricFamily(
        "meshd_model_requests_waiting", "Requests in the queue.", labels=("model",)
    )
    queued = HistogramMetricFamily(
        "meshd_model_queue_seconds", "Time that requests spent in the queue.", labels=("model",)
    )
    first = HistogramMetricFamily(
        "meshd_model_first_token_seconds",
        "Time to the first token, including the queue.",
        labels=("model",),
    )
    for name, model in sorted(chats.models.items()):
        running.add_metric((name,), model.requests - len(model.queue.waiting))
        waiting.add_metric((name,), len(model.queue.waiting))
    for name, totals in sorted(chats.statistics.items()):
        for counter, counts in ((requests, totals.outcomes), (tokens, totals.tokens)):
            for label, count in sorted(counts.items()):
                counter.add_metric((name, label), count)
        for family, times in ((queued, totals.queue_time), (first, totals.first_token_time)):
            buckets = [(str(le).replace("inf", "+Inf"), n) for le, n in times.counts.items()]
            family.add_metric((name,), buckets, times.sum_s)
    yield from (requests, tokens, running, waiting, queued, first)
