"""Leave-one-group-out cross-validation of the access model, by site and by day.

A `SiteDay` holds the round-trip times (RTTs) of one site on one UTC day, and a profile fitted to
them. Each is predicted twice without its own group. The model adds to its geometry the training
profile that best predicts the other training data (their medoid). The baseline uses no model: it
quotes the median of the training data's percentiles. Neither learns from a day on which pings beat
the light time, unless there is no other.
"""

import dataclasses
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from msgspec.structs import replace

from meshd.base.intake.columns import is_harmless
from meshd.base.intake.tables import read_table
from meshd.base.names import did_you_mean, fold
from meshd.host.adapters.user_files import read_user_text
from meshd.orbits.contacts.access_profile import (
    RANGED,
    STARLINK_PHASE_NS,
    STARLINK_SLOT_NS,
    AccessProfile,
    slot_number,
)
from meshd.orbits.contacts.trajectory import FloatArray
from meshd.orbits.sky import GroundStation, format_time
from meshd.orbits.sky.places import point_of
from protocols.errors import InputError, NotFound
from protocols.types import HOUR
from sim.report.study_folder import Findings
from sim.research.access_fit import fit_access, repeat_probes, rounded, too_fast_share
from sim.research.measurements import read_measurements
from sim.research.round_trips import RoundTrips
from sim.research.study import Study
from sim.research.validation import predicted_by_slot
from sim.scenario.cells import cells_of, reading

GEOMETRY_SLOTS = 32
"""Number of slots of each site and day in which the light time is computed.

Only distributions are compared, so the other slots take the light time of a nearby one.
"""

_DAY_NS = 24 * HOUR
"""Length of a UTC day."""

_PERCENTILES = [int(name[1:]) for name in RANGED]
"""The percentiles of the RTT that are compared."""

_REQUIRED = ("SITE", "FILE", "TERMINAL", "POP")
"""The columns that a list of traces must have."""

_OPTIONAL = ("SERVER", "SERIES", "COLUMNS", "NOTE")
"""The other columns that a list of traces may have."""


class ListedTrace(NamedTuple):
    """One row of a list of traces, with the measurements that it names."""

    site: str
    terminal: GroundStation
    onwards: list[GroundStation]
    """The terrestrial route after the gateway: the point of presence, then perhaps a server."""
    measured: RoundTrips


