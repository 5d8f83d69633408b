"""`PlanPredictor`, which answers route queries from a contact plan.

Only a contact plan can tell how a packet or a file gets through by waiting for contacts, which
paths are disjoint, and where a user's own routing rule leads.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise

import numpy as np

from meshd.base.units import parse_bytes
from meshd.orbits.contacts.explain import LinkGeometry, why_ended, why_unlinked
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import WHOLE, ContactPlan
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import format_time
from meshd.queries.answer import Json, rounded, route_answer, route_json, seconds, waiting_route
from meshd.queries.disjoint import Apart, disjoint_routes
from meshd.queries.interchange.imported import two_way
from meshd.queries.predictor import (
    STRAIGHT_NS,
    Basis,
    FoundPath,
    FoundRoute,
    Pair,
    Predictor,
    Shortcut,
    TimelineAnswer,
    why_dark,
)
from meshd.queries.query import STICKY, RouteQuery
from meshd.queries.rule_answers import RULE_STEP_NS, route_by_rule, timeline_by_rule
from meshd.queries.scene.schema import RouteSpan, WaitingRoute
from meshd.queries.sticky_path import route_over, sticky_timeline
from meshd.queries.timeline import (
    Path,
    PathHistory,
    Progress,
    Span,
    check_step,
    timeline_of,
    window_of,
)
from meshd.queries.usable_links import usable_links
from meshd.routing.earliest_arrival import ArrivalHop, earliest_arrival
from meshd.routing.fewest_hops import fewest_hops
from meshd.routing.own_rule import OwnRule, prediction_note, rule_of
from meshd.routing.shortest_path import (
    DELAY,
    NS_PER_KM,
    Objective,
    SnapshotRoute,
    light_times,
    objective_of,
    snapshot_route,
)
from meshd.routing.volume import transfer_legs
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant


class PlanPredictor(Predictor):
    """Predicts routes during the window of a contact plan.

    Args:
        sky: The constellation that the plan was computed from. Without it and its `policy`, as for
            an imported plan, explanations give no physical reasons.
        basis: "members" if the plan is limited to live nodes and links.
    """

    def __init__(
        self,
        plan: ContactPlan,
        sky: Sky | None = None,
        policy: LinkPolicy | None = None,
        basis: Basis = "plan",
    ) -> None:
        self.plan = plan
        self.sky = sky
        self.names = plan.names
        self.basis = basis
        self._policy = policy
        self._whole: ContactPlan = plan.cache.get(WHOLE, plan)
        """The plan with the contacts that outages and failures have removed."""
        self._last_geometry: LinkGeometry | None = None

    def index_of(self, name: str) -> int:
        return self.plan.index_of(name)

    def check(self, query: RouteQuery) -> None:
        rule = self._rule()
        if rule and (query.explain or query.size or query.k != 1 or query.by != "delay"):
            options = "--by, --paths, --explain and --size need the built-in routing"
            raise InputError("usage", f"{options}, but the rule {rule.function} is in use")

    def route(
        self, ends: Pair, window: Span, query: RouteQuery, progress: Progress = lambda at: None
    ) -> FoundRoute:
        found = super().route(ends, window, query, progress)
        found.answer.update(prediction_note(self.plan))
        return found

    def _rule(self) -> OwnRule | None:
        """Return the user's routing function, or None if answers show the built-in routing."""
        return None if prediction_note(self.plan) else rule_of(self.plan)

    # --- at one instant ---------------------------------------------------------------------------

    def _instant(self, ends: Pair, at: Instant, query: RouteQuery) -> Json:
        plan = self.plan
        if (rule := self._rule()) is not None:
            return {**route_json(route_by_rule(plan, rule, ends, at)), "by": str(rule.function)}
        objective = objective_of(query.by)
        route = route_answer(plan, *ends, at, objective=objective)
        closed = self._why_closed_ahead(tuple(map(plan.index_of, route.path if route else ())), at)
        if route is not None and not closed:
            answer = {**route_json(route), "by": objective.name}
        else:
            answer = self._without_open_path(ends, at, closed)
        if query.k != 1:
            apart: Apart = "nodes" if query.disjoint == "nodes" else "links"
            routes = disjoint_routes(plan, ends, at, query.k, apart, objective)
            rows = [self._path_json(self._found(each, objective), at) for each in routes]
            answer |= {"disjoint": apart, "alternatives": rows}
        if query.size:
            size_bytes = parse_bytes(query.size)
            whole = transfer_json(plan, ends, at, size_bytes)
            pieces = _pieces_json(plan, ends, at, size_bytes)
            is_earlier = pieces and pieces["takes_s"] < whole.get("takes_s", math.inf)
            answer["transfer"] = whole | ({"in_pieces": pieces} if is_earlier else {})
        return answer

    def _why_closed_ahead(self, path: Path, at: Instant) -> str | None:
        """Name the first link of a path that closes before a signal sent at `at` reaches it."""
        for link in pairwise(path):
            if not self._is_open(link, at):
                names = " - ".join(self._names_of(link))
                return f"{names} has closed when light gets there, at {format_time(at)}"
            at += self._light_time_ns(*link, at)
        return None

    def _without_open_path(self, ends: Pair, at: Instant, closed: str | None) -> Json:
        """Build the answer for two sites that no path connects without waiting.

        Args:
            closed: The reason, if a path is open at `at` but one of its links closes before the
                signal gets there. The answer is then the earliest-arrival route, if one exists. In
                all other cases it has an empty path and says why.
        """
        why = closed or self.why_no_route(ends, at)
        waiting = waiting_route(self.plan, *ends, at)
        if waiting is not None:
            arrive = format_time(at + round(waiting.one_way_ms * MILLISECOND))
            if closed:
                return {**route_json(waiting), "by": DELAY.name, "arrive": arrive, "why": why}
            why += f"; a packet that waits for contacts arrives at {arrive}"
        return self._no_path_json(ends, at, why)

    def _search(
        self, ends: Pair, at: Instant, by: str, without: Pair | None = None
    ) -> FoundPath | None:
        plan = self.plan
        objective = objective_of(by)
        if without is None:
            route = snapshot_route(plan, *ends, at, objective)
        else:
            rows = plan.open_rows(at)
            rows = rows[(plan.a[rows] != min(without)) | (plan.b[rows] != max(without))]
            route = route_over(plan, ends, at, rows, objective)
        return None if route is None else self._found(route, objective)

    def _found(self, route: SnapshotRoute, objective: Objective) -> FoundPath:
        light_ns = light_times(self.plan, route.path, route.at)
        cost = objective.path_cost(light_ns), len(route.path)
        range_km = sum(light_ns) / SECOND * SPEED_OF_LIGHT_KM_S
        return FoundPath(cost, route.path, route.rtt_ns, range_km)

    def _path_json(self, path: FoundPath, at: Instant) -> Json:
        """Describe a path, without a round-trip time if one of its links is one-way."""
        returns = all(self._is_open(link, at) for link in pairwise(path.sites[::-1]))
        return super()._path_json(path, at) | ({} if returns else {"rtt_ms": None})

    def _light_time_ns(self, a: int, b: int, at: Instant) -> Duration:
        return self.plan.light_time_ns(a, b, at)

    def _knows_light_time(self, a: int, b: int) -> bool:
        return self.plan.trajectory is not None or bool(self._whole.contacts_between(a, b))

    def _is_open(self, link: Pair, at: Instant) -> bool:
        return self.plan.open_contact(*link, at) is not None

    def _contact(self, link: Pair, at: Instant) -> tuple[Instant, Instant, bool]:
        contact = self.plan.open_contact(*link, at)
        assert contact is not None
        return contact.begin, contact.finish, contact.finish >= self.plan.end

    def _delivery(self, ends: Pair, path: Path, at: Instant, by: str) -> Json:
        """List the hops of the earliest-arrival route, which may wait for contacts."""
        rides = []
        for hop in fewest_hops(self.plan, ends, at) or ():
            rides.append(self._ride_json(hop.node, hop.depart - at, hop.arrive - hop.depart))
            at = hop.arrive
        return {"rides": rides}

    def _shortcuts(self, path: Path, at: Instant) -> Iterator[Shortcut]:
        """Add, for a station at either end, the highest satellite that would shorten the path."""
        yield from super()._shortcuts(path, at)
        plan = self.plan
        geometry = self._geometry(at)
        if geometry is None or plan.trajectory is None:
            return
        one_way_ns = sum(light_times(plan, path, at))
        satellites = np.flatnonzero(np.array(plan.kinds) == "satellite")
        span = at, min(at + MILLISECOND, plan.end)
        for here, there in ((path[0], path[-1]), (path[-1], path[0])):
            if plan.kinds[here] != "ground":
                continue
            window = window_of(usable_links(plan, here, there), plan.trajectory, DELAY, span)
            rest_ns = window.costs_to(window.costs[0], there)  # from every site, over open links
            away = geometry.positions[satellites] - geometry.positions[here]
            saves = one_way_ns - (rest_ns[satellites] + np.linalg.norm(away, axis=1) * NS_PER_KM)
            better = satellites[np.isfinite(saves) & (saves > 0)].tolist()
            if unlinked := [site for site in better if not self._is_open((here, site), at)]:
                site = max(unlinked, key=lambda s: (geometry.elevation_deg(s, here), -s))
                yield round(float(saves[np.searchsorted(satellites, site)])), here, site

    # --- over time --------------------------------------------------------------------------------

    def timeline(
        self, ends: Pair, window: Span, query: RouteQuery, progress: Progress = lambda at: None
    ) -> TimelineAnswer:
        step = query.step_ns()
        if step is not None:
            check_step(step, window[1] - window[0])
        if (rule := self._rule()) is None:
            return super().timeline(ends, window, query, progress)
        step = step or RULE_STEP_NS
        ruled = timeline_by_rule(self.plan, rule, ends, range(*window, step), progress)
        answer = self._changes(ruled, str(rule.function), step, "the rule chose another path")
        return TimelineAnswer(answer, ruled, None)

    def _histories(
        self, ends: Pair, window: Span, query: RouteQuery, progress: Progress
    ) -> tuple[PathHistory, PathHistory | None, PathHistory]:
        objective = DELAY if query.by == STICKY else objective_of(query.by)
        # A stable path is judged by its round trips, so it needs links in both directions.
        plan = two_way(self.plan) if query.by == STICKY and self.plan.has_one_way else self.plan
        best = timeline_of(plan, ends, window, objective, progress)
        stable = sticky_timeline(best, query.stay_percent / 100) if query.by == STICKY else None
        exact = stable or best
        step = query.step_ns()
        return exact if step is None else exact.on_grid(step), stable, best

    def route_spans(self, ends: Pair, window: Span) -> list[RouteSpan]:
        """Return the paths that `meshd route --timeline` shows, split into short spans."""
        answer, shown, _ = self.timeline(ends, window, RouteQuery())
        spans: list[RouteSpan] = []
        for interval, row in zip(shown.intervals, answer["changes"], strict=True):
            if not interval.path:
                spans += self._waiting_spans(ends, (interval.begin, interval.finish), row["why"])
                continue
            edges = [*range(interval.begin, interval.finish, STRAIGHT_NS), interval.finish]
            rtts = np.round(2 * shown.light_ns(interval.path, np.array(edges)) / MILLISECOND, 3)
            points = zip(edges, rtts.tolist(), strict=True)
            spans += [
                RouteSpan(begin / SECOND, finish / SECOND, row["names"], first, last, row["why"])
                for (begin, first), (finish, last) in pairwise(points)
            ]
        return spans

    def _waiting_spans(self, ends: Pair, gap: Span, why: str) -> Iterator[RouteSpan]:
        """Split a time without an open path wherever a packet would take another way."""
        at, end = gap
        while at < end:
            hops = None if self._rule() else fewest_hops(self.plan, ends, at)
            until = self._last_start(ends[0], hops) if hops else end
            until = min(end, max(at + MILLISECOND, until))
            span = RouteSpan(at / SECOND, until / SECOND, [], None, None, why)
            if hops:
                path = self._names_of((ends[0], *(hop.node for hop in hops)))
                span.waiting = WaitingRoute.of(path, (h.depart for h in hops), hops[-1].arrive)
            yield span
            at = until

    def _last_start(self, source: int, hops: Sequence[ArrivalHop]) -> Instant:
        """Return the latest time at which a packet can leave, and still arrive as with `hops`."""
        latest = hops[-1].arrive
        starts = (source, *(hop.node for hop in hops[:-1]))
        for site, hop in reversed(list(zip(starts, hops, strict=True))):
            _, closes, _ = self._contact((site, hop.node), hop.depart)
            latest = min(closes, latest - (hop.arrive - hop.depart))
        return latest

    # --- reasons ----------------------------------------------------------------------------------

    def why_no_route(self, ends: Pair, at: Instant) -> str:
        if self._whole is not self.plan and snapshot_route(self._whole, *ends, at) is not None:
            source, target = self._names_of(ends)
            return f"every path from {source} to {target} crosses a node or link that is down"
        return super().why_no_route(ends, at)

    def _why_dark(self, site: int, at: Instant) -> str | None:
        contacts = self.plan.contacts_of(site) + self.plan.contacts_to(site)
        first = min((contact.begin for contact in contacts if contact.finish > at), default=None)
        satellites = "satellite" if self.plan.kinds[site] == "ground" else None
        horizon = f"the plan ends at {format_time(self.plan.end)}"
        if satellites and self.names[site] in self.plan.booked.stations:
            satellites = "booked satellite"
        return why_dark(self.names[site], satellites, at, first, horizon)

    def _why_linked(self, link: Pair, at: Instant) -> str:
        geometry = self._geometry(at)
        if geometry is None:
            return "the plan has a contact between them"
        if self.plan.kinds[link[0]] == "ground":
            return "a terrestrial link joins the two stations"
        if self.plan.kinds[link[1]] == "ground":
            elevation = geometry.elevation_deg(*link)
            return f"{elevation:.1f} degrees over the horizon of {self.names[link[1]]}"
        return f"in sight of each other, and paired by the policy {geometry.policy.name}"

    def _why_unlinked(self, link: Pair, at: Instant) -> str | None:
        return why_unlinked(self.plan, self._geometry(at), *link, at)

    def _why_ended(self, link: Pair, since: Instant, at: Instant) -> str | None:
        if not self._is_open(link, at) and self._whole.open_contact(*link, at) is not None:
            return "one of the two has a planned outage, or is down"
        geometry = self._geometry(at + MILLISECOND)
        return None if geometry is None else why_ended(geometry, *link)

    def _geometry(self, at: Instant) -> LinkGeometry | None:
        """Return the positions of all sites at an instant, or None without a constellation."""
        last = self._last_geometry
        if self.sky is not None and self._policy is not None and (last is None or last.at != at):
            self._last_geometry = LinkGeometry.of(self.sky, self._policy, at)
        return self._last_geometry


