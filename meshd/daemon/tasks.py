"""A trio nursery that unwraps a `MeshError` from its exception group."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from protocols.errors import MeshError


@asynccontextmanager
async def task_group() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that raises its tasks' first `MeshError` directly, not in an exception group.

    If any task raises another kind of exception, the whole group propagates unchanged.
    """
    try:
        async with trio.open_nursery() as nursery:
            yield nursery
    except BaseExceptionGroup as group:
        ours, others = group.split(MeshError)
        if ours is None or others is not None:
            raise
        first: BaseException = ours
        while isinstance(first, BaseExceptionGroup):
            first = first.exceptions[0]
        raise first from None
