"""One name has one meaning, and files name each other one way, type-checking imports included."""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Container, Iterator, Mapping
from pathlib import Path

import networkx as nx
import pytest
from source_files import PACKAGES, ROOT, tree_of


def modules(package: str) -> dict[str, ast.Module]:
    """Every module of a package by its dotted name; experiments are scripts, not modules."""
    paths = (p for p in sorted((ROOT / package).rglob("*.py")) if "experiments" not in p.parts)
    return {dotted_name(path): tree_of(path) for path in paths}


def dotted_name(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


def public_classes(tree: ast.Module) -> Iterator[str]:
    for node in tree.body:
        if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
            yield node.name


def imports(tree: ast.Module, known: Container[str]) -> Iterator[str]:
    """Yield the modules that a file imports, with a statement or with `import_module`."""
    for node in ast.walk(tree):
        match node:
            case ast.ImportFrom(module=str(module)):
                named = (f"{module}.{alias.name}" for alias in node.names)
                yield from (name if name in known else module for name in named)
            case ast.Import():
                yield from (alias.name for alias in node.names)
            case ast.Call(
                func=ast.Name(id="import_module") | ast.Attribute(attr="import_module"),
                args=[ast.Constant(value=name)],
            ):
                yield name


def circles(trees: Mapping[str, ast.Module]) -> list[list[str]]:
    """Groups of modules each of which names all others of its group, directly or not."""
    graph = nx.DiGraph()
    for module, tree in trees.items():
        graph.add_edges_from((module, name) for name in imports(tree, trees) if name in trees)
    graph.remove_edges_from(nx.selfloop_edges(graph))
    return sorted(
        sorted(group) for group in nx.strongly_connected_components(graph) if len(group) > 1
    )


@pytest.mark.parametrize("package", PACKAGES)
def test_no_two_public_classes_of_a_package_share_a_name(package: str) -> None:
    names = Counter(name for tree in modules(package).values() for name in public_classes(tree))
    assert len(names) > 50
    assert [name for name, times in names.items() if times > 1] == []


def test_no_files_name_each_other_in_a_circle() -> None:
    trees = {name: tree for package in PACKAGES for name, tree in modules(package).items()}
    assert circles(trees) == []


@pytest.mark.parametrize("line", ["import a", "import_module('a')", "importlib.import_module('a')"])
def test_a_deferred_import_does_not_hide_a_circle(line: str) -> None:
    trees = {"a": ast.parse("from b import B"), "b": ast.parse(f"def later(): {line}")}
    assert circles(trees) == [["a", "b"]]


def test_a_circle_is_found_also_where_only_type_checkers_import() -> None:
    sources = {
        "a": "from b import B",
        "b": "if TYPE_CHECKING:\n    from a.c import C",
        "a.c": "from a import x",
        "d": "from a import x",
    }
    trees = {name: ast.parse(source) for name, source in sources.items()}
    assert circles(trees) == [["a", "a.c", "b"]]
