"""`PredictedSky`, the positions, contacts, routes and graphs of a constellation, without nodes."""

from __future__ import annotations

import reprlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import fields
from datetime import UTC, datetime, timedelta
from functools import cached_property, lru_cache, partial
from math import nan
from operator import attrgetter
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeAlias, get_args

import numpy as np

from meshd.base.intake.places import Point, split_places
from meshd.host.adapters.terminal import print_warning
from meshd.host.adapters.user_files import is_file
from meshd.host.offline import LatticeContext, OfflineContext, OfflineSource
from meshd.orbits.contacts import LinkPolicy
from meshd.orbits.contacts.open_links import OpenLinks
from meshd.orbits.lattice import Lattice
from meshd.orbits.sky.places import place_in, site_in
from meshd.orbits.sky.sources import LoadedSky
from meshd.orbits.sky.staleness import describe_stale_elements
from meshd.orbits.sky.stations import GroundStation, to_fixed
from meshd.orbits.sky.timescale import DAY, FloatArray, IntArray, format_time, parse_time
from meshd.queries.answer import (
    ROUTE_WINDOW_NS,
    LinkAnswer,
    RouteAnswer,
    RouteLeg,
    parse_period,
    plan_links,
)
from meshd.queries.predictor import Predictor
from meshd.queries.query import RouteQuery
from meshd.queries.snapshots import POSSIBLE_SETTINGS, lattice_links, possible_links, sites_within
from protocols.errors import InputError
from protocols.types import MICROSECOND, SECOND, Duration, Instant
from sim.scenario.function_objects import FunctionObject, raising_failures
from sim.scenario.times import RunTime, TimeSpan, datetime_ns, from_numpy, span_ns, unix_instant

if TYPE_CHECKING:
    import networkx as nx
    from pandas import DataFrame
    from scipy.sparse import csr_array

    from sim.scenario.topology import Topology

GRAPH_LINKS_MAX = 1_000_000
"""Maximum number of links in a networkx graph, which needs about 500 bytes for each."""

When: TypeAlias = RunTime | None
"""An instant: a time after the start, a `datetime` with a zone, or text as `--at` takes it."""

Texts: TypeAlias = str | PathLike[str] | Iterable[str | PathLike[str]]
"""One value of a repeatable option, or several."""

Stations: TypeAlias = str | PathLike[str] | Iterable[Any]
"""Text as `--stations` takes it, a file, coordinates by name, or a list of texts and tuples."""

Weight: TypeAlias = Literal["delay_ms", "length_km", "rate_bps"]
"""The quantities that a matrix of links can hold."""