def transfer_json(plan: ContactPlan, ends: Pair, at: Instant, size_bytes: int) -> Json:
    """Return, as JSON, the earliest arrival of a whole file or the reason why it cannot arrive.

    The transfer is store and forward: each site receives the whole file, then sends it on within a
    single contact that lasts long enough.
    """
    hops = fewest_hops(plan, ends, at, size_bytes)
    answer: Json = {"size_bytes": size_bytes, "hops": []}
    if hops is None:
        return {**answer, "arrive": None, "why": _why_no_transfer(plan, ends, at, size_bytes)}
    here = ends[0]
    ready = at
    for hop in hops:
        light = plan.light_time_ns(here, hop.node, hop.depart)
        contacts = plan.contacts_between(here, hop.node)  # those of an imported plan may overlap
        usable = (c for c in contacts if c.begin <= hop.depart and hop.arrive - light <= c.finish)
        answer["hops"].append(
            {
                "from": plan.names[here],
                "to": plan.names[hop.node],
                "wait_s": seconds(hop.depart - ready),
                "sending_s": seconds(hop.arrive - hop.depart - light),
                "light_ms": rounded(light / MILLISECOND),
                "rate_bps": max(contact.rate_bps for contact in usable),
            }
        )
        here = hop.node
        ready = hop.arrive
    return {**answer, "arrive": format_time(ready), "takes_s": seconds(ready - at)}


