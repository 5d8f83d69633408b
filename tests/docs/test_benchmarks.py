"""`make bench` measures each process alone, and writes each table to its place in the manual."""

from __future__ import annotations

import io
import re
from pathlib import Path

import pytest
from rich.console import Console

from tests.bench import __main__ as bench
from tests.bench.benchmark_page import PAGE, MarkdownConsole, write_section
from tests.bench.measure import Row, measure_process, show_rows


def test_every_subject_has_its_place() -> None:
    marks = re.findall(r"<!-- make bench ARGS=([\w-]+) -->", PAGE.read_text(encoding="utf-8"))
    assert sorted(marks) == sorted(bench.SHOWS)


@pytest.mark.parametrize("subject", bench.COMPARISONS)
def test_a_comparison_of_releases_is_not_written(
    subject: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(bench.COMPARISONS, subject, lambda _: pytest.fail("the benchmark ran"))
    monkeypatch.setattr("sys.argv", ["bench", subject, "--write"])
    with pytest.raises(SystemExit):
        bench.main()
    assert f"run {subject} without --write" in capsys.readouterr().err


def test_a_table_is_shown_and_written_between_its_marks(tmp_path: Path) -> None:
    shown, page = io.StringIO(), tmp_path / "page.md"
    page.write_text("A\n<!-- make bench ARGS=sky -->\nold\n<!-- end -->\nB\n")
    console = MarkdownConsole(Console(file=shown))
    show_rows(console, [Row("orbits", 0.002, "sgp4", 0.004)])
    write_section("sky", "a machine", console.text, page)
    text = page.read_text()
    assert "orbits" in shown.getvalue() and "|" not in shown.getvalue()
    assert re.search(r"^\| orbits +\| +2 ms \| sgp4 +\| +4 ms \| +2.00 \|$", text, re.MULTILINE)
    assert text.startswith("A\n") and text.endswith("|\n<!-- end -->\nB\n") and "old" not in text
    with pytest.raises(AssertionError):
        write_section("wire", "a machine", "", page)


@pytest.mark.long
def test_the_peak_memory_of_a_process_leaves_out_that_of_the_benchmark() -> None:
    ballast = b"x" * 200_000_000
    run = measure_process("-c", "print(len(b'x' * 50_000_000), end='')")
    assert run.output == 50_000_000
    assert 50 < run.peak_mb < len(ballast) / 2e6
