"""Comparison of meshd's speed and results with the simulators Hypatia, LEOPath and dsns.

This implements `meshsim field`. All simulators solve the same shortest-path problem. Each runs
`field_worker.py` in a new single-threaded process and is measured by its CPU time.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

import msgspec
import numpy as np

from meshd.base.names import not_found
from meshd.host.adapters.user_files import read_user_text
from meshd.host.offline import OfflineSource
from meshd.orbits.contacts.trajectory import FloatArray
from meshd.orbits.sky.frames import latitudes_deg
from meshd.orbits.sky.hypatia_presets import HYPATIA_SHELLS, hypatia_plus_grid, shell_tle
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Instant
from sim.report.study_folder import Findings, joined
from sim.research import field_worker
from sim.research.all_pairs import pair_paths
from sim.research.study import Advance, Study, ignore_progress, open_study

SHELL = "starlink_550"
"""Name of the Hypatia constellation preset on which the simulators are compared."""

QUESTION = (
    "Hypatia's first shell of Starlink (1,584 satellites, +Grid) and its 100 cities: "
    "the shortest path between each of the 4,950 pairs, at instants a second apart."
)
"""Description of the problem that every simulator solves, printed above the results."""

REMARKS = {
    "meshd": "also computes the next hop of every satellite",
    "hypatia": "also computes the next hop of every satellite, and writes it to a file",
    "leopath": "also computes the next hop of every satellite",
    "dsns": "searches once for each pair, and lets cities relay, which shortens paths",
}
"""The simulators to compare, each with a note on how its work differs from the common problem."""

SAME_MS = 0.01
"""Tolerance within which two RTTs count as equal. It corresponds to 1.5 km of path length."""

_ONE_THREAD = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")
"""Environment variables that restrict numerical libraries to one thread, for fair timing."""


class _Answer(msgspec.Struct):
    """A simulator's CPU times, and either its RTTs or its paths for the last instant."""

    version: str
    start_s: float
    """CPU time from process start until the simulator is ready for the first instant."""
    steps_s: list[float]
    """CPU time spent on each instant."""
    rtt_ms: list[float | None] = []
    paths: list[list[int]] = []


def compare_field(
    pythons: Mapping[str, str], instants: int, advance: Advance = ignore_progress
) -> Findings:
    """Run each installed simulator on the same problem and compare CPU times and RTTs.

    Simulators that fail or are not installed are listed under "missing" in the summary.

    Args:
        pythons: The Python interpreter to use, by simulator name. Defaults to the current one.
        instants: The number of instants to compute, one second apart.

    Raises:
        NotFound: "bad-options" for an unknown simulator name.
        InputError: "bad-options" if an interpreter cannot be run.
    """
    for name in sorted(pythons.keys() - REMARKS.keys()):
        raise not_found("bad-options", "simulator", name, REMARKS)
    study = open_study(OfflineSource(f"hypatia:{SHELL}"), duration=f"{instants}s")
    last = study.start + (instants - 1) * SECOND
    question = _question(study, instants)
    ours = pair_paths(study.graph, last).rtt_ms
    rows = []
    missing = {}
    for number, (name, remark) in enumerate(REMARKS.items()):
        answer = _ask(name, pythons.get(name, sys.executable), question)
        if isinstance(answer, str):
            missing[name] = answer
            continue
        theirs = _round_trips(answer, study, last)
        same = np.isclose(theirs, ours, rtol=0, atol=SAME_MS, equal_nan=True)
        times = {"start_s": answer.start_s, "instant_s": median(answer.steps_s)}
        agreement = {"same_share": float(same.mean()), "rtt_mean_ms": float(np.nanmean(theirs))}
        rows.append(
            {"simulator": name, "version": answer.version, **times, **agreement, "remark": remark}
        )
        advance((number + 1) / len(REMARKS))
    summary = {"question": QUESTION, "simulators": rows, "missing": missing}
    return Findings(summary, {"simulators": joined(rows)})


def _question(study: Study, instants: int) -> dict[str, Any]:
    """Describe the constellation and cities as the JSON input for `field_worker.py`."""
    shell = HYPATIA_SHELLS[SHELL]
    stations_m = 1e3 * study.sky.states(study.start)[0][study.sky.n_satellites :]
    x, y, z = stations_m.T
    angles = np.array([latitudes_deg(stations_m), np.degrees(np.arctan2(y, x))])
    return {
        "preset": f"hypatia:{SHELL}",
        "instants": instants,
        "planes": shell.planes,
        "slots": shell.slots,
        "altitude_m": 1e3 * shell.altitude_km,
        "inclination_deg": shell.inclination_deg,
        "mean_motion_rev_day": shell.mean_motion_rev_day,
        "tles": shell_tle(shell),
        "lasers": hypatia_plus_grid(shell.planes, shell.slots),
        "ground_range_m": 1e3 * shell.ground_range_max_km,
        "laser_range_m": 1e3 * shell.isl_range_max_km,
        "cities": [(city.latitude_deg, city.longitude_deg) for city in study.sky.stations],
        "inertial_cities": np.column_stack([*angles, np.sqrt(x * x + y * y + z * z)]).tolist(),
    }


def _ask(name: str, python: str, question: dict[str, Any]) -> _Answer | str:
    """Run one simulator in a subprocess and return its answer, or the reason why it gave none.

    The worker's source is passed with `python -c`. Running it as a file would put this package's
    directory on `sys.path`, where its modules could shadow those of the simulator. For the same
    reason it runs in a folder of its own, as that Python may be too old for the option -P.
    """
    worker = read_user_text(Path(field_worker.__file__))
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "question.json").write_bytes(msgspec.json.encode(question))
        program = Path(python).expanduser().absolute() if "/" in python else python
        command = [str(program), "-c", worker, name, folder]
        try:
            run = subprocess.run(
                command, capture_output=True, env=os.environ | _ONE_THREAD, cwd=folder
            )
        except OSError as error:
            raise InputError("bad-options", f"cannot run {python}: {error.strerror}") from None
        if run.returncode == field_worker.NOT_INSTALLED:
            distribution = field_worker.SIMULATORS[name][1]
            return f"not installed: give --python {name}=PYTHON, a Python that has {distribution}"
        if run.returncode or not (answer := Path(folder, "answer.json")).is_file():
            last_line = run.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            return f"failed: {last_line or f'no answer, exit code {run.returncode}'}"
        return msgspec.json.decode(answer.read_bytes(), type=_Answer)


def _round_trips(answer: _Answer, study: Study, at: Instant) -> FloatArray:
    """Return an answer's RTTs in ms. If it holds paths, measure them with meshd's site
    positions.
    """
    if not answer.paths:
        return np.array(answer.rtt_ms, dtype=np.float64)
    light_ns = study.plan.light_time_ns
    lengths = [
        sum(light_ns(a, b, at) for a, b in pairwise(path)) or np.nan for path in answer.paths
    ]
    return 2 * np.array(lengths, np.float64) / MILLISECOND
