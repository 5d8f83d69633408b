"""Computes the results of `meshd links`, `route`, `region`, `export` and `topology` offline.

`OfflineSource.open` turns --constellation, --catalog or --plan into an `OfflineContext`, which
predicts contacts without a daemon. The functions here use it to produce the same JSON as a daemon.
This module loads NumPy and the compiled kernels, so import it only when a command needs it.
"""

import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from statistics import median
from typing import Any, ClassVar, NamedTuple

from meshd.base.intake.functions import UserFunction
from meshd.base.intake.places import name_of_place
from meshd.host.adapters.booking_files import load_bookings
from meshd.host.adapters.clock import MissionClock
from meshd.host.adapters.compiler import prepare_kernels
from meshd.host.adapters.output_file import write_file
from meshd.host.adapters.sky_files import check_memory, fits_memory, load_sky, load_stations
from meshd.host.adapters.terminal import print_notice, print_warning, working
from meshd.host.adapters.user_files import expand_station_files, read_user_text, with_user_functions
from meshd.host.jobfiles.content import Content
from meshd.orbits.contacts import ContactPlan, LinkPolicy, build_plan, policy_with, rules_of
from meshd.orbits.contacts.link_policy import routing_of
from meshd.orbits.contacts.plan_builder import check_plannable, unusable_laser_warnings
from meshd.orbits.contacts.plan_diff import diff_plans
from meshd.orbits.contacts.plan_file import NAME, decode_plan, encode_plan
from meshd.orbits.contacts.shell_detection import FittedShell, structure_of
from meshd.orbits.contacts.starvation import can_starve, starvation_warnings
from meshd.orbits.contacts.unused_settings import SettingUse
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.kernels import PACKAGE
from meshd.orbits.sky import Sky, format_time, parse_time
from meshd.orbits.sky.mean import mean_elements
from meshd.orbits.sky.places import first_instant, with_places
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.sources import LoadedSky, describe_rejections, sky_from_constellation
from meshd.orbits.sky.staleness import ages
from meshd.orbits.sky.timescale import DAY
from meshd.queries.answer import LinkAnswer, link_json, links_span, plan_links, predict_links
from meshd.queries.interchange.hdtn import is_hdtn, read_hdtn
from meshd.queries.interchange.imported import ImportedPlan
from meshd.queries.interchange.ion import read_ion
from meshd.queries.lattice_predictor import LatticePredictor, check_lattice_query
from meshd.queries.plan_predictor import PlanPredictor
from meshd.queries.predictor import FoundRoute, Predictor
from meshd.queries.query import RouteQuery
from meshd.routing.own_rule import check_rule
from protocols.errors import InputError, MeshError
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant

LONGER_NS = (HOUR, 6 * HOUR, DAY, 3 * DAY, 7 * DAY)
"""Increasingly long search windows, tried in turn until a store-and-forward path is found."""

SEARCHED_SITES_MAX = 200
"""Maximum number of sites for which the search for a path looks more than one day ahead."""

STARVATION_SITE_HOURS = 8_000
"""Size, in sites times hours, of the plan in which `meshd links` looks for starving satellites."""

STARVATION_SITES_MAX = 2_000
"""Maximum number of sites for which `meshd links` plans all lasers to find starving satellites."""


