"""Generates the metrics page from the calls in the daemon's source that define metrics."""

import ast
from collections.abc import Iterator
from pathlib import Path

from tests.docs.markdown_tables import code, page, table

SOURCES = (
    "meshd/daemon/handlers/metrics.py",
    "meshd/daemon/handlers/gpus.py",
    "meshd/daemon/handlers/resident_gauges.py",
    "meshd/apps/serving/metrics.py",
)
"""The modules that define the daemon's metrics, relative to the repository root."""

INTRODUCTION = """\
`meshd up --metrics 127.0.0.1:9469` serves Prometheus metrics at `/metrics` on that port, without
authentication. The same metrics are always available on the control socket:

```
curl --unix-socket ~/.local/share/meshd/api.sock http://meshd/metrics
```

Besides the metrics below, the daemon exports the Prometheus client's standard `process_*` metrics
(memory, CPU time and open files). If a metric has a unit, its name includes that unit.

Counters and histograms start at zero with the daemon, and none of their series falls or vanishes
while it runs. The number of peers, events, models and outcomes with a series of their own is
[limited](limits.md), and later ones are counted under the label `(other)`. So is traffic with a
peer whose name is not known. A peer keeps its first label until the daemon restarts. If its name is
already taken, the label is its name and its id."""
"""The opening text of the metrics page."""


def render() -> str:
    """Return the metrics page as Markdown."""
    texts = ((Path(__file__).parents[2] / name).read_text(encoding="utf-8") for name in SOURCES)
    rows = sorted(row for text in texts for row in _metrics(ast.parse(text)))
    head = ("metric", "type", "labels", "meaning")
    return page(
        "Metrics", " and ".join(f"`{name}`" for name in SOURCES), INTRODUCTION, table(head, rows)
    )


def _metrics(tree: ast.AST) -> Iterator[tuple[str, str, str, str]]:
    """Yield the exported name, type, labels and help text of each metric that a module defines."""
    for call in ast.walk(tree):
        if not isinstance(call, ast.Call) or len(call.args) < 2:
            continue
        texts = [arg.value if isinstance(arg, ast.Constant) else None for arg in call.args]
        name, meaning = texts[:2]
        if not isinstance(name, str) or not name.startswith("meshd_"):
            continue
        function = ast.unparse(call.func).lower()
        counter = "counter" in function
        labels = [
            code(str(label.value))
            for keyword in call.keywords
            if keyword.arg == "labels"
            for label in ast.walk(keyword.value)
            if isinstance(label, ast.Constant)
        ]
        if "labelled" in function:
            labels = [code(str(texts[2]))]
        scraped = f"{name}_total" if counter else name
        kind = next((each for each in ("counter", "histogram") if each in function), "gauge")
        yield code(scraped), kind, ", ".join(labels), str(meaning)
