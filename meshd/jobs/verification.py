"""How many copies of a shard run, and which of their outputs counts.

Radiation flips bits, and a node may lie: an output counts when enough nodes have the same.
Where nodes are few, one runs a shard again, but all its runs are one voice.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations
from random import Random
from typing import Protocol

from protocols.sketch import Sketch, alike
from protocols.types import Cid, NodeId


@dataclass(frozen=True, slots=True)
class VotingRule:
    """`copies` run at first, `agree` different nodes must agree; `most` are tried in all."""

    copies: int
    agree: int
    most: int

    @property
    def most_before_revision_2(self) -> int:
        return 5 if self.copies == 2 else 2 * self.copies


RUNS_PER_VOICE_MAX = 8

SINGLE = VotingRule(1, 1, 1)
DUPLICATE = VotingRule(2, 2, 2 * RUNS_PER_VOICE_MAX)
"""Two copies, and where they differ more of them until two nodes agree."""


def rule_of(verify: str) -> VotingRule:
    """The rule of a job's `verify`. With "spot" it is that of the shards that are drawn."""
    kind, _, value = verify.partition(":")
    if kind == "vote":
        voters = int(value)
        return VotingRule(voters, voters // 2 + 1, (voters // 2 + 1) * RUNS_PER_VOICE_MAX)
    return SINGLE if kind == "none" else DUPLICATE


def sample_copies(verify: str, shards: int, rng: Random) -> tuple[int, ...]:
    """The shard of each copy beyond the first. A holder cannot tell whether it is checked."""
    kind, _, value = verify.partition(":")
    share = float(value) if kind == "spot" else 1.0
    extra = rule_of(verify).copies - 1
    drawn = [shard for shard in range(shards) if extra and (share >= 1 or rng.random() < share)]
    return tuple(shard for shard in drawn for _ in range(extra))


class CopyOutput(Protocol):
    """The output of one copy."""

    @property
    def holder(self) -> NodeId | None: ...
    @property
    def output(self) -> Cid | None: ...
    @property
    def sketch(self) -> Sketch | None: ...


def outputs_match(one: CopyOutput, other: CopyOutput, tolerance: float) -> bool:
    """Whether they are the same bytes, or numbers as near to each other as the job asks."""
    if one.output == other.output:
        return True
    if not tolerance or one.sketch is None or other.sketch is None:
        return False
    return alike(one.sketch, other.sketch, tolerance)


def majority_output(made: Sequence[CopyOutput], agree: int, tolerance: float = 0.0) -> Cid | None:
    """The output with which so many different nodes agree; None while there is none.

    Of several the one with which most agree, then the lowest hash.
    """
    counts = {copy.output: len(voices_for(copy, made, tolerance)) for copy in made}
    best = min(counts, key=lambda cid: (-counts[cid], cid or ""), default=None)
    return best if best is not None and counts[best] >= agree else None


def voices_for(
    copy: CopyOutput, made: Sequence[CopyOutput], tolerance: float
) -> set[NodeId | None]:
    """The nodes that have put out the same, in any of their runs."""
    return {other.holder for other in made if outputs_match(copy, other, tolerance)}


def nodes_to_ask_again(made: Sequence[CopyOutput], tolerance: float) -> list[NodeId]:
    """Those whose next run may bring an agreement, the most promising first.

    Upsets hardly repeat. So a node that has given one answer twice has nothing new to say, right or
    wrong, and one that another node agrees with is probably right already.
    """
    ranks = {}
    for node in dict.fromkeys(copy.holder for copy in made):
        own = [copy for copy in made if copy.holder == node]
        if node and not any(outputs_match(*pair, tolerance) for pair in combinations(own, 2)):
            ranks[node] = max(len(voices_for(copy, made, tolerance)) for copy in own), len(own)
    return sorted(ranks, key=ranks.__getitem__)
