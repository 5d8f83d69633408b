"""Turns the rows of a table of requests into jobs with arrival times, and scales their load."""

from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from random import Random
from typing import Any, NamedTuple, cast

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.names import fold
from meshd.orbits.sky.places import point_of
from meshd.orbits.sky.stations import GroundStation, great_circle_km
from protocols.errors import InputError, NotFound
from protocols.types import Duration
from sim.scenario.actions import Infer, Submit, TableAction
from sim.scenario.cells import reading
from sim.scenario.files import action_from_mapping, check_action
from sim.scenario.table_rows import read_requests

TABLE_JOBS_MAX = 1_000_000
"""Maximum number of jobs from one table, after its load has been scaled."""


class TimedJob(NamedTuple):
    """A job of a table, with its arrival time."""

    after_ns: Duration
    """Time between the start of the table and the job's submission."""
    job: TableAction


def read_jobs(
    text: str,
    entry: TableAction,
    stations: Sequence[GroundStation],
    resolve: Callable[[TableAction], TableAction],
    warn: Callable[[str], None],
) -> list[TimedJob]:
    """Return the jobs of a table in the order of their arrival.

    Args:
        entry: The action that names the table, and gives the defaults.
        stations: The stations among which a request with a place finds the nearest.
        resolve: Checks the nodes of a job, and returns it with their exact names.
        warn: Is told of unused columns, empty cells and doubtful values.

    Raises:
        InputError: If the table is invalid. The message gives the line of a wrong row.
        ValueError: If its columns do not suffice.
    """
    table = read_requests(text, entry)
    plain = replace(entry, at="0s", table=UNSET, columns=UNSET, load=UNSET, part=UNSET)
    defaults: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(plain))
    station_at = cache(partial(_station_at, stations))

    def job_with(values: Mapping[str, Any]) -> TableAction:
        keys = {**defaults, **values}
        if place := keys.pop("place", ""):
            keys["from"] = station_at(place)
        return resolve(_action_with(keys))

    ignored = _foreign_names(entry, table.rows[0].values, job_with, warn)
    ids = set()
    jobs = []
    for row in table.rows:
        with reading("bad-csv", f"line {row.line}"):
            job = job_with({key: each for key, each in row.values.items() if key not in ignored})
            if isinstance(job, Submit) and job.id:
                if (job.source, job.id) in ids:
                    message = f"an earlier row has the id {job.id!r} too, and one id is one job"
                    raise ValueError(message)
                ids.add((job.source, job.id))
            jobs.append(TimedJob(row.after_ns, job))
    for note in table.notes:
        warn(note)
    return jobs


def with_load(jobs: Sequence[TimedJob], load: float, rng: Random) -> list[TimedJob]:
    """Thin out or repeat sorted jobs, so that there are `load` times as many in the same time.

    A random sample of the jobs makes up the fraction. The copies of a job have no id, and arrive
    at equal gaps until the next job does, which keeps the bursts and pauses of the trace.

    Raises:
        ValueError: If there would be more than `TABLE_JOBS_MAX` jobs, or none.
    """
    total = round(load * len(jobs))
    if not 0 < total <= TABLE_JOBS_MAX:
        limit = f"a table may give 1 to {TABLE_JOBS_MAX:,}"
        raise ValueError(f"a load of {load:g} gives {total:,} jobs, but {limit}")
    whole, rest = divmod(total, len(jobs))
    sampled = set(rng.sample(range(len(jobs)), rest))
    scaled = []
    for index, (after_ns, job) in enumerate(jobs):
        count = whole + (index in sampled)
        gap_ns = jobs[min(index + 1, len(jobs) - 1)].after_ns - after_ns
        for copy in range(count):
            each = replace(job, id="") if copy and isinstance(job, Submit) else job
            scaled.append(TimedJob(after_ns + gap_ns * copy // count, each))
    return scaled


def _foreign_names(
    entry: TableAction,
    first: Mapping[str, Any],
    job_with: Callable[[Mapping[str, Any]], TableAction],
    warn: Callable[[str], None],
) -> set[str]:
    """Return the keys of nodes and places for which a published trace has names of its own.

    The first row decides, so that one misspelt name further down remains an error.
    """
    ignored = set()
    work = {key: first[key] for key in ("tokens", "output_bytes") if key in first}
    for key in ("place", "from", "to", "on"):
        if entry.source and entry.columns and key not in entry.columns and key in first:
            try:
                job_with(work | {key: first[key]})
            except ValueError, InputError:
                warn(f"no column is taken for `{key}`, because the mesh has no {first[key]!r}")
                ignored.add(key)
    return ignored


def _station_at(stations: Sequence[GroundStation], place: str) -> str:
    """Return the name of the station that is called `place`, or else is nearest to it."""
    if not stations:
        raise ValueError("a request with a place needs `stations`, and the scenario has none")
    named = [each for each in stations if fold(each.name) == fold(place)]
    try:
        point = named[0] if named else point_of(place)
    except NotFound as error:
        raise ValueError(f"{error.message} (a place may be coordinates)") from None
    return min(named or stations, key=lambda each: great_circle_km(each, point)).name


def _action_with(keys: dict[str, Any]) -> TableAction:
    """Build and check the job or the request of a row."""
    if not keys["from"]:
        raise ValueError("the request has no origin: give `from`, or a place in the table")
    if keys["do"] == "infer":
        return _request_with(keys)
    return _job_with(keys | {"to": keys["to"] or keys["from"]})


def _job_with(keys: dict[str, Any]) -> Submit:
    """Build and check a job. The search for all its faults is slow, so only a bad row has it."""
    try:
        job = msgspec.convert(keys, Submit)
    except msgspec.ValidationError:
        action_from_mapping(keys)
        raise
    check_action(job, "")
    return job


def _request_with(keys: dict[str, Any]) -> TableAction:
    """Build and check a request to a language model."""
    if not keys["tokens"]:
        raise ValueError("the request has no tokens to generate: give `tokens`, or a column")
    return cast(Infer, action_from_mapping(keys))
