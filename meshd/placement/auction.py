"""Asks nodes when they could start, and gives each lot to the best bid.

Beacons are seconds old: a slot that was free may be taken when an offer arrives. So an auction
probes some of the best candidates, drawn by chance, that schedulers with the same knowledge do not
all turn to the same node. Each probed node holds a slot for a moment, and the exact times of the
bids decide. Where to ask would cost more than it gains, beacons decide alone.

`Auctioneer` runs all auctions of a scheduler; `Auction` is one of them.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

import numpy as np

from meshd.placement.candidates import CROWDED_NS, NEVER_NS, CandidateTable, Longs
from meshd.placement.earliest_finish import (
    EarliestFinish,
    PlacementRound,
    from_beacons,
    place_pipelines,
)
from meshd.placement.request import Lot
from protocols.bounds import WORK_NS_MAX
from protocols.job import Bid, Probe
from protocols.jobspec import Kind
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

PROBES_A_SHARD = 4
PROBES_A_SHORT = 2
SHORT_NS = SECOND
"""Work below this has fewer probes: each holds a slot for as long as the work lasts."""

PROBES_MAX = 62
"""Of one auction."""

SPREAD = 0.4
"""A candidate worse by this part of the work is drawn 1/e times as often."""

SPREAD_WORK_NS = (50 * MILLISECOND, 4 * SECOND)
"""Work below and beyond these counts as this much in that."""

AUCTIONS_MAX = 1_024
"""Open at once; beyond it work is placed by beacons."""

PATIENCE_NS = 40 * MILLISECOND
"""Beyond the slowest round trip: a node that has not answered by then is passed over."""

REACH = 0.125
"""Nodes are probed as far away as this part of the work, or as it takes to have enough of them."""

RISK = 1.0
"""Of the work, times the root of the share of busy slots: what a slot taken in the meantime may
cost. The root, since beacons are older than short work lasts: a node that looks idle may be busy.
"""

_LUCK = np.array(
    [round(-1024 * math.log(-math.log((i + 0.5) / 4096))) for i in range(4096)], np.int64
)
"""Gumbel's distribution in 1/1024: the least of score - spread x luck is drawn with the weight
exp(-score / spread), and the k least are k draws without replacement. Rounded, so that it is the
same on every processor.
"""


@dataclass(slots=True)
class Auction:
    """One set of lots, the nodes probed for them, and their bids."""

    subject: Any
    """Whatever the caller needs to know the lots by."""
    lots: Sequence[Lot]
    candidates: CandidateTable
    asked: dict[NodeId, int] = field(default_factory=dict)
    """Probed nodes, with their rows of `candidates`."""
    asked_at: Instant = 0
    until: Instant = 0
    """When nodes that have not answered are passed over."""
    bids: dict[int, Bid] = field(default_factory=dict)
    """By row."""
    silent: set[int] = field(default_factory=set)
    """Rows of the probed nodes that have not answered."""
    best_expected: tuple[int, Instant] | None = None
    """The silent node that lots wait for: its row, and when it would have the next result at the
    sink."""
    decided_at: Instant = 0
    """When lots were assigned last."""
    left: Sequence[int] = ()
    """Lots that had no node before then, the largest first; where links are crowded, the
    smallest."""
    assigned: dict[int, int | None] = field(default_factory=dict)
    """The rows of those that were assigned then, by lot; None where no node takes it."""
    ends_at: dict[int, Instant] = field(default_factory=dict)
    """When these end there."""
    earlier: list[tuple[int, Instant]] = field(default_factory=list)
    """The rows of lots assigned before, and when they end there."""
    last_at: Instant = 0
    """When the last result of all assigned lots is at the sink."""
    links_ns: Duration = 0
    """How long the fullest link of this node was busy. Lots that have time end so much sooner:
    later ones need that link."""

    @property
    def nodes(self) -> dict[int, NodeId | None]:
        """The node of each lot that was assigned; None where no node takes it now."""
        return {
            lot: None if row is None else self.candidates.nodes[row]
            for lot, row in self.assigned.items()
        }

    def rounds(self) -> Iterator[PlacementRound]:
        """Each lot that was left, in that order, and the row that is to have it: where its result
        is at the sink first, unless another result will be later anyway.
        """
        table = self.candidates
        lots = self.lots
        places = self._places() if self.bids else from_beacons(table, len(lots))
        has_refusals = any(lot.refused for lot in lots)
        rows = {node: row for row, node in enumerate(table.nodes)} if has_refusals else {}

        def refused(index: int) -> list[int]:
            return [rows[node] for node in lots[index].refused if node in rows]

        if table.between_ns is not None:
            yield from place_pipelines(places, lots, self.left, refused, table.between_ns)
            return
        last_ns = self.last_at - self.decided_at
        for index in self.left:
            lot = lots[index]
            ends = places.ends_ns(lot.work_ns, refused(index), lot.size_bytes)
            row = places.assign(lot.work_ns, ends, lot.size_bytes, last_ns - self.links_ns)
            last_ns = last_ns if row is None else max(last_ns, int(ends[row]))
            yield index, ends, row

    def _places(self) -> EarliestFinish:
        """Slots as the bids have them.

        A node that was not probed is taken to be worse than published by the largest lot. One that
        is still to answer may turn out to be as published; once it is too late it gets nothing.
        """
        table = self.candidates
        since_ns = self.decided_at - self.asked_at
        doubt_ns = max(lot.work_ns for lot in self.lots)
        wait = table.wait_ns + doubt_ns
        free = np.minimum(table.free, len(self.lots))
        speed = table.speed.copy()
        begin = np.zeros(len(wait), np.int64)
        known: dict[int, list[int]] = {}
        for row in self.silent:
            answers_ns = max(0, 2 * int(table.to_ns[row]) - since_ns)
            begin[row] = answers_ns
            first_ns = int(table.wait_ns[row]) + answers_ns
            slots = int(free[row])
            known[row] = [first_ns] * slots if self.awaits(row) else []
        for row, bid in self.bids.items():
            probed_ns = int(table.to_ns[row]) - since_ns
            known[row] = [max(0, probed_ns + free_ns) for free_ns in bid.free_ns]
            speed[row] = bid.speed
        for row, ends_at in self.earlier:
            known.setdefault(row, [int(wait[row])] * int(free[row]))
            heapq.heapreplace(known[row], max(0, ends_at - self.decided_at))
        return EarliestFinish(table, wait, free, speed, begin, since_ns, known)

    def awaits(self, row: int | None) -> bool:
        """Whether a node was probed and may still answer."""
        return self.decided_at < self.until and row in self.silent

    def can_decide(self, row: int) -> bool:
        """Whether the bid that has just come can be better than the one that lots wait for."""
        if self.best_expected is None or self.best_expected[0] == row or not self.silent:
            return True
        table = self.candidates
        bid = self.bids[row]
        lot = self.lots[self.left[0]]
        if not bid.free_ns:
            return False
        free_at = self.asked_at + int(table.to_ns[row]) + bid.free_ns[0]
        begins_at = max(free_at, self.decided_at + int(table.ready_ns[row]))
        arrives_at = begins_at + lot.work_ns / bid.speed + int(table.after_ns[row])
        return arrives_at < self.best_expected[1]


class Auctioneer:
    """Probes, waits no longer than the slowest answer takes, and gives each lot to the best bid."""

    def __init__(self, rng: Random, pace: int = 1) -> None:
        self._rng = rng
        self._patience_ns = PATIENCE_NS * pace
        self._open: dict[int, Auction] = {}
        self._decided: list[Auction] = []
        self._last_id = 0

    def __len__(self) -> int:
        return len(self._open)

    def next_deadline(self) -> Instant | None:
        return min((auction.until for auction in self._open.values()), default=None)

    def open(
        self,
        subject: Any,
        lots: Sequence[Lot],
        table: CandidateTable,
        now: Instant,
        kind: Kind = "onnx",
        priority: int = 5,
    ) -> list[tuple[NodeId, Probe]]:
        """Probes to be sent; none where to ask costs more than it gains."""
        auction = Auction(subject, lots, table, asked_at=now, decided_at=now)
        auction.left = sorted(range(len(lots)), key=lambda i: -lots[i].work_ns)
        auction.links_ns = table.busy_ns
        if auction.links_ns > CROWDED_NS:
            auction.left.reverse()  # near slots, where no link is full, go to as many as can be
        if table.between_ns is not None:
            auction.left = range(len(lots))  # pipelines, part by part
        if len(self._open) < AUCTIONS_MAX and worth_asking(table, lots):
            auction.asked = self._draw(table, lots)
        if not auction.asked:
            self._assign(auction)
            return []
        auction.silent = set(auction.asked.values())
        slowest_ns = 2 * int(table.to_ns[list(auction.asked.values())].max())
        auction.until = now + slowest_ns + self._patience_ns
        self._last_id = max(now, self._last_id + 1)
        self._open[self._last_id] = auction
        total_ns = sum(lot.work_ns for lot in lots)
        held_ns = min(total_ns // len(auction.asked), WORK_NS_MAX)
        hold_ns = max(slowest_ns, self._patience_ns)  # longer would keep other work off
        probe = Probe(self._last_id, kind, priority, held_ns, hold_ns)
        return [(node, probe) for node in auction.asked]

    def on_bid(self, source: NodeId, bid: Bid, now: Instant) -> None:
        """Assign at once the lots that no bid still to come could have done sooner."""
        auction = self._open.get(bid.ask)
        if auction is None or source not in auction.asked:
            return
        row = auction.asked[source]
        if row not in auction.silent:
            return
        auction.bids[row] = bid
        auction.decided_at = now
        if bid.behind_ns:
            queue = auction.candidates.queue_ns.copy()
            to_ns = int(auction.candidates.to_ns[row])
            queue[row] = max(queue[row], to_ns + bid.behind_ns)
            auction.candidates = auction.candidates._replace(queue_ns=queue)
        auction.silent.discard(row)
        if auction.can_decide(row):
            self._decide(bid.ask)

    def wake(self, now: Instant) -> None:
        for ask in [ask for ask, auction in self._open.items() if auction.until <= now]:
            self._open[ask].decided_at = now
            self._decide(ask)

    def take_results(self) -> list[Auction]:
        """What was assigned since the last call: each auction as it stood then."""
        decided = self._decided
        self._decided = []
        return decided

    # --- one auction ----------------------------------------------------------------------------

    def _draw(self, table: CandidateTable, lots: Sequence[Lot]) -> dict[NodeId, int]:
        """Some of the best for the largest lot, the better the likelier, and for a usual one."""
        largest_ns = max(lot.work_ns for lot in lots)
        size_bytes = max(lot.size_bytes for lot in lots)
        barred = set(lots[0].refused).intersection(*(lot.refused for lot in lots))
        refused = [row for row, node in enumerate(table.nodes) if node in barred] if barred else []
        places = from_beacons(table, 1)
        ends = places.ends_ns(largest_ns, refused, size_bytes)
        reach_ns = max(round(REACH * largest_ns), _farthest_ns(table, lots))
        near = int(np.searchsorted(table.to_ns, reach_ns, "right"))
        low_ns, high_ns = SPREAD_WORK_NS
        spread = round(SPREAD * min(max(largest_ns, low_ns), high_ns))
        chance = np.frombuffer(self._rng.randbytes(2 * near), np.uint16) & 4095
        luck = spread * _LUCK[chance] >> 10
        count = _probe_count(lots)
        drawn = _first_rows(ends[:near], luck, count)
        if largest_ns >= SHORT_NS and len(lots) > 1:
            kept = drawn[: max(PROBES_A_SHARD, count // 2)]
            usual_ns = sorted(lot.work_ns for lot in lots)[(len(lots) - 1) // 2]
            ends = places.ends_ns(usual_ns, refused, size_bytes)[:near].copy()
            ends[kept] = NEVER_NS
            drawn = [*kept, *_first_rows(ends, luck, count - len(kept)), *drawn[len(kept) :]]
        return {table.nodes[row]: row for row in list(dict.fromkeys(drawn))[:count]}

    def _decide(self, ask: int) -> None:
        """Assign what can be; an auction with lots left goes on."""
        rest = self._assign(self._open.pop(ask))
        if rest is not None:
            self._open[ask] = rest

    def _assign(self, auction: Auction) -> Auction | None:
        """Each lot to where its result is at the sink first, until that is a node that is still to
        answer; the rest of the auction, if any is left.
        """
        table = auction.candidates
        now = auction.decided_at
        earlier = list(auction.earlier)
        if table.between_ns is not None and auction.silent and now < auction.until:
            return auction  # all parts of a pipeline at once, by all answers
        queue = table.queue_ns
        room = table.room.copy()
        expected = None
        last_at = auction.last_at
        for index, ends, row in auction.rounds():
            if row is None:
                auction.assigned[index] = None
                continue
            arrives_at = now + int(ends[row])
            if auction.awaits(row):
                expected = (row, arrives_at)
                break
            auction.assigned[index] = row
            auction.ends_at[index] = arrives_at - int(table.after_ns[row])
            earlier.append((row, auction.ends_at[index]))
            last_at = max(last_at, arrives_at)
            room[row] -= 1
            haul_ns = round(auction.lots[index].size_bytes * float(table.ns_a_byte[row]))
            if haul_ns:
                behind = np.maximum(queue, now - auction.asked_at) + haul_ns
                queue = np.where(table.over == table.over[row], behind, queue)
        auction.best_expected = expected
        if not auction.assigned:
            return auction
        self._decided.append(auction)
        left = [index for index in auction.left if index not in auction.assigned]
        if not left:
            return None
        return replace(
            auction,
            candidates=table._replace(queue_ns=queue, room=room),
            bids=dict(auction.bids),
            silent=set(auction.silent),
            left=left,
            assigned={},
            ends_at={},
            earlier=earlier,
            last_at=last_at,
        )


def worth_asking(table: CandidateTable, lots: Sequence[Lot]) -> bool:
    """Whether a slot taken in the meantime would cost more than to ask the nearest nodes."""
    if len(table.nodes) < 2:
        return False
    mean_ns = sum(lot.work_ns for lot in lots) / len(lots)
    return RISK * math.sqrt(table.busy) * mean_ns > 2 * _farthest_ns(table, lots)


def _first_rows(ends: Longs, luck: Longs, count: int) -> list[int]:
    """So many rows where work ends first, but for luck."""
    order = np.argsort(ends - luck, kind="stable")[:count].tolist()
    return [row for row in order if ends[row] < NEVER_NS]


def _probe_count(lots: Sequence[Lot]) -> int:
    is_short = max(lot.work_ns for lot in lots) < SHORT_NS
    return min(PROBES_MAX, (PROBES_A_SHORT if is_short else PROBES_A_SHARD) * len(lots))


def _farthest_ns(table: CandidateTable, lots: Sequence[Lot]) -> Duration:
    """How far it is to the last of as many nodes as are to be probed, if these are the nearest."""
    return int(table.to_ns[min(_probe_count(lots), len(table.nodes)) - 1])
