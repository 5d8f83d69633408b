"""Files, folders and classes that the manual names exist."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.docs.blocks import PAGES, ROOT

HOMES = "docs|meshd|protocols|sim|tests"
CODE = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)


def names() -> list[str]:
    return [str(page.relative_to(ROOT)) for page in PAGES]


@cache
def text_of(page: Path) -> str:
    """A page without its blocks of code."""
    return CODE.sub("", page.read_text(encoding="utf-8"))


@pytest.mark.parametrize("name", names())
def test_files_that_a_page_names_exist(name: str) -> None:
    paths = re.findall(rf"`((?:{HOMES})/[\w./-]+)`", text_of(ROOT / name))
    assert [path for path in paths if not (ROOT / path).exists()] == []


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name in names() if name.startswith("docs/design/")])
def test_classes_that_a_design_page_names_exist(name: str) -> None:
    named = re.findall(r"`((?:[A-Z][a-z0-9]+){2,})`", text_of(ROOT / name))
    assert sorted(set(named) - classes()) == []


@cache
def classes() -> frozenset[str]:
    return frozenset(_classes())


def _classes() -> Iterator[str]:
    for package in ("meshd", "protocols", "sim"):
        for path in (ROOT / package).rglob("*.py"):
            for node in ast.parse(path.read_text(encoding="utf-8")).body:
                match node:
                    case ast.ClassDef(name=name) | ast.AnnAssign(target=ast.Name(id=name)):
                        yield name
