"""Prepares and checks the entries of a scenario that take their jobs from a `table`.

Rows and DataFrames from Python become inline CSV files, so that one reader serves all tables, and
a run's folder and a sweep's workers receive them with the scenario.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import timedelta
from pathlib import PurePath
from typing import Any

from meshd.base.escaping import csv_lines
from meshd.base.names import did_you_mean
from meshd.base.units import is_duration
from sim.scenario.actions import Infer, Submit, TableAction
from sim.scenario.errors import ScenarioError
from sim.scenario.job_columns import AXES, column_keys
from sim.scenario.times import from_numpy

_NOT_WITH_TABLE = "count rate_hz arrivals id workflow published outputs_of reuse"
"""The keys that an entry with a `table` cannot have, separated by spaces."""


def with_plain_tables(scenario: Mapping[str, Any]) -> dict[str, Any]:
    """Return a scenario's dictionary in which each `table` names a file and has its defaults.

    Raises:
        ScenarioError: If a table is not a path, a list of dictionaries or a DataFrame.
    """
    data = dict(scenario)
    files = []

    def plain(entry: Any, where: str) -> Any:
        if not isinstance(entry, Mapping) or entry.get("table") is None:
            return entry
        table = entry["table"]
        if not isinstance(table, str | PurePath):
            files.append([where, _as_csv(table, f"{where}.table")])
            table = where
        return with_table_defaults({**entry, "table": str(table)})

    for key in ("jobs", "timeline"):
        if isinstance(entries := data.get(key), list | tuple):
            data[key] = [plain(each, f"{key}[{index}]") for index, each in enumerate(entries)]
    if files:
        others = (each for each in data.get("inline_files", ()) if each[0] not in dict(files))
        data["inline_files"] = [*others, *files]
    return data


def with_table_defaults(entry: dict[str, Any]) -> dict[str, Any]:
    """Fill in the required keys of a job that an entry with a `table` may leave out."""
    required = {"from": ""} if entry.get("do") == "infer" else {"from": "", "to": "", "shards": 1}
    return required | entry if "table" in entry else entry


def table_mistakes(job: TableAction) -> Iterator[tuple[str, object, str]]:
    """Yield each rule about `table` as its key, whether the job breaks it, and a message."""
    for key in ("columns", "load", "part"):
        yield key, getattr(job, key) and not job.table, "it needs a file in `table`"
    plain = Infer(source="") if isinstance(job, Infer) else Submit(source="", sink="")
    for key in _NOT_WITH_TABLE.split():
        is_given = getattr(job, key, None) != getattr(plain, key, None)
        yield key, job.table and is_given, f"it cannot apply to a `table`: remove `{key}`"
    advice = 'give two durations, such as ["10m", "20m"]'
    yield "part", not all(map(is_duration, job.part or ())), advice
    given = job.columns or {}
    known = (*column_keys(job), *AXES)
    for key in given:
        message = f"no column can give {key!r}{did_you_mean(key, known)}"
        yield f"columns.{key}", key not in known, message
    yield (
        "columns",
        len({(key in given, not given.get(key)) for key in AXES}) > 1,
        "it needs both `lat` and `lon`, or neither",
    )


def check_requests(action: Infer, prefix: str) -> None:
    """Check the combinations of the keys of an `infer`. `prefix` begins each key path."""
    has_frames = not (action.tokens or action.table)
    of_tokens = ("prompt_tokens", "first_token_within", "last_token_within")
    advice = "it applies to a language model: add `tokens`"
    unfit = ((key, has_frames and getattr(action, key), advice) for key in of_tokens)
    for key, is_wrong, message in (*table_mistakes(action), *unfit):
        if is_wrong:
            raise ScenarioError(message, prefix + key)


def _as_csv(table: Any, where: str) -> str:
    """Write rows or a DataFrame as CSV. A frame's index is a column if it has a name or times."""
    if hasattr(table, "reset_index"):
        if table.index.dtype.kind in "mM" and not table.index.name:
            table = table.rename_axis("at")
        table = table.reset_index(drop=not any(table.index.names)).to_dict("records")
    rows = list(table) if isinstance(table, Iterable) else []
    if not rows or not all(isinstance(row, Mapping) for row in rows):
        advice = "give the path of a CSV file, a list of dictionaries or a DataFrame"
        raise ScenarioError(f"the table has no rows with named columns: {advice}", where)
    headings = list(dict.fromkeys(key for row in rows for key in row))
    cells = ([_cell(row.get(key)) for key in headings] for row in rows)
    return "".join(csv_lines(map(str, headings), cells))


def _cell(value: Any) -> object:
    value = from_numpy(value)
    if isinstance(value, timedelta):
        return f"{value.total_seconds():f} s"
    if isinstance(value, str):  # `csv_lines` would escape an ASCII minus sign as a formula.
        return re.sub(r"^-(?=[\d.])", "\u2212", value)
    return None if str(value) in ("<NA>", "NaT") else value
