"""The design overview gives every package one place, and roughly its true size."""

import re
from collections import Counter
from importlib import import_module

import pytest

from tests.docs import rings
from tests.docs.markdown_tables import ROOT

PAGE = rings.OVERVIEW.read_text(encoding="utf-8")
PARTS = rings.parts_of(PAGE)

SPANNING = ("meshd", "meshd/scheduler", "sim")
"""The packages that only group others, each of which needs a ring of its own."""


def test_every_package_is_in_a_ring() -> None:
    outside = {file for file, part in rings.owners(PARTS).items() if part is None}
    assert outside == {ROOT / package / "__init__.py" for package in SPANNING}


def test_no_package_is_in_two_rings() -> None:
    mentions = Counter(path for part in PARTS for path in part.paths)
    assert [path for path, count in mentions.items() if count > 1] == []


def test_the_lines_of_each_part_are_roughly_true() -> None:
    assert rings.drifted(PAGE, rings.DRIFT_MAX) == {}, "run `make docs`"


def test_only_a_figure_that_has_drifted_is_rewritten() -> None:
    lines = (ROOT / "sim/world.py").read_bytes().count(b"\n")
    row = "| the world | {:,} | `sim/world.py` |".format
    assert rings.recounted(row(lines + 1)) == row(lines + 1)
    assert rings.recounted(row(2 * lines)) == row(round(lines, -2))


@pytest.mark.parametrize(("package", "position"), [("meshd", 0), ("sim", 1)])
def test_the_tree_and_the_docstring_name_every_package(package: str, position: int) -> None:
    names = {file.parent.name for file in (ROOT / package).glob("*/*.py")}
    tree = re.findall(r"```text\n(.*?)```", PAGE, re.DOTALL)[position]
    assert set(re.findall(r"(?m)^(\w+)/", tree)) == names
    assert names <= set(re.findall(r"(?m)(?:`|^    )(\w+)", import_module(package).__doc__))