@dataclass(frozen=True, slots=True)
class OfflineSource:
    """The command-line options that select the orbits or contact plan for an offline query.

    Exactly one of `constellation`, `catalog` and `plan` must be set.
    """

    constellation: str | None = None
    """The name of a preset, or a constellation code."""
    catalog: list[str] | None = None
    """Paths of files or folders with orbital elements or ephemerides."""
    plan: str | None = None
    """The path of a contact plan in the format of ION or HDTN."""
    link: Sequence[str] | None = None
    """Link rules that override the defaults, each as KEY=VALUE."""
    bookings: Sequence[str] | None = None
    """Paths of files of booked passes, to which their stations are then restricted."""
    adds_stations: bool = False
    """Whether the caller adds stations later, so that settings of ground links have an effect."""
    unchecked: Sequence[str] = ()
    """Link settings that get no warning, because the caller has set them or uses them itself."""
    functions: Mapping[str, UserFunction] = field(default_factory=dict)
    """The link settings that a Python caller gives as objects, which no text can name."""

    @property
    def name(self) -> str:
        """The source as the user typed it, for labelling results."""
        return self.constellation or self.plan or " ".join(self.catalog or ())

    def open(self, places: Sequence[str], *, allow_lattice: bool = False) -> OfflineContext:
        """Load the constellation or contact plan, and resolve the given place names in it.

        Cities and coordinates among `places` are added to a constellation as ground stations.

        Raises:
            InputError: "usage" unless exactly one source is set, and "bad-policy" if the link
                policy is `lattice`, which has no contact plan, unless `allow_lattice` is true.
        """
        if sum(map(bool, (self.constellation, self.catalog, self.plan))) != 1:
            raise InputError("usage", "give one of --constellation, --catalog and --plan")
        if self.plan and self.bookings:
            raise InputError("usage", "--bookings needs orbits: give --constellation or --catalog")
        if not self.constellation:
            prepare_kernels(print_notice)
        now = MissionClock().now()
        rules = {**rules_of(self.link or ()), **self.functions}
        if self.plan:
            unused = [
                f"link rule {name} changes nothing: --plan has fixed contacts"
                for name in sorted(rules.keys() - {"routing"})
            ]
            with working("reading the plan"):
                text = read_user_text(Path(self.plan))
                imported = (read_hdtn if is_hdtn(text) else read_ion)(text, now)
            routing = routing_of(with_user_functions(rules).get("routing"))
            plan = check_rule(replace(imported.plan, routing=routing))
            imported = replace(imported, plan=plan, cautions=(*imported.cautions, *unused))
            names = tuple(imported.site_name(name_of_place(place)) for place in places)
            return OfflineContext(names, plan.start, imported=imported)
        loaded = self.load(rules.get("rules", SKY_RULES))
        sky, names = with_places(loaded.sky, list(expand_station_files(places)))
        policy = policy_with(sky, with_user_functions(rules))
        if not allow_lattice:
            check_plannable(policy)
        kind = LatticeContext if policy.isl == "lattice" else OfflineContext
        if self.constellation and kind is OfflineContext:
            prepare_kernels(print_notice)
            now = MissionClock().now()  # Without a cache folder, the kernels were compiled now.
        loaded = replace(loaded, sky=sky)
        if self.bookings:
            loaded = load_bookings(self.bookings, loaded, policy)
        use = SettingUse(loaded.sky, policy, self.adds_stations)
        loaded = loaded.with_cautions(use.warnings(sorted(rules.keys() - self.unchecked)))
        return kind(names, first_instant(sky, now), loaded, policy)

    def load(self, rules: int) -> LoadedSky:
        """Load the constellation or catalog, using version `rules` of `orbits/sky/rules.py`."""
        with working("reading the sky"):
            if self.constellation:
                return sky_from_constellation(self.constellation)
            return load_sky(self.catalog or (), rules=rules)


def _lattice(sky: Sky, policy: LinkPolicy) -> Lattice:
    """Build a lattice, and start to compile its kernels if this is their first use."""
    prepare_kernels(print_notice, PACKAGE)
    return Lattice.from_sky(sky, policy)


def _build(sky: Sky, policy: LinkPolicy, start: Instant, end: Instant) -> ContactPlan:
    """Predict a contact plan while showing progress, after checking that it fits in memory."""
    check_memory(sky.n_sites, end - start)
    with working("predicting contacts"):
        return check_rule(build_plan(sky, policy, start, end))


def _check_ends(places: Sequence[str]) -> None:
    """Raise InputError "usage" if an endpoint of a query is a file with several stations."""
    for place in places:
        if (count := len(list(expand_station_files([place])))) > 1:
            option = f"--stations {shlex.quote(place)}"
            message = f"{place} has {count} stations: name one, and add {option}"
            raise InputError("usage", message)


