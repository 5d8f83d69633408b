"""`Predictor`, the one interface through which users' questions about routes are answered.

A predictor holds the links of a constellation, either as a contact plan (`plan_predictor.py`) or as
a lattice (`lattice_predictor.py`). A subclass supplies the searches and the physical reasons. This
module turns them into the JSON of `meshd route` and the records of the dashboard, so that a command
and a daemon give the same answers for both.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from itertools import pairwise
from typing import Literal, NamedTuple, TypeAlias

from meshd.orbits.sky.timescale import format_time
from meshd.queries.answer import Json, rounded, seconds
from meshd.queries.query import STICKY, RouteQuery, timeline_json
from meshd.queries.scene.schema import PairReasons, RouteSpan
from meshd.queries.sticky_path import stickiness_cost
from meshd.queries.timeline import Path, PathHistory, Progress, Span
from meshd.routing.shortest_path import ENERGY, energy_hops
from protocols.errors import MeshError
from protocols.types import MILLISECOND, SECOND, Duration, Instant

SHORTCUTS_MAX = 6
"""Maximum number of unavailable shortcuts that an explanation lists."""

STRAIGHT_NS = 10 * SECOND
"""Maximum length of a route span, over which the dashboard interpolates the RTT linearly.

The interpolation error stays within 0.02 ms.
"""

Basis: TypeAlias = Literal["plan", "members", "lattice"]
"""The source of an answer: a whole contact plan, its live part, or a lattice."""

Pair: TypeAlias = tuple[int, int]
"""Two sites: the ends of a link, or the source and the target of a path."""

Shortcut: TypeAlias = tuple[Duration, int, int]
"""The one-way delay that a missing link would save, and the two sites that it would join."""


class FoundPath(NamedTuple):
    """The result of a search at one instant. Of two results, the better one sorts first."""

    cost: tuple[float, ...]
    sites: Path
    rtt_ns: Duration
    range_km: float


class TimelineAnswer(NamedTuple):
    """The result of a timeline query, as JSON and as the timelines behind it."""

    answer: Json
    shown: PathHistory
    """The timeline that `answer` lists."""
    best: PathHistory | None
    """The lowest-delay timeline, for comparison with a `stable` one. None for other queries."""


class FoundRoute(NamedTuple):
    """The result of a route query for one pair of endpoints."""

    answer: Json
    """The result in the JSON form of `meshd route`."""
    timelines: TimelineAnswer | None = None
    """The paths over time for a `--timeline` query, or None for a single instant."""


class Predictor(ABC):
    """Predicts and explains the routes between the sites of a constellation."""

    basis: Basis
    names: Sequence[str]
    """The name of each site."""

    def sites_of(self, source: str, target: str) -> Pair:
        """Return the numbers of two named sites, or raise NotFound "unknown-site"."""
        return self.index_of(source), self.index_of(target)

    def route(
        self, ends: Pair, window: Span, query: RouteQuery, progress: Progress = lambda at: None
    ) -> FoundRoute:
        """Answer a route query: for all of `window` if it is a timeline, or else for its start.

        Raises:
            MeshError: "no-route", with the physical reason, if the sites are not connected at that
                instant. A query for a timeline, an explanation or a transfer is answered anyway.
            InputError: If an option is invalid, or this predictor does not support it.
        """
        self.check(query)
        if query.timeline:
            timelines = self.timeline(ends, window, query, progress)
            return FoundRoute(timelines.answer, timelines)
        answer = {"basis": self.basis, **self._instant(ends, window[0], query)}
        if not (answer["path"] or query.explain or query.size):
            raise MeshError("no-route", f"no route: {answer['why']}")
        if query.explain:
            answer["explain"] = self._explanation(ends, window[0], query.by)
        return FoundRoute(answer)

    def timeline(
        self, ends: Pair, window: Span, query: RouteQuery, progress: Progress = lambda at: None
    ) -> TimelineAnswer:
        """Find every change of the path between two sites during `window`, with its reason."""
        step = query.step_ns()
        shown, stable, best = self._histories(ends, window, query, progress)
        if stable is None:
            otherwise = "became shorter" if query.by == "delay" else "became cheaper"
            return TimelineAnswer(self._changes(shown, query.by, step, otherwise), shown, None)
        otherwise = f"the previous path became {query.stay_percent:g}% longer than the best"
        answer = self._changes(shown, STICKY, step, otherwise)
        answer["stay_percent"] = query.stay_percent
        answer["against_best"] = asdict(stickiness_cost(stable, best))
        return TimelineAnswer(answer, shown, best)

    def pair_reasons(self, ends: Pair, at: Instant) -> PairReasons:
        """Explain why two sites are or are not linked, and find their second-best path."""
        a, b = sorted(ends)
        if a == b:
            return PairReasons("both are the same site")
        reasons = PairReasons(self._why_unlinked((a, b), at) or self._why_linked((a, b), at))
        best = self._search(ends, at, "delay")
        if best is not None and (second := self._next_best(best, at, "delay")) is not None:
            reasons.next_best = self._names_of(second.sites)
            reasons.longer_ms = (second.rtt_ns - best.rtt_ns) / MILLISECOND
        return reasons

    def why_no_route(self, ends: Pair, at: Instant) -> str:
        """Return why no path joins two sites at an instant, and when an end next has a link."""
        reasons = filter(None, (self._why_dark(site, at) for site in ends))
        source, target = self._names_of(ends)
        parts = f"in disconnected parts of the constellation at {format_time(at)}"
        return "; ".join(reasons) or f"{source} and {target} are {parts}"

    # --- what a subclass supplies -----------------------------------------------------------------

    @abstractmethod
    def index_of(self, name: str) -> int:
        """Return the number of the named site, or raise NotFound "unknown-site"."""

    @abstractmethod
    def check(self, query: RouteQuery) -> None:
        """Raise InputError if the query has an option that this predictor cannot honour."""

    @abstractmethod
    def route_spans(self, ends: Pair, window: Span) -> list[RouteSpan]:
        """Return the best paths during a window, in spans of at most `STRAIGHT_NS`."""

    @abstractmethod
    def _instant(self, ends: Pair, at: Instant, query: RouteQuery) -> Json:
        """Return the route at one instant as JSON. Its path is empty if there is none."""

    @abstractmethod
    def _histories(
        self, ends: Pair, window: Span, query: RouteQuery, progress: Progress
    ) -> tuple[PathHistory, PathHistory | None, PathHistory]:
        """Return the timeline to list, the stable one if it is asked for, and the best one."""

    @abstractmethod
    def _search(
        self, ends: Pair, at: Instant, by: str, without: Pair | None = None
    ) -> FoundPath | None:
        """Return the cheapest path over the links that are open at `at`, except `without`."""

    @abstractmethod
    def _light_time_ns(self, a: int, b: int, at: Instant) -> Duration:
        """Return the light time between two sites."""

    @abstractmethod
    def _is_open(self, link: Pair, at: Instant) -> bool:
        """Return whether two sites are in contact."""

    @abstractmethod
    def _contact(self, link: Pair, at: Instant) -> tuple[Instant, Instant, bool]:
        """Return the start and end of an open link's contact, and whether it may last longer."""

    @abstractmethod
    def _delivery(self, ends: Pair, path: Path, at: Instant, by: str) -> Json:
        """Return the keys of an explanation that tell how a packet travels, such as `rides`."""

    @abstractmethod
    def _why_linked(self, link: Pair, at: Instant) -> str:
        """Return why two sites are in contact. The lower site number comes first."""

    @abstractmethod
    def _why_unlinked(self, link: Pair, at: Instant) -> str | None:
        """Return why two sites are not in contact, or None if they are."""

    @abstractmethod
    def _why_ended(self, link: Pair, since: Instant, at: Instant) -> str | None:
        """Return why a link that was open at `since` is closed at `at`, if that is known."""

    @abstractmethod
    def _why_dark(self, site: int, at: Instant) -> str | None:
        """Return why a site has no link and when it next has one, or None if it has a link."""

    # --- explanations -----------------------------------------------------------------------------

    def _explanation(self, ends: Pair, at: Instant, by: str) -> Json:
        """Return the `explain` object of a route. Savings and differences are round-trip times."""
        best = self._search(ends, at, by)
        path = best.sites if best else ()
        links = list(pairwise(path))
        contacts = [self._contact_json(link, at) for link in links]
        first_end = None
        if ending := [row for row in contacts if not row["beyond_plan"]]:
            row = min(ending, key=lambda row: row["left_s"])
            link = links[contacts.index(row)]
            first_end = {**row, "why": self._why_ended(link, at, self._contact(link, at)[1])}
        next_best = None
        if best is not None and (second := self._next_best(best, at, by)) is not None:
            next_best = self._path_json(second, at)
            next_best["longer_ms"] = rounded((second.rtt_ns - best.rtt_ns) / MILLISECOND)
        return {
            "contacts": contacts,
            "ends": first_end,
            "next_best": next_best,
            "shortcuts": self._shortcuts_json(path, at) if path else [],
            **self._delivery(ends, path, at, by),
        }

    def _next_best(self, best: FoundPath, at: Instant, by: str) -> FoundPath | None:
        """Return the second-best path, by searching without each link of the best in turn."""
        ends = best.sites[0], best.sites[-1]
        found = (self._search(ends, at, by, link) for link in pairwise(best.sites))
        return min(filter(None, found), default=None)

    def _shortcuts(self, path: Path, at: Instant) -> Iterator[Shortcut]:
        """Yield the links that would each bypass one relay of a path."""
        for a, via, b in zip(path, path[1:], path[2:], strict=False):
            if self._knows_light_time(a, b):
                detour_ns = self._light_time_ns(a, via, at) + self._light_time_ns(via, b, at)
                yield detour_ns - self._light_time_ns(a, b, at), a, b

    def _knows_light_time(self, a: int, b: int) -> bool:
        """Return whether the light time between two sites is known while they have no link."""
        return True

    def _shortcuts_json(self, path: Path, at: Instant) -> list[Json]:
        """Return the unavailable links that would shorten a path, largest saving first."""
        by_pair: dict[frozenset[int], Shortcut] = {}
        for shortcut in self._shortcuts(path, at):
            by_pair.setdefault(frozenset(shortcut[1:]), shortcut)
        rows = [
            {**self._link_json((a, b)), "saves_ms": rounded(2 * ns / MILLISECOND), "why_not": why}
            for ns, a, b in sorted(by_pair.values(), reverse=True)
            if ns > 0 and (why := self._why_unlinked((a, b), at))
        ]
        return rows[:SHORTCUTS_MAX]

    def _changes(
        self, timeline: PathHistory, by: str, step: Duration | None, otherwise: str
    ) -> Json:
        """Convert a timeline to JSON. `otherwise` explains a change that no contact caused.

        If the timeline is sampled, the cause of a change may lie anywhere in the preceding step.
        """
        first = timeline.intervals[0]
        ends = timeline.source, timeline.target
        reasons = ["" if first.path else self.why_no_route(ends, first.begin)]
        for before, after in pairwise(timeline.intervals):
            at = after.begin
            since = at - (step or 1)
            why = self._why_broken(before.path, since, at)
            if why is None and (began := self._first_changed(after.path, at, since)):
                why = f"{' - '.join(self._names_of(began))} began"
            reasons.append(why or otherwise)
        return {"basis": self.basis, **timeline_json(timeline, reasons, by, step)}

    def _why_broken(self, path: Path, since: Instant, at: Instant) -> str | None:
        """Name the first link of a path that has ended between two instants, with the reason."""
        link = self._first_changed(path, since, at)
        if link is None:
            return None
        why = self._why_ended(link, since, at)
        return f"{' - '.join(self._names_of(link))} ended" + (f": {why}" if why else "")

    def _first_changed(self, path: Path, open_at: Instant, closed_at: Instant) -> Pair | None:
        """Return the first link of a path that is open at `open_at` but closed at `closed_at`."""
        closed = (link for link in pairwise(path) if not self._is_open(link, closed_at))
        return next((link for link in closed if self._is_open(link, open_at)), None)

    # --- parts of answers -------------------------------------------------------------------------

    def _names_of(self, sites: Path) -> list[str]:
        return [self.names[site] for site in sites]

    def _link_json(self, link: Pair) -> Json:
        return {"from": self.names[link[0]], "to": self.names[link[1]]}

    def _no_path_json(self, ends: Pair, at: Instant, why: str) -> Json:
        return {**self._link_json(ends), "at": format_time(at), "path": [], "why": why}

    def _path_json(self, path: FoundPath, at: Instant) -> Json:
        light_ns = (self._light_time_ns(a, b, at) for a, b in pairwise(path.sites))
        return {
            "path": list(path.sites),
            "names": self._names_of(path.sites),
            "hops": len(path.sites) - 1,
            "rtt_ms": rounded(path.rtt_ns / MILLISECOND),
            "range_km": round(path.range_km, 3),
            "energy_hops": round(energy_hops(sum(map(ENERGY.cost, light_ns))), 3),
        }

    def _contact_json(self, link: Pair, at: Instant) -> Json:
        begin, finish, may_last = self._contact(link, at)
        return {
            **self._link_json(link),
            "begin": format_time(begin),
            "finish": format_time(finish),
            "left_s": seconds(finish - at),
            "beyond_plan": may_last,
        }

    def _ride_json(self, site: int, wait_ns: Duration, light_ns: Duration) -> Json:
        """Describe one hop of a packet: its wait for the contact, and its light time."""
        light_ms = rounded(light_ns / MILLISECOND)
        return {"to": self.names[site], "wait_s": seconds(wait_ns), "light_ms": light_ms}


def why_dark(
    name: str, satellites: str | None, at: Instant, first: Instant | None, horizon: str
) -> str | None:
    """Say that a site has no link at `at` and when it next has one, or return None if it has one.

    Args:
        satellites: For a ground station, what it can link to, such as "satellite". Otherwise None.
        first: The start of the site's first contact that ends after `at`, or None if none is known.
        horizon: The time up to which contacts are known, in words.
    """
    if first is not None and first <= at:
        return None
    why = f"{name} has no link at {format_time(at)}"
    if satellites:
        why = f"no {satellites} is above the minimum elevation at {name} at {format_time(at)}"
    if first is None:
        return f"{why}, and none is predicted before {horizon}"
    return f"{why}; dark until {format_time(first)}"