class PredictedSky:
    """A constellation whose positions, links and routes are computed on request, without nodes.

        sky = sim.PredictedSky("starlink-1", stations=["London", "Tokyo"])
        graph = sky.graph(at=60)

    Each method's `at` is a number of seconds or a `timedelta` after `start`, a `datetime` with a
    zone, a Unix time, or text such as "20m". The default is `start`. Invalid arguments raise
    `InputError`, and unknown names `NotFound`. A sky can be pickled, as a process pool requires.

    Args:
        constellation: A preset or a constellation code, as for `--constellation`.
        stations: Cities, coordinates or files of stations, as for `--stations`. Coordinates
            may also be numbers, as in `{"Esrange": (67.88, 21.07)}`.
        link: The settings of `--link`, as a dictionary or as "KEY=VALUE" texts. In a
            dictionary, `isl` and `routing` may be functions.
        catalog: Files of orbital elements or ephemerides, instead of `constellation`.
        bookings: Files of booked passes.
        start: The instant from which times count. It is now by default, or a duration after now.
    """

    def __init__(
        self,
        constellation: str | None = None,
        stations: Stations = (),
        link: Mapping[str, Any] | Texts = (),
        *,
        catalog: Texts = (),
        bookings: Texts = (),
        start: When = None,
    ) -> None:
        files = _texts(catalog)
        if bool(constellation) == bool(files):
            raise InputError("usage", 'give a constellation such as "iridium", or else `catalog`')
        texts, functions = _link_settings(link)
        source = OfflineSource(
            constellation,
            files,
            link=texts,
            bookings=_texts(bookings),
            functions=functions,
            unchecked=POSSIBLE_SETTINGS,
        )
        context = source.open(station_texts(stations), allow_lattice=True)
        zero = _instant_of(start, context.now)
        warnings = context.report_source(zero, SECOND)["warnings"]
        self._attach(context, zero - zero % MICROSECOND, warnings)

    def _attach(self, context: OfflineContext, zero: Instant, warnings: Sequence[str]) -> None:
        assert context.loaded is not None and context.policy is not None
        self._context = context
        self._sky = context.loaded.sky
        self._policy = context.policy
        self._zero = zero
        self._warnings = list(warnings)
        self._checked_days = {0}

    def __getstate__(self) -> dict[str, Any]:
        caches = ("_predictor", "_lattice")
        return {name: value for name, value in vars(self).items() if name not in caches}

    def __repr__(self) -> str:
        sizes = f"satellites: {self.n_satellites:,}, stations: {len(self.stations):,}"
        return f"<PredictedSky from {format_time(self._zero)}, {self._policy.name}, {sizes}>"

    @property
    def names(self) -> Sequence[str]:
        """The satellites and then the stations, in the order of the rows of all arrays."""
        return self._sky.names

    @property
    def n_satellites(self) -> int:
        """The number of satellites, which is also the row of the first station."""
        return self._sky.n_satellites

    @property
    def stations(self) -> tuple[str, ...]:
        """The names of the ground stations."""
        return tuple(station.name for station in self._sky.stations)

    @property
    def start(self) -> datetime:
        """The instant from which times count, in UTC."""
        return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=self._zero // MICROSECOND)

    @property
    def warnings(self) -> tuple[str, ...]:
        """The warnings so far about the orbits, the settings and unusable lasers."""
        return (*self._warnings, *self._context.laser_warnings)

    def index(self, name: str) -> int:
        """Return the row of a satellite or a station, which may be named as in a command."""
        site = place_in(self._sky, str(name))
        return site if isinstance(site, int) else site_in(self._sky, name)

    def positions(
        self, at: When = None, *, frame: Literal["earth", "inertial"] = "earth"
    ) -> FloatArray:
        """Return the positions of all sites in km, of shape (sites, 3), with NaN if one is unknown.

        Args:
            frame: `earth` is Earth-fixed (ECEF), and `inertial` is the frame of SGP4 (TEME).
        """
        _check_choice("frame", frame, ("earth", "inertial"))
        instants = np.array([self._instant(at)])
        inertial, _ = self._sky.states_at(instants)
        return np.asarray((to_fixed(inertial, instants) if frame == "earth" else inertial)[0])

    def graph(
        self, at: When = None, *, possible: bool = False, around: str | None = None, hops: int = 1
    ) -> nx.Graph:
        """Return the links of an instant as a new `networkx.Graph` of the sites' names.

        Nodes have `kind` and `site`, their row. Edges have `length_km`, `delay_ms`, `delay_ns`,
        `rate_bps` and `back_bps`. On a ground link, the last two are the downlink and the uplink.

        Args:
            possible: Include every link within the geometric limits, such as range, line of sight
                and elevation, whether or not a terminal or an antenna serves it. The latitude
                limit of a polar preset applies too, unless `cross_plane_latitude_max_deg` is 90.
            around: Keep only the sites that are at most `hops` links away from this one.

        Raises:
            InputError: "graph-too-large" above `GRAPH_LINKS_MAX` links.
        """
        is_whole = isinstance(hops, int | np.integer)
        if not is_whole or hops < 0 or (around is None and hops != 1):
            raise InputError("usage", "`hops` must be a whole number from 0, and needs `around`")
        instant = self._instant(at)
        links_of = self._links_at(instant, possible)
        if around is None:
            sites = np.arange(self._sky.n_sites)
        else:
            sites = sites_within(links_of, self.index(around), hops)
        links = links_of(sites).touching(sites, ends=2)
        if links.a.size > GRAPH_LINKS_MAX:
            message = f"the graph has {links.a.size:,} links, and the limit is {GRAPH_LINKS_MAX:,}"
            advice = "use `matrix`, or `around` with fewer `hops`"
            raise InputError("graph-too-large", f"{message}: {advice}")
        return links.graph(sites.tolist(), self.names, self._sky.kinds, instant)

    def matrix(
        self, at: When = None, *, weight: Weight = "delay_ms", possible: bool = False
    ) -> csr_array:
        """Return the links of `graph` as a sparse adjacency matrix, for `scipy.sparse.csgraph`.

        The entry [i, j] is the `weight` of the link from `names[i]` to `names[j]`.
        """
        from scipy.sparse import csr_array  # imported late, because a graph does not need it

        _check_choice("weight", weight, get_args(Weight))
        count = self._sky.n_sites
        links = self._links_at(self._instant(at), possible)(np.arange(count))
        there = getattr(links, weight)
        back = links.back_bps if weight == "rate_bps" else there
        ends = np.hstack([[links.a, links.b], [links.b, links.a]]).astype(np.int32)
        return csr_array((np.concatenate([there, back]), tuple(ends)), shape=(count, count))

    def contacts(self, duration: TimeSpan, at: When = None, *, of: str | None = None) -> DataFrame:
        """Return the contacts of a period, clipped to it, as a pandas DataFrame.

        The columns are `a`, `b`, `begin` and `finish` (UTC), `duration_s`, `range_begin_km`,
        `range_finish_km`, `rate_bps` from `a` to `b`, and `back_bps`.

        Args:
            duration: The length of the period that begins at `at`, in seconds if it is a number.
            of: The only site whose contacts to list. A lattice requires it.
        """
        from sim.outcomes.run_tables import import_pandas  # imports much of the simulator

        pandas = import_pandas()
        begin = self._instant(at)
        end = begin + parse_period(f"{max(span_ns(duration), 0)}ns")
        self._check_covers(end - 1)
        if of is not None:
            rows = self._context.links(self.names[self.index(of)], begin, end)
        elif self._context.is_lattice:
            raise InputError("usage", "a lattice lists the contacts of one site: add of=NAME")
        else:
            rows = plan_links(self._context.plan(begin, end), None, begin, end)
        header = [field.name for field in fields(LinkAnswer)]
        table = pandas.DataFrame(map(attrgetter(*header), rows), columns=header)
        return table.assign(
            begin=pandas.to_datetime(table.begin, utc=True),
            finish=pandas.to_datetime(table.finish, utc=True),
            back_bps=[row.back_bps or row.rate_bps for row in rows],
        )

    def route(
        self,
        source: str,
        target: str,
        at: When = None,
        *,
        by: Literal["delay", "hops", "energy"] = "delay",
    ) -> RouteAnswer:
        """Return the route of `meshd route`, with its `path`, `legs`, `one_way_ms` and `rtt_ms`.

        Raises:
            MeshError: "no-route", with the physical reason, if the sites are not connected then.
        """
        _check_choice("by", by, ("delay", "hops", "energy"))
        ends = self.index(source), self.index(target)
        begin = self._instant(at)
        window = begin, begin + ROUTE_WINDOW_NS
        rule = self._policy.routing
        with raising_failures((rule,) if isinstance(rule, FunctionObject) else ()):
            predictor = self._predictor(begin, ROUTE_WINDOW_NS)
            answer = predictor.route(ends, window, RouteQuery(by=by)).answer
        answer["path"] = tuple(answer["path"])
        answer["legs"] = tuple(RouteLeg(leg.pop("from"), **leg) for leg in answer["legs"])
        answer["rtt_ms"] = nan if answer["rtt_ms"] is None else answer["rtt_ms"]
        return RouteAnswer(*(answer[field.name.rstrip("_")] for field in fields(RouteAnswer)))

    @cached_property
    def _predictor(self) -> Callable[[Instant, Duration], Predictor]:
        return lru_cache(1)(self._context.predictor)

    @cached_property
    def _lattice(self) -> Lattice:
        return self._context.lattice()

    def _links_at(self, at: Instant, possible: bool) -> Callable[[IntArray], OpenLinks]:
        """Return a function that lists the links of some sites at an instant."""
        if possible:
            return possible_links(self._sky, self._policy, at).touching
        if self._context.is_lattice:
            return partial(lattice_links, self._lattice, at)
        return self._context.plan(at, at + 1).open_links(at).touching

    def _instant(self, at: When) -> Instant:
        instant = _instant_of(at, self._zero)
        self._check_covers(instant)
        self._check_elements(instant)
        return instant

    def _check_elements(self, at: Instant) -> None:
        """Warn of elements that are stale at an instant, once for each day after the start."""
        day = (at - self._zero) // DAY
        if day in self._checked_days:
            return
        self._checked_days.add(day)
        for line in describe_stale_elements(self._sky.during(at, at + 1).elements, at):
            self._warnings.append(line)
            print_warning(line)

    def _check_covers(self, at: Instant) -> None:
        """Raise InputError "bad-time" if nothing can be predicted for an instant."""
        if abs(at) >= 2**63:
            message = "the time is not in the years 1678 to 2261"
            raise InputError("bad-time", f"{message}: a number counts seconds from the start")