@dataclass(frozen=True, slots=True)
class OfflineContext:
    """A loaded source of contacts: a constellation with its link policy, or an imported plan."""

    names: tuple[str, ...]
    """Canonical site names of the places passed to `OfflineSource.open`, in the same order."""
    now: Instant
    """The default start time of a query. With a constellation, +20m also counts from it."""
    loaded: LoadedSky | None = field(default=None, repr=False)
    """The constellation, or None for an imported plan."""
    policy: LinkPolicy | None = None
    """The constellation's link policy, or None for an imported plan."""
    imported: ImportedPlan | None = field(default=None, repr=False)
    """The contact plan read from `--plan`, or None for a constellation."""
    laser_warnings: list[str] = field(default_factory=list, repr=False, compare=False)
    """The warning about unusable laser links, once a predicted plan has caused one."""

    is_lattice: ClassVar[bool] = False
    """Whether links follow from the policy `lattice`, so that there is no contact plan."""

    def lattice(self) -> Lattice:
        """Return the lattice of a context for which `is_lattice` is true."""
        assert self.loaded is not None and self.policy is not None
        return _lattice(self.loaded.sky, self.policy)

    def at(self, text: str | None) -> Instant:
        """Parse a time option such as `--at`, returning `now` if it was not given.

        In an imported plan, +20m counts from the plan's zero, as the times of its contacts do.
        """
        zero = self.imported.notation.zero if self.imported else self.now
        return parse_time(text, zero) if text else self.now

    def with_named_stations(self) -> OfflineContext:
        """Return a context with only the ground stations that the user named.

        This drops the stations that come with some constellations, such as Hypatia's. If the user
        named none, the context is returned unchanged.
        """
        if self.loaded is None or not self.names:
            return self
        sky = self.loaded.sky
        own = {station.name: station for station in sky.stations}
        stations = [own[name] for name in dict.fromkeys(self.names) if name in own]
        return replace(self, loaded=replace(self.loaded, sky=sky.with_stations(stations)))

    def end_of(self, start: Instant, length: Duration) -> Instant:
        """Return `start + length`, limited to the end of the imported plan if there is one."""
        end = start + length
        return end if self.imported is None else min(end, self.imported.plan.end)

    def plan(self, start: Instant, end: Instant) -> ContactPlan:
        """Return a contact plan from `start` to `end`, either predicted or imported.

        Raises:
            InputError: "bad-window" if an imported plan ends at or before `start`.
        """
        if self.imported is None:
            assert self.loaded is not None and self.policy is not None
            return self._report_lasers(_build(self.loaded.sky, self.policy, start, end))
        plan = self.imported.plan
        if start >= plan.end:
            message = f"the plan has no contacts then: its last ends at {format_time(plan.end)}"
            raise InputError("bad-window", message)
        return plan if plan.start <= start else replace(plan, start=start, cache={})

    def _report_lasers(self, plan: ContactPlan) -> ContactPlan:
        """Return a plan unchanged, and print a warning for the first that has unusable lasers."""
        for line in () if self.laser_warnings else unusable_laser_warnings(plan):
            self.laser_warnings.append(line)
            print_warning(line)
        return plan

    def check(self, query: RouteQuery) -> None:
        """Refuse a query before any work is done, if this source can never answer it."""

    def predictor(self, start: Instant, length: Duration) -> Predictor:
        """Return a predictor for the period of `length` that begins at `start`."""
        plan = self.plan(start, self.end_of(start, length))
        return PlanPredictor(plan, self.loaded.sky if self.loaded else None, self.policy)

    def longer_periods(self) -> Iterator[Duration]:
        """Yield ever longer periods in which to look for a path that waits for contacts."""
        sites = self.loaded.sky.n_sites if self.loaded else 1
        for length in LONGER_NS:
            if (length <= DAY or sites <= SEARCHED_SITES_MAX) and fits_memory(sites, length):
                yield length

    def links(self, name: str, start: Instant, end: Instant) -> list[LinkAnswer]:
        """List the contacts of the named site that overlap [start, end)."""
        if self.loaded is None or self.policy is None:
            return plan_links(self.plan(start, end), name, start, end)
        sky = self.loaded.sky
        with working("predicting contacts") as advance:
            predict = partial(predict_links, sky, self.policy, name, (start, end), advance)
            # The plans for a station have no lasers to check.
            return predict(self._report_lasers) if sky.has_satellite(name) else predict()

    def check_passes(self, length: Duration) -> None:
        """Raise MeshError if following every satellite for `length` would exhaust the memory."""
        check_memory(self.loaded.sky.n_sites if self.loaded else 0, length)

    def report_starvation(self, at: Instant, length: Duration) -> list[str]:
        """Print and return a warning if the ground policy starves satellites early in a period."""
        if self.loaded is None or self.policy is None or not can_starve(self.policy):
            return []
        sky = self.loaded.sky
        length = min(length, DAY, STARVATION_SITE_HOURS * HOUR // sky.n_sites)
        if not sky.stations or (self.policy.isl != "none" and sky.n_sites > STARVATION_SITES_MAX):
            return []
        warnings = starvation_warnings(
            self.plan(at, at + length), self.policy, "--link ground=fair"
        )
        for line in warnings:
            print_warning(line)
        return warnings

    def report_source(self, at: Instant, length: Duration) -> dict[str, Any]:
        """Print warnings about the source data, and return the fields that describe it in JSON.

        The fields are the warnings, the rejected input entries, and the age of the orbital
        elements, for the period of `length` that starts at `at`.
        """
        if self.imported is not None:
            refused = self.imported.refused
            age = None
            warnings = [*describe_rejections(refused), *self.imported.cautions]
        else:
            assert self.loaded is not None
            loaded = self.loaded.during(at, at + length)
            refused = loaded.refused
            warnings = loaded.warnings(at, at + length)
            age = ages(loaded.sky.during(at, at + 1).elements, at)
        for line in warnings:
            print_warning(line)
        elements = None
        if age is not None:
            elements = {
                "count": age.count,
                "median_age_s": age.median_ns / SECOND,
                "oldest_age_s": age.oldest_ns / SECOND,
                "oldest": age.oldest,
            }
        return {
            "warnings": warnings,
            "refused": [asdict(item) for item in refused],
            "elements": elements,
        }


class LatticeContext(OfflineContext):
    """A constellation with the link policy `lattice`, in which nothing needs a contact plan."""

    is_lattice = True

    def check(self, query: RouteQuery) -> None:
        check_lattice_query(query)

    def predictor(self, start: Instant, length: Duration) -> LatticePredictor:
        return LatticePredictor(self.lattice())

    def longer_periods(self) -> Iterator[Duration]:
        """Yield nothing, because a path in a lattice never waits."""
        return iter(())

    def links(self, name: str, start: Instant, end: Instant) -> list[LinkAnswer]:
        predictor = self.predictor(start, end - start)
        with working("predicting contacts"):
            return predictor.links(predictor.index_of(name), start, end)

    def check_passes(self, length: Duration) -> None:
        """Accept any length, because only the satellites near a region are followed."""


# --- meshd links ----------------------------------------------------------------------------------


def offline_links(
    places: Sequence[str], source: OfflineSource, start: str | None, duration: str | None
) -> dict[str, Any]:
    """Return the JSON result of `meshd links`: the predicted contacts of `places[0]`.

    Any further places are added as ground stations. `start` and `duration` are the unparsed values
    of `--at` and `--for`.
    """
    length = links_span(duration)
    _check_ends(places[:1])
    context = source.open(places, allow_lattice=True)
    name = context.names[0]
    begin = context.at(start)
    end = context.end_of(begin, length)
    about = context.report_source(begin, length)
    about["warnings"] += context.report_starvation(begin, length)
    rows = context.links(name, begin, end)
    about["warnings"] += context.laser_warnings
    now = format_time(context.now)
    return {
        "node": name,
        "from": format_time(begin),
        "until": format_time(end),
        "links": [link_json(row, name, now) for row in rows],
        **about,
    }


# --- meshd route ----------------------------------------------------------------------------------


def offline_routes(
    pairs: Sequence[tuple[str, str]],
    stations: Sequence[str],
    sources: Sequence[OfflineSource],
    query: RouteQuery,
) -> list[FoundRoute]:
    """Compute the route for each pair of endpoints in each source.

    Each result names its source under the key `sky`.

    Raises:
        MeshError: "no-route" if there is only one pair and one source, and no path exists. With
            several, an unreachable pair gets a result with an empty path instead.
    """
    places = [place for pair in pairs for place in pair]
    _check_ends(places)
    contexts = [source.open((*places, *stations), allow_lattice=True) for source in sources]
    for context in contexts:
        context.check(query)
    found: list[FoundRoute] = []
    first = contexts[0].now
    for source, context in zip(sources, contexts, strict=True):
        if abs(context.now - first) < HOUR:  # Both are the current time, read a moment apart.
            context = replace(context, now=first)
        start = context.at(query.at)
        about: dict[str, Any] = {
            "sky": source.name,
            **context.report_source(start, query.window_ns()),
        }
        predict = cache(partial(context.predictor, start))  # All pairs share each contact plan.
        for number in range(len(pairs)):
            names = context.names[2 * number], context.names[2 * number + 1]
            try:
                answer, timelines = _route(context, predict, names, start, query)
            except MeshError as error:
                if error.code != "no-route" or len(pairs) * len(sources) == 1:
                    raise
                answer = {"from": names[0], "to": names[1], "at": format_time(start), "path": []}
                answer["why"] = error.message
                timelines = None
            warnings = [*about["warnings"], *context.laser_warnings]
            found.append(FoundRoute({**answer, **about, "warnings": warnings}, timelines))
    return found


def _route(
    context: OfflineContext,
    predict: Callable[[Duration], Predictor],
    names: tuple[str, str],
    start: Instant,
    query: RouteQuery,
) -> FoundRoute:
    """Answer a query for one pair, looking further ahead until a path is found."""
    for length in (query.window_ns(), *context.longer_periods()):
        predictor = predict(length)
        found = _consult(predictor, names, (start, context.end_of(start, length)), query)
        is_last = context.end_of(start, length) < start + length
        if query.timeline or is_last or _arrives(found.answer):
            break
    return found


def _consult(
    predictor: Predictor, names: tuple[str, str], window: tuple[Instant, Instant], query: RouteQuery
) -> FoundRoute:
    """Ask a predictor for a route while showing progress."""
    start, end = window
    with working("following paths") as advance:
        ends = predictor.sites_of(*names)
        return predictor.route(
            ends, window, query, lambda at: advance((at - start) / (end - start))
        )


def _arrives(answer: dict[str, Any]) -> bool:
    """Return whether a packet or transfer reaches its destination, if need be by waiting."""
    rides = answer.get("explain", {}).get("rides", ())
    return bool(answer["path"] or rides) or answer.get("transfer", {}).get("arrive") is not None


# --- meshd topology -------------------------------------------------------------------------------


def offline_topology(
    source: OfflineSource,
    rules: dict[str, Any],
    period: tuple[str | None, str],
    places: Sequence[str],
    out: Path | None = None,
    against: Path | None = None,
) -> dict[str, Any]:
    """Return the JSON result of `meshd topology`: the shells of a constellation and its links.

    Args:
        source: The catalog files or the preset to analyse.
        rules: Link rules that override those in `source`. Values of None are ignored.
        period: The start, or None for the epoch of the newest elements, and a length such as "2h".
        places: Ground stations to add.
        out: The file in which to save the contact plan.
        against: A saved plan or other orbital elements. If given, the result also counts the
            contacts that disappeared, appeared or moved.

    Raises:
        InputError: "usage" unless `source` has exactly one of a catalog and a constellation.
    """
    if bool(source.catalog) == bool(source.constellation):
        raise InputError("usage", "give files of elements, or --constellation with a preset")
    chosen = rules_of(source.link or ()) | {k: v for k, v in rules.items() if v is not None}
    chosen = with_user_functions(chosen)
    loaded = source.load(chosen.get("rules", SKY_RULES))
    sky = loaded.sky.with_stations((*loaded.sky.stations, *load_stations(places)))
    begin = start_of(sky, period[0])
    span = begin, begin + links_span(period[1])
    policy = policy_with(sky, chosen)
    loaded = loaded.during(*span)
    warnings = [*loaded.warnings(*span), *SettingUse(sky, policy).warnings(chosen)]
    for line in warnings:
        print_warning(line)
    measure = _measure_lattice if policy.isl == "lattice" else _measure_plan
    shells, measured = measure(_Topology(source, sky, policy, span, out, against))
    return {
        "from": format_time(begin),
        "until": format_time(span[1]),
        "policy": policy.name,
        "satellites": sky.n_satellites,
        "shells": len(shells),
        "planes": sum(shell.planes for shell in shells),
        "strays": sky.n_satellites - sum(shell.satellites for shell in shells),
        **measured,
        "fitted_shells": [asdict(shell) for shell in shells],
        "warnings": [*warnings, *measured.get("warnings", ())],
        "refused": [asdict(item) for item in loaded.refused],
    }


class _Topology(NamedTuple):
    """The constellation and period to measure, with the other arguments of `offline_topology`."""

    source: OfflineSource
    sky: Sky
    policy: LinkPolicy
    span: tuple[Instant, Instant]
    out: Path | None
    against: Path | None


def _measure_plan(asked: _Topology) -> tuple[Sequence[FittedShell], dict[str, Any]]:
    """Predict a contact plan, and return the shells that were detected and the plan's metrics."""
    from meshd.orbits.contacts.topology_metrics import topology_metrics  # imports SciPy

    _, sky, policy, (begin, end), out, against = asked
    clock = MissionClock()
    plan = _build(sky, policy, begin, end)
    structure = structure_of(mean_elements(sky.during(begin, begin + 1).satellites, begin))
    seconds = round((clock.now() - clock.epoch) / SECOND, 3)
    packed = encode_plan(plan)
    with working("measuring the mesh"):
        measured = topology_metrics(plan, sky.n_satellites)._asdict()
        measured.update(
            plan_bytes=len(packed), seconds=seconds, sites_failed=len(plan.sites_failed)
        )
        if against is not None:
            changes = diff_plans(_plan_of(against, asked), plan)
            measured["changes"] = {
                "gone": len(changes.gone),
                "fresh": len(changes.fresh),
                "moved": len(changes.moved_ns),
                "moved_median_s": median(changes.moved_ns) / SECOND if changes.moved_ns else None,
            }
    measured["warnings"] = unusable_laser_warnings(plan)
    for line in measured["warnings"]:
        print_warning(line)
    if out is not None:
        write_file(out, [packed])
    return structure.shells, measured


def _measure_lattice(asked: _Topology) -> tuple[Sequence[FittedShell], dict[str, Any]]:
    """Return the shells of a lattice, and its metrics with the sizes of their samples."""
    from meshd.orbits.lattice.metrics import lattice_metrics  # imports SciPy

    if asked.out is not None or asked.against is not None:
        message = "--out and --against need a contact plan, and a lattice has none: omit them"
        raise InputError("usage", message)
    lattice = _lattice(asked.sky, asked.policy)
    clock = MissionClock()
    with working("measuring the mesh") as advance:
        metrics, instants, followed = lattice_metrics(lattice, *asked.span, advance)
    shells = lattice.shells
    return [FittedShell(s.altitude_km, s.inclination_deg, s.total, s.planes) for s in shells], {
        "relays": sum(shell.total for shell in shells if shell.relay),
        **metrics._asdict(),
        "sampled": {"instants": instants, "satellites": followed},
        "plan_bytes": 0,
        "seconds": round((clock.now() - clock.epoch) / SECOND, 3),
        "sites_failed": 0,
    }


def _plan_of(path: Path, asked: _Topology) -> ContactPlan:
    """Load a saved plan, or predict one from other elements with the same policy and period."""
    if not path.is_dir():
        content = Content.of(path)
        if bytes(content.between(0, len(NAME))) == NAME:
            return _saved_plan(bytes(content), asked)
    loaded = load_sky([str(path)], asked.sky.stations, asked.policy.rules).during(*asked.span)
    for line in (*describe_rejections(loaded.refused), *loaded.cautions):
        print_warning(line)
    return _build(loaded.sky, asked.policy, *asked.span)


def _saved_plan(data: bytes, asked: _Topology) -> ContactPlan:
    """Decode a saved plan, falling back to the earlier rules of the sky that made it."""
    try:
        return decode_plan(data, asked.sky)
    except InputError as error:
        for rules in range(asked.policy.rules - 1, 0, -1) if error.code == "other-sky" else ():
            with suppress(InputError):
                sky = asked.source.load(rules).sky.with_stations(asked.sky.stations)
                plan = decode_plan(data, sky)
                advice = f"--link rules={rules} predicts as it did"
                print_warning(f"that plan was predicted by rules {rules}: {advice}")
                return plan
        raise


def start_of(sky: Sky, text: str | None) -> Instant:
    """Parse `--at`, defaulting to the newest elements' epoch rounded down to a minute."""
    now = MissionClock().now()
    if text is not None:
        return parse_time(text, now)
    epochs = sky.satellites.epochs()
    newest = now if epochs is None else int(epochs.max())
    return newest - newest % MINUTE
