"""Placement by a user's rule: `def place(view, shard) -> node | None`, or a class called likewise.

The rule replaces the auction. It chooses among the eligible candidates as their load beacons
describe them, and its choice is final: no shard is batched, or stolen by an idle node, afterwards.
Each coordinator has its own instance of a class, which learns through `on_result` if it has one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from itertools import pairwise
from random import Random
from typing import Any, NamedTuple

import numpy as np

from meshd.base.intake.functions import UserFunction
from meshd.orbits.sky.timescale import format_time
from meshd.orbits.sky.walker import WALKER_EPOCH
from meshd.orbits.sunlight import ALWAYS_SUNLIT, SunlightProfile
from meshd.scheduler.placement.auction import Choose
from meshd.scheduler.placement.candidates import MAINS, NEVER_NS, Candidate, CandidateTable, Longs
from meshd.scheduler.placement.earliest_finish import EarliestFinish
from meshd.scheduler.placement.request import Lot, PlacementRequest
from protocols.jobspec import DEFAULT_PRIORITY
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant, JobId, NodeId

PARAMETERS = ("view", "shard")
"""The positional parameters that a user's placement rule must accept."""

_TRIAL_SIZES = (1, 2, 12, 12, 12, 12, 40, 40)
"""The number of nodes in each of the made-up views on which `check_placement` tries a rule."""


class _NodeItems(NamedTuple):
    """The items of a `PlacementNode`. Rules may unpack them, so their number is fixed."""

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


class PlacementNode(_NodeItems):
    """A node that can take the shard. Its times count from `PlacementView.at`."""

    _light: SunlightProfile = ALWAYS_SUNLIT
    _at: Instant = 0

    def _with_light(self, light: SunlightProfile, at: Instant) -> PlacementNode:
        self._light = light
        self._at = at
        return self

    @property
    def light_change_ns(self) -> Duration | None:
        """Time until the node next enters or leaves the shadow, or None if that is not in sight."""
        change_at = self._light.next_change(self._at)
        return None if change_at is None else change_at - self._at

    def sunlight(self, begin_ns: float, end_ns: float | None = None) -> float:
        """Return the predicted share of a period that the node spends in sunlight, from 0 to 1.

        Without `end_ns`, return the sunlight at the instant `begin_ns`.
        """
        begin = self._at + round(begin_ns)
        end = begin if end_ns is None else self._at + round(end_ns)
        if end < begin:
            raise ValueError(f"the period from {begin_ns} to {end_ns} ends before it begins")
        if end == begin:
            return self._light.share(begin)
        edges = [begin, *(at for at in self._light.changes if begin < at < end), end]
        return sum(self._light.share(a) * (b - a) for a, b in pairwise(edges)) / (end - begin)


class PlacementView(NamedTuple):
    """The nodes that can take one shard, as its coordinator knows them at the instant `at`."""

    at: Instant
    nodes: tuple[PlacementNode, ...]
    """The eligible nodes, the nearest first. There is always at least one."""


class _ShardItems(NamedTuple):
    """The items of a `PlacementShard`. Rules may unpack them, so their number is fixed."""

    job: str
    """The name of the shard's job."""
    number: int
    work_ns: Duration
    """Expected run time on a node of speed 1."""
    input_bytes: int


class PlacementShard(_ShardItems):
    """The shard that a user's rule is asked to place."""

    deadline_ns: Duration = NEVER_NS
    """Time from `PlacementView.at` until the deadline of the shard's job."""
    priority: int = DEFAULT_PRIORITY
    """The job's priority from 0 to 9. A node starts the shards with a higher one first."""
    output_bytes: int = 0
    """Expected size of the shard's output, or 0 if the job does not say."""


class PlacementResult(NamedTuple):
    """The outcome of one choice of a rule, which is passed to its method `on_result`."""

    shard: PlacementShard
    node: PlacementNode
    """The node that the rule chose, as the rule saw it then."""
    code: str
    """The code "ok" if the node has finished the shard, or else the reason why it has not."""
    elapsed_ns: Duration
    """Time from the choice until the coordinator learned of the outcome."""
    run_ns: Duration
    """Time for which the shard ran, as the node reports it, or 0 without a report."""


class _Choice(NamedTuple):
    """A choice of a rule whose outcome is not known yet."""

    shard: PlacementShard
    node: PlacementNode
    holder: NodeId
    at: Instant


