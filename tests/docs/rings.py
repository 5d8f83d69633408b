"""Reads the rings in the design overview, and counts the lines of each of their parts.

The tables are written by hand, except for their column of lines. That column is committed, so that
growth shows in the diff of a release. Nearly every commit changes some count, so a figure is
rewritten only after it has drifted, and the test allows it to drift much further.
"""

import re
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from tests.docs.markdown_tables import ROOT

OVERVIEW = ROOT / "docs/design/overview.md"

REWRITE_DRIFT = 0.05
"""The relative error beyond which `make docs` rewrites a figure."""

DRIFT_MAX = 0.25
"""The relative error beyond which a figure misleads, and fails the test."""

_ROW = re.compile(r"^\| ([^|]+) \| ([\d,]+) \| ([^|]+) \|", re.MULTILINE)


@dataclass(frozen=True)
class Part:
    """A row in the table of a ring, with the lines that the page states for it."""

    name: str
    lines: int
    paths: tuple[str, ...]


def parts_of(page: str) -> list[Part]:
    """Return the parts of all rings."""
    return [
        Part(name, int(lines.replace(",", "")), tuple(re.findall(r"`(.+?)`", paths)))
        for name, lines, paths in _ROW.findall(page)
    ]


def owners(parts: list[Part]) -> dict[Path, Part | None]:
    """Return the part of each source file: the one that names it, or its nearest package."""
    named = {ROOT / path: part for part in parts for path in part.paths}
    return {
        file: next((named[path] for path in (file, *file.parents) if path in named), None)
        for package in ("meshd", "protocols", "sim")
        for file in sorted((ROOT / package).rglob("*.py"))
        if "node_modules" not in file.parts
    }


def drifted(page: str, tolerance: float) -> dict[Part, int]:
    """Return the true lines of each part whose figure is off by more than a fraction of them."""
    parts = parts_of(page)
    lines = Counter[Part | None]()
    for file, part in owners(parts).items():
        lines[part] += file.read_bytes().count(b"\n")
    return {
        part: lines[part]
        for part in parts
        if abs(part.lines - lines[part]) > tolerance * lines[part]
    }


def recounted(page: str) -> str:
    """Return the page with each figure that has drifted counted again, to the nearest hundred."""
    for part, lines in drifted(page, REWRITE_DRIFT).items():
        start = f"| {part.name} | "
        page = page.replace(f"{start}{part.lines:,} |", f"{start}{round(lines, -2):,} |")
    return page


def render() -> str:
    """Return the overview as Markdown."""
    return recounted(OVERVIEW.read_text(encoding="utf-8"))
