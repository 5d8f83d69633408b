"""Prediction of a contact plan from a constellation and a link policy.

`build_plan` computes a whole plan, and `update_plan` patches one after a satellite's orbital
elements have changed. Both use a `PlanBuilder`, which holds the intermediate results. It is kept in
the plan's cache so that the next plan can reuse them.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.geometry import VisibilityModel, visibility_model_of
from meshd.orbits.contacts.intervals import (
    AGE_MARGIN_MAX_NS,
    NO_INTERVALS,
    REACQUIRED_NS,
    Intervals,
    after_acquisition,
    clip,
    intersect,
    intersect_by_row,
    is_member,
    merge_adjacent,
    shrink_by_element_age,
    sorted_intervals,
)
from meshd.orbits.contacts.laser_rates import by_distance
from meshd.orbits.contacts.link_policy import STAY_NS, LinkPolicy, check_policy
from meshd.orbits.contacts.obstructed import unobstructed
from meshd.orbits.contacts.plan import (
    CONTACTS_MAX,
    WHOLE,
    ContactColumns,
    ContactPlan,
    PlanHeader,
    assemble,
    plan_digest,
)
from meshd.orbits.contacts.policies.booked import booked_intervals
from meshd.orbits.contacts.policies.fitted import PairSelections
from meshd.orbits.contacts.policies.ground import antenna_contacts, ground_site_pairs, lead_ns
from meshd.orbits.contacts.policies.nearest import NearestPairs
from meshd.orbits.contacts.policies.own import own_runs
from meshd.orbits.contacts.policies.plus_grid import (
    LaserPairs,
    grid_pairs,
    has_blocked_rings,
    listed_pairs,
)
from meshd.orbits.contacts.trajectory import IntArray, Trajectory, make_trajectory
from meshd.orbits.kernels.contact_edges import SitePairs
from meshd.orbits.kernels.interval_diff import PairIntervals, differing_pairs
from meshd.orbits.sky.booked_passes import BookedPasses
from meshd.orbits.sky.elements import Elements
from meshd.orbits.sky.propagate import PropagationFailure, Sgp4
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import format_time
from protocols.errors import InputError
from protocols.types import HOUR, Instant

SELECTING = ("fitted", "nearest", "own")
"""The laser policies whose pairs of satellites change over time. The others have fixed pairs."""

NO_PLAN = (
    "this needs a contact plan, and the link policy lattice makes none: use meshd route, links, "
    "topology or region show, or a smaller constellation such as odc-10k without isl=lattice"
)
"""The message with which everything that needs a contact plan refuses a lattice."""

_BUILDER = "builder"  # of a plan, in its cache
"""The key in `ContactPlan.cache` under which a plan keeps its `PlanBuilder`."""

_LOW_ORBIT_NS = 2 * HOUR
"""Time that covers a low orbit. In less, a fixed link between planes may merely await its turn."""

_PAIRS_AT_ONCE = 100_000
"""Number of (satellite, station) pairs that are searched for passes in one batch."""


def check_plannable(policy: LinkPolicy) -> None:
    """Raise InputError "bad-policy" if a link policy makes no contact plan."""
    if policy.isl == "lattice":
        raise InputError("bad-policy", NO_PLAN)


def build_plan(
    sky: Sky,
    policy: LinkPolicy,
    start: Instant,
    end: Instant,
    known: ContactPlan | None = None,
    *,
    lasers: bool = True,
) -> ContactPlan:
    """Predict all contacts of a constellation under a link policy in the window [start, end).

    The result is deterministic: the same constellation, policy and window give the same plan on
    every node. Contacts start and end on whole milliseconds, less than 1 ms inside the true
    interval.

    Args:
        known: An earlier plan. If it has the same constellation and policy, its orbit states and
            pair selections are reused.
        lasers: If false, the plan contains only the links of stations.

    Raises:
        InputError: "bad-window" if the window is empty, and "plan-too-large" if there are more than
            `CONTACTS_MAX` contacts. "bad-policy" if the policy is invalid, is `plus-grid` for a
            catalogue (which has no slots), or is `listed` for a constellation without links.
    """
    check_policy(policy)
    if not start < end:
        raise InputError("bad-window", f"a plan must end after it starts: [{start}, {end})")
    check_plannable(policy)
    _check_pairs(sky, policy)
    sky = sky.during(start, end)
    last = None
    if known is not None and (known.sky_digest, known.policy_code) == (sky.digest, policy.code):
        last = _builder_of(known)
    span = _trajectory_span(policy, start, end)
    trajectory = make_trajectory(sky, *span, known=last.trajectory if last else None)
    geometry = visibility_model_of(sky, policy, trajectory)
    selections = last.selections if last else PairSelections(sky, policy)
    nearest = NearestPairs(policy, geometry)
    builder = PlanBuilder(sky, policy, (start, end), geometry, selections, nearest)
    between = [builder.laser_contacts(builder.laser_pairs())] if lasers else []
    passes = builder.ground_contacts(np.arange(sky.n_satellites))
    fibre = builder.terrestrial_contacts()
    return builder.plan([*between, *passes, fibre], _failures(sky, trajectory))


def _check_pairs(sky: Sky, policy: LinkPolicy) -> None:
    """Raise InputError "bad-policy" if a constellation lacks what a policy selects its pairs by."""
    if policy.isl == "plus-grid" and not sky.shells:
        raise InputError("bad-policy", "plus-grid needs planes and slots; a catalogue has none")
    if policy.isl == "listed" and sky.wiring is None:
        raise InputError(
            "bad-policy", "listed needs a constellation that comes with links; this one has none"
        )


def update_plan(plan: ContactPlan, satellite: int, elements: Elements) -> ContactPlan:
    """Return a plan patched for one satellite's new elements, equal to a full `build_plan`.

    Only the satellite's contacts, and those of pairs whose selection changes, are recomputed.

    Raises:
        InputError: "bad-plan" if the plan was not predicted from elements in this process.
    """
    last = _builder_of(plan)
    if last is None or not isinstance(last.sky.satellites, Sgp4):
        raise InputError("bad-plan", "only a plan predicted from elements can be updated")
    sky = last.sky.with_elements(satellite, elements)
    satellites = sky.satellites
    assert isinstance(satellites, Sgp4)
    states = satellites.orbit(satellite, last.trajectory.knots())
    trajectory = last.trajectory.with_site(satellite, *states)
    geometry = visibility_model_of(sky, last.policy, trajectory)
    selections = last.selections.changed(sky, satellite)
    nearest = NearestPairs(last.policy, geometry, last.nearest, satellite)
    builder = PlanBuilder(sky, last.policy, last.window, geometry, selections, nearest)
    n = sky.n_satellites
    reselected = _differing(last.selected, builder.selected)
    pairs = builder.laser_pairs()
    new = (pairs.a == satellite) | (pairs.b == satellite)
    new |= is_member(pairs.a * n + pairs.b, reselected)
    laser = plan.b < n
    old = (plan.a == satellite) | (plan.b == satellite)
    old |= is_member(plan.a.astype(np.int64) * n + plan.b, reselected) & laser
    parts = [builder.laser_contacts(LaserPairs(pairs.a[new], pairs.b[new], pairs.cross[new]))]
    if last.policy.ground == "all":
        parts += builder.ground_contacts(np.array([satellite]))
    else:  # a station that now selects this satellite drops another one
        old |= ~laser & (plan.a < n)
        parts += builder.ground_contacts(np.arange(n))
    kept = ContactColumns(
        a=plan.a[~old].astype(np.int64),
        b=plan.b[~old].astype(np.int64),
        begin=plan.begin[~old],
        finish=plan.finish[~old],
        rate_bps=plan.rate_bps[~old],
    )
    others = (failure for failure in plan.sites_failed if failure.site != satellite)
    own = _failures(sky, trajectory, satellite)
    failures = tuple(sorted((*others, *own), key=lambda failure: failure.site))
    return builder.plan([kept, *parts], failures, plan)


def sky_of(plan: ContactPlan) -> Sky | None:
    """Return the constellation from which a plan was predicted.

    Returns None for a plan that was read from a file or built from a list of contacts.
    """
    builder = _builder_of(plan)
    return None if builder is None else builder.sky


def passes_in_view(plan: ContactPlan) -> list[ContactColumns]:
    """Return the ground contacts that a predicted plan would have with unlimited antennas."""
    builder = _builder_of(plan)
    if builder is None:
        return []
    unlimited = replace(builder, policy=replace(builder.policy, ground="all"))
    return unlimited.ground_contacts(np.arange(builder.sky.n_satellites))


class LaserCounts(NamedTuple):
    """The number of laser links that a policy asks for, and the number of those that work."""

    requested: int
    usable: int

    def describe(self) -> str:
        """Return a line that gives both numbers and, if they differ, the possible reasons."""
        line = f"Laser links: {self.requested:,} requested, {self.usable:,} usable."
        why = " The others are out of sight, beyond a limit of the policy, or being acquired."
        return line + why * (self.usable < self.requested)


def laser_counts(plan: ContactPlan, instants: Sequence[Instant]) -> LaserCounts | None:
    """Count a plan's requested and usable laser links, as rounded means over some instants.

    Returns None for a plan that was not predicted from a link policy.
    """
    builder = _builder_of(plan)
    if builder is None:
        return None
    at = np.sort(np.asarray(instants, dtype=np.int64))

    def mean_open(begin: IntArray, finish: IntArray) -> int:
        return round(
            int((np.searchsorted(at, finish) - np.searchsorted(at, begin)).sum()) / at.size
        )

    laser = plan.b < builder.sky.n_satellites
    usable = mean_open(plan.begin[laser], plan.finish[laser])
    if builder.policy.isl in SELECTING:
        return LaserCounts(mean_open(builder.selected.begin, builder.selected.finish), usable)
    return LaserCounts(builder.laser_pairs().a.size, usable)


def abandoned_acquisitions(plan: ContactPlan) -> int:
    """Count the laser pairs that a policy selects within a plan, and drops too soon to lock on."""
    builder = _builder_of(plan)
    if builder is None:
        return 0
    pair, begin, finish = builder.selected
    is_brief = finish - begin <= builder.policy.acquisition_ns
    is_brief &= (plan.start < begin) & (finish < plan.end)
    if not is_brief.any():
        return 0
    brief = Intervals(pair[is_brief], begin[is_brief], finish[is_brief])
    # Before version 5 of the rules, a brief selection can still lock on to a former peer.
    n = builder.sky.n_satellites
    laser = plan.b < n
    keys = plan.a[laser].astype(np.int64) * n + plan.b[laser]
    linked = sorted_intervals(Intervals(keys, plan.begin[laser], plan.finish[laser]))
    return brief.pair.size - np.unique(intersect_by_row(linked, brief).pair).size


def unusable_laser_warnings(plan: ContactPlan) -> list[str]:
    """Return a warning if laser links that a user has asked for have no contact in a whole plan."""
    plan = plan.cache.get(WHOLE, plan)  # A planned outage is no fault of the policy.
    builder = _builder_of(plan)
    if builder is None or not (expected := _expected_pairs(builder)).size:
        return []
    n = builder.sky.n_satellites
    linked = (plan.a.astype(np.int64) * n + plan.b)[plan.b < n]
    missing = np.setdiff1d(expected, linked)
    if not missing.size:
        return []
    a, b = divmod(int(missing[0]), n)
    return [
        f"{builder.policy.name} requests laser links that stay down from "
        f"{format_time(plan.start)} to {format_time(plan.end)} ({missing.size:,} found, such as "
        f"{plan.names[a]} to {plan.names[b]}): they are out of sight, beyond a limit, or not kept "
        "long enough to be acquired; if you need them then, change the pairs or the link settings"
    ]


def _expected_pairs(builder: PlanBuilder) -> IntArray:
    """Return the keys of the laser pairs that a user would expect to link in a plan's window.

    These are the pairs of a user's function, and fixed pairs if a setting or the Earth limits them.
    `fitted` and `nearest` select only pairs that can link.
    """
    policy = builder.policy
    start, end = builder.window
    if policy.isl == "own":
        pair, begin, finish = builder.selected
        return np.unique(pair[(start < finish) & (begin + policy.acquisition_ns < end)])
    is_limited = policy.isl_range_max_km is not None or policy.slew_max_deg_s is not None
    is_limited |= policy.grazing_altitude_km > LinkPolicy().grazing_altitude_km
    is_limited |= policy.isl == "plus-grid" and any(
        has_blocked_rings(shell, policy.grazing_altitude_km) for shell in builder.sky.shells
    )
    if policy.isl in SELECTING or not is_limited:
        return NO_INTERVALS.pair
    pairs = builder.laser_pairs()
    keys: IntArray = pairs.a * builder.sky.n_satellites + pairs.b
    return keys if end - start >= _LOW_ORBIT_NS else keys[~pairs.cross]


def _builder_of(plan: ContactPlan) -> PlanBuilder | None:
    builder: PlanBuilder | None = plan.cache.get(_BUILDER)
    return builder


@dataclass(frozen=True)
class PlanBuilder:
    """The inputs and intermediate results from which the contacts of one plan are computed."""

    sky: Sky
    policy: LinkPolicy
    window: tuple[Instant, Instant]
    geometry: VisibilityModel
    selections: PairSelections
    nearest: NearestPairs

    @property
    def trajectory(self) -> Trajectory:
        return self.geometry.trajectory

    @cached_property
    def selected(self) -> Intervals:
        """The intervals in which the policy selects each laser pair; empty if pairs are fixed.

        A pair of satellites (a, b) has the key `a * n + b`, where n is the number of satellites.
        """
        if self.policy.isl not in SELECTING:
            return NO_INTERVALS
        span = _selection_span(self.policy, *self.window)
        if self.policy.links is not None:
            return own_runs(self.sky, self.policy, *span)
        lasting = self.selections.runs(*span) if self.policy.isl == "fitted" else NO_INTERVALS
        # A short-lived pair can turn into a long-lived one. Merge the two into a single contact.
        return merge_adjacent(sorted_intervals(lasting, self.nearest.runs(*span, lasting)))

    @cached_property
    def booked(self) -> BookedPasses:
        """The stations with bookings, and the passes in the window for which they have antennas."""
        start, end = self.window
        served = self.sky.booked.served(self.policy.antennas)
        passes = sorted(each for each in served if each.begin < end and start < each.finish)
        return BookedPasses(self.sky.booked.stations, tuple(passes))

    def laser_pairs(self) -> LaserPairs:
        """Return the pairs of satellites that the policy selects at any time in the window."""
        if self.policy.isl == "plus-grid":
            return grid_pairs(self.sky.shells)
        if self.policy.isl == "listed" and self.sky.wiring is not None:
            return listed_pairs(self.sky.wiring.pairs)
        pair = self.selected.pair
        n = self.sky.n_satellites
        keys = pair[np.diff(pair, prepend=-1) != 0]
        return LaserPairs(keys // n, keys % n, np.ones(keys.size, dtype=bool))

    def laser_contacts(self, pairs: LaserPairs) -> ContactColumns:
        """Compute the usable laser contacts of some pairs, sorted by pair and start time."""
        policy = self.policy
        contacts = self._contacts(pairs.a, pairs.b, self._locked(pairs), policy.isl_rate_bps)
        if policy.isl_full_rate_km is None:
            return contacts
        return by_distance(contacts, self.trajectory, policy.isl_full_rate_km)

    def _locked(self, pairs: LaserPairs) -> Intervals:
        """Return the intervals in which some pairs are selected, in view and locked on."""
        policy = self.policy
        visible = self._visible(pairs.site_pairs())
        if policy.isl not in SELECTING:
            return after_acquisition(visible, policy.acquisition_ns, needs_lock=policy.uses_rules_5)
        keys = pairs.a * self.sky.n_satellites + pairs.b
        own = is_member(self.selected.pair, keys)
        pair, begin, finish = (column[own] for column in self.selected)
        selected = Intervals(np.searchsorted(keys, pair), begin, finish)
        if not policy.uses_rules_5:
            linked = intersect(visible, selected)
            return after_acquisition(linked, policy.acquisition_ns, needs_lock=False)
        # Terminals keep their peer only while it stays selected, so each selection starts afresh.
        locked = after_acquisition(intersect_by_row(visible, selected), policy.acquisition_ns)
        return locked._replace(pair=selected.pair[locked.pair])

    def ground_contacts(self, satellites: IntArray) -> list[ContactColumns]:
        """Compute the contacts between the given satellites and all ground stations, in batches.

        Unless the ground policy is `all`, `satellites` must hold every satellite, because each
        station chooses among them. A station with bookings follows those instead of the policy.
        """
        booked = self.sky.booked.stations
        is_free = [station.name not in booked for station in self.sky.stations]
        stations = self.sky.n_satellites + np.flatnonzero(is_free)
        parts = [self._booked_contacts(satellites)] if booked else []
        if self.policy.ground != "all":
            return parts + [
                self._station_contacts(satellites, stations[k : k + 1])
                for k in range(stations.size)
            ]
        count = max(1, _PAIRS_AT_ONCE // max(1, stations.size))
        return parts + [
            self._station_contacts(satellites[begin : begin + count], stations)
            for begin in range(0, satellites.size, count)
            if stations.size
        ]

    def _station_contacts(self, satellites: IntArray, stations: IntArray) -> ContactColumns:
        pairs = ground_site_pairs(satellites, stations)
        visible = self._visible(pairs)
        usable = antenna_contacts(self.geometry, self.policy, pairs, visible, self.sky.names)
        return self._contacts(pairs.a, pairs.b, usable, self.policy.down_bps)

    def _booked_contacts(self, satellites: IntArray) -> ContactColumns:
        """Compute the visible parts of the booked passes of some satellites.

        There is no age margin: the antenna is paid for, and has no other satellite to serve.
        """
        pairs, booked = booked_intervals(self.sky, self.booked.passes, satellites)
        if booked.pair.size:
            visible = unobstructed(self.geometry.visible(pairs), pairs, self.sky, self.trajectory)
            booked = intersect(visible, booked)
        return self._contacts(pairs.a, pairs.b, booked, self.policy.down_bps)

    def terrestrial_contacts(self) -> ContactColumns:
        """Return a contact for the whole window between every two stations, if fibre joins them."""
        rate_bps = self.policy.terrestrial_rate_bps or 0.0
        a, b = np.triu_indices(len(self.sky.stations) if rate_bps else 0, 1)
        first = self.sky.n_satellites
        begin, finish = (np.full(a.size, edge) for edge in self.window)
        return ContactColumns(first + a, first + b, begin, finish, np.full(a.size, rate_bps))

    def _visible(self, pairs: SitePairs) -> Intervals:
        visible = unobstructed(self.geometry.visible(pairs), pairs, self.sky, self.trajectory)
        epochs = self.sky.satellites.epochs() if self.policy.age_margin else None
        if epochs is None:
            return visible
        span = self.trajectory.start, self.trajectory.end
        return shrink_by_element_age(
            visible, pairs, epochs, span, self.sky.history, keeps_passes=self.policy.keeps_passes
        )

    def _contacts(
        self, a: IntArray, b: IntArray, usable: Intervals, rate_bps: float
    ) -> ContactColumns:
        pair, begin, finish = clip(usable, self.window)
        return ContactColumns(a[pair], b[pair], begin, finish, np.full(pair.size, rate_bps))

    def plan(
        self,
        parts: list[ContactColumns],
        failures: tuple[PropagationFailure, ...],
        like: ContactPlan | None = None,
    ) -> ContactPlan:
        """Assemble contacts into a plan, and store this builder in the plan's cache.

        Raises:
            InputError: "plan-too-large" if there are more than `CONTACTS_MAX` contacts.
        """
        sky = self.sky
        policy = self.policy
        columns = ContactColumns(*(np.concatenate(column) for column in zip(*parts, strict=True)))
        if columns.a.size > CONTACTS_MAX:
            raise InputError(
                "plan-too-large", f"more than {CONTACTS_MAX} contacts: shorten the window"
            )
        digest = plan_digest(sky.digest, policy.code, *self.window)
        sites = tuple(sky.names), tuple(sky.kinds)
        header = PlanHeader(sky.digest, policy.code, digest, *sites, *self.window)
        light_time_ns = self.trajectory.light_time_ns
        is_radio = (columns.a < sky.n_satellites) & (columns.b >= sky.n_satellites)
        back_bps = np.where(is_radio, policy.up_bps, columns.rate_bps)
        plan = assemble(header, columns, self.trajectory, light_time_ns, failures, like, back_bps)
        plan.cache[_BUILDER] = self
        return replace(plan, routing=policy.routing, booked=self.booked)


def _selection_span(policy: LinkPolicy, start: Instant, end: Instant) -> tuple[Instant, Instant]:
    """Return the period whose laser pairs can affect the contacts of a window."""
    start -= policy.acquisition_ns + (AGE_MARGIN_MAX_NS if policy.age_margin else 0)
    if policy.uses_rules_5:
        # An acquisition is quick if it follows a short outage, and that follows a full acquisition.
        start -= REACQUIRED_NS + policy.acquisition_ns
        if policy.has_uneven_tick:  # a tick's pairs depend on all longer-lived pairs that it meets
            return start - start % policy.tick_ns, end + -end % policy.tick_ns
    return start, end


def _trajectory_span(policy: LinkPolicy, start: Instant, end: Instant) -> tuple[Instant, Instant]:
    """Return the period for which positions are needed to compute the contacts of a window."""
    first, last = _selection_span(policy, start, end)
    if policy.isl in SELECTING:
        first -= STAY_NS
        last += STAY_NS
    elif policy.age_margin:
        last += AGE_MARGIN_MAX_NS
    return min(first, start - lead_ns(policy)), max(last, end + lead_ns(policy))


def _differing(before: Intervals, after: Intervals) -> IntArray:
    """Return the ascending keys of the pairs whose intervals differ between the two sets."""
    pairs = differing_pairs(PairIntervals(*before), PairIntervals(*after))
    return np.asarray(pairs[np.diff(pairs, prepend=-1) != 0])


def _failures(
    sky: Sky, trajectory: Trajectory, site: int | None = None
) -> tuple[PropagationFailure, ...]:
    """Return the propagation failures of satellites that lack a position at some sample time.

    If `site` is given, only that satellite is checked.
    """
    if site is None:
        positions = trajectory.positions
    else:
        positions, _ = trajectory.states_of(np.array([site]))
    missing = ~np.isfinite(positions).all(axis=2)
    if not missing.any():
        return ()
    # Find the first sample time at which each failing satellite has no position.
    rows = np.unique(missing.argmax(axis=0)[missing.any(axis=0)])
    failures = sky.failures(trajectory.knots()[rows])
    return failures if site is None else tuple(f for f in failures if f.site == site)
