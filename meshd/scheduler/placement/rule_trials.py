"""The made-up views and shards on which a user's placement rule is tried before it is used."""

from random import Random
from typing import TypeAlias

from meshd.orbits.sky.walker import WALKER_EPOCH
from meshd.orbits.sunlight import ALWAYS_SUNLIT, SunlightProfile
from meshd.scheduler.placement.reported_load import KnownCondition
from meshd.scheduler.placement.rule_view import PlacementNode, PlacementShard, PlacementView
from protocols.record import Condition
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration

RuleTrial: TypeAlias = tuple[PlacementView, PlacementShard]
"""The arguments of one call of a placement rule."""


def usual_trial(rng: Random, number: int, size: int) -> RuleTrial:
    """Return a view of `size` nodes, with the conditions that any mesh may show a rule.

    The coordinator is a candidate in two trials of three. Some nodes are on mains power, and the
    condition of some is unknown, as it is everywhere until their first announcements arrive.
    """
    shard = PlacementShard("a trial job", number, rng.randint(1, 9) * SECOND, 10**number)
    shard.deadline_ns = (number + 1) * MINUTE
    shard.priority = number
    shard.output_bytes = number % 2 * 10**number
    at = WALKER_EPOCH + number * SECOND
    nodes = []
    for index in range(size):
        is_own = index == 0 and number % 3 != 2
        delay_ns = 0 if is_own else 3 * max(index, 1) * MILLISECOND
        wait_ns = rng.choice((0, 2, 5)) * SECOND
        start_ns = 3 * delay_ns + wait_ns
        speed = rng.choice((0.5, 1.0, 2.0))
        finish_ns = start_ns + round(shard.work_ns / speed) + delay_ns
        slots = rng.randint(1, 4)
        sunlit = rng.random() < 2 / 3
        charge = rng.randint(20, 100)
        has_battery = not sunlit or (number + index) % 4 != 3
        known = KnownCondition()
        if is_own or (number + index) % 3 != 2:
            condition = Condition(None, None, slots * wait_ns)
            if has_battery:
                condition = Condition(charge / 100, 260.0 + charge, slots * wait_ns)
            age_ns = 0 if is_own else index * SECOND
            known = KnownCondition(is_own, condition, age_ns)
        traits = speed, slots, sunlit, charge if has_battery else 100
        node = PlacementNode(f"trial-{index}", delay_ns, start_ns, finish_ns, *traits)
        light = SunlightProfile((at + (index + 1) * MINUTE,), (1.0, 0.0) if sunlit else (0.0, 1.0))
        nodes.append(node._with_light(light, at)._with_condition(known, has_battery, None))
    return PlacementView(at, tuple(nodes)), shard


def extreme_trials() -> dict[str, RuleTrial]:
    """Return trials with the values that only some meshes have, each under its description."""
    return {
        "a node that is always sunlit, whose light_change_ns is None": _trial(light=ALWAYS_SUNLIT),
        "a node with an empty battery": _trial(charge=0),
        "a node that is out of contact for an hour": _trial(delay_ns=HOUR),
        "a shard without input": _trial(input_bytes=0),
        "a shard whose deadline has passed": _trial(deadline_ns=-SECOND),
    }


def _trial(
    *,
    light: SunlightProfile | None = None,
    charge: int = 80,
    delay_ns: Duration = MILLISECOND,
    input_bytes: int = 1_000,
    deadline_ns: Duration = MINUTE,
) -> RuleTrial:
    """Return a trial with the coordinator and one other node, which is `delay_ns` away."""
    shard = PlacementShard("a trial job", 0, SECOND, input_bytes)
    shard.deadline_ns = deadline_ns
    light = light or SunlightProfile((WALKER_EPOCH + MINUTE,), (1.0, 0.0))
    nodes = []
    for index, to_ns in enumerate((0, delay_ns)):
        node = PlacementNode(f"trial-{index}", to_ns, to_ns, to_ns + SECOND, 1.0, 1, True, charge)
        known = KnownCondition(index == 0, Condition(charge / 100, 300.0, 0), to_ns)
        nodes.append(node._with_light(light, WALKER_EPOCH)._with_condition(known, True, None))
    return PlacementView(WALKER_EPOCH, tuple(nodes)), shard
