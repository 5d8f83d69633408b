"""Helpers for the generated pages: Markdown formatting, and reading values from the source."""

import ast
import importlib
import inspect
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]
"""The root folder of the repository."""

GENERATED = "<!-- Written by `make docs` from {source}. Change that, not this page. -->"
"""Template of the comment that marks a page as generated."""


def page(title: str, source: str, *parts: str) -> str:
    """Assemble a Markdown page from its title and parts, noting the `source` it is
    generated from.
    """
    return "\n\n".join([f"# {title}", GENERATED.format(source=source), *parts]) + "\n"


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a Markdown table, omitting the columns that are empty in every row."""
    body = list(rows)
    filled = [column for column in range(len(head)) if any(row[column] for row in body)]
    lines = [[row[column] for column in filled] for row in (head, ["---"] * len(head), *body)]
    return "\n".join("| " + " | ".join(_cell(text) for text in line) + " |" for line in lines)


def code(text: str) -> str:
    """Format text as inline code. Empty text stays empty."""
    return f"`{text}`" if text else ""


def anchor(heading: str) -> str:
    """Return the URL fragment that GitHub generates for a heading."""
    kept = (letter for letter in heading.lower() if letter.isalnum() or letter in " -_")
    return "#" + "".join(kept).replace(" ", "-")


def with_units(value: float, unit: str) -> str:
    """Format a limit in a readable unit, such as 65,536 bytes as "64 KiB" or 6e9 ns as "6 s"."""
    if unit == "bytes":
        binary = [(1 << 10 * power, f"{prefix}iB") for power, prefix in enumerate("KMGTPE", 1)]
        decimal = [(1_000**power, f"{prefix}B") for power, prefix in enumerate("GTPE", 3)]
        for size, name in sorted(binary + decimal, reverse=True):
            if value >= size and value * 100 % size == 0:
                return f"{value / size:,.15g} {name}"
    if unit in ("s", "ns"):
        seconds = value / 10**9 if unit == "ns" else value
        for length, name in ((86_400, "days"), (3_600, "h"), (60, "min"), (1, "s")):
            if seconds % length == 0 and seconds > length:
                return f"{seconds / length:,g} {name}"
        return f"{seconds * 1_000:,g} ms"
    return f"{value:,} {unit}".rstrip()


def constant(path: str) -> Any:
    """Return the value of `package:NAME`, or the default value of `package:Record.field`."""
    package, _, names = path.partition(":")
    name, _, field = names.partition(".")
    value = getattr(importlib.import_module(defining_module(package, name)), name)
    return value.__dataclass_fields__[field].default if field else value


def defining_module(package: str, name: str) -> str:
    """Return the one module of a package that defines a constant or a class."""
    modules = [module for module, defined in _definitions(package) if name in defined]
    assert len(modules) == 1, f"{name} is in {modules or 'no module'} of {package}"
    return modules[0]


@cache
def _definitions(package: str) -> list[tuple[str, frozenset[str]]]:
    """Return each module of a package with the names of the constants and classes it defines."""
    modules = []
    for path in sorted((ROOT / package.replace(".", "/")).rglob("*.py")):
        names: set[str] = set()
        for node in ast.parse(path.read_text(encoding="utf-8")).body:
            match node:
                case ast.Assign(targets=[ast.Name(id=name)]):
                    names.add(name)
                case ast.AnnAssign(target=ast.Name(id=name)) | ast.ClassDef(name=name):
                    names.add(name)
        module = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        modules.append((module, frozenset(names)))
    return modules


@cache
def field_docs(record: type) -> dict[str, str]:
    """Return the docstring of each documented field of a record, including inherited fields."""
    docs: dict[str, str] = {}
    for kind in reversed(record.__mro__):
        if not kind.__module__.startswith(("meshd.", "protocols.", "sim.")):
            continue
        (body,) = ast.parse(inspect.getsource(kind)).body
        assert isinstance(body, ast.ClassDef)
        for field, below in zip(body.body, body.body[1:], strict=False):
            match field, below:
                case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(ast.Constant(str(text))):
                    docs[name] = " ".join(text.split())
    return docs


def _cell(text: str) -> str:
    """Format text as a table cell, by joining its lines and escaping vertical bars."""
    return " ".join(text.replace("|", "\\|").split())
