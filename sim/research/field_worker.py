"""Worker process that solves the benchmark problem of `field.py` with one simulator's own API.

The worker runs under the interpreter in which that simulator is installed, so it imports nothing
from meshd unless meshd is the simulator. Its arguments are the simulator's name and a folder. It
reads `question.json` from the folder and writes `answer.json` there.
"""

import json
import logging
import math
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from importlib import import_module
from importlib.metadata import PackageNotFoundError, version
from itertools import combinations
from pathlib import Path
from typing import Any

Question = dict[str, Any]
"""The decoded `question.json`, which describes the constellation and the cities."""

Step = Callable[[int], Any]
"""A function that computes one instant, given in seconds after the epoch.

It returns either a next-hop table or the RTTs of all city pairs in ms.
"""


def _meshd(question: Question) -> Step:
    studies = import_module("sim.research.study")
    pairs = import_module("sim.research.all_pairs")
    source = studies.OfflineSource(question["preset"])
    study = studies.open_study(source, duration=f"{question['instants']}s")
    pairs.pair_paths(study.graph, study.start)  # loading the kernels counts as start-up time
    return lambda second: pairs.pair_paths(
        study.graph, study.start + second * 10**9
    ).rtt_ms.tolist()


def _hypatia(question: Question) -> Step:
    satgen = import_module("satgen")
    planes = question["planes"]
    slots = question["slots"]
    at_instant = import_module(
        "satgen.dynamic_state.generate_dynamic_state"
    ).generate_dynamic_state_at
    Path("tles.txt").write_text(f"{planes} {slots}\n{question['tles']}")
    rows = (f"{n},city{n},{city[0]},{city[1]},0\n" for n, city in enumerate(question["cities"]))
    Path("cities.txt").write_text("".join(rows))
    satgen.extend_ground_stations("cities.txt", "stations.txt")
    tles = satgen.read_tles("tles.txt")
    stations = satgen.read_ground_stations_extended("stations.txt")
    interface = {"number_of_interfaces": 1, "aggregate_max_bandwidth": 1.0}
    sky = tles["satellites"], stations, [tuple(pair) for pair in question["lasers"]]
    rules = (
        [interface] * (planes * slots + len(stations)),
        question["ground_range_m"],
        question["laser_range_m"],
        "algorithm_free_one_only_over_isls",
    )
    return lambda second: at_instant(".", tles["epoch"], second * 10**9, *sky, *rules, None, False)[
        "fstate"
    ]


def _leopath(question: Question) -> Step:
    main = import_module("leopath.main")
    config = main.load_config(str(Path(str(main.__file__)).with_name("config") / "starlink.yaml"))
    logging.disable(logging.CRITICAL)
    config["constellation"].update(
        num_orbits=question["planes"],
        num_sats_per_orbit=question["slots"],
        inclination_degree=question["inclination_deg"],
        mean_motion_rev_per_day=question["mean_motion_rev_day"],
    )
    altitude_m = question["altitude_m"]
    cone_deg = math.degrees(math.asin(altitude_m / question["ground_range_m"]))
    config["satellite"].update(altitude_m=altitude_m, cone_angle_degrees=cone_deg)
    config["ground_stations"] = [
        {"name": f"city{n}", "latitude": city[0], "longitude": city[1], "elevation_m": 0.0}
        for n, city in enumerate(question["cities"])
    ]
    sky = *main.setup_tles_and_satellites(config), main.setup_ground_stations(config)

    def step(second: int) -> Any:
        span = {"offset_ns": second * 10**9, "end_time_hours": (second + 0.5) / 3600}
        config["simulation"].update(span, time_step_minutes=1 / 60)
        return main.execute_simulation_run(config, *sky)[0]["fstate"]

    return step


def _dsns(question: Question) -> Step:
    """Set up dsns and return the function that computes one instant.

    dsns models the Earth as a sphere with zero rotation angle at the epoch, so it is given the
    inertial positions of the cities instead of their geographic coordinates.
    """
    parts = import_module("dsns.constellation")
    whole = import_module("dsns.multiconstellation")
    ids = import_module("dsns.helpers").IDHelper()
    lines = question["tles"].splitlines()
    lasers = parts.FixedISLHelper([tuple(pair) for pair in question["lasers"]])
    tles = list(zip(lines[1::3], lines[2::3], strict=True))
    epoch = datetime(2000, 1, 1, tzinfo=UTC)
    space = parts.TLEConstellation("space", tles, lasers, ids, epoch)
    places = import_module("numpy").array(question["inertial_cities"])
    ground = parts.GroundConstellation("ground", places, 0.0, 86_164.09, parts.NullISLHelper(), ids)
    cities = ground.satellites.ids
    sky = whole.MultiConstellation()
    sky.add_constellation(space)
    sky.add_constellation(ground)
    sky.add_ill_helper(
        whole.GroundILLHelper(cities, space.satellites.ids, None, question["ground_range_m"])
    )
    sky.update(0.0)
    router = import_module("dsns.message_actors").BestEffortRoutingDataProvider()
    router.initialize(sky, 0.0)

    def step(second: int) -> list[float]:
        sky.update(float(second))
        router.update(sky, float(second))
        return [2e3 * min(router.get_path_cost(*pair), 1e9) for pair in combinations(cities, 2)]

    return step


SIMULATORS: dict[str, tuple[str, str, Callable[[Question], Step]]] = {
    "meshd": ("meshd", "meshd-orbit", _meshd),
    "hypatia": ("satgen", "satgenpy", _hypatia),
    "leopath": ("leopath", "leopath", _leopath),
    "dsns": ("dsns", "dsns", _dsns),
}
"""Import name, distribution name and setup function of each simulator."""

NOT_INSTALLED = 3
"""Exit code with which the worker reports that the requested simulator is not installed."""


def _paths(table: dict[tuple[int, int], tuple[int, ...]], question: Question) -> list[list[int]]:
    """Follow a next-hop table to get the path of each city pair, empty if there is no path."""
    first = question["planes"] * question["slots"]
    paths = []
    for source, target in combinations(range(first, first + len(question["cities"])), 2):
        path = [source]
        while path[-1] not in (target, -1) and len(path) <= first:
            path.append(table.get((path[-1], target), (-1,))[0])
        paths.append(path if path[-1] == target else [])
    return paths


def main(name: str, folder: str) -> None:
    """Time simulator `name` on `question.json` in `folder`, and write `answer.json` there."""
    module, distribution, prepare = SIMULATORS[name]
    os.chdir(folder)
    question = json.loads(Path("question.json").read_bytes())
    if import_module("importlib.util").find_spec(module) is None:
        sys.exit(NOT_INSTALLED)
    step = prepare(question)
    answer: dict[str, Any] = {"start_s": time.process_time(), "steps_s": [], "version": "unknown"}
    for second in range(question["instants"]):
        began = time.process_time()
        result = step(second)
        answer["steps_s"].append(time.process_time() - began)
    if isinstance(result, dict):
        answer["paths"] = _paths(result, question)
    else:
        answer["rtt_ms"] = [rtt if rtt < 1e9 else None for rtt in result]
    with suppress(PackageNotFoundError):  # a checkout on PYTHONPATH has no package metadata
        answer["version"] = version(distribution)
    Path("answer.json").write_text(json.dumps(answer))


if __name__ == "__main__":
    main(*sys.argv[1:])
