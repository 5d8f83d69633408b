"""Finds the kernels that a kernel calls, directly or through others."""

from collections.abc import Iterator

from meshd.orbits.kernels import Kernel


def reachable(kernel: Kernel) -> Iterator[Kernel]:
    yield kernel
    for name in kernel.function.__code__.co_names:
        if isinstance(callee := kernel.function.__globals__.get(name), Kernel):
            yield from reachable(callee)
