"""The battery charge and temperature that a spacecraft has when its node starts.

A spacecraft keeps flying while no node runs on it. It is therefore taken to have been idle since
the last time at which its state is known. If there is no such time, it has been idle for ever, and
its battery is in the periodic steady state of its orbit.
"""

import math
from collections.abc import Sequence
from dataclasses import replace

from meshd.orbits.sunlight import Sunlight, SunlightHistory
from meshd.scheduler.power.energy_model import (
    PowerLoad,
    PowerState,
    heat_after,
    simulate,
)
from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.types import HOUR, SECOND, Duration, Instant

ROOM_K = 293.0
"""Temperature of a spacecraft that has never worked, as heaters would keep it.

The model has no heaters, so its own idle equilibrium is far colder than any real spacecraft.
"""


def first_state(craft: Spacecraft, history: SunlightHistory, now: Instant) -> PowerState:
    """Return the state of a spacecraft that has never worked, which follows from `craft.start`."""
    start = craft.start
    heat = (ROOM_K, 0.0)
    if start is not None and start.temperature_k is not None:
        given = PowerState(start.at, 0.0, start.temperature_k)
        heat = heat_after(craft, given, craft.bus_w, max(0, now - start.at) / SECOND)
    if start is not None and start.charge is not None:
        charge_j = _idle_charge_j(craft, start.charge * craft.battery_j, history, start.at, now)
        return PowerState(now, charge_j, *heat)
    since = min(now, history.end)
    gain_j, low_j, high_j = _one_orbit(craft, history, since - history.period_ns)
    steady_j = high_j if gain_j >= 0 else low_j
    return PowerState(now, _idle_charge_j(craft, steady_j, history, since, now), *heat)


def restored_state(
    craft: Spacecraft, saved: PowerState, work_ns: Duration, history: SunlightHistory, now: Instant
) -> PowerState:
    """Return the state of a spacecraft whose node last saved the state `saved`.

    It is assumed to have worked at full power for up to `work_ns` after the save, but not beyond
    its limits of charge and temperature, and to have been idle since. The state may be that of
    another spacecraft, if the setting or its file has changed.
    """
    # If the clock was set back, the age of the save is unknown.
    begin = saved.at if saved.at <= now else now - work_ns
    end = min(now, begin + work_ns)
    saved_j = min(saved.charge_j, craft.battery_j)
    idle_j = _charge_after(craft, saved_j, history, begin, end)
    busy_j = _charge_after(craft, saved_j, history, begin, end, [PowerLoad(craft.work_w, end)])
    charge_j = _idle_charge_j(craft, max(busy_j, min(idle_j, craft.floor_j)), history, end, now)
    heat_k, rise_k = heat_after(craft, saved, craft.bus_w + craft.work_w, (end - begin) / SECOND)
    capped_k = min(heat_k, max(craft.hot_k, saved.temperature_k))
    # The cap comes off the rise, so that the structure is never taken to be cooler than it was.
    worked = PowerState(end, 0.0, capped_k, max(0.0, rise_k - (heat_k - capped_k)))
    return PowerState(now, charge_j, *heat_after(craft, worked, craft.bus_w, (now - end) / SECOND))


def _idle_charge_j(
    craft: Spacecraft, charge_j: float, history: SunlightHistory, since: Instant, now: Instant
) -> float:
    """Return the charge at `now` of an idle spacecraft that had `charge_j` at the time `since`.

    The orbits that repeat are skipped in closed form, so that a year takes no longer than an hour.
    """
    orbits = (min(now, history.end) - since) // history.period_ns
    if orbits > 0:
        gain_j, low_j, high_j = _one_orbit(craft, history, since)
        for count in (1, orbits - 1):
            charge_j = min(high_j, max(low_j, charge_j + count * gain_j))
        since += orbits * history.period_ns
    return _charge_after(craft, charge_j, history, since, now)


def _one_orbit(
    craft: Spacecraft, history: SunlightHistory, begin: Instant
) -> tuple[float, float, float]:
    """Return the effect of one idle orbit from `begin` as (gain, low, high), in joules.

    The orbit adds `gain` to any charge, but a battery that fills or empties on the way ends at
    `high` or `low`.
    """
    end = begin + history.period_ns
    half_wh = math.ceil((craft.array_w + craft.bus_w / craft.efficiency) * history.period_ns / HOUR)
    unbounded = replace(craft, battery_wh=2 * half_wh)
    half_j = unbounded.battery_j / 2
    return (
        _charge_after(unbounded, half_j, history, begin, end) - half_j,
        _charge_after(craft, 0.0, history, begin, end),
        _charge_after(craft, craft.battery_j, history, begin, end),
    )


def _charge_after(
    craft: Spacecraft,
    charge_j: float,
    light: Sunlight,
    begin: Instant,
    end: Instant,
    loads: Sequence[PowerLoad] = (),
) -> float:
    for flow in simulate(craft, PowerState(begin, charge_j, ROOM_K), loads, light, end):
        charge_j = flow.state.charge_j
    return charge_j
