"""Writes and reads the result folder of a study, such as `meshsim traffic`.

A study computes its results from a constellation's geometry instead of running a scenario.
`write_study` saves its `Findings` as tables and figures, together with `study.json` (a
`StudyRecord`), which says how to repeat it.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from importlib.metadata import version
from itertools import count
from pathlib import Path
from typing import Any, TypeAlias

import msgspec
import numpy as np

from protocols.errors import InputError
from sim.report.atomic import replacing
from sim.report.citation import write_citation
from sim.report.csv_tables import write_rows
from sim.report.paper_figures import PaperFigure
from sim.report.run_folder import RUNS, versions

STUDY_FILE = "study.json"
"""Name of the file that holds a study's `StudyRecord` and marks a folder as a study."""

DECIMALS = 6
"""Number of decimal places to which floats are rounded in a study's CSV files."""

Columns: TypeAlias = Mapping[str, Any]
"""A table, as equally long sequences or arrays keyed by column name. NaN means not measured."""


class StudyRecord(msgspec.Struct, frozen=True):
    """The contents of `study.json`: a study's summary, and everything needed to repeat it."""

    study: str
    """Name of the `meshsim` command that made the study, such as "traffic"."""
    command: str
    """The shell command that repeats the study."""
    options: dict[str, Any]
    inputs: dict[str, str]
    """SHA-256 of each input file named on the command line, keyed by path."""
    summary: dict[str, Any]
    versions: dict[str, str]


@dataclass(frozen=True, slots=True)
class Findings:
    """The results of a study. Two `Findings` can be merged with `|`.

    Tables and figures are keyed by their file names without the suffix.
    """

    summary: dict[str, Any]
    tables: Mapping[str, Columns] = field(default_factory=dict)
    figures: Mapping[str, PaperFigure] = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict)
    """Extra text files, keyed by file name. A file that starts with `#!` is made executable."""
    credits: Sequence[str] = ()
    """References to the third-party data and methods used, for `CITATION.md`."""

    def __or__(self, other: Findings) -> Findings:
        return Findings(
            {**self.summary, **other.summary},
            {**self.tables, **other.tables},
            {**self.figures, **other.figures},
            {**self.files, **other.files},
            (*self.credits, *other.credits),
        )


def study_versions() -> dict[str, str]:
    """Return the software versions that a study's results may depend on, including SciPy's."""
    return {**versions(), "scipy": version("scipy")}


def folder_for(study: str, wanted: Path | None) -> Path:
    """Return the output folder for a study.

    If `wanted` is None, this is the first unused name such as `runs/traffic` or `runs/traffic-2`.

    Raises:
        InputError: "folder-in-use" if `wanted` holds anything but a study of the same kind.
    """
    if wanted is None:
        names = (RUNS / (f"{study}-{n}" if n > 1 else study) for n in count(1))
        return next(path for path in names if not path.exists())
    if wanted.exists() and not (wanted.is_dir() and not any(wanted.iterdir())):
        holds = read_study(wanted).study if (wanted / STUDY_FILE).is_file() else None
        if holds != study:
            raise InputError("folder-in-use", f"{wanted} holds something else; give another --out")
    return wanted


def write_study(path: Path, record: StudyRecord, findings: Findings) -> None:
    """Write a study's folder atomically, with each table as CSV and each figure as PDF and SVG.

    Raises:
        InputError: "folder-unwritable".
    """
    with replacing(path) as fresh:
        (fresh / STUDY_FILE).write_bytes(msgspec.json.format(msgspec.json.encode(record)) + b"\n")
        write_citation(fresh, record.command, record.versions, findings.credits)
        for name, columns in findings.tables.items():
            rows = zip(*map(_cells, columns.values()), strict=True)
            write_rows(fresh / f"{name}.csv", tuple(columns), rows)
        for name, figure in findings.figures.items():
            figure.save(fresh / f"{name}.pdf", fresh / f"{name}.svg")
        for name, text in findings.files.items():
            (fresh / name).write_text(text, encoding="utf-8")
            if text.startswith("#!"):
                (fresh / name).chmod(0o755)


def _cells(column: Any) -> list[Any]:
    values = np.asarray(column)
    if values.dtype.kind == "f":
        values = np.where(np.isnan(values), np.array(None), values.round(DECIMALS))
    return list(values.tolist())


def joined(parts: Iterable[Columns]) -> dict[str, Any]:
    """Concatenate tables that have the same columns. A scalar is repeated to fill its column."""
    filled = [dict(zip(part, np.broadcast_arrays(*part.values()), strict=True)) for part in parts]
    names = filled[0] if filled else ()
    return {name: np.concatenate([np.atleast_1d(part[name]) for part in filled]) for name in names}


def read_study(path: Path) -> StudyRecord:
    """Read `study.json` from a study's folder.

    Raises:
        InputError: "no-run" if the file cannot be read; "bad-run" if it is invalid.
    """
    try:
        return msgspec.json.decode((path / STUDY_FILE).read_bytes(), type=StudyRecord)
    except OSError:
        raise InputError("no-run", f"{path} holds no study (no {STUDY_FILE})") from None
    except msgspec.DecodeError as error:
        raise InputError("bad-run", f"{path / STUDY_FILE}: {error}") from None
