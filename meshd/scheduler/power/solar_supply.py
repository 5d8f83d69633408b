"""The power supply of a satellite, with admission control for its battery and radiator.

`SolarSupply` integrates charge and temperature between events. Before a shard starts, it runs a
forecast (`worst_case`). It admits the shard only if the battery stays above its floor, the minimum
allowed charge, and the spacecraft stays below its temperature limit.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from meshd.orbits.sunlight import Sunlight
from meshd.scheduler.power.energy_model import (
    EnergyFlow,
    PowerLoad,
    PowerState,
    WorstCase,
    heat_after,
    seconds_until_hot,
    simulate,
    worst_case,
)
from meshd.scheduler.power.spacecraft import Spacecraft
from meshd.scheduler.power.supply import Usage
from protocols.record import Power
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant

CHARGE_REPORTED_MAX = 15
"""Cap on the battery reserve that a node reports, in percent. More does not affect placement."""

HEAT_REPORTED_MIN_K = 333
"""Lowest temperature that a node reports. Being cooler does not affect placement."""

HEAT_REPORTED_MAX_K = 1_000
"""Highest temperature that a node reports, which is the highest that its peers accept."""

AMPLE_POWER = Power(CHARGE_REPORTED_MAX, HEAT_REPORTED_MIN_K)
"""The power report of an idle node.

It never changes, so it can be published once in the node's presence or in a roster.
"""

USUAL_NS = 10 * SECOND
"""Run time of the hypothetical shard whose earliest start a node publishes in its power report."""

RESERVE_NS = 2 * SECOND
"""Safety margin that is added to the estimated run time of each shard in a power forecast."""

OVERRUN_MARGIN_NS = SECOND
"""Lead time with which an overrunning shard is stopped before the battery would reach its floor."""

HEAT_RESERVE_K = 0.5
"""Safety margin that a forecast must keep below the spacecraft's temperature limit."""

TRIES_MAX = 64
"""Maximum number of start times that are tried in the search for a shard's earliest start."""

COLD_K = 293.0
"""Initial temperature of a spacecraft that has no saved power state."""

SAVE_NS = MINUTE
"""Interval at which the power state is saved to disk while shards are running."""

UNFORESEEN_NS = MINUTE
"""Retry delay for a refused shard when no possible start time can be predicted."""

NIGHT_NS = 40 * MINUTE
"""Upper bound on the duration of an eclipse in low Earth orbit."""


@dataclass(slots=True)
class PoweredRun:
    """The power accounting of one running shard."""

    power_w: float
    begun: Instant
    until: Instant
    """The planned end of the run, including the safety margin `RESERVE_NS`."""
    drawn_before: float
    """The value of `SolarSupply._drawn` when the run began, used to compute its battery use."""


class RunForecast(NamedTuple):
    """The forecast for starting one more shard: its speed, its load and the resulting
    worst case.
    """

    speed: float
    load: PowerLoad
    worst: WorstCase
    admitted: bool
    """Whether the battery and the temperature stay within their limits, so the shard may start."""