def _pieces_json(plan: ContactPlan, ends: Pair, at: Instant, size_bytes: int) -> Json | None:
    """Return, as JSON, how a file arrives if it continues over several contacts, as in daemons.

    The result is None if the earliest path carries all of it, or if the plan ends too soon.
    """
    source, target = ends

    def search(ready: Instant) -> tuple[ArrivalHop, ...] | None:
        return earliest_arrival(plan, source, ready, target=target).path(target) or None

    legs = transfer_legs(plan, search, source, at, size_bytes) or ()
    if len(legs) < 2:
        return None
    arrive = max(leg.arrive for leg in legs)
    rows = [
        {
            "path": [plan.names[site] for site in (source, *(hop.node for hop in leg.hops))],
            "size_bytes": leg.size_bytes,
            "arrive": format_time(leg.arrive),
        }
        for leg in legs
    ]
    return {"arrive": format_time(arrive), "takes_s": seconds(arrive - at), "legs": rows}


def _why_no_transfer(plan: ContactPlan, ends: Pair, at: Instant, size_bytes: int) -> str:
    """Explain why a file cannot arrive, naming an end whose contacts are all too small, if any."""
    sides = plan.contacts_of(ends[0]), plan.contacts_to(ends[1])
    for site, contacts in zip(ends, sides, strict=True):
        most = max(
            (
                (contact.finish - max(at, contact.begin)) / SECOND * contact.rate_bps / 8
                for contact in contacts
                if contact.finish > at
            ),
            default=0.0,
        )
        if most < size_bytes:
            until = format_time(plan.end)
            name = plan.names[site]
            amount = f"{most / 10**9:.4g} GB"
            return f"no contact of {name} before {until} can carry more than {amount}"
    return f"no path can carry the whole file before the plan ends at {format_time(plan.end)}"
