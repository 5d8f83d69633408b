"""Random scenarios with gaps of hours: satellites without lasers, which pass over a few stations.

They have a generator of their own, because their work and faults must be timed by the passes.
Heartbeats are modelled and many fleets have one station, so that idle hours cost little CPU time.
"""

from collections import Counter
from random import Random

from msgspec.structs import replace

from meshd.base.mesh_tables import Cable
from sim.faults.registry import format_seconds
from sim.fuzz.pass_errors import TOLERATED_S, draw_truth
from sim.fuzz.recovery_time import fleet_recovery_s
from sim.scenario.actions import Action, Cut, Destroy, Drain, Kill, MapCalls, Submit
from sim.scenario.schema import ContactWindow, Liveness, NodeRules, Scenario

PASS_LENGTHS_S = (2, 40, 240, 240, 480, 480)
"""The lengths from which that of each pass is drawn. Two seconds barely suffice for a link."""

HANDOVER_EVERY_S = 290
"""Interval at which the link of a third station has a short gap."""

HANDOVER_S = 20
"""Length of that gap, which exceeds an election timeout."""

BUSY_ORBITS = 2
"""Number of orbits during which faults occur. Jobs are submitted in the first."""

ERROR_ORBITS = 4
"""Number of orbits during which passes differ from their prediction, if a fleet has a `[truth]`."""


