"""Writes the output of a benchmark to docs/benchmarks.md, between its subject's markers."""

import io
from pathlib import Path
from typing import Any

from rich import box
from rich.console import Console
from rich.table import Table

from tests.bench.measure import ROOT

PAGE = ROOT / "docs" / "benchmarks.md"
"""Path of the manual's benchmark page."""

END = "<!-- end -->"
"""The marker that closes a generated section of the page."""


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
    """Replace a subject's section of the page with its command and `text`.

    The page names its machine once, above the first section. A section that was measured on any
    other machine names that one.

    Raises:
        AssertionError: If the page has no markers for the subject.
    """
    begin = f"<!-- make bench ARGS={subject} -->\n"
    whole = page.read_text(encoding="utf-8")
    before, mark, rest = whole.partition(begin)
    assert mark and END in rest, f"{page} has no place for {subject}"
    after = rest[rest.index(END) :]
    introduction = whole.partition("<!-- make bench")[0]
    elsewhere = "" if machine in introduction else f" on {machine}"
    section = f"From `make bench ARGS={subject}`{elsewhere}:\n\n{text}\n"
    page.write_text(before + begin + section + after, encoding="utf-8")
