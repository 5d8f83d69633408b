"""The battery charge and temperature of a spacecraft over time.

Load and sunlight are piecewise constant, so each interval is solved in closed form. `simulate`
steps from one change of load or sunlight to the next. `worst_case` forecasts the lowest charge and
the highest temperature that a set of loads will cause.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from meshd.orbits.sunlight import Sunlight
from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.types import SECOND, Instant

HALVINGS = 48
"""Number of bisection steps in `temperature_after`, enough for a millionth of a kelvin."""

STEPS_MAX = 1_024
"""Maximum number of changes of load or sunlight that `worst_case` simulates."""


@dataclass(frozen=True, slots=True)
class PowerState:
    """The battery charge and temperature of a spacecraft at the time `at`."""

    at: Instant
    charge_j: float
    temperature_k: float


class EnergyFlow(NamedTuple):
    """The result of one simulation step: the new state and the energy that flowed.

    Energy is conserved: collected = used + lost + the change in battery charge.
    """

    state: PowerState
    collected_j: float
    """Energy taken from the solar array. Surplus that cannot be used or stored is not counted."""
    used_j: float
    """Energy consumed by the spacecraft bus and all running shards."""
    lost_j: float
    """Energy lost in charging or discharging the battery."""
    drawn_j: float
    """The part of `used_j` that the battery supplied."""


class PowerLoad(NamedTuple):
    """The electrical load of a running shard, which draws `power_w` until the time `until`."""

    power_w: float
    until: Instant


def advance(
    craft: Spacecraft, state: PowerState, load_w: float, share: float, until: Instant
) -> EnergyFlow:
    """Advance `state` to `until` under a constant load and constant sunlight.

    `load_w` is the total load, including the bus, and `share` is the visible fraction of the Sun.
    Once the battery is empty, it supplies no more energy.
    """
    seconds = (until - state.at) / SECOND
    sun_w = craft.array_w * share
    charge = state.charge_j
    if sun_w >= load_w:
        room = craft.battery_j - charge
        stored = min(room, (sun_w - load_w) * seconds * craft.efficiency)
        charging = stored / craft.efficiency
        used = load_w * seconds
        drawn = 0.0
        collected = used + charging
        lost = charging - stored
    else:
        taken = min(charge, (load_w - sun_w) * seconds / craft.efficiency)
        drawn = taken * craft.efficiency
        stored = -taken
        collected = sun_w * seconds
        lost = taken - drawn
        used = collected + drawn
    temperature = temperature_after(craft, state.temperature_k, load_w, seconds)
    return EnergyFlow(PowerState(until, charge + stored, temperature), collected, used, lost, drawn)


def simulate(
    craft: Spacecraft,
    state: PowerState,
    loads: Sequence[PowerLoad],
    light: Sunlight,
    until: Instant | None = None,
) -> Iterator[EnergyFlow]:
    """Yield one `EnergyFlow` for each interval of constant load and sunlight after `state`.

    The bus load is added to `loads`. The simulation ends at `until` or, if that is None, at the
    last known change of load or sunlight.
    """
    while until is None or state.at < until:
        on = [load for load in loads if load.until > state.at]
        ends = [load.until for load in on]
        ends += [at for at in (light.next_change(state.at), until) if at is not None]
        if not ends:
            return
        load_w = craft.bus_w + sum(load.power_w for load in on)
        flow = advance(craft, state, load_w, light.share(state.at), min(ends))
        yield flow
        state = flow.state


def temperature_after(
    craft: Spacecraft, temperature_k: float, load_w: float, seconds: float
) -> float:
    """Return the temperature after `seconds` under a constant load, by solving C dT/dt = P - k T^4.

    The closed-form solution gives time as a function of temperature (`_time`). It is inverted by
    bisection, which is stable for an interval of any length.
    """
    balance, unit_s = _balance(craft, load_w)
    near = temperature_k / balance
    far = 1.0
    if seconds <= 0 or abs(near - far) < 1e-12:
        return temperature_k
    due = _time(near) + seconds / unit_s
    for _ in range(HALVINGS):
        middle = (near + far) / 2
        if _time(middle) < due:
            near = middle
        else:
            far = middle
    # Round for determinism: logarithms may differ in the last bit between CPUs.
    return round(near * balance, 6)


def seconds_until(craft: Spacecraft, temperature_k: float, load_w: float, hot_k: float) -> float:
    """Return the seconds that a load takes to heat the spacecraft from `temperature_k` to `hot_k`.

    The result is infinite if the equilibrium temperature for that load does not exceed `hot_k`.
    """
    balance, unit_s = _balance(craft, load_w)
    if balance <= hot_k:
        return math.inf
    return max(0.0, (_time(hot_k / balance) - _time(temperature_k / balance)) * unit_s)


def _balance(craft: Spacecraft, load_w: float) -> tuple[float, float]:
    """Return the equilibrium temperature for a load, and the thermal time constant in seconds."""
    balance = math.sqrt(math.sqrt((load_w + craft.infrared_w) / craft.radiance_w_k4))
    return balance, craft.heat_capacity_j_k / (craft.radiance_w_k4 * balance**3)


def _time(x: float) -> float:
    """Return the time, in time constants, at which the temperature is `x` times the equilibrium.

    This is the antiderivative of 1 / (1 - x^4), so only differences between results are meaningful.
    It covers both heating (x < 1) and cooling (x > 1).
    """
    if x == 1:
        return math.inf
    return 0.25 * math.log(abs((1 + x) / (1 - x))) + 0.5 * math.atan(x)


class WorstCase(NamedTuple):
    """The lowest battery charge and the highest temperature that occur in a forecast."""

    charge_j: float
    temperature_k: float


def worst_case(
    craft: Spacecraft, state: PowerState, loads: Sequence[PowerLoad], light: Sunlight
) -> WorstCase:
    """Forecast the lowest charge and highest temperature that `loads` will cause.

    The forecast runs until all loads have ended and the following eclipse is over. An eclipse with
    no known end is assumed to empty the battery.
    """
    low = state.charge_j
    high = state.temperature_k
    last = max((load.until for load in loads), default=state.at)
    for flow in islice(simulate(craft, state, loads, light), STEPS_MAX):
        dark = not light.share(state.at)
        state = flow.state
        low = min(low, state.charge_j)
        high = max(high, state.temperature_k)
        if dark and state.at >= last and light.share(state.at):
            return WorstCase(low, high)
    return WorstCase(low if light.share(state.at) else 0.0, high)
