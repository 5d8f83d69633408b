"""Plans a transfer within a budget of work, and compares it with the optimum and with daemons."""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from meshd.host.offline import OfflineSource
from meshd.orbits.contacts import policy_with, rules_of
from meshd.orbits.contacts.plan import SPAN_MAX_NS
from meshd.orbits.sky import format_time
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.timescale import DAY
from protocols.errors import InputError, MeshError
from protocols.types import MILLISECOND, SECOND, Instant
from sim.report.study_folder import Findings
from sim.research.network import PATHS_MAX
from sim.research.study import Advance, Study, ignore_progress, open_study
from sim.research.transfer.capacity import EndCapacity
from sim.research.transfer.daemon_rule import budget_of_ends, mean_rates, window_bytes
from sim.research.transfer.links import links_of
from sim.research.transfer.optimum import FlowProgram
from sim.research.transfer.report import (
    describe_limit,
    format_size,
    format_span,
    peak_paths,
    schedule_findings,
)
from sim.research.transfer.schedule import Leg, TransferScheduler

WORK_US = 20e6
"""Default work for scheduling paths, in modelled microseconds of CPU time.

Half as much again may go into the contacts of the two ends after that.
"""

SCHEDULING_SHARE = 0.6
"""Share of the progress that scheduling stands for. The bound and the daemons' rule come after."""

PLANNED_SATELLITES_MAX = 20_000
"""Number of satellites above which Walker shells get the link policy `lattice` by default.

A contact plan of `starcloud` takes minutes for each hour, and a petabyte needs a day of it.
"""

PROGRAM_SITES_MAX = 200
"""Maximum number of sites in a constellation for which the linear program is considered."""

NEAR_OPTIMUM = 0.999
"""Share of the bound from which a schedule needs no linear program to show that it is optimal."""

LIGHT_TIME_MAX_NS = 2 * SECOND
"""Maximum light time of a link in an imported plan. Schedules take light times as zero."""

DATED_S_MAX = 100 * 365 * 86_400
"""Maximum duration of a transfer whose end is given as a date."""


def open_transfer(
    source: OfflineSource,
    ends: tuple[str, str],
    at: str | None = None,
    rate_bps: float | None = None,
) -> Study:
    """Load a constellation or contact plan for a transfer between two places or satellites.

    Args:
        at: The start of the transfer, with the default of `open_study`.
        rate_bps: The rate of every link. By default the link policy's rates apply.

    Raises:
        InputError: "bad-options" if the options contradict each other or do not suit a transfer.
    """
    rules = rules_of(source.link or ())
    if rules.get("routing", "delay") != "delay":
        raise InputError("bad-options", "a transfer chooses its own paths: remove --link routing")
    if rate_bps is not None:
        rates = {"isl_rate_bps", "ground_rate_bps"}
        if source.plan or rates & rules.keys():
            other = "--plan" if source.plan else f"--link {min(rates & rules.keys())}"
            raise InputError("bad-options", f"--rate and {other} both set link rates: remove one")
        rate_rules = [f"{name}={rate_bps!r}" for name in sorted(rates)]
        source = replace(source, link=[*(source.link or ()), *rate_rules], unchecked=sorted(rates))
    if source.constellation and "isl" not in rules and _suits_lattice(source):
        source = replace(source, link=[*(source.link or ()), "isl=lattice"])
    study = open_study(source, ends, at, f"{SPAN_MAX_NS // DAY}d", allow_lattice=True)
    if len(study.places) != 2 or study.places[0] == study.places[1]:
        raise InputError("bad-options", "a transfer needs two different ends, each a single site")
    if not study.has_orbits:
        if not at:  # A study starts at a whole millisecond, which would cut the first contacts.
            study = replace(study, start=study.context.now)
        plan = study.plan
        if any(plan.light_time_ns(*row[:3]) > LIGHT_TIME_MAX_NS for row in plan.all_contacts()):
            message = f"the plan has light times above {LIGHT_TIME_MAX_NS // SECOND} s"
            raise InputError("bad-options", f"{message}: use meshd route --size, which counts them")
    return replace(study, context=study.context.with_named_stations())


def _suits_lattice(source: OfflineSource) -> bool:
    """Return whether a constellation is too large for contact plans, and can be a lattice."""
    sky = source.load(SKY_RULES).sky
    try:
        policy_with(sky, rules_of([*(source.link or ()), "isl=lattice"]))
    except InputError:
        return False
    return sky.n_satellites > PLANNED_SATELLITES_MAX


