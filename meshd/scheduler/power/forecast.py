"""The forecast of the power reports that a node will make if it stays without work.

A node publishes the forecast once instead of each report, and the others read it as time passes.
This is dead reckoning, as in distributed simulation: only a departure from the prediction is sent.
"""

from collections.abc import Callable, Sequence

from meshd.orbits.sunlight import Sunlight
from protocols.bounds import POWER_STEPS_MAX
from protocols.record import Power, PowerStep
from protocols.types import MINUTE, SECOND, Instant

UNFORESEEN_NS = MINUTE
"""Retry delay for a refused shard when no possible start time can be predicted."""

RESOLUTION_NS = 10 * SECOND
"""Longest time by which a step of a forecast may come after the change that it reports."""

STRIDE_MAX_NS = 32 * RESOLUTION_NS
"""Longest interval that counts as unchanged because the reports at both of its ends are equal."""


def forecast_steps(
    sample: Callable[[Instant], PowerStep],
    is_ample: Callable[[PowerStep], bool],
    light: Sunlight,
    begin: Instant,
    end: Instant,
) -> tuple[PowerStep, ...]:
    """Return the report at `begin` and each later change of it, found by galloping search.

    The last step is the first with ample power, or else the one at `end`, or else the one that
    reaches `POWER_STEPS_MAX`.

    Args:
        sample: Returns the report that the node would make at a time.
        is_ample: Returns whether a report is the one that other nodes assume by default.
    """
    steps = [sample(begin)]
    at = begin
    stride_ns = RESOLUTION_NS
    while at < end and len(steps) < POWER_STEPS_MAX and not is_ample(steps[-1]):
        probe = sample(min(end, at + stride_ns, light.next_change(at) or end))
        is_same = _predicts(steps[-1], probe)
        if not is_same and probe.at - at > RESOLUTION_NS:
            stride_ns = max(RESOLUTION_NS, (probe.at - at) // 2)
            continue
        at = probe.at
        stride_ns = min(STRIDE_MAX_NS, 2 * stride_ns) if is_same else RESOLUTION_NS
        if not is_same or at == end or is_ample(probe):
            steps.append(probe)
    return tuple(steps)


def step_at(steps: Sequence[PowerStep], now: Instant) -> PowerStep:
    """Return the step of a forecast that is in force at `now`, or the first if none has begun."""
    return next((step for step in reversed(steps) if step.at <= now), steps[0])


def report_of(step: PowerStep, now: Instant) -> tuple[float, Power]:
    """Return the speed and the power reserve that a step of a forecast stands for at `now`."""
    begins_at = step.begins_at
    if begins_at is None:
        begins_at = now + UNFORESEEN_NS - now % -SECOND
    return step.speed, Power(step.charge, step.temperature_k, begins_at if begins_at > now else 0)


def _predicts(step: PowerStep, later: PowerStep) -> bool:
    """Return whether a step still holds at the time of a later report. Its wait ends by itself."""

    def meaning(each: PowerStep) -> tuple[float, int, int, bool | None]:
        waits = None if each.begins_at is None else each.begins_at > later.at
        return each.speed, each.charge, each.temperature_k, waits

    return meaning(step) == meaning(later)
