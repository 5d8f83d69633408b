"""Sequences over all sites of a very large constellation, whose items are computed on access."""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import accumulate
from typing import overload

from meshd.orbits.sky.walker import Shell


class SiteList[T](Sequence[T]):
    """One item for each site, where those of the satellites follow from their site numbers.

    A tuple of a million names would take 80 MB and half a second to build. A slice is a tuple.
    """

    def __init__(self, satellites: int, item_of: Callable[[int], T], stations: Sequence[T]) -> None:
        self._satellites = satellites
        self._item_of = item_of
        self._stations = stations

    def __len__(self) -> int:
        return self._satellites + len(self._stations)

    @overload
    def __getitem__(self, index: int) -> T: ...

    @overload
    def __getitem__(self, index: slice) -> tuple[T, ...]: ...

    def __getitem__(self, index: int | slice) -> T | tuple[T, ...]:
        if isinstance(index, slice):
            return tuple(self[site] for site in range(len(self))[index])
        site = range(len(self))[index]
        if site < self._satellites:
            return self._item_of(site)
        return self._stations[site - self._satellites]

    def __iter__(self) -> Iterator[T]:
        yield from map(self._item_of, range(self._satellites))
        yield from self._stations


def computed_names(shells: Sequence[Shell], stations: Sequence[str]) -> SiteList[str]:
    """Return the names of the satellites of some Walker shells, followed by those of stations."""
    firsts = [0, *accumulate(shell.total for shell in shells)]
    return SiteList(firsts[-1], partial(_satellite_name, shells, firsts), stations)


def _satellite_name(shells: Sequence[Shell], firsts: Sequence[int], site: int) -> str:
    number = bisect_right(firsts, site) - 1
    plane, slot = divmod(site - firsts[number], shells[number].slots)
    return f"{shells[number].name}-{plane + 1}-{slot + 1}"
