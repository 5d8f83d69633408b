"""Tests that kernels return only values that Numba converts to Python without interruption."""

import typing
from typing import Any

import pytest
from numba.core.registry import CPUDispatcher

import meshd.orbits.kernels

KERNELS = [
    function
    for function in meshd.orbits.kernels.all_kernels().values()
    if function.targetoptions.get("_nrt", True)  # only other kernels call an inner kernel
]
"""The kernels that Python code calls, as opposed to inner kernels."""


def _is_record(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, tuple) and hasattr(kind, "_fields")


@pytest.mark.parametrize("function", KERNELS, ids=lambda f: f"{f.__module__}.{f.__name__}")
def test_a_kernel_returns_no_tuple_that_contains_a_record(function: CPUDispatcher) -> None:
    result = typing.get_type_hints(function.py_func)["return"]
    parts = (
        typing.get_type_hints(result).values() if _is_record(result) else typing.get_args(result)
    )
    assert [part for part in parts if _is_record(part)] == []
