"""The power supply of a satellite, with admission control for its battery and radiator.

`SolarSupply` integrates charge and temperature between events. Before a shard starts, it runs a
forecast (`worst_case`). It admits the shard only if the battery stays above its floor, the minimum
allowed charge, and the spacecraft stays below its temperature limit.
"""

import math
from collections.abc import Callable, Container
from copy import copy
from dataclasses import dataclass, replace
from operator import add
from typing import NamedTuple

import msgspec

from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.orbits.sunlight import LAST, Sunlight, SunlightHistory
from meshd.scheduler.power.battery_use import BatteryUse
from meshd.scheduler.power.energy_model import (
    PowerLoad,
    PowerState,
    WorstCase,
    advance,
    seconds_until_hot,
    simulate,
    worst_case,
)
from meshd.scheduler.power.forecast import UNFORESEEN_NS, forecast_steps, report_of, step_at
from meshd.scheduler.power.spacecraft import Spacecraft
from meshd.scheduler.power.starting_state import first_state, restored_state
from meshd.scheduler.power.supply import Usage
from protocols.record import Power, PowerForecast, PowerStep
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration, Instant

CRAFT_ROW = RowKind("craft", packed(PowerState), RowPolicy.SOFT_STATE)
"""The row that holds the spacecraft's battery charge and temperature."""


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

AFFORDABLE_MAX_NS = 6 * HOUR
"""Longest run time that a node tests before it asks for work. Power for it counts as ample."""

RESERVE_NS = 2 * SECOND
"""Safety margin that is added to the estimated run time of each shard in a power forecast."""

OVERRUN_MARGIN_NS = SECOND
"""Lead time with which an overrunning shard is stopped before the battery would reach its floor."""

HEAT_RESERVE_K = 0.5
"""Safety margin that a forecast must keep below the spacecraft's temperature limit."""

TRIES_MAX = 64
"""Maximum number of start times that are tried in the search for a shard's earliest start."""

SAVE_NS = MINUTE
"""Interval at which the power state is saved to disk while shards are running."""

HISTORY_NS = 24 * HOUR
"""Time for which a node in a lattice looks up its past eclipses. Earlier orbits count as alike."""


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


class PowerTotals(NamedTuple):
    """The energy that work has used on a node, and the extremes that its spacecraft reached."""

    energy_j: float
    """Energy of replicas and of all shards, even those that failed, were stopped or still run."""
    battery_j: float
    """The part of `energy_j` that the battery supplied."""
    charge_least: float
    """The lowest state of charge, from 0 to 1."""
    temperature_k_most: float
    battery: BatteryUse


class _Wait(NamedTuple):
    """A shard that was refused power. No shard as long and as demanding is tried meanwhile."""

    estimate_ns: Duration
    power_w: float
    retry_at: Instant


class _Stretch(NamedTuple):
    """An interval of constant load and sunlight, in which `SolarSupply.view` takes one step."""

    origin: PowerState
    """The supply's state from which `start` was computed."""
    start: PowerState
    until: Instant
    share: float