def plan_transfer(
    study: Study,
    size_bytes: int,
    paths: int = PATHS_MAX,
    work_us: float = WORK_US,
    advance: Advance = ignore_progress,
) -> Findings:
    """Plan a transfer from the first place of a study to its second.

    Paths are scheduled until the transfer ends, the study ends or the work runs out. The rest is
    extrapolated, and `planned_share` in the summary is then below 1.

    Args:
        study: The result of `open_transfer`.
        paths: The maximum number of paths that leave the source, or reach the target, at once.
        work_us: The budget for scheduling. With infinity, only the study's end stops it.

    Raises:
        InputError: "bad-count" if `paths` is not between 1 and 16.
        MeshError: "no-route" if no data arrives, or not all of it before an imported plan ends.
    """
    if not 1 <= paths <= PATHS_MAX:
        raise InputError("bad-count", f"--paths must be between 1 and {PATHS_MAX}")
    planner = _Planner(study, size_bytes, paths, work_us if study.has_orbits else math.inf)
    return planner.findings(advance)


class _Planner:
    """The state of one call of `plan_transfer`."""

    def __init__(self, study: Study, size_bytes: int, paths: int, work_us: float) -> None:
        self._study = study
        self._size_bytes = size_bytes
        self._bits = 8.0 * size_bytes
        self._paths = paths
        self._work_us = work_us
        self._links = links_of(study)
        self._ends = (self._links.source, self._links.target)
        self._capacity = EndCapacity(study.start, paths)
        self._scheduler = TransferScheduler(self._links, self._bits, paths, study.start)

    def findings(self, advance: Advance) -> Findings:
        self._schedule(advance)
        legs = self._scheduler.legs()
        is_whole = self._scheduler.is_done
        optimal = self._optimal_legs()
        if optimal and peak_paths(optimal, self._ends) <= self._paths:
            if not is_whole or _finish_of(optimal) < _finish_of(legs) - MILLISECOND:
                legs = optimal
            is_whole = True
        if not is_whole and not (self._study.has_orbits and self._scheduler.delivered_bits):
            raise MeshError("no-route", self._why_undelivered(bool(optimal)))
        seconds = self._seconds(_finish_of(legs)) if is_whole else self._extrapolated_s()
        bound_s = min(seconds, self._capacity.seconds_for(self._bits))
        optimum_s = min(seconds, self._seconds(_finish_of(optimal))) if optimal else bound_s
        method = "bound" if bound_s <= self._capacity.span_s else "extrapolated-bound"
        bottleneck = self._capacity.bottleneck(seconds)
        share = 1.0 if is_whole else self._scheduler.delivered_bits / self._bits
        summary = {
            **self._inputs(),
            "ends_at": self._date(seconds),
            "duration_s": seconds,
            "mean_gbps": self._bits / seconds / 1e9,
            "planned_share": share,
            "limit": describe_limit(bottleneck, self._study.places, self._paths, bound_s / seconds),
            "optimum": {
                "method": "linear-program" if optimal else method,
                "duration_s": optimum_s,
                "share": optimum_s / seconds,
            },
            "daemons": self._daemons(optimum_s),
        }
        return Findings(summary) | schedule_findings(legs, self._links, self._capacity)

    def _seconds(self, at: Instant) -> float:
        return (at - self._study.start) / SECOND

    def _date(self, seconds: float) -> str | None:
        at = self._study.start + math.ceil(seconds * 1e3) * MILLISECOND
        return format_time(at) if seconds < DATED_S_MAX else None

    def _inputs(self) -> dict[str, Any]:
        study = self._study
        policy = study.context.policy
        return {
            "from": study.places[0],
            "to": study.places[1],
            "size_bytes": self._size_bytes,
            "paths": self._paths,
            "link_policy": policy and policy.name,
            "laser_gbps": policy and policy.isl_rate_bps / 1e9,
            "ground_gbps": policy and policy.ground_rate_bps / 1e9,
            "starts_at": format_time(study.start),
        }

    def _next_window(self) -> tuple[Instant, Instant]:
        start = self._capacity.end
        return start, min(start + self._links.window_ns, self._study.end)

    def _schedule(self, advance: Advance) -> None:
        scheduler = self._scheduler
        while not scheduler.is_done and self._may_extend(self._work_us):
            start, end = self._next_window()
            contacts = self._links.contacts(start, end)
            self._capacity.add(contacts, end)
            scheduler.run(contacts, end, self._work_us)
            done = scheduler.delivered_bits / self._bits
            advance(SCHEDULING_SHARE * min(1.0, max(done, self._links.work_us / self._work_us)))

    def _may_extend(self, work_max_us: float) -> bool:
        return self._capacity.end < self._study.end and self._links.work_us < work_max_us

    def _extend(self, bits: float, until: Instant, work_us: float) -> None:
        """Add contacts of the ends until they can carry an amount and reach a time, if possible."""
        work_max_us = self._links.work_us + work_us
        capacity = self._capacity
        while (capacity.bits < bits or capacity.end < until) and self._may_extend(work_max_us):
            start, end = self._next_window()
            capacity.add(self._links.contacts(start, end), end)

    def _extrapolated_s(self) -> float:
        """Return the duration if the schedule goes on to reach the same share of the bound."""
        possible = self._capacity.bits_by(np.array([self._seconds(self._scheduler.now)]))[0]
        bits = self._bits * max(1.0, float(possible) / self._scheduler.delivered_bits)
        self._extend(bits, self._study.start, self._work_us / 2)
        return self._capacity.seconds_for(bits)

    def _program(self, end: Instant) -> FlowProgram | None:
        """Return the linear program of the transfer up to a time, or None if it is too large."""
        study = self._study
        if study.has_orbits and (
            study.context.is_lattice
            or study.sky.n_sites > PROGRAM_SITES_MAX
            or end - study.start > DAY
        ):
            return None
        plan = study.plan_over(study.start, end)
        program = FlowProgram(plan, self._ends, self._bits, self._paths, (study.start, end))
        return program if program.is_small and self._capacity.bits else None

    def _optimal_legs(self) -> list[Leg]:
        """Return the quickest schedule if it is needed and can be computed, or else []."""
        scheduler = self._scheduler
        if not self._capacity.bits or (self._study.has_orbits and not scheduler.is_done):
            return []
        bound_s = self._capacity.seconds_for(self._bits)
        if scheduler.is_done and bound_s >= NEAR_OPTIMUM * self._seconds(scheduler.now):
            return []
        program = self._program(scheduler.now)
        not_before = self._study.start + int(min(bound_s, self._capacity.span_s) * SECOND)
        return program.quickest(not_before) if program else []

    def _why_undelivered(self, needs_more_paths: bool) -> str:
        study = self._study
        source, target = study.places
        if needs_more_paths:
            return f"found no schedule with only {self._paths} paths at once: raise --paths"
        if study.has_orbits:
            span = format_span(self._seconds(self._scheduler.now))
            return (
                f"no data gets from {source} to {target} in the first {span}: `meshd links` lists "
                "the contacts of each, and `meshd route --explain` says why there is no path"
            )
        program = self._program(study.end)
        bits = program.most_bits() if program else self._scheduler.delivered_bits
        return (
            f"only {format_size(bits / 8)} of {format_size(self._size_bytes)} get from {source} to "
            f"{target} by {format_time(study.end)}: use a smaller --size or a longer plan"
        )

    def _daemons(self, optimum_s: float) -> dict[str, Any]:
        """Return how long daemons would take. A duration is None if they would not finish."""
        capacity = self._capacity
        is_lattice = self._study.context.is_lattice
        budget = budget_of_ends(self._study)
        rates = mean_rates(self._links, capacity, self._size_bytes, is_lattice, budget)
        if rates.window_bps * capacity.overlap_s < self._bits and capacity.span_s < DAY / SECOND:
            # Daemons take longer than the period so far, and contacts vary with the time of day.
            self._extend(0.0, self._study.start + DAY, WORK_US / 4)
            rates = mean_rates(self._links, capacity, self._size_bytes, is_lattice, budget)

        def duration_s(rate_bps: float) -> float | None:
            if not rate_bps:
                return None
            # The rate is a mean of samples, whose error must not let daemons beat the optimum.
            seconds = max(optimum_s, capacity.seconds_for_overlap(self._bits / rate_bps))
            return seconds if self._study.has_orbits or seconds <= capacity.span_s else None

        return {
            "duration_s": duration_s(rates.window_bps),
            "duration_without_window_s": duration_s(rates.paths_bps),
            "paths": rates.paths,
            "window_bytes": window_bytes(budget),
            "sampled_s": capacity.span_s,
        }


def _finish_of(legs: Sequence[Leg]) -> Instant:
    return max(leg.finish for leg in legs)
