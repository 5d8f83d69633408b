"""Question: does work cross passes on a real fleet without lasers, and what does its day cost?

Method: Planet's 207 satellites and 12 stations, joined by fibre, run for a day. Each satellite
takes a picture every hour, which a standing job filters on board, and one result in twenty is
urgent. Every four hours a station submits 20 shards of ten minutes, which only satellites can run.

Expectation: no node is declared dead, and no shard is placed twice.
"""

from random import Random
from typing import NamedTuple

from sim.experiment import ExperimentMesh
from tests import outside_data

DATA = outside_data.path("data/planet")
"""The folder with the fleet's orbital elements and its stations."""

ELEVATION_DEG = 10.0
"""Minimum elevation of a satellite above a station's horizon."""

PICTURE_EVERY_S = 3_600
"""Interval between the pictures of one satellite."""

JOB_EVERY_S = 14_400
"""Interval between ordinary jobs."""

FILTER_S = 5.0
"""Run time of the filter on one picture."""

URGENT_SHARE = 0.05
"""Fraction of the pictures whose result is urgent."""

SCENARIO = {
    "catalog": str(DATA / "fleet-2022-06-22.tle"),
    "stations": [str(DATA / "stations.csv")],
    "epoch": "2022-06-23T12:00:00Z",
    "duration": "24h",
    "link": {
        "isl": "none",
        "ground": "all",
        "min_elevation_deg": ELEVATION_DEG,
        "uplink_rate_bps": 1e6,
        "downlink_rate_bps": 1e8,
        "terrestrial_rate_bps": 1e9,
    },
    "node": {"roster": "all"},
}
"""The scenario that the experiment runs in."""


class Picture(NamedTuple):
    """One picture that a satellite takes."""

    at_s: float
    node: str
    name: str
    is_urgent: bool


def pictures(satellites: list[str], every_s: float, end_s: float) -> list[Picture]:
    """Return the pictures of a run in order of time. Each satellite has its own random phase."""
    taken = []
    for node in satellites:
        rng = Random(node)
        at_s = rng.uniform(1, every_s)
        while at_s < end_s:
            name = f"images/{round(at_s)}.png"
            taken.append(Picture(at_s, node, name, rng.random() < URGENT_SHARE))
            at_s += every_s
    return sorted(taken)


async def experiment(mesh: ExperimentMesh) -> None:
    satellites = [name for name in mesh.names if name not in mesh.stations]
    await mesh.run_for("0.5s")
    sizes = {"output_bytes": 200, "urgent_bytes": 20_000}
    await mesh.standing(mesh.stations[0], "images/*", satellites, estimate_s=FILTER_S, **sizes)
    jobs = 0
    for picture in pictures(satellites, PICTURE_EVERY_S, mesh.duration_s):
        if (job_at_s := 60 + jobs * JOB_EVERY_S) <= picture.at_s:
            await mesh.run_until(job_at_s)
            station = mesh.stations[jobs % len(mesh.stations)]
            await mesh.submit(station, station, shards=20, estimate_s=600.0, deadline_s=86_400.0)
            jobs += 1
        await mesh.run_until(picture.at_s)
        await mesh.publish(picture.node, picture.name, 100_000, urgent=picture.is_urgent)
