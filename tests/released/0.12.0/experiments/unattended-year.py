"""Question: can satellites process pictures for more than a year with nobody logged in?

Method: three satellites with disks of 4 MiB take 60,000 pictures in 400 days, 52,000 of them on one
satellite. A standing job filters each picture on board and removes it. Two stations collect the
results and keep them for a week. The uplink has 9.6 kb/s, passes are up to a minute early or late,
and one in ten is lost. New elements are published every five days, except for three weeks. Bits
flip in pictures, programs and results, nodes reboot with clocks that are wrong by up to 20 years,
and one station is out for a week, so that a disk fills. A camera keeps a refused picture and offers
it again. The program is replaced halfway. The operator renews the certificates when a station
reports that they are about to expire, and rehearses that on the first day, so that both compared
months include the row of a renewed certificate. The busy satellite and the stations never restart
in the last 300 days, so that a leak has time to show.

Expectation: each picture has exactly one result, which is the right one for its version of the
program. Only a picture whose sole copy, or whose result, was damaged may end in an error. A station
hears of every kind of problem. In the last month, the nodes' tables, databases, stores and work are
within 1.1 times those of the second month. Work is counted in events and effects. The growth of the
CPU time is reported beside it, relative to a fixed task that shows how fast the machine was then.
"""

import time
from collections import Counter, defaultdict, deque
from copy import deepcopy
from datetime import date, timedelta
from math import degrees
from random import Random
from typing import Any

from sgp4.api import Satrec

from meshd.orbits.sky.formats.tle import circle_lines
from sim.experiment import ExperimentMesh
from sim.outcomes.outcome import Arrival

DAYS = 400
"""Number of days on which pictures are taken."""

LAST_PASSES_DAYS = 2
"""Number of days after the last picture, in which the remaining results come down."""

DAY_S = 86_400
"""Length of a day, in seconds."""

STRIPS = 10
"""Number of times a day that each camera takes a strip of pictures."""

BUSY = "sat-0-1"
"""The satellite that takes most pictures. The simulated operator owns all that are `sat-0-*`."""

SECOND = "sat-0-2"
"""A satellite that takes few pictures, and often reboots."""

THIRD = "sat-0-3"
"""Another satellite that takes few pictures."""

NORTH = "Weilheim"
"""The station of the busy satellite."""

SOUTH = "Awarua"
"""The station of the other satellites, which has no link to the northern one."""

ORIGINS = {BUSY: NORTH, SECOND: SOUTH, THIRD: SOUTH}
"""The station that collects the results of each satellite."""

PICTURE_BYTES = 40_000
"""Size of a picture."""

FILTER = {"estimate_s": 3, "model_bytes": 10_000, "output_bytes": 200, "urgent_bytes": 20_000}
"""The run time and the sizes of the program, and of its routine and urgent results."""

URGENT_SHARE = 0.05
"""Fraction of the pictures that show something urgent."""

FLIPS_EVERY = 33
"""Number of strips between two flipped bits, which is a little over three days."""

REBOOTS = (
    (0.03, BUSY, "-400d", "6h"),
    (0.05, NORTH, "40d", "3h"),
    (0.18, SECOND, "-7300d", "12h"),
    (0.22, BUSY, "1100d", "6h"),
    (0.42, THIRD, "45d", "12h"),
    (0.58, SECOND, "3m", "24h"),
    (0.70, THIRD, "-2h", "12h"),
    (0.89, SECOND, "400d", "6h"),
)
"""The fraction of the mission at each reboot, its node, the clock error and its duration."""

OUTAGE = 0.30, 0.0175
"""The start and the length of the northern station's outage, as fractions of the mission."""

REPLACED = 0.5
"""The fraction of the mission at which the program is replaced."""

WITHOUT_ELEMENTS = range(220, 238)
"""The days on which no new elements are published."""

SECOND_MONTH = range(30, 60)
"""The days with which the last 30 are compared."""

PROBLEMS = {
    "filling_disk": ("store-filling", "store-full"),
    "refused_file": ("file-refused",),
    "damage": ("blob-damaged",),
    "wrong_clock": ("clock-wrong",),
    "old_elements": ("elements-old",),
    "expiring_certificate": ("certificate-expiring",),
}
"""The kinds of problem that a station must hear of, each with the codes that report it."""

