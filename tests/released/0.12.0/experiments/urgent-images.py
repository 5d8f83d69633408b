"""Question: how much sooner do urgent pictures reach the ground if satellites filter on board?

Method: two satellites without lasers fly in a sun-synchronous orbit at 525 km, and see one polar
station for minutes in each orbit. For an hour, each takes a picture of 1 MB every 40 s, which is
far more than a pass at 1 Mb/s can carry. One picture in ten shows something urgent. A standing job
filters the pictures on board: it sends an urgent one down first, and only a summary of any other.
Two more satellites fly in the same places and take the same pictures, but send all of them down in
order. The pictures begin when every satellite has its job, and the run lasts until all are down.

Expectation: with the filter, every urgent picture arrives in the first pass that can carry it, and
the mean delay falls by a quarter or more. The downlink carries less than a fifth of the bytes.
"""

from math import nan
from random import Random
from statistics import fmean

from protocols.types import MINUTE, Instant
from sim.experiment import ExperimentMesh
from sim.outcomes.outcome import Arrival

SHELL = "D/10h30:525:sso:2/1/0"
"""The orbits of one fleet, as a constellation code."""

FLEETS = {"filtered": "s1", "in_order": "s2"}
"""The prefix of the satellites' names in each fleet."""

PICTURE_BYTES = 1_000_000
"""Size of a picture."""

SUMMARY_BYTES = 200
"""Size of the filter's result for a picture that is not urgent."""

FILTER_S = 3
"""Run time of the filter on one picture, in seconds."""

SCENARIO = {
    "constellation": f"{SHELL}+{SHELL}",
    "stations": ["Svalbard=78.2,15.4"],
    "epoch": "2026-01-01T21:00:00Z",
    "duration": "8h",
    "link": {
        "isl": "none",
        "ground": "all",
        "min_elevation_deg": 10.0,
        "uplink_rate_bps": 250_000.0,
        "downlink_rate_bps": 1_000_000.0,
    },
    "node": {"roster": "all"},
    "parameters": {"pictures": 90, "every_s": 40, "urgent_share": 0.1},
    "expect": {
        "filtered.missing": 0,
        "in_order.missing": 0,
        "filtered.missed_a_pass": 0,
        "delay_share_max": 0.75,
        "bytes_share_max": 0.2,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""

Pictures = dict[tuple[str, str], tuple[Instant, bool]]
"""The time and the urgency of each picture, by its satellite and its name."""


async def experiment(mesh: ExperimentMesh) -> None:
    (station,) = mesh.stations
    await mesh.run_for("1s")
    job = {"estimate_s": FILTER_S, "model_bytes": 10_000}
    sizes = {"output_bytes": SUMMARY_BYTES, "urgent_bytes": PICTURE_BYTES}
    await mesh.standing(station, "images/*", "s1-*", name="filtered", **job, **sizes)
    await mesh.standing(
        station, "images/*", "s2-*", name="in-order", output_bytes=PICTURE_BYTES, **job
    )
    await mesh.run_for("95m")  # Within one orbit, every satellite gets its job and the program.
    pictures = await _take_pictures(mesh)
    arrivals: list[Arrival] = []
    while arrival := await mesh.next_arrival():
        arrivals.append(arrival)
    ours = _measure(mesh, "filtered", pictures, arrivals)
    theirs = _measure(mesh, "in_order", pictures, arrivals)
    mesh.measure("delay_share", ours["minutes_mean"] / theirs["minutes_mean"])
    mesh.measure("bytes_share", ours["megabytes"] / (theirs["megabytes"] or nan))


async def _take_pictures(mesh: ExperimentMesh) -> Pictures:
    rng = Random(mesh.seed)
    places = [name.removeprefix("s1") for name in mesh.names if name.startswith("s1")]
    pictures: Pictures = {}
    for number in range(int(mesh.parameters["pictures"])):
        await mesh.run_for(mesh.parameters["every_s"])
        for place in places:
            is_urgent = rng.random() < mesh.parameters["urgent_share"]
            for prefix in FLEETS.values():
                key = (prefix + place, f"images/{number}.png")
                await mesh.publish(*key, PICTURE_BYTES, urgent=is_urgent)
                pictures[key] = (mesh.now, is_urgent)
    return pictures


def _measure(
    mesh: ExperimentMesh, fleet: str, pictures: Pictures, arrivals: list[Arrival]
) -> dict[str, float]:
    """Record and return the measurements of one fleet."""
    job = fleet.replace("_", "-")
    own = [each for each in arrivals if each.name == job and each.code == "ok"]
    urgent = [each for each in own if pictures[each.source, each.file][1]]
    taken = [pictures[each.source, each.file][0] for each in urgent]
    minutes = [(each.at - at) / MINUTE for each, at in zip(urgent, taken, strict=True)]
    whole = len(urgent) if fleet == "filtered" else len(own)
    row = {
        "urgent": len(urgent),
        "minutes_mean": fmean(minutes or [nan]),
        "minutes_worst": max(minutes, default=nan),
        "missed_a_pass": sum(
            each.at > _end_of_next_pass(mesh, each.source, at)
            for each, at in zip(urgent, taken, strict=True)
        ),
        "megabytes": (whole * PICTURE_BYTES + (len(own) - whole) * SUMMARY_BYTES) / 1e6,
        "missing": len(pictures) // len(FLEETS) - len(own),
    }
    for column, value in row.items():
        mesh.measure(f"{fleet}.{column}", value)
    return row


def _end_of_next_pass(mesh: ExperimentMesh, satellite: str, taken_at: Instant) -> Instant:
    """Return the end of the first pass that leaves a minute to filter and send a picture."""
    assert mesh.plan is not None
    passes = mesh.plan.contacts_of(mesh.plan.index_of(satellite))
    return min(each.finish for each in passes if each.finish > taken_at + MINUTE)
