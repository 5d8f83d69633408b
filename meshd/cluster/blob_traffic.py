"""Accounting of transferred bytes by the kind of link that they cross: up, down or laser."""

from collections.abc import Container, Iterable, Sequence
from itertools import pairwise

from meshd.base.ageing import AgeLimit
from meshd.cluster.directory import Directory
from protocols.job import Traffic
from protocols.types import Cid, NodeId

METERED_BLOBS_MAX = 65_536
"""Maximum number of fetched blobs whose traffic awaits a job to charge. The oldest is evicted."""

_BYTES_LIMIT = 1 << 40
"""Highest figure that a `Traffic` can carry on the wire. Sums saturate there."""


class BlobTraffic:
    """The traffic that each blob caused on its path to this node, until a job is charged for it.

    Args:
        directory: Returns the node's current directory.
    """

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._by_blob: dict[Cid, Traffic] = {}
        self._age = AgeLimit()

    def add(self, cid: Cid, path: Sequence[NodeId], size: int) -> None:
        """Record that `size` bytes of a blob have arrived along `path`, both ends included."""
        directory = self._directory
        if not directory.geometry.names:
            return
        earlier = self._by_blob.get(cid)
        if earlier is None:
            self._age.on_write()
        self._by_blob[cid] = total_traffic((earlier, traffic_along(directory, path, size)))
        if len(self._by_blob) > METERED_BLOBS_MAX:
            del self._by_blob[next(iter(self._by_blob))]

    def end_day(self, pinned: Container[Cid]) -> None:
        """Forget the traffic of old blobs for which no job has been charged, unless pinned."""
        self._age.end_day(self._by_blob, pinned)

    def take(self, cids: Iterable[Cid]) -> Traffic | None:
        """Return and forget the traffic of some blobs, or return None if there was none."""
        taken = [self._by_blob.pop(cid) for cid in cids if cid in self._by_blob]
        return total_traffic(taken) if taken else None


def traffic_along(directory: Directory, path: Sequence[NodeId], size: int) -> Traffic:
    """Return the traffic of `size` bytes that follow a path. Links on the ground do not count."""
    links = list(pairwise(is_in_orbit(directory, node) for node in path))
    return Traffic(
        up_bytes=size * links.count((False, True)),
        down_bytes=size * links.count((True, False)),
        laser_bytes=size * links.count((True, True)),
    )


def is_in_orbit(directory: Directory, node: NodeId) -> bool:
    """Return whether a node is a satellite. In a lattice, so is any node that is unknown here."""
    site = directory.site(node)
    if site is None:
        return directory.geometry.is_lattice and node not in directory.members
    return directory.geometry.is_satellite(site)


def total_traffic(parts: Iterable[Traffic | None]) -> Traffic:
    """Return the sum of some traffic, in which None counts as nothing."""
    known = [part for part in parts if part is not None]
    return Traffic(
        up_bytes=min(sum(part.up_bytes for part in known), _BYTES_LIMIT),
        down_bytes=min(sum(part.down_bytes for part in known), _BYTES_LIMIT),
        laser_bytes=min(sum(part.laser_bytes for part in known), _BYTES_LIMIT),
    )