class PassScenario:
    """Draws a fleet, its jobs and its faults. Half of all fleets have no fault in their timeline.

    Args:
        errors: The random stream for a `[truth]`, or None if passes happen as predicted.
    """

    def __init__(self, rng: Random, errors: Random | None = None) -> None:
        self._rng = rng
        self._errors = errors
        self.stations = tuple(f"g{k}" for k in range(rng.choice((1, 1, 1, 2, 3, 3))))
        # Stations that are linked gossip all the time, so their runs are kept shorter.
        self._orbit_s = 60 * rng.choice((95, 130, 240) if len(self.stations) == 1 else (35, 65))
        self._satellites = tuple(f"s{k}" for k in range(rng.randint(1, 3)))
        self._passes: dict[str, list[tuple[str, float, float]]] = {}
        """The (station, begin, finish) of each satellite's passes, in seconds after the start."""
        self.faults: Counter[str] = Counter()

    def draw(self, name: str) -> Scenario:
        """Return the scenario, whose jobs fail at their deadlines if they take too long."""
        rng = self._rng
        busy_s = (ERROR_ORBITS if self._errors else BUSY_ORBITS) * self._orbit_s
        # A station runs short work itself. Only hours of work are worth a wait for passes.
        lengths_s = (60, 600, self._orbit_s // 2, self._orbit_s)
        job_count = rng.choice((1, 1, 2))
        sizes = [(rng.choice((1, 2, 4, 7)), rng.choice(lengths_s)) for _ in range(job_count)]
        due_s = busy_s + fleet_recovery_s(sizes, self._orbit_s)
        end_s = due_s + self._orbit_s  # The last holder learns of the end at its next pass.
        self._passes = {sat: self._draw_passes(end_s + self._orbit_s) for sat in self._satellites}
        jobs = tuple(self._job(number, *size, due_s) for number, size in enumerate(sizes))
        timeline = tuple(self._fault(jobs) for _ in range(rng.choice((0, 0, 1, 2))))
        node = NodeRules(commit=f"{rng.choice((0, 10))}ms", roster="all")
        if not timeline and rng.random() < 0.3:
            jobs += (self._job_on_board(len(jobs), due_s),)
        if rng.random() < 0.3:
            timeline += (self._calls_across_a_gap(),)
        scenario = Scenario(
            name=name,
            question="Does every invariant hold across gaps of hours?",
            method=f"{len(self._satellites)} x satellite, {len(self.stations)} x station.",
            expectation="No invariant breaks, and every job is completed by its deadline.",
            duration=f"{end_s}s",
            members=(*self.stations, *self._satellites),
            cables=(Cable(("g0", "g1"), "20ms"),) if len(self.stations) > 1 else (),
            contacts=self._contacts(end_s + self._orbit_s),
            node=node,
            jobs=jobs,
            timeline=timeline,
            liveness=Liveness(f"{busy_s}s", f"{end_s - busy_s}s"),
            sample_every=f"{end_s}s",
        )
        if self._errors:
            return self._with_errors(scenario, self._errors)
        if rng.random() < 0.25:
            return self._with_returning_holder(scenario, end_s)
        return scenario

    def _with_errors(self, scenario: Scenario, rng: Random) -> Scenario:
        """Add a `[truth]`, and make the satellites' work more likely to meet its errors.

        One fleet in eight gets errors beyond the tolerance, and one in four gets them on the link
        of a third station too.
        """
        truth = draw_truth(rng, TOLERATED_S * (3 if rng.random() < 1 / 8 else 1), self.faults)
        if rng.random() >= 1 / 4 and not truth.is_only_of_clocks:
            truth = replace(truth, nodes=self._satellites)
        jobs = tuple(
            replace(job, shards=job.shards - 1, gather=True, varying=True)
            if job.shards > 1 and rng.random() < 0.3
            else job
            for job in scenario.jobs
        )
        # An executor that finds no worker polls for one, which would take minutes to simulate.
        has_calls = any(isinstance(action, MapCalls) for action in scenario.timeline)
        is_drained = rng.random() < 0.5 and not has_calls
        drains = (Drain(nodes=self.stations, at="5s"),) if is_drained else ()
        return replace(scenario, truth=truth, jobs=jobs, timeline=(*scenario.timeline, *drains))

    def _with_returning_holder(self, scenario: Scenario, end_s: int) -> Scenario:
        """Replace the jobs and faults by one job whose satellite misses the next two passes.

        The satellite is given up, and then it returns with its result. In half of the cases the job
        has two stages, and a station has run the first again by then, with another output.
        """
        firsts = {sat: passes[0] for sat, passes in self._passes.items()}
        sat = max(firsts, key=lambda each: firsts[each][2] - firsts[each][1])
        station, begin, finish = firsts[sat]
        work_s = round(max(1.2 * (finish - begin), 10.0), 1)  # It ends just after the pass.
        job = replace(scenario.jobs[0], source=station, sink=station, on=(sat, station))
        job = replace(job, shards=1, estimate_s=work_s, at=format_seconds(begin + 10))
        drain = Drain(nodes=(station,), at="5s")
        if self._rng.random() < 0.5:
            job = replace(job, shards=2, gather=True, varying=True, estimate_s=work_s / 3)
            back_s = begin + 3 * self._orbit_s
            drain = replace(drain, lasting=format_seconds(back_s - 10 - work_s * 5 / 6))
        at = format_seconds(finish + 1)
        lasting = format_seconds(3 * self._orbit_s - finish - 2)
        cuts = [Cut(between=(each, sat), at=at, lasting=lasting) for each in self.stations]
        self.faults = Counter({"pointing loss": len(cuts)})
        busy_s = ERROR_ORBITS * self._orbit_s
        liveness = Liveness(f"{busy_s}s", f"{end_s - busy_s}s")
        return replace(scenario, jobs=(job,), timeline=(*cuts, drain), liveness=liveness)

    def _contacts(self, until_s: int) -> tuple[ContactWindow, ...]:
        """Return the passes, and the link of a third station, whose gaps a guardian may have."""
        windows = [
            ((station, sat), begin, finish)
            for sat, passes in self._passes.items()
            for station, begin, finish in passes
        ]
        starts = range(0, until_s, HANDOVER_EVERY_S) if "g2" in self.stations else ()
        windows += [(("g1", "g2"), at, at + HANDOVER_EVERY_S - HANDOVER_S) for at in starts]
        return tuple(
            ContactWindow(ends, format_seconds(begin), format_seconds(finish))
            for ends, begin, finish in windows
        )

    def _draw_passes(self, until_s: int) -> list[tuple[str, float, float]]:
        """Return one pass in each orbit. One that is very short is followed by another."""
        rng = self._rng
        passes = []
        first_s = rng.choice((0, rng.randrange(self._orbit_s - 1_200)))
        for begin in range(first_s, until_s, self._orbit_s):
            length_s = rng.choice(PASS_LENGTHS_S) * rng.uniform(0.02, 1.0)
            length_s /= 20 if length_s < 1 else 1  # It ends while the dial is under way.
            passes.append((rng.choice(self.stations), float(begin), begin + length_s))
            if length_s < 30:
                passes.append((rng.choice(self.stations), begin + 700.0, begin + 800.0))
        return passes

    def _job(self, number: int, shards: int, estimate_s: int, due_s: int) -> Submit:
        """Return a job that is submitted at any time, or just before a pass ends."""
        rng = self._rng
        finish = self._passes[rng.choice(self._satellites)][0][2]
        at_s = max(10.0, rng.choice((rng.uniform(0, self._orbit_s), finish - rng.uniform(0, 0.2))))
        source, sink = (
            rng.choice(self._satellites if rng.random() < 0.2 else self.stations) for _ in range(2)
        )
        return Submit(
            source=source,
            sink=sink,
            name=f"job {number}",
            shards=shards,
            estimate_s=float(estimate_s),
            deadline_s=float(round(due_s - at_s)),
            at=format_seconds(at_s),
        )

    def _job_on_board(self, number: int, due_s: int) -> Submit:
        """Return a job of one shard, whose result waits on its satellite for the next pass."""
        sat = self._rng.choice(self._satellites)
        station, _, finish = self._passes[sat][0]
        job = self._job(number, 1, 10, due_s)
        at_s = finish + 20
        at = format_seconds(at_s)
        return replace(job, source=sat, sink=station, at=at, deadline_s=float(round(due_s - at_s)))

    def _calls_across_a_gap(self) -> MapCalls:
        """Return an executor whose calls go on for a minute beyond the end of a long pass."""
        sat = self._rng.choice(self._satellites)
        station, begin, finish = max(self._passes[sat][:2], key=lambda each: each[2] - each[1])
        at = format_seconds(max(begin + 3, finish - 40))
        return MapCalls(source=station, on=(station, sat), count=100, rate_hz=1.0, at=at)

    def _fault(self, jobs: tuple[Submit, ...]) -> Action:
        """Return a fault that spoils one pass, a restart in a gap, or the loss of a satellite."""
        rng = self._rng
        sat = rng.choice(self._satellites)
        latest_s = BUSY_ORBITS * self._orbit_s - 30
        station, begin, finish = rng.choice([p for p in self._passes[sat] if p[2] < latest_s])
        at = format_seconds(max(1.0, begin - 10))
        lasting = format_seconds(finish - begin + 20)
        in_gap = format_seconds(rng.uniform(finish, latest_s))
        faults: list[tuple[str, Action]] = [
            ("crash", Kill(nodes=(sat,), at=in_gap, lasting="10s")),
            ("crash", Kill(nodes=(rng.choice((sat, station)),), at=at, lasting=lasting)),
            ("pointing loss", Cut(between=(station, sat), at=at, lasting=lasting)),
        ]
        if not self.faults and all(sat not in (job.source, job.sink) for job in jobs):
            faults.append(("permanent loss", Destroy(nodes=(sat,), at=in_gap)))
        name, action = rng.choice(faults)
        self.faults[name] += 1
        return action
