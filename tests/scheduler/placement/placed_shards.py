"""Runs earliest-finish placement on given shards and nodes."""

from collections.abc import Sequence

from meshd.scheduler.placement.candidates import Candidate, table_of
from meshd.scheduler.placement.earliest_finish import from_beacons
from protocols.types import NodeId


def place(
    shards: Sequence[int],
    estimate_ns: int,
    candidates: Sequence[Candidate],
    declined: dict[int, tuple[NodeId, ...]] | None = None,
) -> list[tuple[int, NodeId]]:
    """Place the shards and return (shard, node) pairs, omitting shards that no node takes."""
    table = table_of(candidates)
    places = from_beacons(table, len(shards))
    placed = []
    for shard in shards:
        refused = (declined or {}).get(shard, ())
        rows = [row for row, node in enumerate(table.nodes) if node in refused]
        row = places.assign(estimate_ns, places.ends_ns(estimate_ns, rows))
        if row is not None:
            placed.append((shard, table.nodes[row]))
    return placed
