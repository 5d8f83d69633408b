"""Placement by a user's rule: `def place(view, shard) -> node | None`, or a class called likewise.

The rule replaces the auction. It chooses among the eligible candidates as their load beacons
describe them, and its choice is final: no shard is batched, or stolen by an idle node, afterwards.
Each coordinator has its own instance of a class, which learns through `on_result` if it has one.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from random import Random
from typing import Any, NamedTuple

import numpy as np

from meshd.base.intake.functions import UserFunction
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.placement.auction import Choose
from meshd.scheduler.placement.candidates import NEVER_NS, Candidate, CandidateTable, Longs
from meshd.scheduler.placement.earliest_finish import EarliestFinish
from meshd.scheduler.placement.reported_load import KnownCondition
from meshd.scheduler.placement.request import Lot, PlacementRequest
from meshd.scheduler.placement.rule_trials import extreme_trials, usual_trial
from meshd.scheduler.placement.rule_view import (
    PlacementNode,
    PlacementResult,
    PlacementShard,
    PlacementView,
    RuleRefusal,
    charge_percent,
)
from protocols.errors import InputError
from protocols.types import Duration, Instant, JobId, NodeId

PARAMETERS = ("view", "shard")
"""The positional parameters that a user's placement rule must accept."""

_TRIAL_SIZES = (1, 2, 12, 12, 12, 12, 40, 40)
"""The number of nodes in each of the made-up views on which `check_placement` tries a rule."""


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
        self._refusals: dict[JobId, dict[int, RuleRefusal]] = {}
        """The rule's refusals of each job's shards, until the broker takes them."""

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

    def ask(self, view: PlacementView, shard: PlacementShard) -> int | RuleRefusal | None:
        """Return the index in `view.nodes` of the rule's choice, its refusal, or None to wait."""

        def when() -> str:
            return f"for shard {shard.number} of {shard.job}, {format_time(view.at)}"

        place = self._call
        with self.function.running(when):
            answer = place(view, shard)
        if isinstance(answer, RuleRefusal):
            return answer
        index = next((index for index, node in enumerate(view.nodes) if node is answer), None)
        if index is None and answer is not None:
            expected = "expected one of view.nodes, shard.refuse(code) or None"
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
        self._refusals.pop(job, None)

    def take_refusal(self, job: JobId, number: int) -> RuleRefusal | None:
        """Return and forget the rule's refusal of a shard, or None if it has not refused it."""
        return self._refusals.get(job, {}).pop(number, None)

    def _on_guess(self, name: str) -> None:
        self.function.warn_once(
            "guessed charge",
            f"read node.charge of {name}, which is a guess because no announcement of that node's "
            "condition has arrived: it lacks the setting announce_condition, has just started, or "
            "is too many hops away. node.state_of_charge is None for such a node",
        )

    def chooser(
        self,
        request: PlacementRequest,
        lots: Sequence[Lot],
        candidates: Sequence[Candidate],
        table: CandidateTable,
        conditions: Sequence[KnownCondition],
        now: Instant,
    ) -> Choose:
        """Return the function with which an auction places `lots` on the rows of `table`.

        `conditions` has one item for each row.
        """
        known: Mapping[NodeId, Candidate] = {each.node: each for each in candidates}
        described = [known[node] for node in table.nodes]
        names = [self._name_of(node) for node in table.nodes]
        sunlit = [each.light.share(now) > 0 for each in described]

        def choose(lot: int, places: EarliestFinish, ends_ns: Longs) -> int | None:
            rows: list[int] = np.flatnonzero(ends_ns < NEVER_NS).tolist()
            number = request.shards[lot]
            shard = _shard_of(request, number, lots[lot], now)
            starts = places.starts_ns(lots[lot].size_bytes).tolist()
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
                    charge_percent(conditions[row], node.power),
                )
                ._with_light(node.light, now)
                ._with_condition(conditions[row], node.power is not None, self._on_guess)
                for row in rows
            )
            index = self.ask(PlacementView(now, nodes), shard) if nodes else None
            if isinstance(index, RuleRefusal):
                self._refusals.setdefault(request.job, {})[number] = index
            if not isinstance(index, int):
                return None
            if self._on_result is not None:
                choice = _Choice(shard, nodes[index], table.nodes[rows[index]], now)
                self._choices.setdefault(request.job, {})[number] = choice
            return rows[index]

        return choose


def _shard_of(request: PlacementRequest, number: int, lot: Lot, now: Instant) -> PlacementShard:
    """Describe the row `number` of a job, which may be a verification copy, to a rule."""
    original = request.originals.get(number, number)
    elsewhere_bytes = sum(blob.size_bytes for blob in lot.blobs if blob.origin is not None)
    shard = PlacementShard(
        request.spec.name, original, lot.work_ns, lot.size_bytes + elsewhere_bytes
    )
    if (deadline := request.deadline or request.soft_deadline) is not None:
        shard.deadline_ns = deadline - now
    shard.priority = request.spec.priority
    shard.output_bytes = lot.output_bytes
    return shard


def check_placement(function: UserFunction) -> UserFunction:
    """Try a placement rule on a few made-up views, and return it unchanged.

    A rule that fails only on extreme values gets a warning, because its mesh may never have them.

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
    for what, (view, shard) in extreme_trials().items():
        try:
            OwnPlacement(function, Random(0)).ask(view, shard)
        except InputError as error:
            function.warn_once(what, f"will fail if it meets {what}: {error.message}")
    return function


def _answers(function: UserFunction, order: range) -> dict[int, int | RuleRefusal | None]:
    """Return the choice of a fresh copy of a rule in each trial. Every fourth shard is lost."""
    rng = Random(0)
    questions = [usual_trial(rng, number, size) for number, size in enumerate(_TRIAL_SIZES)]
    rule = OwnPlacement(function, rng)
    answers = {}
    for number in order:
        view, shard = questions[number]
        answers[number] = index = rule.ask(view, shard)
        if isinstance(index, int):
            node = view.nodes[index]
            run_ns = round(shard.work_ns / node.speed)
            result = PlacementResult(shard, node, "ok", node.finish_ns, run_ns)
            rule.tell(
                result._replace(code="lease-expired", run_ns=0) if number % 4 == 3 else result
            )
    return answers
