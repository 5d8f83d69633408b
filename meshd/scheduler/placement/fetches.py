"""Data locality: when each candidate would have a shard's blobs, and from which nodes.

A node needs no transfer for a blob that it holds, and takes any other from the holder that would
deliver it first. A blob that an earlier shard brings to a node counts as there from its predicted
arrival. The times follow from the routes of the moment, and `Forecast` corrects them for gaps.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.network.blobs.paths import WINDOW_FIRST
from meshd.scheduler.placement.forecast import ASSUMED_NS_A_BYTE, Transfer
from meshd.scheduler.placement.request import Lot
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.types import Cid, Duration, Instant, NodeId

Mask: TypeAlias = NDArray[np.bool_]
"""One truth value for each candidate."""

Holders: TypeAlias = tuple[tuple[NodeId, Instant], ...]
"""The nodes that have a blob besides its origin, each with the time from which it has it."""

PEERS_MAX = 2
"""Number of a blob's holders in orbit, and on the ground, that are compared with its origin."""

UNUSABLE_NS = 1 << 58
"""The time of a fetch from a holder that a candidate cannot use."""


class HolderRoutes(NamedTuple):
    """The routes from one holder to every candidate."""

    begin_ns: NDArray[np.int64]
    """Time until the first byte of a blob can arrive."""
    ns_a_byte: NDArray[np.float64]
    round_trip_ns: NDArray[np.int64] | Duration = 0
    """The time that each doubling of the request window takes."""
    initial_pieces: NDArray[np.int64] | int = WINDOW_FIRST
    """The request window with which a fetch begins."""


class Move(NamedTuple):
    """Some blobs of a shard, and the candidates that would fetch them from one holder."""

    transfer: Transfer
    cids: list[Cid]
    rows: Mask


class Fetch(NamedTuple):
    """The transfers that each candidate needs for one shard."""

    sent_bytes: NDArray[np.int64]
    """The bytes that come from the coordinator."""
    ready_ns: NDArray[np.int64]
    """Time until all other blobs have arrived."""
    haul_ns: NDArray[np.int64]
    """Time for which the candidate is busy receiving those."""
    moves: list[Move]

    def brought(self, row: int) -> tuple[Cid, ...]:
        """Return the blobs that the candidate in `row` lacks."""
        return tuple(cid for move in self.moves if move.rows[row] for cid in move.cids)


