"""Result verification by redundant execution: how many copies of a shard run, and which one wins.

Radiation can flip bits and a node can lie, so an output is accepted only when enough different
nodes produce it. In a small mesh a node may run the same shard more than once, but it counts only
once towards any output.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations
from random import Random
from typing import Protocol

from protocols.sketch import Sketch, alike
from protocols.types import Cid, NodeId


@dataclass(frozen=True, slots=True)
class VotingRule:
    """The parameters of the vote that verifies one shard's output."""

    copies: int
    """Number of runs of the shard that are started initially."""
    agree: int
    """Number of different nodes that must produce the same output for it to be accepted."""
    most: int
    """Maximum total number of runs, after which the job fails with "no-agreement"."""


RUNS_PER_VOTE_MAX = 8
"""Maximum number of runs of a shard for each vote that its output needs to be accepted."""

SINGLE = VotingRule(1, 1, 1)
"""The voting rule for a shard that is not verified: one run, whose output is accepted."""

DUPLICATE = VotingRule(2, 2, 2 * RUNS_PER_VOTE_MAX)
"""The voting rule that starts two runs, and adds more until two different nodes agree."""


def rule_of(verify: str) -> VotingRule:
    """Return the voting rule for a job's `verify` setting.

    For "spot", this is the rule for the shards that are sampled for checking.
    """
    kind, _, value = verify.partition(":")
    if kind == "vote":
        voters = int(value)
        return VotingRule(voters, voters // 2 + 1, (voters // 2 + 1) * RUNS_PER_VOTE_MAX)
    return SINGLE if kind == "none" else DUPLICATE


def sample_copies(verify: str, shards: int, rng: Random) -> tuple[int, ...]:
    """Choose the verification copies of a job, and return the shard that each copy runs.

    With "spot:P", each shard is sampled with probability P. A node that runs a shard cannot tell
    whether it was sampled.

    Args:
        verify: The job's `verify` setting: "none", "dup", "vote:N" or "spot:P".
        shards: The number of shards in the job.
    """
    kind, _, value = verify.partition(":")
    share = float(value) if kind == "spot" else 1.0
    extra = rule_of(verify).copies - 1
    sampled = [shard for shard in range(shards) if extra and (share >= 1 or rng.random() < share)]
    return tuple(shard for shard in sampled for _ in range(extra))


class CopyOutput(Protocol):
    """The result of one run of a shard, as far as voting needs it: node, output and sketch."""

    @property
    def holder(self) -> NodeId | None: ...
    @property
    def output(self) -> Cid | None: ...
    @property
    def sketch(self) -> Sketch | None: ...
    @property
    def out_files(self) -> tuple[Cid, ...] | None: ...


def outputs_match(one: CopyOutput, other: CopyOutput, tolerance: float) -> bool:
    """Return whether two outputs are identical, or their sketches agree within `tolerance`.

    The runs' other files in `out/` must be identical too, if both nodes have reported them.
    """
    if one.out_files != other.out_files and None not in (one.out_files, other.out_files):
        return False
    if one.output == other.output:
        return True
    if not tolerance or one.sketch is None or other.sketch is None:
        return False
    return alike(one.sketch, other.sketch, tolerance)


def majority_output(made: Sequence[CopyOutput], agree: int, tolerance: float = 0.0) -> Cid | None:
    """Return the output on which at least `agree` different nodes agree, or None.

    If several outputs qualify, the one with the most votes wins, and then the lowest CID.
    """
    counts = {
        (run.output, run.out_files): len(agreeing_nodes(run, made, tolerance)) for run in made
    }
    best = min(counts, key=lambda key: (-counts[key], key[0] or ""), default=None)
    return best[0] if best is not None and counts[best] >= agree else None


def majority_files(made: Sequence[CopyOutput], output: Cid, agree: int) -> tuple[Cid, ...] | None:
    """Return the other files that at least `agree` nodes made along with `output`, or None.

    A vote that names the output alone confirms no files.
    """
    nodes: dict[tuple[Cid, ...], set[NodeId | None]] = {}
    for copy in made:
        if copy.output == output and copy.out_files is not None:
            nodes.setdefault(copy.out_files, set()).add(copy.holder)
    return min((files for files in nodes if len(nodes[files]) >= agree), default=None)


def agreeing_nodes(
    copy: CopyOutput, made: Sequence[CopyOutput], tolerance: float
) -> set[NodeId | None]:
    """Return the nodes that produced an output matching that of `copy` in any of their runs."""
    return {other.holder for other in made if outputs_match(copy, other, tolerance)}


def nodes_to_ask_again(made: Sequence[CopyOutput], tolerance: float) -> list[NodeId]:
    """Return the nodes whose rerun of a shard could break a tie, the most promising first.

    Radiation upsets rarely repeat. A node that has given the same answer twice is therefore left
    out, because it would give that answer again, right or wrong. A node that already agrees with
    another is probably right, and comes last.
    """
    ranks = {}
    for node in dict.fromkeys(copy.holder for copy in made):
        own = [copy for copy in made if copy.holder == node]
        if node and not any(outputs_match(*pair, tolerance) for pair in combinations(own, 2)):
            ranks[node] = max(len(agreeing_nodes(copy, made, tolerance)) for copy in own), len(own)
    return sorted(ranks, key=ranks.__getitem__)
