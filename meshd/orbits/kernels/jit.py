"""Creation of the kernels' Numba dispatchers.

This module is imported only when a kernel is first called, because Numba takes 100 MB of memory.
"""

import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

from numba import njit, types
from numba.core.codegen import JITCodeLibrary, JITCPUCodegen
from numba.core.compiler import Compiler
from numba.core.registry import CPUDispatcher

from meshd.orbits.kernels.cache import KernelCache, target_processor

_OPTIONS = {"nogil": True, "fastmath": False, "error_model": "numpy", "no_cfunc_wrapper": True}
"""Numba's options for every kernel. None is called through a C function pointer."""


def dispatcher_of(
    function: Callable[..., Any], name: str, options: dict[str, bool], package: Path | None
) -> Any:
    """Wrap a function in a Numba dispatcher that releases the GIL and uses meshd's disk cache."""
    compile_as: Callable[..., Any] = njit
    dispatcher = compile_as(pipeline_class=_Pipeline, **_OPTIONS, **options)(function)
    dispatcher._cache = KernelCache(name, package)
    return dispatcher


def callee_of(function: Callable[..., Any], options: dict[str, bool]) -> Any:
    """Wrap a function in a Numba dispatcher that only other kernels can call.

    Numba links a callee's optimised LLVM code into each caller. The callee's own machine code, its
    wrapper for Python and its cache file would never be used, so they are not made.
    """
    create: Callable[..., Any] = _Callee
    options = options | {"nopython": True, "no_cpython_wrapper": True}
    return create(function, targetoptions=_OPTIONS | options, pipeline_class=_Pipeline)


class _Callee(CPUDispatcher):
    """A dispatcher whose specialisations exist only as LLVM code for linking."""

    def get_call_template(self, args: Any, kws: Any) -> Any:
        inherited: Any = super()
        return inherited.get_call_template(tuple(map(_without_literals, args)), kws)

    def add_overload(self, cres: Any) -> None:
        key = object()  # stands for the entry point, by which Numba looks up a callee
        context: Any = self.targetctx
        context.insert_user_function(key, cres.fndesc, [cres.library])
        self.overloads[tuple(cres.signature.args)] = cres._replace(entry_point=key)


def _without_literals(kind: Any) -> Any:
    """Return the general type of an argument, so that a constant needs no specialisation."""
    numba_types: Any = types
    if type(kind) in (types.Tuple, types.UniTuple):
        return numba_types.Tuple([_without_literals(each) for each in kind])
    return numba_types.unliteral(kind)


class _Pipeline(Compiler):
    """Numba's usual compiler passes, which write to one of the code libraries below."""

    def compile_extra(self, func: Any) -> Any:
        state: Any = self.state
        state.flags.no_compile = state.flags.no_cpython_wrapper
        create: Any = _LinkedLibrary if state.flags.no_compile else _Library
        state.library = create(_codegen(), func.__qualname__)
        state.library.enable_object_caching()
        inherited: Any = super()
        return inherited.compile_extra(func)


class _PortableCodegen(JITCPUCodegen):
    """A code generator for `target_processor`. Other users of Numba keep the host's processor."""

    def _get_host_cpu_name(self) -> str:
        return target_processor()[0]

    def _get_host_cpu_features(self) -> str:
        return target_processor()[1]


@cache
def _codegen() -> Any:
    create: Callable[..., Any] = _PortableCodegen
    return create("meshd.kernels")


class _Library(JITCodeLibrary):
    """A code library that does not set up an optimiser for functions that are only declared."""

    def _optimize_functions(self, ll_module: Any) -> None:
        codegen: Any = self._codegen
        ll_module.data_layout = codegen._data_layout
        for function in ll_module.functions:
            if not function.is_declaration:
                passes, builder = codegen._function_pass_manager()
                passes.run(function, builder)


class _LinkedLibrary(_Library):
    """A code library that is optimised and linked into others, but never becomes machine code."""

    def _finalize_final_module(self) -> None:
        self._finalized = True


def _without_blas() -> None:
    """Prevent Numba from importing `scipy.linalg`, which no kernel uses.

    Numba would import it at the first call of any compiled function, adding 0.4 s to every startup.
    """
    if "scipy.linalg" in sys.modules:
        return
    sys.modules["scipy.linalg"] = None  # type: ignore[assignment]  # as if it were not installed
    try:
        import numba.np.arraymath  # noqa: F401
    finally:
        del sys.modules["scipy.linalg"]


_without_blas()