TABLE_SLACK = 50
"""Number of entries by which a single table may grow beyond 1.1 times, since small ones vary."""


def _catalog(day: int) -> str:
    """Return the elements of a day, in which each satellite is up to 15 s from its first orbit."""
    orbit = Satrec.twoline2rv(*circle_lines(90_000, "26001A", "26001.00000000", 97.5, 0, 0, 15.1))
    epoch = (date(2026, 1, 1) + timedelta(days=day)).strftime("%y%j.00000000")
    rng = Random(day)
    lines: list[str] = []
    for number, name in enumerate(ORIGINS):
        node_deg = 40 * number + degrees(orbit.nodedot) * 1_440 * day
        place_deg = 120 * number + degrees(orbit.mdot + orbit.argpdot) * 1_440 * day
        place = 97.5, node_deg % 360, (place_deg + rng.uniform(-1, 1)) % 360, 15.1
        lines += name, *circle_lines(90_001 + number, f"26001{'ABC'[number]}", epoch, *place)
    return "\n".join(lines) + "\n"


_UPDATES = [day for day in range(1, DAYS, 5) if day not in WITHOUT_ELEMENTS]
"""The days on which new elements are published."""

SCENARIO = {
    "catalog": "day-0.tle",
    "stations": [f"{NORTH}=47.9,11.1", f"{SOUTH}=-46.5,168.4"],
    "epoch": "2026-01-01T00:00:00Z",
    "duration": f"{DAYS + LAST_PASSES_DAYS}d",
    "sample_every": "1d",
    "link": {
        "isl": "none",
        "ground": "all",
        "min_elevation_deg": 20.0,
        "uplink_rate_bps": 9_600.0,
        "downlink_rate_bps": 2_000_000.0,
    },
    "node": {"operators": 1, "certificate_lifetime": "365d", "blobs_max_mb": 4},
    "hardware": [
        {"nodes": NORTH, "blobs_max_mb": 16, "results_max_age": "7d"},
        {"nodes": SOUTH, "blobs_max_mb": 2, "results_max_age": "7d"},
    ],
    "truth": {"shift": "60s", "lost": 0.1},
    "inline_files": [(f"day-{day}.tle", _catalog(day)) for day in (0, *_UPDATES)],
    "timeline": [
        {
            "do": "publish-sky",
            "at": f"{day}d",
            "from": NORTH,
            "files": f"day-{day}.tle",
            "effective": f"{day + 1}d",
        }
        for day in _UPDATES
    ],
    "parameters": {"busy_strip": 13, "other_strip": 1},
    "expect": {
        "pictures.taken": 60_000,
        "pictures.on_one_satellite_min": 50_001,
        "pictures.refused_min": 1,
        "pictures.missing": 0,
        "pictures.repeated": 0,
        "pictures.wrong": 0,
        "pictures.damaged_min": 1,
        "pictures.of_old_program_min": 1,
        "pictures.of_new_program_min": 1,
        **{f"days_seen.{kind}_min": 1 for kind in PROBLEMS},
        "renewals": 1,
        "expiring_at_end": 0,
        **{f"growth.{what}_max": 1.1 for what in ("tables", "rows", "row_bytes", "store", "work")},
        "growth.pinned_max": 1.1,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


async def experiment(mesh: ExperimentMesh) -> None:
    days = round(mesh.duration_s / DAY_S) - LAST_PASSES_DAYS
    cameras = _Cameras(mesh)
    ground = _Ground(mesh)
    months = {day: _Month() for day in (SECOND_MONTH.start, days - len(SECOND_MONTH))}
    await mesh.run_for("1s")
    await _start_jobs(mesh)
    await _renew(mesh)
    for day in range(days + LAST_PASSES_DAYS):
        work = await mesh.work()
        cpu_s = time.process_time()
        fixed_s = 0.0
        for strip in range(day * STRIPS, (day + 1) * STRIPS):
            await mesh.run_until((strip + 0.5) * DAY_S / STRIPS)
            await cameras.offer(strip if day < days else None)
            await _inject_faults(mesh, cameras, strip, days)
            await ground.watch(day)
            fixed_s += _time_fixed_task()
        cpu_s = time.process_time() - cpu_s - fixed_s
        for first, month in months.items():
            if first >= SECOND_MONTH.start and first <= day < first + len(SECOND_MONTH) <= days:
                await month.add_day(mesh, await mesh.work() - work, cpu_s, fixed_s)
    await mesh.run_until(mesh.duration_s)
    await ground.watch(days + LAST_PASSES_DAYS)
    _check_results(mesh, cameras, ground.results)
    ground.measure()
    if days >= SECOND_MONTH.stop + len(SECOND_MONTH):
        _compare(mesh, *months.values())


async def _start_jobs(mesh: ExperimentMesh, **keys: Any) -> None:
    for station in (NORTH, SOUTH):
        members = [name for name, origin in ORIGINS.items() if origin == station]
        keys |= {"name": station.lower(), "remove_files": True, **FILTER}
        mesh.claim(bool(await mesh.standing(station, "images/*", members, **keys)), "a job starts")


async def _renew(mesh: ExperimentMesh) -> None:
    await mesh.renew(NORTH, NORTH, BUSY)
    await mesh.renew(SOUTH, SOUTH, SECOND, THIRD)


def _time_fixed_task() -> float:
    """Return the CPU time of a task of a few milliseconds, which rises when the machine is busy."""
    began = time.process_time()
    for _ in range(5):
        deepcopy(SCENARIO)
    return time.process_time() - began


async def _inject_faults(mesh: ExperimentMesh, cameras: _Cameras, strip: int, days: int) -> None:
    """Inject the faults that are due just after a strip, while its pictures wait for their runs."""

    def is_due(fraction: float) -> bool:
        return strip == int(fraction * days * STRIPS)

    flip, rest = divmod(strip, min(FLIPS_EVERY, days))
    if flip and not rest and strip < days * STRIPS:
        satellite = (BUSY, SECOND, BUSY, THIRD)[flip % 4]
        blob = ("file", "program", "result")[flip % 3]
        keys = {"name": cameras.newest[satellite]} if blob == "file" else {}
        await mesh.flip_bit(satellite, blob=blob, **keys)
    for fraction, node, error, lasting in REBOOTS:
        if is_due(fraction):
            await mesh.reboot(node, by=error, lasting=lasting)
    if is_due(OUTAGE[0]):
        await mesh.outage(NORTH, lasting=OUTAGE[1] * days * DAY_S)
    if is_due(REPLACED):
        await _start_jobs(mesh, replace=True)


class _Cameras:
    """The cameras of all satellites, each of which keeps a picture until its node takes it."""

    def __init__(self, mesh: ExperimentMesh) -> None:
        self._mesh = mesh
        self._rng = Random(mesh.seed)
        self._waiting: dict[str, deque[tuple[str, bool]]] = {name: deque() for name in ORIGINS}
        self.taken: set[tuple[str, str]] = set()
        self.refused: set[tuple[str, str]] = set()
        self.newest = dict.fromkeys(ORIGINS, "**")
        """The name of the picture that each satellite has published last."""

    async def offer(self, strip: int | None) -> None:
        """Take a strip of pictures, unless the mission is over, and offer all that wait."""
        mesh = self._mesh
        for satellite, waiting in self._waiting.items():
            count = mesh.parameters["busy_strip" if satellite == BUSY else "other_strip"]
            for number in range(0 if strip is None else int(count)):
                waiting.append((f"images/{strip}-{number}.png", self._rng.random() < URGENT_SHARE))
                self.taken.add((satellite, waiting[-1][0]))
            while waiting:
                name, is_urgent = waiting[0]
                if not await mesh.publish(satellite, name, PICTURE_BYTES, urgent=is_urgent):
                    self.refused.update((satellite, each) for each, _ in waiting)
                    break
                self.newest[satellite] = name
                waiting.popleft()


class _Ground:
    """The operators, who collect the results and act only on what their stations know."""

    def __init__(self, mesh: ExperimentMesh) -> None:
        self._mesh = mesh
        self.results: list[Arrival] = []
        self._days_seen: defaultdict[str, set[int]] = defaultdict(set)
        self._expiring: set[str] = set()
        self._renewals = 0

    async def watch(self, day: int) -> None:
        mesh = self._mesh
        while arrival := await mesh.next_arrival(0):
            self.results.append(arrival)
        self._expiring.clear()
        for satellite, station in ORIGINS.items():
            for problem in await mesh.problems(station, satellite):
                self._days_seen[problem.code].add(day)
                if problem.code in PROBLEMS["expiring_certificate"]:
                    self._expiring.add(satellite)
        if self._expiring and not self._renewals:
            self._renewals += 1
            await _renew(mesh)

    def measure(self) -> None:
        for kind, codes in PROBLEMS.items():
            days = {day for code in codes for day in self._days_seen[code]}
            self._mesh.measure(f"days_seen.{kind}", len(days))
        self._mesh.measure("renewals", self._renewals)
        self._mesh.measure("expiring_at_end", len(self._expiring))


def _check_results(mesh: ExperimentMesh, cameras: _Cameras, results: list[Arrival]) -> None:
    counts = Counter((each.source, each.file) for each in results)
    others = [each for each in results if not mesh.is_right(each)]
    wrong = [each for each in others if each.code != "blob-damaged" or not mesh.was_damaged(each)]
    missing = sorted(cameras.taken - counts.keys())
    mesh.claim(not wrong, f"all results are right, but not {wrong[:3]}")
    mesh.claim(not missing, f"all pictures have a result, but not {missing[:3]}")
    row = {
        "taken": len(cameras.taken),
        "on_one_satellite": sum(satellite == BUSY for satellite, _ in cameras.taken),
        "refused": len(cameras.refused),
        "missing": len(missing),
        "repeated": counts.total() - len(counts),
        "wrong": len(wrong),
        "damaged": len(others) - len(wrong),
        "of_old_program": sum(each.version == 1 for each in results),
        "of_new_program": sum(each.version == 2 for each in results),
    }
    for column, value in row.items():
        mesh.measure(f"pictures.{column}", value)


class _Month:
    """The sums of the daily measurements of one month."""

    def __init__(self) -> None:
        self.totals: defaultdict[str, Counter[str]] = defaultdict(Counter)
        """Each measure for each node, or for the whole mesh under the name ""."""
        self.tables: Counter[str] = Counter()
        """The entries of each single table, and the rows of each kind, by node and name."""
        self.cpu_s = 0.0
        self.fixed_s = 0.0
        """The CPU time of the fixed task, which ran equally often in each month."""

    async def add_day(self, mesh: ExperimentMesh, work: int, cpu_s: float, fixed_s: float) -> None:
        self.cpu_s += cpu_s
        self.fixed_s += fixed_s
        self.totals["work"][""] += work
        for node in mesh.names:
            usage = await mesh.usage(node)
            self.totals["tables"][node] += sum(usage.tables.values())
            self.totals["rows"][node] += sum(usage.rows.values())
            self.totals["row_bytes"][node] += usage.row_bytes
            self.totals["store"][node] += usage.store_bytes
            self.totals["pinned"][""] += usage.pinned_bytes
            for name, size in (*usage.tables.items(), *usage.rows.items()):
                self.tables[f"{name} of {node}"] += size


def _compare(mesh: ExperimentMesh, second: _Month, last: _Month) -> None:
    """Measure the growth of the node that has grown most, and name each table that has grown."""
    days = len(SECOND_MONTH)
    for what, sums in second.totals.items():
        mesh.measure(f"growth.{what}", max(last.totals[what][node] / sums[node] for node in sums))
    mesh.measure("growth.cpu", (last.cpu_s / last.fixed_s) / (second.cpu_s / second.fixed_s))
    mesh.measure("cpu_s_per_day.second_month", second.cpu_s / days)
    mesh.measure("cpu_s_per_day.last_month", last.cpu_s / days)
    grown = [
        f"{name} from {second.tables[name] / days:.0f} to {total / days:.0f}"
        for name, total in sorted(last.tables.items())
        if total > 1.1 * second.tables[name] + TABLE_SLACK * days
    ]
    mesh.claim(not grown, f"no table grows with age, but these did: {', '.join(grown)}")
