"""`make bench` measures each process alone, and writes each table to its place in the manual."""

import io
import re
from pathlib import Path

import pytest
from rich.console import Console

from tests.bench import __main__ as bench
from tests.bench.benchmark_page import END, PAGE, MarkdownConsole, write_section
from tests.bench.measure import Row, measure_process, show_rows

SECTION = re.compile(rf"(?s)<!-- make bench ARGS=([\w-]+) -->\n(.*?){END}")
"""A generated section of the page. The groups hold its subject and its text."""


def is_numeric(table: str) -> bool:
    """Return whether most cells begin with a number, apart from the first row and column."""
    cells = [cell for row in table.splitlines()[2:] for cell in row.split("|")[2:-1]]
    return sum(bool(re.match(r" *[-+]?\d", cell)) for cell in cells) > len(cells) / 2


def test_every_table_of_figures_is_written_by_its_benchmark() -> None:
    by_hand = SECTION.sub("", PAGE.read_text(encoding="utf-8"))
    tables = re.findall(r"(?m)(?:^\|.*\n)+", by_hand)
    assert list(filter(is_numeric, tables)) == []


@pytest.mark.parametrize(("machine", "named"), [("a laptop", ""), ("a server", " on a server")])
def test_a_written_table_names_only_a_machine_that_is_not_the_pages(
    machine: str, named: str, tmp_path: Path
) -> None:
    page = tmp_path / "page.md"
    sections = (f"<!-- make bench ARGS={subject} -->\n{END}\n" for subject in ("sky", "wire"))
    page.write_text("The tables come from a laptop.\n" + "".join(sections))
    write_section("sky", machine, "| first |", page)
    write_section("wire", machine, "| second |", page)
    assert SECTION.findall(page.read_text()) == [
        ("sky", f"From `make bench ARGS=sky`{named}:\n\n| first |\n"),
        ("wire", f"From `make bench ARGS=wire`{named}:\n\n| second |\n"),
    ]


def test_every_subject_has_a_table_or_its_command_on_the_page() -> None:
    text = PAGE.read_text(encoding="utf-8")
    blocks = SECTION.findall(text)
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
