"""Searches of a lattice, which the daemons of a process run one at a time in a worker thread."""

from collections.abc import Callable
from functools import cached_property

import trio

from meshd.core import FindPath, PathFound
from meshd.orbits.lattice import PathFinder
from meshd.routing.lattice_spec import LatticeSpec
from meshd.routing.path_cache import search_path


class LatticeSearches:
    """A lattice together with the memory for searching it.

    A search releases the GIL, so the event loop keeps running meanwhile.
    """

    def __init__(self, spec: LatticeSpec) -> None:
        self.spec = spec
        self._lock = trio.Lock()

    @cached_property
    def _finder(self) -> PathFinder:
        return PathFinder(self.spec.lattice)

    async def run[T](self, work: Callable[[PathFinder], T]) -> T:
        """Call `work` in a thread once no other search is running, and return its result."""
        async with self._lock:
            return await trio.to_thread.run_sync(work, self._finder)

    async def find_path(self, request: FindPath) -> PathFound:
        return await self.run(lambda finder: search_path(finder, request))
