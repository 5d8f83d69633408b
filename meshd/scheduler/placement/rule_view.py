"""The objects that a user's placement rule is given, and the refusal that it may return."""

import re
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any, NamedTuple

from meshd.orbits.sunlight import ALWAYS_SUNLIT, SunlightProfile
from meshd.scheduler.placement.candidates import NEVER_NS
from meshd.scheduler.placement.reported_load import KnownCondition
from meshd.scheduler.power.solar_supply import CHARGE_REPORTED_MAX
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K
from protocols.bounds import TEXT_MAX
from protocols.jobspec import DEFAULT_PRIORITY
from protocols.record import Power
from protocols.types import Duration, Instant

REFUSAL_PREFIX = "rule-"
"""Prefix of the codes with which rules refuse shards, so that none is taken for a built-in code."""

_REFUSAL_CODE = re.compile(r"[a-z0-9][a-z0-9-]{0,39}")
"""The form of the code that a rule passes to `PlacementShard.refuse`."""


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
    """Battery charge in whole percent. It is a guess if `state_of_charge` is None."""


class PlacementNode(_NodeItems):
    """A node that can take the shard. Its times count from `PlacementView.at`."""

    _light: SunlightProfile = ALWAYS_SUNLIT
    _at: Instant = 0
    _known = KnownCondition()
    _has_battery = False
    _on_guess: Callable[[str], None] | None = None

    def _with_light(self, light: SunlightProfile, at: Instant) -> PlacementNode:
        self._light = light
        self._at = at
        return self

    def _with_condition(
        self, known: KnownCondition, has_battery: bool, on_guess: Callable[[str], None] | None
    ) -> PlacementNode:
        """Set the node's condition, and whom to tell its name if a guessed charge is read."""
        self._known = known
        self._has_battery = has_battery
        self._on_guess = on_guess if self.state_of_charge is None else None
        return self

    def __iter__(self) -> Iterator[Any]:
        if self._on_guess is not None:  # Unpacking a node reads its charge too.
            self._on_guess(self.name)
        return super().__iter__()

    @property
    def charge(self) -> int:
        """Battery charge in whole percent. It is a guess if `state_of_charge` is None."""
        if self._on_guess is not None:
            self._on_guess(self.name)
        return super().charge

    @property
    def is_own(self) -> bool:
        """Whether this is the node on which the rule runs: the coordinator of the shard's job."""
        return self._known.is_own

    @property
    def state_of_charge(self) -> float | None:
        """Battery charge from 0 to 1, or None if it is unknown. Mains power counts as full."""
        condition = self._known.condition
        if condition is None:
            return None if self._has_battery else 1.0
        return 1.0 if condition.charge is None else condition.charge

    @property
    def temperature_c(self) -> float | None:
        """Temperature in degrees Celsius, or None if it is unknown or is not modelled."""
        condition = self._known.condition
        if condition is None or condition.temperature_k is None:
            return None
        return condition.temperature_k - ZERO_CELSIUS_K

    @property
    def backlog_ns(self) -> Duration | None:
        """Sum of the remaining run times of the node's shards, or None if it is unknown."""
        condition = self._known.condition
        return None if condition is None else condition.backlog_ns

    @property
    def condition_age_ns(self) -> Duration | None:
        """Time since the charge, temperature and backlog were measured, or None if unknown."""
        return self._known.age_ns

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

    @property
    def own(self) -> PlacementNode | None:
        """The node on which the rule runs, or None if that node cannot take the shard."""
        return next((node for node in self.nodes if node.is_own), None)


class RuleRefusal(NamedTuple):
    """A rule's decision that a shard will never run, with the code and message that users see."""

    code: str
    message: str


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

    def refuse(self, code: str, message: str = "") -> RuleRefusal:
        """Return the answer with which a rule fails this shard for good.

        Args:
            code: Up to 40 lowercase letters, digits and hyphens. Users see it after "rule-".
            message: The reason in words, which is shown with the shard.
        """
        if not isinstance(code, str) or not _REFUSAL_CODE.fullmatch(code):
            form = 'up to 40 lowercase letters, digits and hyphens, such as "too-costly"'
            raise ValueError(f"{code!r:.60} is not a valid code; use {form}")
        text = str(message).encode(errors="replace").decode() or "the placement rule refused it"
        return RuleRefusal(REFUSAL_PREFIX + code, text[:TEXT_MAX])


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


def charge_percent(known: KnownCondition, power: Power | None) -> int:
    """Return the value of `PlacementNode.charge`, given the node's forecast of its reserve.

    Without a measurement it is a guess: full if the reserve is ample, and less by what it lacks.
    """
    if known.condition is not None:
        return 100 if known.condition.charge is None else round(100 * known.condition.charge)
    return 100 if power is None else 100 - max(0, CHARGE_REPORTED_MAX - power.charge)
