"""`make bench` measures each process alone, and writes each table to its place in the manual."""

from __future__ import annotations

import io
import re
from pathlib import Path

import pytest
from rich.console import Console

from tests.bench import __main__ as bench
from tests.bench.benchmark_page import END, PAGE, RELEASE_LABEL, MarkdownConsole, write_section
from tests.bench.measure import Row, measure_process, show_rows

NOT_MEASURED = ("| table | what it shows |", "| action | node |")
"""The beginnings of tables that hold a legend or a worked example instead of measurements."""


def unlabelled_tables(text: str) -> list[str]:
    """Return the tables that neither follow a label nor share a generated section with one."""
    text = re.sub(rf"(?m)-->\n{RELEASE_LABEL.pattern}(?s:.*?){END}", "", text)
    return [
        table
        for before, table in re.findall(r"(?m)^(.*)\n\n(?=((?:\|.*\n)+))", text)
        if not RELEASE_LABEL.match(before) and not table.startswith(NOT_MEASURED)
    ]


def is_numeric(table: str) -> bool:
    """Return whether most cells begin with a number, apart from the first row and column."""
    cells = [cell for row in table.splitlines()[2:] for cell in row.split("|")[2:-1]]
    return sum(bool(re.match(r" *[-+]?\d", cell)) for cell in cells) > len(cells) / 2


def test_every_table_of_benchmarks_names_its_release() -> None:
    assert unlabelled_tables(PAGE.read_text(encoding="utf-8")) == []


def test_every_table_of_a_study_names_its_release() -> None:
    """The campaign on the page about faults names its commit instead."""
    for page in (*PAGE.parent.glob("research/*.md"), *PAGE.parent.glob("simulation/*.md")):
        if page.name != "faults.md":
            tables = unlabelled_tables(page.read_text(encoding="utf-8"))
            assert list(filter(is_numeric, tables)) == [], page


@pytest.mark.parametrize("version", ["1.2.0", "1.2.0.dev0"])
def test_written_tables_get_the_installed_release(
    version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.bench.benchmark_page.installed_version", lambda: version)
    page = tmp_path / "page.md"
    page.write_text(f"<!-- make bench ARGS=sky -->\n\n| old |\n{END}\n\n| by hand |\n")
    assert unlabelled_tables(page.read_text()) == ["| old |\n", "| by hand |\n"]
    write_section("sky", "a machine", "| first |\n\n| second |", page)
    assert "release 1.2.0, from `make bench ARGS=sky` on a machine:" in page.read_text()
    assert unlabelled_tables(page.read_text()) == ["| by hand |\n"]


def test_every_subject_has_a_table_or_its_command_on_the_page() -> None:
    text = PAGE.read_text(encoding="utf-8")
    blocks = re.findall(rf"(?s)<!-- make bench ARGS=([\w-]+) -->(.*?){END}", text)
    assert sorted([*(subject for subject, _ in blocks), *bench.UNWRITTEN]) == sorted(bench.SHOWS)
    assert [subject for subject, block in blocks if "\n|" not in block] == []
    assert [name for name in bench.UNWRITTEN if f"`make bench ARGS={name}`" not in text] == []


def test_a_subject_without_a_table_is_only_shown(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(bench.SHOWS, "widest", lambda console: console.print("measured"))
    monkeypatch.setattr("sys.argv", ["bench", "widest", "--write"])
    bench.main()
    assert "measured" in capsys.readouterr().out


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
