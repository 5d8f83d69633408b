"""Charge and temperature of a spacecraft over time, solved exactly between switches.

`simulate` steps from one change of load or sunlight to the next; `worst_case` looks ahead for the
lowest charge and the highest temperature that some loads lead to.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from meshd.power.spacecraft import Spacecraft
from meshd.power.sunlight import Sunlight
from protocols.types import SECOND, Instant

HALVINGS = 48
"""The way to its balance halved so often gives a temperature to a millionth of a kelvin."""

STEPS_MAX = 1_024
"""Changes of load and sunlight that `worst_case` looks ahead."""


@dataclass(frozen=True, slots=True)
class PowerState:
    """Charge and temperature of a craft at an instant."""

    at: Instant
    charge_j: float
    temperature_k: float


class EnergyFlow(NamedTuple):
    """The state after a step, and the energy of it: collected = used + lost + what was stored."""

    state: PowerState
    collected_j: float
    """From the array, which collects no more than is used or stored."""
    used_j: float
    """By the bus and all loads."""
    lost_j: float
    """In the battery."""
    drawn_j: float
    """The part of `used_j` that came from the battery."""


class PowerLoad(NamedTuple):
    """The power of a shard that runs until an instant."""

    power_w: float
    until: Instant


def advance(
    craft: Spacecraft, state: PowerState, load_w: float, share: float, until: Instant
) -> EnergyFlow:
    """A step with one load and one share of the Sun. An empty battery gives nothing."""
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
    """Step by step through some loads, until an instant or the last known change."""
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
    """The temperature after a time with one load: C dT/dt = P - k T^4.

    The closed solution gives the time of a temperature (`_time`). It is inverted by halving, which
    is stable over any length of time.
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
    # Rounded, since logarithms may differ by a last bit between processors.
    return round(near * balance, 6)


def seconds_until(craft: Spacecraft, temperature_k: float, load_w: float, hot_k: float) -> float:
    """How long a load takes to heat a craft to a temperature; infinite if it never does."""
    balance, unit_s = _balance(craft, load_w)
    if balance <= hot_k:
        return math.inf
    return max(0.0, (_time(hot_k / balance) - _time(temperature_k / balance)) * unit_s)


def _balance(craft: Spacecraft, load_w: float) -> tuple[float, float]:
    """The temperature at which all power is radiated, and the time constant of its approach."""
    balance = math.sqrt(math.sqrt((load_w + craft.infrared_w) / craft.radiance_w_k4))
    return balance, craft.heat_capacity_j_k / (craft.radiance_w_k4 * balance**3)


def _time(x: float) -> float:
    """When x times the balance is reached, in time constants, from 0 or from infinity."""
    if x == 1:
        return math.inf
    return 0.25 * math.log(abs((1 + x) / (1 - x))) + 0.5 * math.atan(x)


class WorstCase(NamedTuple):
    """The lowest charge and the highest temperature of a forecast."""

    charge_j: float
    temperature_k: float


def worst_case(
    craft: Spacecraft, state: PowerState, loads: Sequence[PowerLoad], light: Sunlight
) -> WorstCase:
    """The worst from now until the loads are off and, after that, the next night is over.

    A night without a known end empties the battery.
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