class RunSky(PredictedSky):
    """The sky that is in effect at an instant of a run, which is the default of `at`."""

    def __init__(self, topology: Topology, start: Instant, now: Instant) -> None:
        sky = topology.sky_at(now)
        assert sky is not None
        kind = LatticeContext if topology.lattice else OfflineContext
        self._attach(kind((), now, LoadedSky(sky), topology.policy), start, topology.warnings)
        self._periods = topology.true_sky.periods if topology.true_sky else [(0, sky)]

    def _instant(self, at: When) -> Instant:
        return self._context.now if at is None else super()._instant(at)

    def _check_covers(self, at: Instant) -> None:
        super()._check_covers(at)
        in_effect = next(sky for since, sky in reversed(self._periods) if since <= max(at, 0))
        if in_effect is not self._sky:
            message = f"another version of the sky is in effect at {format_time(at)}"
            raise InputError("bad-time", f"{message}: read `sky` when the run is at that time")


def _texts(given: Texts) -> list[str]:
    return [str(given)] if isinstance(given, str | PathLike) else [str(each) for each in given]


def _check_choice(name: str, value: str, choices: Sequence[str]) -> None:
    if value not in choices:
        raise InputError("usage", f"`{name}` must be one of {', '.join(choices)}, not {value!r}")