@dataclass(slots=True)
class FetchSchedule:
    """A tentative schedule of the transfers to some candidates, filled one shard at a time."""

    me: NodeId
    now: Instant
    rows: Mapping[NodeId, int]
    """The row of each candidate in the arrays."""
    reach: Callable[[NodeId], HolderRoutes]
    is_in_orbit: Callable[[NodeId], bool]
    needs: Callable[[str], Mask]
    """Returns the candidates that need the layers or wheels of a platform; for "", all of them."""
    in_orbit: Mask
    asks_peers: Mask
    """The candidates whose release can fetch a blob from another node than its origin."""
    holders: dict[Cid, Holders]
    _sending: Counter[tuple[NodeId, bool]] = field(default_factory=Counter)
    """The bytes that earlier shards fetch from each holder, to the ground and to orbit."""
    _receiving_ns: Counter[int] = field(default_factory=Counter)
    """The time for which each row receives the blobs of earlier shards from other nodes."""

    def copy(self) -> FetchSchedule:
        """Return a schedule to which shards can be added without changing this one."""
        return replace(
            self,
            holders=dict(self.holders),
            _sending=self._sending.copy(),
            _receiving_ns=self._receiving_ns.copy(),
        )

    def plan(self, lot: Lot, home: HolderRoutes, now: Instant) -> Fetch:
        """Choose a source for each of a shard's blobs and each candidate, without reserving it.

        Args:
            home: The routes from the coordinator, including the backlog of its links.
        """
        groups: dict[tuple[NodeId, str, Holders], dict[Cid, int]] = {}
        for blob in lot.blobs:
            key = (blob.origin or self.me, blob.platform, self.holders.get(blob.cid, ()))
            groups.setdefault(key, {})[blob.cid] = blob.size_bytes
        none = np.zeros(len(self.rows), np.int64)
        fetch = Fetch(none + lot.small_bytes, none.copy(), none.copy(), [])
        for (origin, platform, holders), sizes in groups.items():
            lacks = self.needs(platform).copy()
            for holder, at in ((origin, now), *holders):
                if (row := self.rows.get(holder)) is not None and lacks[row]:
                    lacks[row] = False
                    fetch.ready_ns[row] = max(fetch.ready_ns[row], at - now - fetch.haul_ns[row])
            if lacks.any():
                sources = [(origin, now), *self._peers(holders)]
                self._add_moves(fetch, sources, sizes, lacks, home, now)
        for row, busy_ns in self._receiving_ns.items():
            if fetch.haul_ns[row]:
                fetch.ready_ns[row] = max(fetch.ready_ns[row], busy_ns)
        return fetch._replace(ready_ns=fetch.ready_ns + fetch.haul_ns)

    def _peers(self, holders: Holders) -> list[tuple[NodeId, Instant]]:
        """Return the holders in orbit and on the ground that have a blob first."""
        sides: dict[bool, list[tuple[NodeId, Instant]]] = {False: [], True: []}
        for holder in sorted(holders, key=lambda holder: holder[1]):
            sides[self.is_in_orbit(holder[0])].append(holder)
        return [holder for side in sides.values() for holder in side[:PEERS_MAX]]

    def _add_moves(
        self,
        fetch: Fetch,
        sources: list[tuple[NodeId, Instant]],
        sizes: dict[Cid, int],
        lacks: Mask,
        home: HolderRoutes,
        now: Instant,
    ) -> None:
        """Let each candidate that lacks some blobs take them from the quickest of `sources`."""
        size_bytes = sum(sizes.values())
        begins: list[NDArray[np.int64]] = []
        hauls = []
        for source, at in sources:
            routes = home if source == self.me else self.reach(source)
            begin_ns, ns_a_byte, round_trip_ns, initial_pieces = routes
            rounds = _round_trips(max(sizes.values()), initial_pieces)
            ns_a_byte = np.where(ns_a_byte > 0, ns_a_byte, ASSUMED_NS_A_BYTE)
            ahead = np.where(
                self.in_orbit, self._sending[source, True], self._sending[source, False]
            )
            begin_ns = np.maximum(begin_ns, at - now) + (ahead * ns_a_byte).astype(np.int64)
            begin_ns += rounds * round_trip_ns
            begins.append(np.where(self.asks_peers, begin_ns, UNUSABLE_NS) if begins else begin_ns)
            hauls.append((size_bytes * ns_a_byte).astype(np.int64))
        best = np.add(begins, hauls).argmin(axis=0)
        for index, (source, at) in enumerate(sources):
            rows = lacks & (best == index)
            fetch.moves.append(Move(Transfer(source, size_bytes, at), list(sizes), rows))
            if source == self.me:
                fetch.sent_bytes[rows] += size_bytes
                rows = rows & (home.ns_a_byte == 0)  # The caller times the links of known rate.
            fetch.ready_ns[rows] = np.maximum(fetch.ready_ns, begins[index])[rows]
            fetch.haul_ns[rows] += hauls[index][rows]

    def transfers(self, fetch: Fetch, node: NodeId) -> list[Transfer]:
        """Return a candidate's transfers from other nodes than the coordinator, largest first.

        Each includes the bytes that earlier shards fetch from the same holder.
        """
        row = self.rows[node]
        merged: dict[NodeId, Transfer] = {}
        for (source, size_bytes, at), _, rows in fetch.moves:
            if rows[row] and source != self.me:
                ahead = Transfer(source, self._sending[source, bool(self.in_orbit[row])], at)
                _, ahead_bytes, ahead_at = merged.get(source, ahead)
                merged[source] = Transfer(source, ahead_bytes + size_bytes, max(at, ahead_at))
        return sorted(merged.values(), key=lambda transfer: -transfer.size_bytes)

    def add(self, fetch: Fetch, node: NodeId, ready_at: Instant) -> None:
        """Reserve a shard's transfers to a candidate, which has all its blobs at `ready_at`."""
        row = self.rows[node]
        self._receiving_ns[row] += int(fetch.haul_ns[row])
        for (source, size_bytes, _), cids, rows in fetch.moves:
            if not rows[row]:
                continue
            if source != self.me:
                self._sending[source, bool(self.in_orbit[row])] += size_bytes
            for cid in cids:
                self.holders[cid] = (*self.holders.get(cid, ()), (node, ready_at))


def _round_trips(size_bytes: int, initial_pieces: NDArray[np.int64] | int) -> NDArray[np.int64]:
    """Return the round trips of a fetch after the first, given the initial window.

    One piece tells the size, and the initial window then doubles with each round trip.
    """
    pieces = max(0, size_bytes - 1) // CHUNK_BYTES_MAX
    windows = np.ceil(pieces / initial_pieces)
    bit_lengths: NDArray[np.int64] = np.frexp(windows)[1].astype(np.int64)
    return bit_lengths
