"""Explains a placement for `meshd job explain`: why each candidate was or was not chosen."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from meshd.scheduler.placement.auction import Auction
from meshd.scheduler.placement.candidates import NEVER_NS, Longs
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, NodeId

FIRST = "its result arrives first"
"""Reason given for a node that was chosen because its result arrives first."""

FIRST_PIPELINE = "it finishes the whole pipeline first"
"""Reason given for a node that was chosen because it lets the whole pipeline finish first."""

IN_TIME = "not on the critical path, so faster nodes are left for other shards"
"""Reason given for choosing a slower node for a shard that is off the job's critical path."""

OWN_RULE = "the placement rule chose it"
"""Reason given for a node that a user's placement rule chose."""

DECLINED = "it has declined this shard, or did not answer"
"""Reason given for a node that was skipped because it declined or ignored an earlier offer."""


@dataclass(frozen=True, slots=True)
class RankedCandidate:
    """A candidate node's rating at the time a shard was placed, with the reason for the outcome."""

    node: NodeId
    arrives_ns: Duration | None
    """Predicted time from the placement until the result reaches the sink.

    It is None if the node could not take the shard.
    """
    asked: bool
    """Whether the node sent a bid. If it did not, it was rated by its load beacon."""
    chosen: bool
    why: str
    speed: float | None = None
    """The speed by which the node was rated, or None if the shard was placed without a rating."""


def rank_candidates(auction: Auction, index: int) -> list[RankedCandidate]:
    """Rank the candidates for lot `index`: the chosen node first, then by result arrival time."""
    for lot, ends, row in auction.rounds(explained=index):
        if lot != index:
            continue
        ranked = []
        for other in sorted(range(len(ends)), key=lambda i: (i != row, int(ends[i]), i)):
            if other == row:
                why = _why_chosen(auction, has_quicker=bool(ends.min() < ends[row]))
            else:
                why = _why_not(auction, index, other, ends, row)
            arrives_ns = int(ends[other]) if ends[other] < NEVER_NS else None
            node = auction.candidates.nodes[other]
            has_bid = other in auction.bids
            speed = auction.bids[other].speed if has_bid else float(auction.candidates.speed[other])
            ranked.append(RankedCandidate(node, arrives_ns, has_bid, other == row, why, speed))
        return ranked
    return []


def _why_chosen(auction: Auction, *, has_quicker: bool) -> str:
    if auction.candidates.between_ns is not None:
        return FIRST_PIPELINE
    if auction.choose is not None:
        return OWN_RULE
    return IN_TIME if has_quicker else FIRST


def _why_not(auction: Auction, index: int, row: int, ends: Longs, chosen: int | None) -> str:
    node = auction.candidates.nodes[row]
    bid = auction.bids.get(row)
    if ends[row] < NEVER_NS and auction.choose is not None:
        return "the placement rule did not choose it"
    if ends[row] < NEVER_NS and chosen is not None:
        later_ns = int(ends[row]) - int(ends[chosen])
        if later_ns >= 0:
            return f"{span_of(later_ns)} slower"
        if auction.candidates.between_ns is not None:
            return "faster for this shard, but slower for the whole pipeline"
        return f"{span_of(-later_ns)} faster, but left for a more urgent shard"
    if node in auction.lots[index].refused:
        return DECLINED
    if bid is not None and bid.code != "ok":
        return f"declined: {bid.code}"
    if node in auction.asked and auction.bids and bid is None:
        return "probed, but did not answer"
    return "full"


def with_decline_reason(
    reasons: Mapping[NodeId, str], candidate: RankedCandidate
) -> RankedCandidate:
    """Replace the generic `DECLINED` reason with the node's own, if `reasons` has one.

    `reasons` holds what each node reported when it declined the shard or handed it back.
    """
    is_known = candidate.why == DECLINED and candidate.node in reasons
    return replace(candidate, why=reasons[candidate.node]) if is_known else candidate


def span_of(duration_ns: Duration) -> str:
    """Format a duration in ms, s or min. A node that waits for sunlight can be hours behind."""
    units = ((10 * MINUTE, MINUTE, "min"), (10 * SECOND, SECOND, "s"))
    unit, name = next((u[1:] for u in units if duration_ns >= u[0]), (MILLISECOND, "ms"))
    return f"{duration_ns / unit:.0f} {name}"
