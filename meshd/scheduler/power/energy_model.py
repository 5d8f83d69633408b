"""The battery charge and temperature of a spacecraft over time.

Load and sunlight are piecewise constant, so each interval is solved in closed form. `simulate`
steps from one change of load or sunlight to the next. `worst_case` forecasts the lowest charge and
the highest temperature that a set of loads will cause.

Heat follows a Foster network of one or two stages, as in the data sheets of semiconductors. The
structure takes the whole load and radiates it. If the spacecraft has a `computer_k_w`, its
computers are warmer than the structure by a rise that follows their own load with a first-order
lag. This approximates two coupled bodies of which one has a much smaller heat capacity.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from meshd.orbits.sunlight import Sunlight
from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.types import SECOND, Instant

HALVINGS = 48
"""Maximum number of steps in a numerical search, enough to bisect to a millionth of a kelvin."""

SETTLING = 20
"""Number of time constants after which a temperature is taken to have settled."""

STEPS_MAX = 1_024
"""Maximum number of changes of load or sunlight that `worst_case` simulates."""


@dataclass(frozen=True, slots=True)
class PowerState:
    """The battery charge and temperature of a spacecraft at the time `at`."""

    at: Instant
    charge_j: float
    temperature_k: float
    """The temperature of the computers."""
    rise_k: float = 0.0
    """The amount by which the computers are warmer than the structure."""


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
    peak_k: float = 0.0
    """The temperature of a peak between the start and the end of the step, or 0 without one."""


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
    after = PowerState(until, charge + stored, *heat_after(craft, state, load_w, seconds))
    peak_s = _peak_s(craft, state, load_w, seconds)
    peak_k = heat_after(craft, state, load_w, peak_s)[0] if peak_s < seconds else 0.0
    return EnergyFlow(after, collected, used, lost, drawn, peak_k)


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


def heat_after(
    craft: Spacecraft, state: PowerState, load_w: float, seconds: float
) -> tuple[float, float]:
    """Return a state's `temperature_k` and `rise_k` after `seconds` under a constant total load."""
    if not craft.computer_k_w:
        return temperature_after(craft, state.temperature_k, load_w, seconds), 0.0
    structure_k = temperature_after(craft, state.temperature_k - state.rise_k, load_w, seconds)
    settled_k = _settled_rise_k(craft, load_w)
    left = math.exp(-seconds / craft.computer_lag_s)
    rise_k = round(settled_k + (state.rise_k - settled_k) * left, 6)
    return round(structure_k + rise_k, 6), rise_k


def seconds_until_hot(craft: Spacecraft, state: PowerState, load_w: float) -> float:
    """Return the seconds until a constant load heats the computers beyond `hot_k`, or infinity."""
    if not craft.computer_k_w:
        return seconds_until(craft, state.temperature_k, load_w, craft.hot_k)

    def is_cool(seconds: float) -> bool:
        return heat_after(craft, state, load_w, seconds)[0] <= craft.hot_k

    settled_s = SETTLING * max(_balance(craft, load_w)[1], craft.computer_lag_s)
    peak_s = _peak_s(craft, state, load_w, settled_s)
    if is_cool(peak_s):
        return math.inf
    return _last_second(is_cool, peak_s) if is_cool(0) else 0.0


def _settled_rise_k(craft: Spacecraft, load_w: float) -> float:
    """Return the rise that the computers approach under a total load, which includes the bus."""
    return craft.computer_k_w * (load_w - craft.bus_w + craft.idle_w)


def _peak_s(craft: Spacecraft, state: PowerState, load_w: float, seconds: float) -> float:
    """Return when the computers' temperature turns from rising to falling, or else `seconds`.

    It can turn only while the computers warm up on a structure that cools. They are the faster of
    the two bodies, so it turns at most once.
    """
    if not craft.computer_k_w:
        return seconds
    settled_k = _settled_rise_k(craft, load_w)

    def is_rising(after_s: float) -> bool:
        temperature_k, rise_k = heat_after(craft, state, load_w, after_s)
        net_w = load_w + craft.ambient_w - craft.radiance_w_k4 * (temperature_k - rise_k) ** 4
        # The threshold is above the rounding of temperatures.
        return settled_k - rise_k + net_w * craft.computer_lag_s / craft.heat_capacity_j_k > 1e-5

    is_cooling = state.temperature_k - state.rise_k > _balance(craft, load_w)[0]
    if not is_cooling or not is_rising(0) or is_rising(seconds):
        return seconds
    return _last_second(is_rising, min(seconds, SETTLING * craft.computer_lag_s))


def _last_second(holds: Callable[[float], bool], late_s: float) -> float:
    """Find by bisection, to 0.1 ms, when a condition that holds now ends before `late_s`."""
    early_s = 0.0
    for _ in range(HALVINGS):
        if late_s - early_s < 1e-4:
            break
        middle_s = (early_s + late_s) / 2
        if holds(middle_s):
            early_s = middle_s
        else:
            late_s = middle_s
    return round(early_s, 4)


def temperature_after(
    craft: Spacecraft, temperature_k: float, load_w: float, seconds: float
) -> float:
    """Return the structure's temperature after `seconds` under a constant load.

    The closed-form solution of C dT/dt = P - k T^4 gives time as a function of temperature
    (`_time`). Newton's method inverts it in the variable u, where the ratio x of the temperature to
    the equilibrium is tanh(u) while heating and coth(u) while cooling. Twice the time is then
    u + atan(x), which has no pole and no inflection, so the method converges for any interval.
    """
    balance, unit_s = _balance(craft, load_w)
    x = temperature_k / balance
    if seconds <= 0 or abs(x - 1) < 1e-12:
        return temperature_k
    is_heating = x < 1
    u = start = math.atanh(x if is_heating else 1 / x)
    missing = 2 * seconds / unit_s
    due = u + math.atan(x) + missing
    for _ in range(HALVINGS):
        u = max(start, u + missing * (1 + x * x) / 2)
        x = math.tanh(u) if is_heating else 1 / math.tanh(u)
        missing = due - u - math.atan(x)
        if abs(missing) <= 1e-14 * due:
            break
    # Round for determinism: these functions may differ in the last bit between CPUs.
    return round(x * balance, 6)


def seconds_until(craft: Spacecraft, temperature_k: float, load_w: float, hot_k: float) -> float:
    """Return the seconds that a load takes to heat the structure from `temperature_k` to `hot_k`.

    The result is infinite if the equilibrium temperature for that load does not exceed `hot_k`.
    """
    balance, unit_s = _balance(craft, load_w)
    if balance <= hot_k:
        return math.inf
    return max(0.0, (_time(hot_k / balance) - _time(temperature_k / balance)) * unit_s)


def _balance(craft: Spacecraft, load_w: float) -> tuple[float, float]:
    """Return the equilibrium temperature for a load, and the thermal time constant in seconds."""
    balance = math.sqrt(math.sqrt((load_w + craft.ambient_w) / craft.radiance_w_k4))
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
        high = max(high, state.temperature_k, flow.peak_k)
        if dark and state.at >= last and light.share(state.at):
            return WorstCase(low, high)
    return WorstCase(low if light.share(state.at) else 0.0, high)
