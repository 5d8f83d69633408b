"""Formats the output of `meshd route --csv` as one table for pandas, R or a spreadsheet."""

from collections.abc import Iterable, Iterator
from typing import Any

from meshd.base.escaping import csv_lines

COLUMNS = (
    *("sky", "from", "to", "at", "after_s", "for_s"),
    *("rtt_ms", "rtt_end_ms", "hops", "path"),
)
"""Column headings of `meshd route --csv`."""


def as_csv(answers: Iterable[dict[str, Any]]) -> bytes:
    """Format route results as CSV.

    A timeline has one row per sample if it was sampled, and otherwise one row per path. A route at
    a single instant has one row. If there is no path, the round-trip times, `hops` and `path` are
    empty.
    """
    return "".join(csv_lines(COLUMNS, _cells(answers))).encode()


def _cells(answers: Iterable[dict[str, Any]]) -> Iterator[tuple[object, ...]]:
    for answer in answers:
        head = (answer.get("sky", ""), answer["from"], answer["to"])
        for row in _rows(answer):
            names = row["names"]
            yield (
                *(*head, row["at"], row["at_s"], row.get("for_s")),
                *(row.get("rtt_ms"), row.get("rtt_end_ms")),
                *(len(names) - 1 if names else None, " > ".join(names)),
            )


def _rows(answer: dict[str, Any]) -> Iterator[dict[str, Any]]:
    if "changes" in answer:
        yield from answer.get("samples", answer["changes"])
    else:
        yield {**answer, "at_s": 0.0, "names": answer["path"]}