def _link_settings(link: Mapping[str, Any] | Texts) -> tuple[list[str], dict[str, FunctionObject]]:
    """Split link settings into "KEY=VALUE" texts, and the functions by their keys."""
    if not isinstance(link, Mapping):
        return _texts(link), {}
    texts = []
    functions = {}
    for key, value in link.items():
        if key in ("isl", "routing") and callable(value):
            functions[key] = FunctionObject.from_callable(f"link.{key}", value)
        elif hasattr(LinkPolicy, f"{key}_ns"):
            texts.append(f"{key}_ns={span_ns(value)}")
        else:
            texts.append(f"{key}={value}")
    return texts, functions


def _instant_of(at: When, zero: Instant) -> Instant:
    if at is None:
        return zero
    if isinstance(at, str) and (at.startswith("+") or "-" in at):
        return parse_time(at, zero)
    if isinstance(at, np.datetime64):  # A contact's bounds need the nanoseconds too.
        return datetime_ns(from_numpy(at)) + span_ns(at - at.astype("datetime64[us]"))
    if isinstance(at, datetime):
        return datetime_ns(at)
    return unix_instant(at) or zero + span_ns(at)


def station_texts(given: Stations) -> list[str]:
    """Return one text for each station or file, or raise InputError "bad-station"."""
    if isinstance(given, str):
        return [given] if is_file(Path(given)) else split_places([given])
    if not isinstance(given, Iterable):
        return _entry_texts(given)
    entries = [from_numpy(each) for each in (given.items() if hasattr(given, "items") else given)]
    if any(isinstance(each, float) for each in entries):  # The list is itself one point.
        return _entry_texts(entries)
    return [text for entry in entries for text in _entry_texts(entry)]


def _entry_texts(entry: Any) -> list[str]:
    match entry:
        case str():
            places = station_texts(entry)
            # An entry such as "London, Ontario=42.98,-81.25" is one point with a comma in its name.
            is_point = entry.count("=") == 1 and ";" not in entry and "=" in places[-1]
            return [entry] if is_point else places
        case PathLike():
            return [str(Path(entry).expanduser().absolute())]
        case int() | Point():  # Hypatia's stations have numbers.
            return [str(entry)]
        case GroundStation(name, latitude, longitude, height_km, blocked):
            suffix = f"@{blocked.to_text()}" if blocked else ""
            return [f"{name}={latitude},{longitude},{height_km * 1e3}{suffix}"]
        case [name, str(coordinates)]:
            return [f"{name}={coordinates}"]
        case [name, numbers] if isinstance(from_numpy(numbers), Sequence):
            return [f"{name}={','.join(map(str, numbers))}"]
        case [str(name), *numbers] if len(numbers) > 1:
            return _entry_texts((name, numbers))
        case [latitude, *_] if not isinstance(latitude, str):
            return _entry_texts(("", entry))
    advice = "give a city, a file, (NAME, LATITUDE, LONGITUDE) or {NAME: (LATITUDE, LONGITUDE)}"
    raise InputError("bad-station", f"{reprlib.repr(entry)} is not a station: {advice}")
