"""Placement by a user's function: `def place(view, shard) -> node | None`.

The function replaces the auction. It chooses among the eligible candidates as their load beacons
describe them, and its choice is final: no shard is batched, or stolen by an idle node, afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from random import Random
from typing import Any, NamedTuple

import numpy as np

from meshd.base.intake.functions import UserFunction
from meshd.orbits.sky.timescale import format_time
from meshd.orbits.sky.walker import WALKER_EPOCH
from meshd.scheduler.placement.auction import Choose
from meshd.scheduler.placement.candidates import MAINS, NEVER_NS, Candidate, CandidateTable, Longs
from meshd.scheduler.placement.earliest_finish import EarliestFinish
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

PARAMETERS = ("view", "shard")
"""The positional parameters that a user's placement rule must accept."""

_TRIAL_SIZES = (1, 2, 12, 12, 12, 12, 40, 40)
"""The number of nodes in each of the made-up views on which `check_placement` tries a rule."""


class PlacementNode(NamedTuple):
    """A node that can take the shard. Its times count from `PlacementView.at`."""

    name: str
    delay_ns: Duration
    """One-way delay from the coordinator."""
    start_ns: Duration
    """Time until the node has both the shard's inputs and a free slot."""
    finish_ns: Duration
    """Time until the result would reach the sink, a pass later if an overrun would miss one."""
    speed: float
    slots: int
    sunlit: bool
    charge: int
    """Battery charge in percent."""


class PlacementView(NamedTuple):
    """The nodes that can take one shard, as its coordinator knows them at the instant `at`."""

    at: Instant
    nodes: tuple[PlacementNode, ...]
    """The eligible nodes, the nearest first. There is always at least one."""


class PlacementShard(NamedTuple):
    """The shard that a user's rule is asked to place."""

    job: str
    """The name of the shard's job."""
    number: int
    work_ns: Duration
    """Expected run time on a node of speed 1."""
    input_bytes: int


class OwnPlacement:
    """One coordinator's instance of a user's placement rule, which is loaded on first use.

    The methods raise InputError "bad-function" if the user's code fails or returns an invalid
    value.

    Args:
        function: The user's function.
        name_of: Returns the name under which the rule sees a node.
    """

    def __init__(self, function: UserFunction, name_of: Callable[[NodeId], str] = str) -> None:
        self.function = function
        self._name_of = name_of

    @cached_property
    def _call(self) -> Callable[[PlacementView, PlacementShard], Any]:
        return self.function.load(*PARAMETERS)

    def ask(self, view: PlacementView, shard: PlacementShard) -> int | None:
        """Return the index in `view.nodes` of the node that the rule chooses, or None to wait."""

        def when() -> str:
            return f"for shard {shard.number} of {shard.job}, {format_time(view.at)}"

        place = self._call
        with self.function.running(when):
            answer = place(view, shard)
        index = next((index for index, node in enumerate(view.nodes) if node is answer), None)
        if index is None and answer is not None:
            expected = "expected one of view.nodes, or None"
            raise self.function.error(f"returned {answer!r:.60} ({when()}); {expected}")
        return index

    def chooser(
        self,
        shards: Sequence[PlacementShard],
        candidates: Sequence[Candidate],
        table: CandidateTable,
        now: Instant,
    ) -> Choose:
        """Return the function with which an auction places `shards` on the rows of `table`."""
        known: Mapping[NodeId, Candidate] = {each.node: each for each in candidates}
        described = [known[node] for node in table.nodes]
        names = [self._name_of(node) for node in table.nodes]
        sunlit = [each.light.share(now) > 0 for each in described]

        def choose(lot: int, places: EarliestFinish, ends_ns: Longs) -> int | None:
            rows: list[int] = np.flatnonzero(ends_ns < NEVER_NS).tolist()
            starts = places.starts_ns(shards[lot].input_bytes).tolist()
            finishes = (ends_ns - table.cost_ns).tolist()
            nodes = tuple(
                PlacementNode(
                    names[row],
                    (node := described[row]).to_ns,
                    starts[row],
                    finishes[row],
                    node.speed,
                    node.slots,
                    sunlit[row],
                    (node.power or MAINS).charge,
                )
                for row in rows
            )
            index = self.ask(PlacementView(now, nodes), shards[lot]) if nodes else None
            return None if index is None else rows[index]

        return choose


def check_placement(function: UserFunction) -> UserFunction:
    """Try a placement rule on a few made-up views, and return it unchanged.

    Raises:
        InputError: "bad-function" if the rule fails, returns an invalid value, or chooses other
            nodes when a second instance is asked the same questions in reverse order.
    """
    rng = Random(0)
    questions = [_trial(rng, number, size) for number, size in enumerate(_TRIAL_SIZES)]
    first = OwnPlacement(function)
    second = OwnPlacement(function)
    answers = [first.ask(*question) for question in questions]
    if [second.ask(*question) for question in reversed(questions)] != answers[::-1]:
        rule = "it must depend only on its arguments, not on randomness, time or earlier calls"
        raise function.error(f"chose another node when asked again: {rule}")
    return function


def _trial(rng: Random, number: int, size: int) -> tuple[PlacementView, PlacementShard]:
    shard = PlacementShard("a trial job", number, rng.randint(1, 9) * SECOND, 10**number)
    nodes = []
    for index in range(size):
        delay_ns = 3 * index * MILLISECOND
        start_ns = 3 * delay_ns + rng.choice((0, 2, 5)) * SECOND
        speed = rng.choice((0.5, 1.0, 2.0))
        finish_ns = start_ns + round(shard.work_ns / speed) + delay_ns
        traits = speed, rng.randint(1, 4), rng.random() < 2 / 3, rng.randint(20, 100)
        nodes.append(PlacementNode(f"trial-{index}", delay_ns, start_ns, finish_ns, *traits))
    return PlacementView(WALKER_EPOCH + number * SECOND, tuple(nodes)), shard
