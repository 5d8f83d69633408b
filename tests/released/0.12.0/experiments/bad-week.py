"""Question: what do the users of a small fleet get in a week in which everything goes wrong?

Method: three satellites without lasers, each with two slots and a disk of 1 MiB, pass over one
polar station. All week, passes are up to 90 s early or late, and one in ten is lost. A standing job
processes the picture that each satellite takes every two hours. A light user submits a small job
every six hours, and so does a heavy user at a high priority. Then the orbits change, one downlink
is flooded, the heavy user submits 96 shards of an hour, and a satellite is lost for good with its
share of them. The station is down for 14 hours, so that the disks fill. Last, a fourth satellite is
launched. The operator only publishes new elements and adds that satellite to the standing job.

Expectation: every shard and every picture has exactly one result, which is right. Only the pictures
on board the lost satellite have none. Not counting the station's outage, an urgent result is down
within 8 hours, and a small job ends within 12. Both kinds of small job overtake the batch. The
flooded link delivers at least 80% of its capacity, and the new satellite does both kinds of work.
"""

from collections import Counter, deque
from collections.abc import Iterable
from itertools import pairwise
from math import degrees, inf
from random import Random
from statistics import median

from sgp4.api import Satrec

from meshd.orbits.sky.formats.tle import circle_lines
from protocols.types import HOUR, SECOND, Instant
from sim.experiment import ExperimentMesh
from sim.outcomes.outcome import Arrival, CurveStyle, JobOutcome, PacketOutcome, PairContacts

STATION = "Svalbard"
"""The only ground station, at which the users submit their jobs and get all results."""

FLEET = ("sat-1", "sat-2", "sat-3", "sat-4")
"""All satellites that fly at some time of the week."""

FLOODED = "sat-1"
"""The satellite whose downlink is overloaded."""

LOST = "sat-3"
"""The satellite that is lost for good."""

LAUNCHED = "sat-4"
"""The satellite that is launched during the week."""

HOUR_S = 3_600
"""Length of an hour, in seconds."""

ELEMENTS_H = 24
"""The hour of the week at which the orbits change. Their elements are published 12 h earlier."""

OVERLOAD_H = range(48, 60)
"""The hours in which a downlink is overloaded."""

BATCH_H = 56
"""The hour at which the heavy user submits the batch."""

LOSS_H = 68
"""The hour at which a satellite is lost."""

OUTAGE_H = range(80, 94)
"""The hours in which the station is down without warning."""

LAUNCH_H = 120
"""The hour at which the new satellite is in orbit."""

QUIET_H = 10
"""Number of hours at the end in which no new work begins, so that all results can come down."""

ERROR_S = 90
"""The most by which a pass comes early or late, in seconds."""

DOWNLINK_BPS = 128_000.0
"""The rate of a downlink."""

DISK_MB = 1
"""The disk space of a satellite, in MiB."""

PICTURE_EVERY_H = 2
"""Number of hours between two pictures of a satellite."""

PICTURE_BYTES = 200_000
"""Size of a picture."""

RESULT_BYTES = 150_000
"""Size of the result of a picture, whether it is urgent or routine."""

FILTER = {"estimate_s": 20, "model_bytes": 10_000}
"""The run time and the size of the program that processes a picture."""

URGENT_SHARE = 0.2
"""Fraction of the pictures that show something urgent."""

DATAGRAM_BYTES = 190_000
"""Size of a datagram of the flood."""

DATAGRAMS_PER_H = 80
"""The rate of the flood, which is about three times what the satellite's passes carry."""

JOB = {"model_bytes": 10_000, "input_bytes": 1_000, "output_bytes": 1_000, "guardians": 1}
"""The sizes of the files of every job."""

BATCH = {"name": "batch", "user": "heavy", "shards": 96, "estimate_s": HOUR_S}
"""The heavy user's batch, which would fill all slots of the first fleet for 16 hours."""

SMALL_JOBS = {
    "light": {"user": "light", "shards": 2, "estimate_s": 600},
    "rush": {"user": "heavy", "shards": 2, "estimate_s": 600, "priority": 9},
}
"""The two kinds of small job: the light user's, and the heavy user's own of a high priority."""

SMALL_EVERY_H = 3
"""Number of hours between two small jobs, whose kinds alternate."""


