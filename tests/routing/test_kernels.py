"""Checks the source of inner kernels, which must neither allocate nor return arrays."""

import ast
from pathlib import Path

import pytest

import meshd.orbits.kernels

KERNELS = sorted(Path(meshd.orbits.kernels.__file__).parent.glob("[a-z]*.py"))
"""The source files of the kernels."""

PLAIN = {"int", "float", "bool", "None", "Vector", "SitePosition", "np.uint64"}
"""Return types that hold no array, and so are allowed for an inner kernel."""

MAKERS = {"empty", "zeros", "full", "ones", "empty_like", "zeros_like", "full_like", "copy"}
"""Names of the NumPy functions and methods that allocate an array."""


def inner_kernels(path: Path) -> list[ast.FunctionDef]:
    return [
        node
        for node in ast.parse(path.read_text(encoding="utf-8")).body
        if isinstance(node, ast.FunctionDef)
        and any(isinstance(d, ast.Name) and d.id in ("inner", "part") for d in node.decorator_list)
    ]


@pytest.mark.parametrize("path", KERNELS, ids=lambda path: path.stem)
def test_an_inner_kernel_neither_allocates_nor_returns_an_array(path: Path) -> None:
    """Inner kernels do not count references: the first release would free a shared array."""
    for function in inner_kernels(path):
        assert function.returns is not None
        annotation = ast.unparse(function.returns)
        parts = annotation.removeprefix("tuple[").removesuffix("]").split(", ")
        assert set(parts) <= PLAIN, f"{function.name} returns {annotation}"
        for call in ast.walk(function):
            if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute):
                assert call.func.attr not in MAKERS, f"{function.name} makes an array"


def test_inner_kernels_are_recognised() -> None:
    assert sum(len(inner_kernels(path)) for path in KERNELS) > 40