class SolarSupply:
    """A `PowerSupply` that models a spacecraft's solar array, battery and radiator.

    Args:
        craft: The spacecraft's parameters.
        slots: The number of slots, which share the computing power that the GPUs do not draw.
        light: Returns the current sunlight profile, which changes with each new contact plan.
        history: Returns the sunlight including its past, which should be exact from the given time
            on, or None while the node knows no orbit.
    """

    def __init__(
        self,
        craft: Spacecraft,
        slots: int,
        light: Callable[[], Sunlight],
        history: Callable[[Instant], SunlightHistory | None] = lambda since: None,
    ) -> None:
        self.craft = craft
        self.light = light
        self._slot_w = craft.slot_w(slots)
        self.state: PowerState | None = None
        self.knows_orbit = False
        """Whether `state` follows from an orbit, and not from a lamp or from constant sunlight."""
        self._history = history
        self._state_light: Sunlight | None = None
        """The sunlight profile with which `state` was last advanced."""
        self._saved: PowerState | None = None
        """The state that the node found on its disk at startup, or None."""
        self._ended = Usage(0.0, 0.0)
        """The energy of all runs that have ended since startup, and of earlier replica loads."""
        self._worst = WorstCase(math.inf, 0.0)
        """The lowest charge and the highest temperature since startup."""
        self._battery = BatteryUse()
        self.shortage = ""
        self.begun_j = self.collected_j = self.used_j = self.lost_j = 0.0
        """The battery charge at startup (`begun_j`) and the total energy flows since, in joules."""
        self._drawn = 0.0
        """Cumulative joules drawn from the battery per watt of load, to apportion among runs."""
        self._runs: dict[str, PoweredRun] = {}
        self._replica_w = 0.0
        """The power that model replicas draw. It is metered, but not subject to admission."""
        self._replica_run = PoweredRun(0.0, 0, 0, 0.0)
        """The accounting of that power since its latest change."""
        self._check_at: Instant | None = None
        """Time of the next check for runs that exceed the energy or heat budget, or None."""
        self._waits: _Wait | None = None
        """The latest shard that was refused, or None."""
        self._report: tuple[float, Power] | None = None
        """The cached result of `reported`, or None if it must be recomputed."""
        self._report_until: Instant = 0
        """Time at which the cached report expires."""
        self._report_light: Sunlight | None = None
        """The sunlight profile from which the cached report was computed."""
        self._steps: PowerForecast | None = None
        """The latest result of `forecast`, until the load or the sunlight profile changes."""
        self._saved_at: Instant | None = None
        self._viewed: _Stretch | None = None
        """The interval of the latest `view`, so that the next need not step through the past."""

    @property
    def waits(self) -> bool:
        """Whether a shard is waiting for the battery to charge or the spacecraft to cool."""
        return self._waits is not None

    def view(self, now: Instant) -> PowerState:
        """Return the charge and temperature at `now` for display, without changing any state."""
        light = self.light()
        if self.state is None or not self._is_current(light):
            return copy(self).at(now)
        stretch = self._viewed
        if stretch is None or stretch.origin is not self.state or now < stretch.start.at:
            stretch = _Stretch(self.state, self.state, self.state.at, 0.0)
        load_w = self.craft.bus_w + self._work_w()
        state = stretch.start
        while state.at < now:
            if state.at == stretch.until:
                until = light.next_change(state.at) or LAST
                stretch = self._viewed = _Stretch(self.state, state, until, light.share(state.at))
            state = advance(self.craft, state, load_w, stretch.share, min(now, stretch.until)).state
        return state

    def _is_current(self, light: Sunlight) -> bool:
        """Return whether `light` is the sunlight with which the state was last advanced."""
        # An orbit without eclipses equals the constant sunlight that it replaces.
        return light is self._state_light or (self.knows_orbit and light == self._state_light)

    def totals(self, now: Instant) -> PowerTotals:
        """Return the totals and extremes from startup until `now`, without changing any state."""
        later = copy(self)
        later.at(now)
        usages = [self._ended, *map(later._usage, (*self._runs.values(), self._replica_run))]
        energy_j, battery_j = map(sum, zip(*usages, strict=True))
        charge = later._worst.charge_j / self.craft.battery_j
        return PowerTotals(energy_j, battery_j, charge, later._worst.temperature_k, later._battery)

    def at(self, now: Instant) -> PowerState:
        """Advance the state and the energy totals to `now`, and return the new state."""
        light = self.light()
        if self.state is None or not self._is_current(light):
            self._state_light = light
            self._viewed = None
            self._begin_accounts(now)
            assert self.state is not None
            # A new plan does not say what the sunlight was before its start.
            light = self._history(self.state.at) or light
        loads = [PowerLoad(run.power_w, now) for run in self._runs.values()]
        loads += self._replica_loads(now)
        load_w = self.craft.bus_w + self._work_w()
        for flow in simulate(self.craft, self.state, loads, light, now):
            self._battery = self._battery.after(self.craft, self.state, flow.state, load_w, light)
            self.state = flow.state
            self.collected_j += flow.collected_j
            self.used_j += flow.used_j
            self.lost_j += flow.lost_j
            self._drawn += flow.drawn_j / load_w
            self._worst = WorstCase(
                min(self._worst.charge_j, flow.state.charge_j),
                max(self._worst.temperature_k, flow.state.temperature_k, flow.peak_k),
            )
        return self.state

    def _begin_accounts(self, now: Instant) -> None:
        """Set the state at startup, and correct its charge until the node knows its orbit."""
        if self.state is None:
            self.state = self._starting_state(now)
            self.begun_j = self.state.charge_j
            self._worst = WorstCase(self.state.charge_j, self.state.temperature_k)
        elif not self.knows_orbit:
            worked_j = sum(self._usage(run).energy_j for run in self._runs.values())
            worked_j = (worked_j + self._ended.energy_j) / self.craft.efficiency
            idle_j = self._starting_state(self.state.at).charge_j
            charge_j = max(idle_j - worked_j, min(idle_j, self.craft.floor_j))
            self.begun_j += charge_j - self.state.charge_j
            self.state = replace(self.state, charge_j=charge_j)
            self._worst = self._worst._replace(charge_j=charge_j)

    def _usage(self, run: PoweredRun) -> Usage:
        """Return the energy that a run has used until the time of `state`."""
        assert self.state is not None
        seconds = (self.state.at - run.begun) / SECOND
        return Usage(run.power_w * seconds, (self._drawn - run.drawn_before) * run.power_w)

    def _power_w(self, slots: float, gpu_share: float) -> float:
        """Return the power that some slots and a share of the GPUs draw at full speed."""
        return slots * self._slot_w + gpu_share * self.craft.gpu_w

    def _work_w(self) -> float:
        return sum(run.power_w for run in self._runs.values()) + self._replica_w

    def _replica_loads(self, until: Instant) -> list[PowerLoad]:
        return [PowerLoad(self._replica_w, until)] if self._replica_w else []

    # --- PowerSupply ----------------------------------------------------------------------------

    def begin(
        self, run: str, estimate_ns: Duration, now: Instant, slots: int = 1, gpu_share: float = 0.0
    ) -> float | None:
        power_w = self._power_w(slots, gpu_share)
        wait = self._waits if self._waits and self._waits.retry_at > now else None
        if wait and estimate_ns >= wait.estimate_ns and power_w >= wait.power_w:
            return None
        forecast = self._forecast(self.at(now), self._loads(now), estimate_ns, power_w)
        if not forecast.admitted:
            earliest = self.earliest(estimate_ns, now, slots, gpu_share=gpu_share)
            retry_at = now + UNFORESEEN_NS if earliest is None else max(earliest, now + SECOND)
            if wait and power_w != wait.power_w:  # The other shard may get its power first.
                retry_at = min(retry_at, wait.retry_at)
            self._waits = _Wait(estimate_ns, power_w, retry_at)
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
        usage = self._usage(ended)
        self._ended = Usage(*map(add, self._ended, usage))
        return usage

    def set_replica_load(self, slots: float, now: Instant, gpu_share: float = 0.0) -> None:
        self.at(now)
        self._ended = Usage(*map(add, self._ended, self._usage(self._replica_run)))
        self._replica_w = self._power_w(slots, gpu_share * min(1.0, slots))
        self._replica_run = PoweredRun(self._replica_w, now, now, self._drawn)
        self._loads_changed(now)

    def gauges(self, now: Instant) -> tuple[float, float]:
        state = self.view(now)
        return state.charge_j / self.craft.battery_j, state.temperature_k

    def earliest(
        self,
        estimate_ns: Duration,
        now: Instant,
        slots: int = 1,
        without: Container[str] = (),
        gpu_share: float = 0.0,
    ) -> Instant | None:
        craft = self.craft
        light = self.light()
        state = self.at(now)
        loads = self._loads(now, without)
        for _ in range(TRIES_MAX):
            on = [load for load in loads if load.until > state.at]
            forecast = self._forecast(state, on, estimate_ns, self._power_w(slots, gpu_share))
            if forecast.admitted:
                return state.at
            at = self._next_try(state, forecast.worst, on, light)
            if at is None:
                return None
            for flow in simulate(craft, state, on, light, at):
                state = flow.state
        return None

    def affordable_ns(self, now: Instant) -> Duration | None:
        trial = copy(self)  # A refusal here must not change `shortage`.
        state = trial.at(now)
        loads = self._loads(now)
        found_ns = 0
        for doublings in range((AFFORDABLE_MAX_NS // USUAL_NS).bit_length()):
            run_ns = USUAL_NS * 2**doublings
            if not trial._forecast(state, loads, run_ns, self._slot_w).admitted:
                return found_ns
            found_ns = run_ns
        return None

    def over_budget(self, now: Instant) -> tuple[str, ...]:
        if self._waits is not None and self._waits.retry_at <= now:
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
        waits = None if self._waits is None else self._waits.retry_at
        is_working = self._runs or self._replica_w
        save = self._saved_at + SAVE_NS if is_working and self._saved_at is not None else None
        return min((at for at in (self._check_at, waits, save) if at is not None), default=None)

    def reported(self, now: Instant) -> tuple[float, Power | None]:
        light = self.light()
        if self._report is not None and now < self._report_until and self._report_light == light:
            return self._report
        if self._steps and now < self._steps[-1].at and self._report_light == light:
            return report_of(step_at(self._steps, now), now)
        self._steps = None
        self._report = report_of(self._measure(now), now)
        self._report_light = light
        self._report_until = light.next_change(now) or now + MINUTE
        if self._report != (1.0, AMPLE_POWER):
            self._report_until = min(self._report_until, now + USUAL_NS)
        return self._report

    def forecast(self, now: Instant, end: Instant) -> PowerForecast | None:
        if self._runs or self._replica_w:
            return None
        report = self.reported(now)  # This drops a forecast that no longer holds.
        if self._steps is None and report != (1.0, AMPLE_POWER):
            self.at(now)
            self._report = None
            steps = forecast_steps(
                lambda at: copy(self)._measure(at), _is_ample, self.light(), now, end
            )
            self._steps = steps if len(steps) > 1 else None
        return self._steps

    def _measure(self, now: Instant) -> PowerStep:
        """Advance the state to `now`, and compute the report for that time."""
        state = self.at(now)
        craft = self.craft
        worst = worst_case(craft, state, self._loads(now), self.light())
        above_floor = 100 * (worst.charge_j - craft.floor_j) / craft.battery_j
        charge = min(CHARGE_REPORTED_MAX, max(0, int(above_floor)))
        hot = min(HEAT_REPORTED_MAX_K, max(HEAT_REPORTED_MIN_K, round(worst.temperature_k)))
        begins = self.earliest(USUAL_NS, now)
        if begins is not None:
            begins = 0 if begins == now else begins - begins % -SECOND
        return PowerStep(now, craft.speed(state.temperature_k), charge, hot, begins)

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
        """Work out the state at startup from the last saved `row`, or from the orbit without one.

        The state is provisional until the node knows its orbit (`knows_orbit`).
        """
        self._saved = None if row is None else CRAFT_ROW.decode(row)
        self.state = None
        self.at(now)

    def _starting_state(self, now: Instant) -> PowerState:
        """Return the state that the spacecraft has at `now` if it has not worked since startup."""
        known = self._saved or self.craft.start
        since = now if known is None else max(now - HISTORY_NS, min(now, known.at))
        history = self._history(since)
        self.knows_orbit = history is not None
        history = history or SunlightHistory.without_orbit(self.light(), since)
        if self._saved is None:
            return first_state(self.craft, history, now)
        return restored_state(self.craft, self._saved, SAVE_NS, history, now)

    # --- forecasts ------------------------------------------------------------------------------

    def _forecast(
        self, state: PowerState, on: list[PowerLoad], estimate_ns: Duration, power_w: float
    ) -> RunForecast:
        """Forecast one more shard on top of the loads `on`, at the highest speed that
        stays cool.
        """
        craft = self.craft
        light = self.light()
        speed = craft.speed(state.temperature_k)
        while True:
            until = state.at + round(estimate_ns / speed) + RESERVE_NS
            load = PowerLoad(power_w * speed, until)
            worst = worst_case(craft, state, [*on, load], light)
            cool = worst.temperature_k <= craft.hot_k - HEAT_RESERVE_K
            if cool or speed <= craft.speed_min:
                break
            speed = round(speed - 0.1, 1)
        charged = worst.charge_j >= craft.floor_j
        if not (cool and charged):
            self.shortage = "too-hot" if charged else "low-charge"
        return RunForecast(speed, load, worst, cool and charged)

    def _loads(self, now: Instant, without: Container[str] = ()) -> list[PowerLoad]:
        """Return the loads of the running shards, except `without`, until their planned ends.

        A late shard is assumed to need another quarter of the time that it has already run, and
        model replicas to stay as busy for `USUAL_NS`.
        """
        return self._replica_loads(now + USUAL_NS) + [
            PowerLoad(run.power_w, max(run.until, now + RESERVE_NS + (now - run.begun) // 4))
            for name, run in self._runs.items()
            if name not in without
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
        self._report = self._waits = self._check_at = self._viewed = self._steps = None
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


def _is_ample(step: PowerStep) -> bool:
    """Return whether a step of a forecast is the report that other nodes assume by default."""
    return report_of(step, step.at) == (1.0, AMPLE_POWER)