class SolarSupply:
    """A `PowerSupply` that models a spacecraft's solar array, battery and radiator.

    Args:
        craft: The spacecraft's parameters.
        slots: The number of slots, which share the spacecraft's computing power equally.
        light: Returns the current sunlight profile, which changes with each new contact plan.
    """

    def __init__(self, craft: Spacecraft, slots: int, light: Callable[[], Sunlight]) -> None:
        self.craft = craft
        self.light = light
        self._slot_w = craft.slot_w(slots)
        self.state: PowerState | None = None
        self.shortage = ""
        self.begun_j = self.collected_j = self.used_j = self.lost_j = 0.0
        """The battery charge at startup (`begun_j`) and the total energy flows since, in joules."""
        self._drawn = 0.0
        """Cumulative joules drawn from the battery per watt of load, to apportion among runs."""
        self._runs: dict[str, PoweredRun] = {}
        self._replica_w = 0.0
        """The power that model replicas draw. It is metered, but not subject to admission."""
        self._check_at: Instant | None = None
        """Time of the next check for runs that exceed the energy or heat budget, or None."""
        self._waits: tuple[Duration, Instant] | None = None
        """The run time of the shortest refused shard and the time to retry it, or None."""
        self._report: tuple[float, Power] | None = None
        """The cached result of `reported`, or None if it must be recomputed."""
        self._report_until: Instant = 0
        """Time at which the cached report expires."""
        self._report_light: Sunlight | None = None
        """The sunlight profile from which the cached report was computed."""
        self._saved_at: Instant | None = None

    @property
    def waits(self) -> bool:
        """Whether a shard is waiting for the battery to charge or the spacecraft to cool."""
        return self._waits is not None

    def view(self, now: Instant) -> PowerState:
        """Return the charge and temperature at `now` for display, without changing any state."""
        state = self.state or PowerState(now, self.craft.battery_j, COLD_K)
        for flow in self._flows(state, now):
            state = flow.state
        return state

    def _flows(self, state: PowerState, now: Instant) -> Iterator[EnergyFlow]:
        loads = [PowerLoad(run.power_w, now) for run in self._runs.values()]
        loads += self._replica_loads(now)
        return simulate(self.craft, state, loads, self.light(), now)

    def at(self, now: Instant) -> PowerState:
        """Advance the state and the energy totals to `now`, and return the new state."""
        if self.state is None:
            self.restore(None, now)
            assert self.state is not None
        load_w = self.craft.bus_w + self._work_w()
        for flow in self._flows(self.state, now):
            self.state = flow.state
            self.collected_j += flow.collected_j
            self.used_j += flow.used_j
            self.lost_j += flow.lost_j
            self._drawn += flow.drawn_j / load_w
        return self.state

    def _work_w(self) -> float:
        return sum(run.power_w for run in self._runs.values()) + self._replica_w

    def _replica_loads(self, until: Instant) -> list[PowerLoad]:
        return [PowerLoad(self._replica_w, until)] if self._replica_w else []

    # --- PowerSupply ----------------------------------------------------------------------------

    def begin(self, run: str, estimate_ns: Duration, now: Instant) -> float | None:
        if self._waits is not None and self._waits[1] > now and estimate_ns >= self._waits[0]:
            return None
        forecast = self._forecast(self.at(now), self._loads(now), estimate_ns)
        if not forecast.admitted:
            earliest = self.earliest(estimate_ns, now)
            again_at = now + UNFORESEEN_NS if earliest is None else max(earliest, now + SECOND)
            self._waits = estimate_ns, again_at
            return None
        load = forecast.load
        self._runs[run] = PoweredRun(load.power_w, now, load.until, self._drawn)
        self._loads_changed(now)
        return forecast.speed

    def end(self, run: str, now: Instant) -> Usage | None:
        ended = self._runs.get(run)
        if ended is None:
            return None
        self.at(now)
        del self._runs[run]
        self._loads_changed(now)
        seconds = (now - ended.begun) / SECOND
        drawn = (self._drawn - ended.drawn_before) * ended.power_w
        return Usage(ended.power_w * seconds, drawn)

    def set_replica_load(self, slots: float, now: Instant) -> None:
        self.at(now)
        self._replica_w = slots * self._slot_w
        self._loads_changed(now)

    def earliest(self, estimate_ns: Duration, now: Instant) -> Instant | None:
        craft = self.craft
        light = self.light()
        state = self.at(now)
        loads = self._loads(now)
        for _ in range(TRIES_MAX):
            on = [load for load in loads if load.until > state.at]
            forecast = self._forecast(state, on, estimate_ns)
            if forecast.admitted:
                return state.at
            at = self._next_try(state, forecast.worst, on, light)
            if at is None:
                return None
            for flow in simulate(craft, state, on, light, at):
                state = flow.state
        return None

    def over_budget(self, now: Instant) -> tuple[str, ...]:
        if self._waits is not None and self._waits[1] <= now:
            self._waits = None
        if self._check_at is None or self._check_at > now:
            return ()
        if self._check(now):
            return ()
        hot = self.at(now).temperature_k > self.craft.hot_k - HEAT_RESERVE_K
        self.shortage = "too-hot" if hot else "low-charge"
        newest = max(self._runs, key=lambda run: (self._runs[run].begun, run))
        self._check_at = now + 1  # recheck at once: stopping one run may be enough
        return (newest,)

    def next_deadline(self) -> Instant | None:
        waits = None if self._waits is None else self._waits[1]
        is_working = self._runs or self._replica_w
        save = self._saved_at + SAVE_NS if is_working and self._saved_at is not None else None
        return min((at for at in (self._check_at, waits, save) if at is not None), default=None)

    def reported(self, now: Instant) -> tuple[float, Power | None]:
        light = self.light()
        if self._report is not None and now < self._report_until and self._report_light == light:
            return self._report
        state = self.at(now)
        craft = self.craft
        worst = worst_case(craft, state, self._loads(now), light)
        above_floor = 100 * (worst.charge_j - craft.floor_j) / craft.battery_j
        charge = min(CHARGE_REPORTED_MAX, max(0, int(above_floor)))
        hot = min(HEAT_REPORTED_MAX_K, max(HEAT_REPORTED_MIN_K, round(worst.temperature_k)))
        earliest = self.earliest(USUAL_NS, now)
        begins = now + UNFORESEEN_NS if earliest is None else earliest
        begins = 0 if begins == now else begins - begins % -SECOND
        self._report = craft.speed(state.temperature_k), Power(charge, hot, begins)
        self._report_light = light
        self._report_until = light.next_change(now) or now + MINUTE
        if self._report != (1.0, AMPLE_POWER):
            self._report_until = min(self._report_until, now + USUAL_NS)
        return self._report

    def row(self, now: Instant) -> bytes | None:
        is_working = self._runs or self._replica_w
        if not is_working or (self._saved_at is not None and now < self._saved_at + SAVE_NS):
            return None
        self._saved_at = now
        fields = msgspec.to_builtins(self.at(now))
        if not self.craft.computer_k_w:
            del fields["rise_k"]  # traces and recordings hold checksums of a single body's row
        return msgspec.msgpack.encode(fields)

    def restore(self, row: bytes | None, now: Instant) -> None:
        """Restore the state saved in `row` after a restart, with pessimistic assumptions.

        The spacecraft is assumed to have worked at full power until the next save was due, and to
        have passed through a whole eclipse. That deduction never takes the charge below the floor.
        If `row` is None, only the eclipse is deducted, from a full battery. The row may be that of
        another spacecraft, if the setting or its file has changed.
        """
        craft = self.craft
        last = PowerState(now, craft.battery_j, COLD_K) if row is None else _states.decode(row)
        night_s = (craft.lamp_night_ns or NIGHT_NS) / SECOND
        work_s = 0.0 if row is None else SAVE_NS / SECOND
        used_j = craft.bus_w * night_s + (craft.bus_w + craft.work_w) * work_s
        saved_j = min(last.charge_j, craft.battery_j)
        charge = max(min(saved_j, craft.floor_j), saved_j - used_j / craft.efficiency)
        heat_k, rise_k = heat_after(craft, last, craft.bus_w + craft.work_w, work_s)
        capped_k = min(heat_k, max(craft.hot_k, last.temperature_k))
        # The cap comes off the rise, so that the structure is never taken to be cooler than it was.
        self.state = PowerState(now, charge, capped_k, max(0.0, rise_k - (heat_k - capped_k)))
        self.begun_j = charge

    # --- forecasts ------------------------------------------------------------------------------

    def _forecast(
        self, state: PowerState, on: list[PowerLoad], estimate_ns: Duration
    ) -> RunForecast:
        """Forecast one more shard on top of the loads `on`, at the highest speed that
        stays cool.
        """
        craft = self.craft
        light = self.light()
        speed = craft.speed(state.temperature_k)
        while True:
            until = state.at + round(estimate_ns / speed) + RESERVE_NS
            load = PowerLoad(self._slot_w * speed, until)
            worst = worst_case(craft, state, [*on, load], light)
            cool = worst.temperature_k <= craft.hot_k - HEAT_RESERVE_K
            if cool or speed <= craft.speed_min:
                break
            speed = round(speed - 0.1, 1)
        charged = worst.charge_j >= craft.floor_j
        if not (cool and charged):
            self.shortage = "too-hot" if charged else "low-charge"
        return RunForecast(speed, load, worst, cool and charged)

    def _loads(self, now: Instant) -> list[PowerLoad]:
        """Return the loads of the running shards until their planned ends.

        A late shard is assumed to need another quarter of the time that it has already run, and
        model replicas to stay as busy for `USUAL_NS`.
        """
        return self._replica_loads(now + USUAL_NS) + [
            PowerLoad(run.power_w, max(run.until, now + RESERVE_NS + (now - run.begun) // 4))
            for run in self._runs.values()
        ]

    def _next_try(
        self, state: PowerState, worst: WorstCase, on: list[PowerLoad], light: Sunlight
    ) -> Instant | None:
        """Return the next time at which a refused shard might be admitted, or None if unknown.

        This is the earliest of: a run ends, the sunlight changes, or the missing charge has been
        stored and the excess heat radiated.
        """
        craft = self.craft
        change = light.next_change(state.at)
        times = [load.until for load in on] + ([] if change is None else [change])
        spare_w = craft.array_w * light.share(state.at) - craft.bus_w
        missing_j = craft.floor_j - worst.charge_j
        if missing_j <= 0 or (spare_w > 0 and state.charge_j < craft.battery_j):
            excess_k = worst.temperature_k - craft.hot_k + HEAT_RESERVE_K
            seconds = max(1.0, excess_k * craft.prompt_capacity_j_k / craft.work_w)
            if missing_j > 0:
                seconds = max(seconds, missing_j / (spare_w * craft.efficiency))
            times.append(state.at + round(seconds * SECOND))
        return min(times, default=None)

    def _loads_changed(self, now: Instant) -> None:
        """Drop the cached report and reschedule the budget check after a run starts or ends."""
        self._report = self._waits = self._check_at = None
        if self._runs:
            self._check(now)

    def _check(self, now: Instant) -> bool:
        """Return whether all runs may continue, and schedule the next budget check.

        The check is timed so that the limits hold even if no run ever ends by itself.
        """
        craft = self.craft
        light = self.light()
        state = self.at(now)
        work_w = self._work_w()
        load_w = craft.bus_w + work_w
        missing_w = min(work_w, load_w - craft.array_w * light.share(now))
        change = light.next_change(now)
        times = [] if change is None else [change]
        if missing_w > 0:
            left_j = worst_case(craft, state, (), light).charge_j - craft.floor_j
            seconds = left_j * craft.efficiency / missing_w
            times.append(now + round(seconds * SECOND) - OVERRUN_MARGIN_NS)
        seconds = seconds_until_hot(craft, state, load_w)
        if seconds < math.inf:
            times.append(now + int(seconds * SECOND))
        self._check_at = max(now, min(times)) if times else None
        return self._check_at is None or self._check_at > now + MILLISECOND


_states: msgspec.msgpack.Decoder[PowerState] = msgspec.msgpack.Decoder(PowerState)
