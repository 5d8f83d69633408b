"""Hypatia, LEOPath, dsns and meshd on one question: how long each takes, and what it answers.

Each runs `field_worker.py` in a new process with one thread, and is timed by its processor time.
"""

from __future__ import annotations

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

from meshd.adapters.user_files import read_user_text
from meshd.contacts.trajectory import FloatArray
from meshd.names import not_found
from meshd.offline import OfflineSource
from meshd.sky.frames import latitudes_deg
from meshd.sky.hypatia_presets import HYPATIA_SHELLS, hypatia_plus_grid, shell_tle
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Instant
from sim.report.study_folder import Findings, joined
from sim.research import field_worker
from sim.research.all_pairs import pair_paths
from sim.research.study import Advance, Study, ignore_progress, open_study

SHELL = "starlink_550"
QUESTION = (
    "Hypatia's first shell of Starlink (1,584 satellites, +Grid) and its 100 cities: "
    "the shortest way between each of the 4,950 pairs, at instants a second apart."
)
REMARKS = {
    "meshd": "also has the next hop of every satellite",
    "hypatia": "also has the next hop of every satellite, and writes it to a file",
    "leopath": "also has the next hop of every satellite",
    "dsns": "searches once for each pair, and lets cities relay, which shortens ways",
}
SAME_MS = 0.01
"""Round trips that differ by less are the same: 1.5 km of way."""

_ONE_THREAD = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")


class _Answer(msgspec.Struct):
    """Of the last instant: round trips, or paths."""

    version: str
    start_s: float
    steps_s: list[float]
    rtt_ms: list[float | None] = []
    paths: list[list[int]] = []


def compare_field(
    pythons: Mapping[str, str], instants: int, advance: Advance = ignore_progress
) -> Findings:
    """`pythons` has the interpreter of each simulator that this one lacks. Raises "bad-options"."""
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
    """The answer, or why there is none. As a file, the worker would see our modules as its own."""
    worker = read_user_text(Path(field_worker.__file__))
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "question.json").write_bytes(msgspec.json.encode(question))
        program = Path(python).expanduser().absolute() if "/" in python else python
        command = [str(program), "-c", worker, name, folder]
        try:
            run = subprocess.run(command, capture_output=True, env=os.environ | _ONE_THREAD)
        except OSError as error:
            raise InputError("bad-options", f"cannot run {python}: {error.strerror}") from None
        if run.returncode == field_worker.NOT_INSTALLED:
            distribution = field_worker.SIMULATORS[name][1]
            return f"not installed: pip install {distribution}, and give --python {name}=PYTHON"
        if run.returncode or not (answer := Path(folder, "answer.json")).is_file():
            said = run.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            return f"failed: {said or f'no answer, exit code {run.returncode}'}"
        return msgspec.json.decode(answer.read_bytes(), type=_Answer)


def _round_trips(answer: _Answer, study: Study, at: Instant) -> FloatArray:
    """Paths are measured with our positions."""
    if not answer.paths:
        return np.array(answer.rtt_ms, dtype=np.float64)
    light_ns = study.plan.light_time_ns
    lengths = [
        sum(light_ns(a, b, at) for a, b in pairwise(path)) or np.nan for path in answer.paths
    ]
    return 2 * np.array(lengths) / MILLISECOND