URGENT_BOUND_H = 8
"""Most hours from an urgent picture to its result, not counting those of the station's outage."""

JOB_BOUND_H = 12
"""Most hours that a small job may take, not counting those of the station's outage."""

BIN_H = 3
"""Number of hours over which the figure adds up the traffic of the overloaded link."""


def _catalog(day: int, names: Iterable[str]) -> str:
    """Return the elements of a day, in which each satellite is up to 4 minutes from its slot."""
    orbit = Satrec.twoline2rv(*circle_lines(90_000, "26001A", "26001.00000000", 97.5, 0, 0, 15.1))
    lines: list[str] = []
    for name in names:
        number = FLEET.index(name)
        error_deg = Random(number).uniform(-15, 15) if day else 0
        node_deg = 45 * number + degrees(orbit.nodedot) * 1_440 * day
        place_deg = 90 * number + degrees(orbit.mdot + orbit.argpdot) * 1_440 * day + error_deg
        identity = 90_001 + number, f"26001{'ABCDE'[number]}", f"26{day + 1:03}.00000000"
        lines += name, *circle_lines(*identity, 97.5, node_deg % 360, place_deg % 360, 15.1)
    return "\n".join(lines) + "\n"


SCENARIO = {
    "catalog": "first.tle",
    "stations": [f"{STATION}=78.2,15.4"],
    "epoch": "2026-01-01T00:00:00Z",
    "duration": "7d",
    "sample_every": "1h",
    "link": {
        "isl": "none",
        "ground": "all",
        "min_elevation_deg": 5.0,
        "uplink_rate_bps": 64_000.0,
        "downlink_rate_bps": DOWNLINK_BPS,
    },
    "node": {"roster": "all", "slots": 2, "ground_slots": 0, "blobs_max_mb": DISK_MB},
    "hardware": [{"nodes": STATION, "blobs_max_mb": 1_000}],
    "truth": {"shift": f"{ERROR_S}s", "lost": 0.1},
    "inline_files": [
        ("first.tle", _catalog(0, FLEET[:3])),
        ("moved.tle", _catalog(1, FLEET[:3])),
        ("launch.tle", _catalog(5, [LAUNCHED])),
    ],
    "timeline": [
        {
            "do": "publish-sky",
            "at": f"{hour - 12}h",
            "from": STATION,
            "files": file,
            "effective": f"{hour}h",
            "add": True,
        }
        for hour, file in ((ELEMENTS_H, "moved.tle"), (LAUNCH_H, "launch.tle"))
    ],
    "expect": {
        "pictures_missing": 0,
        "pictures_repeated": 0,
        "pictures_wrong": 0,
        "pictures_lost_on_board_max": 3,
        "pictures_refused_min": 1,
        "pictures_of_new_satellite_min": 1,
        "shards_missing": 0,
        "shards_repeated": 0,
        "shards_wrong": 0,
        "shards_of_new_satellite_min": 1,
        "jobs_failed": 0,
        "jobs_unfinished": 0,
        "urgent.worst_hours_max": URGENT_BOUND_H,
        "light.worst_hours_max": JOB_BOUND_H,
        "rush.worst_hours_max": JOB_BOUND_H,
        "light.overtook_batch_min": 2,
        "rush.overtook_batch_min": 2,
        "flood_offered_share_min": 2,
        "flood_used_share_min": 0.8,
        "passes_missed_min": 1,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


async def experiment(mesh: ExperimentMesh) -> None:
    week = _Week(mesh)
    hours = int(mesh.duration_s // HOUR_S)
    await mesh.run_for("1s")
    await week.start_filter()
    for hour in range(hours):
        await week.strike(hour)
        await week.work(hour, is_quiet=hour >= hours - QUIET_H)
        for number in range(DATAGRAMS_PER_H if hour in OVERLOAD_H else 0):
            await mesh.run_until((hour + (number + 1) / DATAGRAMS_PER_H) * HOUR_S)
            week.datagrams.append(await mesh.send(FLOODED, STATION, DATAGRAM_BYTES, lifetime="3h"))
        await mesh.run_until((hour + 1) * HOUR_S)
    results = []
    while arrival := await mesh.next_arrival(0):
        results.append(arrival)
    await _report(mesh, week, results)


class _Week:
    """The blows of the week, the work of its cameras and users, and the record of both."""

    def __init__(self, mesh: ExperimentMesh) -> None:
        self._mesh = mesh
        self._rng = Random(mesh.seed)
        self._cameras: dict[str, deque[tuple[str, bool]]] = {name: deque() for name in FLEET[:3]}
        """The pictures that each flying satellite's camera keeps until its node has room."""
        self.taken: dict[tuple[str, str], Instant] = {}
        """The time at which each picture was taken, by its satellite and its name."""
        self.refused: set[tuple[str, str]] = set()
        self.jobs: list[str] = []
        self.datagrams: list[str] = []
        self.disks: list[tuple[float, float]] = []
        """The time of each sample, and the percentage in use of the fullest disk."""

    async def start_filter(self, *, replace: bool = False) -> None:
        keys = {"name": "filter", "remove_files": True, "replace": replace, **FILTER}
        keys |= {"output_bytes": RESULT_BYTES, "urgent_bytes": RESULT_BYTES}
        name = await self._mesh.standing(STATION, "images/*", list(self._cameras), **keys)
        self._mesh.claim(bool(name), "the standing job starts")

    async def strike(self, hour: int) -> None:
        """Deal the blow that is due at the start of an hour, if there is one."""
        mesh = self._mesh
        if hour == ELEMENTS_H:
            mesh.mark("orbits change")
        elif hour == OVERLOAD_H.start:
            mesh.mark(f"the link of {FLOODED} is overloaded", len(OVERLOAD_H) * HOUR_S)
        elif hour == BATCH_H:
            mesh.mark("a batch takes all slots")
            await self._submit(BATCH)
        elif hour == LOSS_H:
            mesh.mark(f"{LOST} is lost for good")
            await mesh.do("destroy", nodes=LOST)
            del self._cameras[LOST]
        elif hour == OUTAGE_H.start:
            mesh.mark("the station is down", len(OUTAGE_H) * HOUR_S)
            await mesh.outage(STATION, lasting=len(OUTAGE_H) * HOUR_S)
        elif hour == LAUNCH_H:
            mesh.mark(f"{LAUNCHED} is launched")
        elif hour == LAUNCH_H + PICTURE_EVERY_H:
            self._cameras[LAUNCHED] = deque()
            await self.start_filter(replace=True)

    async def work(self, hour: int, *, is_quiet: bool) -> None:
        """Submit the small job and take the pictures that are due, and sample the disks."""
        mesh = self._mesh
        turn, rest = divmod(hour, SMALL_EVERY_H)
        if not rest and not is_quiet:
            name = list(SMALL_JOBS)[turn % len(SMALL_JOBS)]
            await self._submit({"name": name, **SMALL_JOBS[name]})
        if hour % PICTURE_EVERY_H:
            return
        for satellite, waiting in self._cameras.items():
            if not is_quiet:
                waiting.append((f"images/{hour}.png", self._rng.random() < URGENT_SHARE))
                self.taken[satellite, waiting[-1][0]] = mesh.now
            while waiting:
                name, is_urgent = waiting[0]
                if not await mesh.publish(satellite, name, PICTURE_BYTES, urgent=is_urgent):
                    self.refused.update((satellite, each) for each, _ in waiting)
                    break
                waiting.popleft()
        pinned = max([(await mesh.usage(name)).pinned_bytes for name in self._cameras])
        self.disks.append((mesh.now_s, 100 * pinned / (DISK_MB << 20)))

    async def _submit(self, keys: dict[str, object]) -> None:
        deadline_s = 7 * 24 * HOUR_S
        self.jobs.append(
            await self._mesh.submit(STATION, STATION, deadline_s=deadline_s, **JOB, **keys)
        )


async def _report(mesh: ExperimentMesh, week: _Week, results: list[Arrival]) -> None:
    """Measure the week, and draw first what it did to the fleet and then what the users got."""
    pictures = [each for each in results if each.file]
    shards = [each for each in results if each.shard is not None]
    jobs = [await mesh.job(name) for name in week.jobs]
    _report_passes(mesh)
    _report_flood(mesh, [await mesh.packet(name) for name in week.datagrams], pictures)
    _report_disks(mesh, week)
    _report_pictures(mesh, week.taken, pictures)
    _report_small_jobs(mesh, jobs)
    _report_shards(mesh, jobs, shards)


def _report_passes(mesh: ExperimentMesh) -> None:
    """Plot the predicted passes of the flying satellites, and whether each has happened."""
    happened: list[tuple[float, float]] = []
    missed: list[tuple[float, float]] = []
    for number, satellite in enumerate(FLEET, 1):
        pair = _contacts_of(mesh, satellite)
        for begin, _ in pair.predicted:
            hour = _hour_of(mesh, begin)
            if satellite == LOST and hour >= LOSS_H:
                break
            is_real = any(abs(begin - actual) <= ERROR_S * SECOND for actual, _ in pair.actual)
            passes = happened if is_real and int(hour) not in OUTAGE_H else missed
            passes.append((hour * HOUR_S, number))
    panel = "Predicted passes of sat-1 to sat-4"
    mesh.plot(panel, f"happened, up to {ERROR_S} s early or late", happened, "dots")
    mesh.plot(panel, "did not happen", missed, "losses")
    mesh.measure("passes_happened", len(happened))
    mesh.measure("passes_missed", len(missed))


def _report_flood(
    mesh: ExperimentMesh, datagrams: list[PacketOutcome], pictures: list[Arrival]
) -> None:
    """Compare the datagrams and results on the overloaded link with what its passes can carry."""
    offered = [(each.sent_at, each.size_bytes) for each in datagrams]
    arrived = [(each.arrived_at, each.size_bytes) for each in datagrams if each.arrived_at]
    arrived += [(each.at, RESULT_BYTES) for each in pictures if each.source == FLOODED]
    passes = _contacts_of(mesh, FLOODED).actual
    capacity = [
        (begin, DOWNLINK_BPS / 8 * (finish - begin) / SECOND)
        for begin, finish in passes
        if int(_hour_of(mesh, begin)) not in OUTAGE_H
    ]
    totals = []
    for label, sizes in (("flood offered", offered), ("arrived", arrived), ("capacity", capacity)):
        megabytes = dict.fromkeys(range(0, round(mesh.duration_s / HOUR_S), BIN_H), 0.0)
        for at, size_bytes in sizes:
            megabytes[int(_hour_of(mesh, at)) // BIN_H * BIN_H] += size_bytes / 1e6
        steps = [(h * HOUR_S, mb) for hour, mb in megabytes.items() for h in (hour, hour + BIN_H)]
        style: CurveStyle = "bound" if sizes is capacity else "line"
        mesh.plot(f"Downlink of {FLOODED}, MB in {BIN_H} hours", label, steps, style)
        totals.append(sum(mb for hour, mb in megabytes.items() if hour in OVERLOAD_H))
    offered_mb, arrived_mb, capacity_mb = totals
    mesh.measure("flood_offered_share", offered_mb / capacity_mb)
    mesh.measure("flood_used_share", arrived_mb / capacity_mb)


def _report_disks(mesh: ExperimentMesh, week: _Week) -> None:
    panel = "Fullest disk on board, % in use"
    refused = [(_hour_of(mesh, week.taken[each]) * HOUR_S, 100) for each in sorted(week.refused)]
    mesh.plot(panel, "pictures, results and jobs", week.disks)
    mesh.plot(panel, "picture refused; the camera offers it again", refused, "losses")
    mesh.measure("pictures_refused", len(refused))


def _report_pictures(
    mesh: ExperimentMesh, taken: dict[tuple[str, str], Instant], results: list[Arrival]
) -> None:
    """Check that each picture has one right result, and plot how long each took."""
    counts = Counter((each.source, each.file) for each in results)
    missing = sorted(taken.keys() - counts.keys())
    on_board = [taken[each] for each in missing if each[0] == LOST]
    row = {
        "taken": len(taken),
        "lost_on_board": len(on_board),
        "missing": len(missing) - len(on_board),
        "repeated": counts.total() - len(counts),
        "wrong": sum(not mesh.is_right(each) for each in results),
        "of_new_satellite": sum(each.source == LAUNCHED for each in results),
    }
    for column, value in row.items():
        mesh.measure(f"pictures_{column}", value)
    panel = "Hours from a picture to its result on the ground"
    for kind, is_urgent in (("routine", False), ("urgent", True)):
        own = [each for each in results if each.urgent == is_urgent]
        _report_waits(mesh, panel, kind, kind, [(taken[r.source, r.file], r.at) for r in own])
    mesh.plot(panel, "bound for urgent results", _bound(mesh, URGENT_BOUND_H), "bound")
    losses = [(_hour_of(mesh, at) * HOUR_S, 0) for at in on_board]
    mesh.plot(panel, f"lost with {LOST}: {len(losses)} of {len(taken)}", losses, "losses")


def _report_small_jobs(mesh: ExperimentMesh, jobs: list[JobOutcome]) -> None:
    """Plot how long the small jobs took, and count those that have overtaken the batch."""
    panel = "Hours that a small job takes"
    spans = {job.job: (job.submitted_at, job.ended_at or mesh.now) for job in jobs}
    (batch,) = (spans[job.job] for job in jobs if job.name == "batch")
    for kind, label in (("light", "light user"), ("rush", "heavy user, high priority")):
        own = [spans[job.job] for job in jobs if job.name == kind]
        _report_waits(mesh, panel, kind, label, own)
        overtook = sum(batch[0] < begin and end < batch[1] for begin, end in own)
        mesh.measure(f"{kind}.overtook_batch", overtook)
    mesh.plot(
        panel, "bound, which pauses while the station is down", _bound(mesh, JOB_BOUND_H), "bound"
    )


def _report_shards(mesh: ExperimentMesh, jobs: list[JobOutcome], results: list[Arrival]) -> None:
    """Check that each shard has one right result, and plot the progress of the batch."""
    counts = Counter((each.name, each.shard) for each in results)
    size = sum(job.size for job in jobs)
    mesh.measure("shards_missing", size - len(counts))
    mesh.measure("shards_repeated", counts.total() - len(counts))
    mesh.measure("shards_wrong", sum(not mesh.is_right(each) for each in results))
    mesh.measure("shards_of_new_satellite", sum(each.source == LAUNCHED for each in results))
    (batch,) = (job for job in jobs if job.name == "batch")
    times = [batch.submitted_at, *(each.at for each in results if each.name == batch.job)]
    steps = [
        (_hour_of(mesh, at) * HOUR_S, count)
        for done, span in enumerate(pairwise(times))
        for at, count in ((span[0], done), (span[1], done), (span[1], done + 1))
    ]
    panel = "Shards of the heavy user's batch"
    mesh.plot(panel, "delivered", [*steps, (mesh.duration_s, len(times) - 1)])
    submitted_s = _hour_of(mesh, batch.submitted_at) * HOUR_S
    submitted = [(at, batch.size) for at in (submitted_s, mesh.duration_s)]
    mesh.plot(panel, "submitted", submitted, "bound")


def _report_waits(
    mesh: ExperimentMesh, panel: str, kind: str, label: str, spans: list[tuple[Instant, Instant]]
) -> None:
    """Plot each wait at its start, and measure the waits without the hours of the outage."""
    hours = [(_hour_of(mesh, begin), _hour_of(mesh, end)) for begin, end in spans]
    mesh.plot(panel, label, [(begin * HOUR_S, end - begin) for begin, end in hours], "dots")
    waits = [
        end - begin - max(0, min(end, OUTAGE_H.stop) - max(begin, OUTAGE_H.start))
        for begin, end in hours
    ]
    mesh.measure(f"{kind}.median_hours", median(waits or [inf]))
    mesh.measure(f"{kind}.worst_hours", max(waits, default=inf))


def _bound(mesh: ExperimentMesh, hours: int) -> list[tuple[float, float]]:
    """Return the longest allowed wait by its start, for a bound that pauses during the outage."""
    first = OUTAGE_H.start - hours
    longest = hours + len(OUTAGE_H)
    corners = [(0, hours), (first, hours), (first, longest), (OUTAGE_H.start, longest)]
    corners += [(OUTAGE_H.stop, hours)]
    return [*((hour * HOUR_S, wait) for hour, wait in corners), (mesh.duration_s, hours)]


def _contacts_of(mesh: ExperimentMesh, satellite: str) -> PairContacts:
    return next(pair for pair in mesh.contacts if satellite in (pair.a, pair.b))


def _hour_of(mesh: ExperimentMesh, at: Instant) -> float:
    """Return the hour of the week at an instant."""
    return mesh.now_s / HOUR_S - (mesh.now - at) / HOUR