class OwnPlacement:
    """One coordinator's instance of a user's placement rule, which is loaded on first use.

    The methods raise InputError "bad-function" if the user's code fails or returns an invalid
    value.

    Args:
        function: The user's function or class.
        rng: The node's generator. A class gets one that is seeded from its present state, so the
            node's own random numbers do not depend on the rule.
        name_of: Returns the name under which the rule sees a node.
    """

    def __init__(
        self, function: UserFunction, rng: Random, name_of: Callable[[NodeId], str] = str
    ) -> None:
        self.function = function
        self._seed = repr(rng.getstate())
        self._name_of = name_of
        self._choices: dict[JobId, dict[int, _Choice]] = {}
        """The latest choice for each shard of the running jobs, if the rule wants its result."""

    @cached_property
    def _call(self) -> Callable[[PlacementView, PlacementShard], Any]:
        rule: Callable[..., Any] = self.function.load_factory(*PARAMETERS)(Random(self._seed))
        return rule

    @cached_property
    def _on_result(self) -> Callable[[PlacementResult], object] | None:
        rule = self._call
        for name in dir(type(rule)) if self.function.is_class else ():
            if name.startswith("on_") and name != "on_result":
                raise self.function.error(f"has {name}, which is never called: use on_result")
        return getattr(rule, "on_result", None)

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

    def tell(self, result: PlacementResult) -> None:
        """Pass a result to the rule's method `on_result`, if it has one."""
        if self._on_result is not None:
            shard = result.shard
            with self.function.running(f"in on_result for shard {shard.number} of {shard.job}"):
                self._on_result(result)

    def on_outcome(
        self, key: tuple[JobId, int], holder: NodeId, code: str, run_ns: Duration, now: Instant
    ) -> None:
        """Tell the rule how a job's shard fared on a node, if the rule chose that node for it."""
        job, number = key
        choices = self._choices.get(job, {})
        if number in choices and choices[number].holder == holder:
            choice = choices.pop(number)
            self.tell(PlacementResult(choice.shard, choice.node, code, now - choice.at, run_ns))

    def forget(self, job: JobId) -> None:
        """Drop the choices for a job that this node no longer coordinates."""
        self._choices.pop(job, None)

    def chooser(
        self,
        request: PlacementRequest,
        lots: Sequence[Lot],
        candidates: Sequence[Candidate],
        table: CandidateTable,
        now: Instant,
    ) -> Choose:
        """Return the function with which an auction places `lots` on the rows of `table`."""
        known: Mapping[NodeId, Candidate] = {each.node: each for each in candidates}
        described = [known[node] for node in table.nodes]
        names = [self._name_of(node) for node in table.nodes]
        sunlit = [each.light.share(now) > 0 for each in described]

        def choose(lot: int, places: EarliestFinish, ends_ns: Longs) -> int | None:
            rows: list[int] = np.flatnonzero(ends_ns < NEVER_NS).tolist()
            shard = _shard_of(request, request.shards[lot], lots[lot], now)
            starts = places.starts_ns(shard.input_bytes).tolist()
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
                )._with_light(node.light, now)
                for row in rows
            )
            index = self.ask(PlacementView(now, nodes), shard) if nodes else None
            if index is None:
                return None
            if self._on_result is not None:
                choice = _Choice(shard, nodes[index], table.nodes[rows[index]], now)
                self._choices.setdefault(request.job, {})[shard.number] = choice
            return rows[index]

        return choose


def _shard_of(request: PlacementRequest, number: int, lot: Lot, now: Instant) -> PlacementShard:
    shard = PlacementShard(request.spec.name, number, lot.work_ns, lot.size_bytes)
    if (deadline := request.deadline or request.soft_deadline) is not None:
        shard.deadline_ns = deadline - now
    shard.priority = request.spec.priority
    shard.output_bytes = lot.output_bytes
    return shard


def check_placement(function: UserFunction) -> UserFunction:
    """Try a placement rule on a few made-up views, and return it unchanged.

    Raises:
        InputError: "bad-function" if the rule fails, returns an invalid value, or chooses other
            nodes when a fresh copy is asked again. A function is asked in reverse order. A class
            may learn, so it is asked in the same order, with the same seed and the same results.
    """
    numbers = range(len(_TRIAL_SIZES))
    if _answers(function, numbers) != _answers(
        function, numbers[:: 1 if function.is_class else -1]
    ):
        raise function.unrepeatable("chose another node")
    return function


def _answers(function: UserFunction, order: range) -> dict[int, int | None]:
    """Return the choice of a fresh copy of a rule in each trial. Every fourth shard is lost."""
    rng = Random(0)
    questions = [_trial(rng, number, size) for number, size in enumerate(_TRIAL_SIZES)]
    rule = OwnPlacement(function, rng)
    answers = {}
    for number in order:
        view, shard = questions[number]
        answers[number] = index = rule.ask(view, shard)
        if index is not None:
            node = view.nodes[index]
            run_ns = round(shard.work_ns / node.speed)
            result = PlacementResult(shard, node, "ok", node.finish_ns, run_ns)
            rule.tell(
                result._replace(code="lease-expired", run_ns=0) if number % 4 == 3 else result
            )
    return answers


def _trial(rng: Random, number: int, size: int) -> tuple[PlacementView, PlacementShard]:
    shard = PlacementShard("a trial job", number, rng.randint(1, 9) * SECOND, 10**number)
    shard.deadline_ns = (number + 1) * MINUTE
    shard.priority = number
    at = WALKER_EPOCH + number * SECOND
    nodes = []
    for index in range(size):
        delay_ns = 3 * index * MILLISECOND
        start_ns = 3 * delay_ns + rng.choice((0, 2, 5)) * SECOND
        speed = rng.choice((0.5, 1.0, 2.0))
        finish_ns = start_ns + round(shard.work_ns / speed) + delay_ns
        traits = speed, rng.randint(1, 4), rng.random() < 2 / 3, rng.randint(20, 100)
        node = PlacementNode(f"trial-{index}", delay_ns, start_ns, finish_ns, *traits)
        light = SunlightProfile(
            (at + (index + 1) * MINUTE,), (1.0, 0.0) if node.sunlit else (0.0, 1.0)
        )
        nodes.append(node._with_light(light, at))
    return PlacementView(at, tuple(nodes)), shard
