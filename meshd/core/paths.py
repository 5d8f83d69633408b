"""The effect and the events by which a node in a lattice has its paths searched.

A search among a million satellites can take a quarter of a second, and a node must never block. It
therefore asks its driver to search. The answer is an ordinary event, so a recording contains it and
a replay does not search again.
"""

from dataclasses import dataclass

from protocols.types import Instant, NodeId


@dataclass(frozen=True, slots=True)
class FindPath:
    """A request to search the lattice for the best path between two sites.

    The driver answers every request with exactly one `PathFound`.
    """

    search: int
    """A number that identifies the request in its answer."""
    source: int
    target: int
    at: Instant
    """The mission time whose links the path must use."""
    dead_links: tuple[tuple[int, int], ...] = ()
    """Links that the path must not use, as pairs of sites."""
    dead_sites: tuple[int, ...] = ()
    """Satellites that the path must not cross."""
    exits: tuple[int, ...] | None = None
    """The only sites that the first hop may lead to, or None for any."""
    alive: bytes | None = None
    """The liveness bitmap of `LivenessHinted`. It is ignored if it leaves no path."""


@dataclass(frozen=True, slots=True)
class PathFound:
    """The answer to `FindPath`."""

    search: int
    sites: tuple[int, ...]
    """The sites of the path, including both ends, or () if there is no path."""
    until: Instant
    """The mission time at which the first link of the path ends."""


@dataclass(frozen=True, slots=True)
class LivenessHinted:
    """A hint about which satellites are alive, so that searches can avoid the others."""

    alive: bytes | None
    """One bit for each satellite, or None to withdraw the hint.

    Satellite `s` is alive if bit `s % 8` of byte `s // 8` is set. Missing bytes count as zero.
    """


@dataclass(frozen=True, slots=True)
class NodeLocated:
    """A report from outside the mesh of the site of a node, so that it can be addressed."""

    node: NodeId
    site: int
