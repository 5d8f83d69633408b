"""Writes the output of a benchmark to docs/benchmarks.md, between its subject's markers."""

from __future__ import annotations

import io
import re
from pathlib import Path
from typing import Any

from rich import box
from rich.console import Console
from rich.table import Table

from meshd.base.distribution import installed_version
from tests.bench.measure import ROOT

PAGE = ROOT / "docs" / "benchmarks.md"
"""Path of the manual's benchmark page."""

END = "<!-- end -->"
"""The marker that closes a generated section of the page."""

RELEASE_LABEL = re.compile(r"^Figures of release \d+\.\d+\.\d+(?:, .+)?:$", re.MULTILINE)
"""The line above a table of measurements that names the release which was measured."""


class MarkdownConsole(Console):
    """A console that collects its output as Markdown, and mirrors it to another console."""

    def __init__(self, console: Console) -> None:
        super().__init__(file=io.StringIO(), width=1_000, color_system=None)
        self._mirrored = console

    def print(self, *objects: Any, **options: Any) -> None:
        self._mirrored.print(*objects, **options)
        for item in objects:
            if isinstance(item, Table):
                item.box = box.MARKDOWN
                item.show_edge = True
        super().print(*objects, **options)

    @property
    def text(self) -> str:
        """Everything printed so far, as Markdown."""
        assert isinstance(self.file, io.StringIO)
        lines = (line.rstrip() for line in self.file.getvalue().splitlines())
        return "\n".join(lines).strip()


def write_section(subject: str, machine: str, text: str, page: Path = PAGE) -> None:
    """Replace a subject's section of the page with a label and `text`.

    The label names the installed release, the command and the machine. A development version
    counts as the release that it will become.

    Raises:
        AssertionError: If the page has no markers for the subject.
    """
    begin = f"<!-- make bench ARGS={subject} -->\n"
    before, mark, rest = page.read_text(encoding="utf-8").partition(begin)
    assert mark and END in rest, f"{page} has no place for {subject}"
    after = rest[rest.index(END) :]
    release = installed_version().partition(".dev")[0]
    label = f"Figures of release {release}, from `make bench ARGS={subject}` on {machine}:"
    section = f"{label}\n\n{text}\n"
    page.write_text(before + begin + section + after, encoding="utf-8")