class SiteDay(NamedTuple):
    """The probes of one trace on one UTC day, their light times, and a profile fitted to them."""

    site: str
    day: str
    measured: RoundTrips
    geometry_ms: FloatArray
    profile: AccessProfile

    @property
    def measured_ms(self) -> FloatArray:
        """The measured value of each percentile in `RANGED`."""
        return np.asarray(np.nanpercentile(self.measured.rtt_ms, _PERCENTILES))

    def predicted_ms(self, profiles: Sequence[AccessProfile], seed: int) -> FloatArray:
        """Return the percentiles that each profile predicts here, with a row for each profile."""
        usable = np.flatnonzero(~np.isnan(self.measured.rtt_ms + self.geometry_ms))
        kept = usable[:: -(-usable.size // 1_000)]  # the repetitions supply enough samples
        repeated = repeat_probes(self.measured.sent_at[kept], self.geometry_ms[kept], seed)
        return np.array([np.percentile(repeated.rtt_ms(each), _PERCENTILES) for each in profiles])


def read_trace_list(path: Path) -> list[ListedTrace]:
    """Read a table of sites, and the file of measurements that each row names, relative to it.

    Raises:
        InputError: "bad-measurements" if the table or one of its files is invalid.
    """
    traces = []
    spellings: dict[str, str] = {}
    lines: dict[tuple[str, str | None, str | None], int] = {}
    with reading("bad-measurements", path):
        text = read_user_text(path)
        for row in read_table(text, lambda header: "SITE" in header, has_numbers=False):
            with reading("bad-measurements", f"line {row.line}"):
                cells = {name: cell.strip() for name, cell in cells_of(row).items() if cell.strip()}
                extra = [name for name in cells if name not in _REQUIRED + _OPTIONAL]
                if unknown := [n for n in extra if not is_harmless(n, row.header.index(n))]:
                    known = [name.lower() for name in _REQUIRED + _OPTIONAL]
                    name = unknown[0].lower()
                    raise ValueError(f"unknown column {name!r}{did_you_mean(name, known)}")
                if missing := [name.lower() for name in _REQUIRED if name not in cells]:
                    raise ValueError(f"give {' and '.join(missing)}")
                file = path.parent / Path(cells["FILE"]).expanduser()
                source = file, cells.get("SERIES"), cells.get("COLUMNS")
                key = os.path.realpath(file), *source[1:]
                if (first := lines.setdefault(key, row.line)) != row.line:
                    raise ValueError(f"line {first} names the same measurements: remove one")
                site = spellings.setdefault(fold(cells["SITE"]), cells["SITE"])
                onwards = [_place(cells[name]) for name in ("POP", "SERVER") if name in cells]
                terminal = _place(cells["TERMINAL"])
                traces.append(ListedTrace(site, terminal, onwards, read_measurements(*source)))
        if len(spellings) < 2 and len({day for t in traces for day, _ in _days(t.measured)}) < 2:
            raise ValueError("cross-validation needs at least two sites or two days")
    return traces


def _place(cell: str) -> GroundStation:
    """Return the place in a cell, or raise a `ValueError` to which the caller adds the line."""
    try:
        return point_of(cell)
    except NotFound as error:
        raise ValueError(f'{error.message}; coordinates need quotes, as in "48.5,-123.4"') from None


def _days(measured: RoundTrips) -> Iterator[tuple[str, RoundTrips]]:
    for begin in (np.unique(measured.sent_at // _DAY_NS) * _DAY_NS).tolist():
        yield format_time(begin)[:10], measured.during(begin, begin + _DAY_NS)


def site_days(study: Study, trace: ListedTrace, seed: int) -> Iterator[SiteDay | tuple[str, str]]:
    """Fit a profile to each day of a trace. For a day that cannot be used, yield it and the reason.

    Args:
        study: The constellation. Without ground stations, a gateway is assumed at the PoP.
    """
    if not study.sky.stations:
        study = study.with_stations(trace.onwards[:1])
    for day, measured in _days(trace.measured):
        slot = slot_number(measured.sent_at)
        slots = np.unique(slot[~np.isnan(measured.rtt_ms)])
        if not slots.size:
            yield day, "no probe was answered"
            continue
        sampled = np.unique(slots[np.linspace(0, slots.size - 1, GEOMETRY_SLOTS).astype(int)])
        light_ms = np.array([_light_ms(study, trace, each) for each in sampled.tolist()])
        if np.isnan(light_ms).all():
            yield day, "no path in this constellation"
            continue
        row = np.searchsorted(sampled, slot).clip(max=sampled.size - 1)
        try:
            profile = fit_access(measured, light_ms[row], seed)
        except InputError:
            yield day, "too few answered probes with a path"
            continue
        share = too_fast_share(measured, np.where(sampled[row] == slot, light_ms[row], np.nan))
        profile = replace(profile, too_fast_share=share)
        yield SiteDay(trace.site, day, measured, light_ms[row], profile)


def _light_ms(study: Study, trace: ListedTrace, slot: int) -> float:
    begin = slot * STARLINK_SLOT_NS + STARLINK_PHASE_NS
    brief = dataclasses.replace(study, start=begin, end=begin + STARLINK_SLOT_NS)
    return float(predicted_by_slot(brief, trace.terminal, trace.onwards)["predicted_ms"][0])


class _Trial(NamedTuple):
    """The percentiles that the model and the baseline predict for one left-out site and day."""

    case: SiteDay
    profile: AccessProfile
    model_ms: FloatArray
    baseline_ms: FloatArray


def cross_validate(
    cases: Sequence[SiteDay], given: AccessProfile | None, home: str | None, seed: int
) -> tuple[Findings, AccessProfile]:
    """Predict each site without its own data, and each day without its own data.

    Args:
        given: A profile to test as it is, in addition.
        home: The site to which `given` was fitted. It is left out of that test, and its percentiles
            are a second baseline.

    Returns:
        The findings, and the given or else the most typical profile, with its range between sites.
    """
    profiles = [case.profile for case in cases] + ([given] if given else [])
    predicted = np.array([case.predicted_ms(profiles, seed) for case in cases])
    measured = np.array([case.measured_ms for case in cases])
    misses = np.abs(np.log(predicted / measured[:, None])).mean(axis=2)
    sites, days = np.array([(case.site, case.day) for case in cases]).T
    is_sound = np.array([not case.profile.too_fast_share for case in cases])

    def typical(training: np.typing.NDArray[np.bool_]) -> int:
        rows = np.flatnonzero(training)
        return int(rows[misses[np.ix_(rows, rows)].mean(axis=0).argmin()])

    tests: dict[str, list[_Trial]] = {"site": [], "day": [], "given": [], "home": []}
    for row, case in enumerate(cases):
        elsewhere = sites != case.site
        trainings = {"site": elsewhere, "day": _prefer(days != case.day, ~elsewhere)}
        if given and case.site != home:
            trainings |= {"given": elsewhere, "home": sites == (home or "")}
        for test, allowed in trainings.items():
            if (training := _prefer(allowed, is_sound)).any():
                chosen = typical(training) if test in ("site", "day") else -1
                baseline_ms = np.median(measured[training], axis=0)
                trial = _Trial(case, profiles[chosen], predicted[row, chosen], baseline_ms)
                tests[test].append(trial)
    summary = {test: _scores(trials) if trials else None for test, trials in tests.items()}
    rows = [_row(test, trial) for test, trials in tests.items() for trial in trials]
    table = {name: [row[name] for row in rows] for name in (rows[0] if rows else ())}
    profile = given or profiles[typical(_prefer(np.ones(len(cases), bool), is_sound))]
    if scores := summary["given" if given else "site"]:
        profile = rounded(replace(profile, **scores["range"]))
    return Findings({"tests": summary}, {"predictions": table}), profile


def _prefer(
    allowed: np.typing.NDArray[np.bool_], better: np.typing.NDArray[np.bool_]
) -> np.typing.NDArray[np.bool_]:
    """Narrow a selection to its better members, if it has any."""
    return allowed & better if (allowed & better).any() else allowed


def _scores(trials: Sequence[_Trial]) -> dict[str, Any]:
    """Summarise one test: its absolute relative errors, and the range of measured / predicted."""
    measured = np.array([trial.case.measured_ms for trial in trials])
    model = np.array([trial.model_ms for trial in trials])
    baseline = np.array([trial.baseline_ms for trial in trials])
    errors = {"model": np.abs(model / measured - 1), "baseline": np.abs(baseline / measured - 1)}
    scores: dict[str, Any] = {"count": len(trials), "range": {}}
    for name, error in errors.items():
        scores[name] = dict(zip(RANGED, np.median(error, axis=0).tolist(), strict=True))
        scores[name]["worst"] = float(error.max())
    scores["model_wins"] = int((errors["model"].sum(axis=1) < errors["baseline"].sum(axis=1)).sum())
    for name, ratios in zip(RANGED, (measured / model).T, strict=True):
        scores["range"][f"{name}_low"] = float(np.percentile(ratios, 10, method="lower"))
        scores["range"][f"{name}_high"] = float(np.percentile(ratios, 90, method="higher"))
    return scores


def _row(test: str, trial: _Trial) -> dict[str, Any]:
    case = trial.case
    values = {"measured": case.measured_ms, "model": trial.model_ms, "baseline": trial.baseline_ms}
    answered = (1 - trial.profile.mean_loss) * (1 - trial.profile.outage_share)
    return {
        "test": test,
        "site": case.site,
        "day": case.day,
        "probes": case.measured.sent_at.size,
        **{
            f"{kind}_{name}_ms": float(ms[column])
            for column, name in enumerate(RANGED)
            for kind, ms in values.items()
        },
        "measured_loss": float(case.measured.loss.mean()),
        "model_loss": 1 - answered,
    }
