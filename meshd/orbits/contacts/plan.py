"""The contact plan: all predicted contacts of a time window, and light times between sites.

A `ContactPlan` is immutable, so new orbital elements produce a new plan. All nodes in a process
that have the same constellation, link policy and window (and thus the same `digest`) share one
plan, including the derived results in its `cache`. `build_plan` predicts a plan from a
constellation, and `plan_from_contacts` makes one from an explicit list of contacts.
"""

import hashlib
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, TypeAlias

import numpy as np

from meshd.base.intake.functions import UserFunction
from meshd.base.names import fold, not_found
from meshd.orbits.contacts.contact_list import NO_CONTACTS, ContactList
from meshd.orbits.contacts.contact_list import Contact as Contact
from meshd.orbits.contacts.open_links import OpenLinks
from meshd.orbits.contacts.terrestrial import FibreLightTimes
from meshd.orbits.contacts.trajectory import FloatArray, IntArray, Trajectory
from meshd.orbits.sky.booked_passes import BookedPasses
from meshd.orbits.sky.propagate import PropagationFailure
from meshd.orbits.sky.sky import Kind
from meshd.orbits.sky.timescale import DAY
from protocols.types import Duration, Instant

CONTACTS_MAX = 5_000_000
"""Maximum number of contacts in a plan that is predicted or read from a file."""

GIVEN_RATE_BPS = 10e9
"""Data rate of a link without orbits, such as a simulated cable, unless it is given another."""

SPAN_MAX_NS = 31 * DAY
"""Maximum time span that a single query about contacts or routes may cover.

After this long, the predicted position in a low orbit is off by hundreds of kilometres.
"""

WHOLE = "whole"
"""The key in `ContactPlan.cache` under which a plan without failed links keeps the full plan.

It is set only in plans that were made by removing the failed links from another plan.
"""

LightTime: TypeAlias = Callable[[int, int, Instant], Duration]
"""A function from (site a, site b, departure time) to the one-way light time in nanoseconds."""


@dataclass(frozen=True, slots=True, eq=False)
class ContactPlan:
    """All predicted contacts between satellites and ground stations in the window [start, end).

    A contact is a time interval in which two sites can have a link. Contacts are stored as the
    parallel arrays `a`, `b`, `begin`, `finish` and `rate_bps`, sorted by (begin, a, b). Sites are
    indices into `names`, and a < b. The `Contact` records of a site are created on first use.

    A contact that extends beyond the window is clipped without being marked: one with `begin ==
    start` may have begun earlier, and one with `finish == end` may continue.
    """

    sky_digest: str
    policy_code: str
    digest: str
    """The SHA-256 (hex) of the plan's inputs: the constellation, link policy and window."""
    names: tuple[str, ...]
    kinds: tuple[Kind, ...]
    start: Instant
    end: Instant
    a: np.ndarray[tuple[int], np.dtype[np.int32]]
    b: np.ndarray[tuple[int], np.dtype[np.int32]]
    begin: IntArray
    finish: IntArray
    rate_bps: FloatArray
    """The rate from `a` to `b`, which is the downlink of a ground link. See also `back_bps`."""
    trajectory: Trajectory | None
    """The positions of all sites over the window, or None if the plan has no orbits."""
    sites_failed: tuple[PropagationFailure, ...]
    """The satellites whose orbits could not be propagated, and which therefore have no contacts."""
    light_time_ns: LightTime = field(repr=False)
    """The function `(a, b, at)` that returns the one-way light time between two sites in ns.

    This is their distance at the departure time `at`, divided by the speed of light, or the delay
    of a terrestrial link. Routers, links and simulators all use this one function. It raises
    ValueError outside the trajectory, which extends one step (30 s) beyond the window.
    """
    _index: Mapping[str, int] = field(repr=False)
    _sites: Mapping[str, int] = field(repr=False)
    _rows: _Rows = field(repr=False)
    _by_site: dict[int, ContactList] = field(repr=False)
    _by_peer: dict[int, dict[int, ContactList]] = field(repr=False)
    _changes: dict[int, tuple[Instant, ...]] = field(repr=False)
    cache: dict[str, Any] = field(repr=False)
    """Results derived from the plan, by name, so that all its users compute each only once."""
    routing: UserFunction | None = None
    """The user's routing function for this plan, or None to route by earliest arrival."""
    _back_bps: FloatArray | None = field(default=None, repr=False)
    booked: BookedPasses = field(default=BookedPasses(), repr=False)
    """The stations with bookings, and the times at which their antennas serve each satellite."""

    def booked_spans(self, a: int, b: int) -> list[tuple[Instant, Instant]] | None:
        """Return the sorted times for which two sites are booked, or None if they need no booking.

        A contact covers only the visible part of such a span, and a link must never leave it.
        """
        satellite, station = sorted((a, b))
        ends = self.names[station], self.names[satellite]
        if ends[0] not in self.booked.stations or self.kinds[satellite] == "ground":
            return None
        spans: list[tuple[Instant, Instant]] = []
        for each in (each for each in self.booked.passes if each[:2] == ends):
            is_joined = spans and spans[-1][1] == each.begin
            spans.append((spans.pop()[0] if is_joined else each.begin, each.finish))
        return spans

    @property
    def back_bps(self) -> FloatArray:
        """The rate of each contact from `b` to `a`.

        Only in an imported plan can a contact be one-way, with a rate of 0 in one direction.
        """
        return self.rate_bps if self._back_bps is None else self._back_bps

    @property
    def is_symmetric(self) -> bool:
        """Whether every contact has the same rate in both directions."""
        return self._back_bps is None

    @property
    def has_one_way(self) -> bool:
        """Whether some contact carries data in one direction only."""
        return not (self.is_symmetric or (self.rate_bps.all() and self.back_bps.all()))

    @property
    def fibre(self) -> FibreLightTimes | None:
        """The delays of the terrestrial links between stations, or None if there are none."""
        return self.light_time_ns if isinstance(self.light_time_ns, FibreLightTimes) else None

    @property
    def relays(self) -> tuple[bool, ...]:
        """Whether each site passes data from one contact to another.

        Satellites always do, and ground stations only if terrestrial links join them.
        """
        if "relays" not in self.cache:
            is_joined = self.fibre is not None
            self.cache["relays"] = tuple(is_joined or kind != "ground" for kind in self.kinds)
        relays: tuple[bool, ...] = self.cache["relays"]
        return relays

    @property
    def header(self) -> PlanHeader:
        return PlanHeader._make(getattr(self, name) for name in PlanHeader._fields)

    @property
    def n_sites(self) -> int:
        return len(self.names)

    @property
    def n_contacts(self) -> int:
        return int(self.a.size)

    def index_of(self, name: str) -> int:
        """Return the index of the site with this name, ignoring case.

        Raises:
            NotFound: "unknown-site" if there is no such site. The message suggests similar names.
        """
        site = self._index.get(fold(name))
        if site is None:
            raise not_found("unknown-site", "site", name, self.names)
        return site

    def site_of(self, name: str) -> int | None:
        """Return the index of the site with exactly this name, or None if there is none."""
        return self._sites.get(name)

    def contacts_of(self, site: int) -> ContactList:
        """Return the contacts in which a site can send, sorted by start time and then by peer."""
        contacts = self._by_site.get(site)
        if contacts is None:
            contacts = self._by_site[site] = self._contacts(site, self.rate_bps, self.back_bps)
        return contacts

    def contacts_to(self, site: int) -> ContactList:
        """Return the contacts in which a site can receive, each with the rate from its peer."""
        return self._contacts(site, self.back_bps, self.rate_bps)

    def _contacts(self, site: int, as_a: FloatArray, as_b: FloatArray) -> ContactList:
        """List a site's contacts, with rates from `as_a` where it is `a`, and else from `as_b`."""
        rows = self._rows.of(site)
        is_a = self.a[rows] == site
        peer = np.where(is_a, self.b[rows], self.a[rows])
        rate = np.where(is_a, as_a[rows], as_b[rows])
        columns = (peer, self.begin[rows], self.finish[rows], rate)
        values = zip(*(column[rate > 0].tolist() for column in columns), strict=True)
        return ContactList(Contact(*row) for row in values)

    def all_contacts(self) -> Iterator[tuple[int, int, Instant, Instant, float]]:
        """Iterate over all contacts as (a, b, begin, finish, rate_bps), sorted by (begin, a, b)."""
        columns = (self.a, self.b, self.begin, self.finish, self.rate_bps)
        return zip(*(column.tolist() for column in columns), strict=True)

    def directed_contacts(self) -> Iterator[tuple[int, int, Instant, Instant, float]]:
        """Yield each direction of each contact as (sender, receiver, begin, finish, rate)."""
        contacts = zip(self.all_contacts(), self.back_bps.tolist(), strict=True)
        for (a, b, begin, finish, rate_bps), back_bps in contacts:
            if rate_bps:
                yield a, b, begin, finish, rate_bps
            if back_bps:
                yield b, a, begin, finish, back_bps

    def intervals_by_pair(self) -> dict[tuple[int, int], list[tuple[Instant, Instant]]]:
        """Return the (begin, finish) times of all contacts, grouped by their pair of sites.

        Pairs appear in the order of their first contact.
        """
        by_pair: dict[tuple[int, int], list[tuple[Instant, Instant]]] = {}
        for a, b, begin, finish, _ in self.all_contacts():
            by_pair.setdefault((a, b), []).append((begin, finish))
        return by_pair

    def contacts_between(self, a: int, b: int) -> ContactList:
        """Return all contacts between two sites in time order, each with `b` as its `peer`."""
        peers = self._by_peer.get(a)
        if peers is None:
            by_peer: dict[int, list[Contact]] = {}
            for contact in self.contacts_of(a):
                by_peer.setdefault(contact.peer, []).append(contact)
            peers = {peer: ContactList(contacts) for peer, contacts in by_peer.items()}
            self._by_peer[a] = peers
        return peers.get(b, NO_CONTACTS)

    def open_contact(self, a: int, b: int, at: Instant) -> Contact | None:
        """Return the contact from site `a` to site `b` that is active at `at`, or None."""
        for contact in self.contacts_between(a, b).near(at):
            if contact.begin <= at < contact.finish:
                return contact
        return None

    def open_at(self, at: Instant) -> list[tuple[int, int]]:
        """Return the sorted pairs of sites (a, b), with a < b, that are in contact at `at`."""
        rows = self.open_rows(at)
        return sorted(zip(self.a[rows].tolist(), self.b[rows].tolist(), strict=True))

    def open_rows(self, at: Instant) -> IntArray:
        """Return the indices, into the plan's arrays, of the contacts that are active at `at`."""
        return np.flatnonzero((self.begin <= at) & (at < self.finish))

    def open_links(self, at: Instant) -> OpenLinks:
        """Return the contacts that are active at `at`, with their light times then."""
        rows = self.open_rows(at)
        a = self.a[rows].astype(np.int64)
        b = self.b[rows].astype(np.int64)
        pairs = zip(a.tolist(), b.tolist(), strict=True)
        delay_ns = np.array([self.light_time_ns(one, other, at) for one, other in pairs], np.int64)
        return OpenLinks(a, b, delay_ns, self.rate_bps[rows], self.back_bps[rows])

    def snapshot(self, at: Instant) -> Any:
        """Return the topology at an instant as a `networkx.Graph`.

        Its nodes are site names, with the attributes `kind` and `site` (the index). Its edges are
        the active contacts, with the lengths, delays and rates of `OpenLinks` as attributes.
        """
        return self.open_links(at).graph(range(self.n_sites), self.names, self.kinds, at)

    def next_change(self, site: int, at: Instant) -> Instant | None:
        """Return the first instant after `at` at which a site's contact starts or ends, or None."""
        changes = self._changes.get(site)
        if changes is None:
            edges = {edge for c in self.contacts_of(site) for edge in (c.begin, c.finish)}
            changes = self._changes[site] = tuple(sorted(edges))
        place = bisect_right(changes, at)
        return changes[place] if place < len(changes) else None


class ContactColumns(NamedTuple):
    """Unsorted contacts as parallel arrays, with a < b, from which `assemble` builds a plan."""

    a: IntArray
    b: IntArray
    begin: IntArray
    finish: IntArray
    rate_bps: FloatArray


class PlanHeader(NamedTuple):
    """The fields that identify a contact plan: its constellation, link policy and time window."""

    sky_digest: str
    policy_code: str
    digest: str
    names: tuple[str, ...]
    kinds: tuple[Kind, ...]
    start: Instant
    end: Instant


class _Rows(NamedTuple):
    """An index from each site to its rows in the plan, in compressed sparse row (CSR) form.

    The rows of site s are `row[first[s]:first[s + 1]]`, sorted by start time and then by peer.
    """

    first: IntArray
    row: IntArray

    def of(self, site: int) -> IntArray:
        return self.row[self.first[site] : self.first[site + 1]]


def assemble(
    header: PlanHeader,
    columns: ContactColumns,
    trajectory: Trajectory | None,
    light_time_ns: LightTime,
    sites_failed: tuple[PropagationFailure, ...] = (),
    like: ContactPlan | None = None,
    back_bps: FloatArray | None = None,
) -> ContactPlan:
    """Sort and index contacts to build a `ContactPlan`.

    Args:
        light_time_ns: The light time function. If it is the trajectory's, contacts between two
            stations get the delay of fibre instead.
        like: An existing plan with the same sites, whose name lookup tables are then reused.
        back_bps: The rate of each contact from `b` to `a`, by default the same as from `a` to `b`.
    """
    is_by_orbits = trajectory is not None and light_time_ns == trajectory.light_time_ns
    if is_by_orbits and header.kinds[columns.a.max(initial=0)] == "ground":  # stations come last
        assert trajectory is not None
        light_time_ns = FibreLightTimes.of(trajectory, header.kinds)
    if back_bps is not None and np.array_equal(back_bps, columns.rate_bps):
        back_bps = None
    order = np.lexsort((columns.b, columns.a, columns.begin))
    a = columns.a[order].astype(np.int32)
    b = columns.b[order].astype(np.int32)
    names = header.names
    return ContactPlan(
        *header,
        a=a,
        b=b,
        begin=columns.begin[order],
        finish=columns.finish[order],
        rate_bps=columns.rate_bps[order],
        trajectory=trajectory,
        sites_failed=sites_failed,
        light_time_ns=light_time_ns,
        _index=like._index if like else {fold(name): s for s, name in enumerate(names)},
        _sites=like._sites if like else {name: s for s, name in enumerate(names)},
        _rows=_rows_of(a, b, len(names)),
        _by_site={},
        _by_peer={},
        _changes={},
        cache={},
        _back_bps=None if back_bps is None else back_bps[order],
    )


def plan_with_rows(
    plan: ContactPlan, rows: IntArray, times: tuple[IntArray, IntArray] | None = None
) -> ContactPlan:
    """Return a copy of a plan that holds only the contacts with the indices `rows`.

    The copy keeps the sites, window, routing function and digest, but starts with an empty cache.
    If `times` is given, it replaces the (begin, finish) of those contacts.
    """
    a = plan.a[rows].astype(np.int64)
    b = plan.b[rows].astype(np.int64)
    begin, finish = times or (plan.begin[rows], plan.finish[rows])
    columns = ContactColumns(a, b, begin, finish, plan.rate_bps[rows])
    light = plan.trajectory, plan.light_time_ns
    rest = assemble(plan.header, columns, *light, plan.sites_failed, plan, plan.back_bps[rows])
    return replace(rest, routing=plan.routing, booked=plan.booked)


def plan_digest(sky_digest: str, policy_code: str, start: Instant, end: Instant) -> str:
    """Return the SHA-256 (hex) of the inputs that determine a contact plan."""
    return hashlib.sha256(f"{sky_digest}|{policy_code}|{start}|{end}".encode()).hexdigest()


def _rows_of(a: np.ndarray, b: np.ndarray, sites: int) -> _Rows:
    """Index the contacts (a, b) by site.

    The contacts are sorted by (begin, a, b), so each site's rows come out sorted by (begin, peer).
    """
    count = np.arange(a.size)
    site = np.concatenate([a, b])
    row = np.concatenate([count, count])
    order = np.lexsort((row, site))
    first = np.searchsorted(site[order], np.arange(sites + 1))
    return _Rows(first, row[order])


@dataclass(frozen=True, slots=True)
class FixedLightTimes:
    """A light time function for sites whose distances do not change.

    Unlike an arbitrary function, it lets the compiled route searches work on a plan without orbits.
    """

    otherwise_ns: Duration
    """The light time of every pair that is not in `by_pair`."""
    by_pair: Mapping[tuple[int, int], Duration] = field(default_factory=dict)
    """The light times of individual pairs, keyed by (lower site index, higher site index)."""

    def __call__(self, a: int, b: int, at: Instant) -> Duration:
        return self.by_pair.get((a, b) if a < b else (b, a), self.otherwise_ns)


def plan_from_contacts(
    kinds: Sequence[Kind],
    contacts: Iterable[tuple[int, int, Instant, Instant]],
    light_time_ns: Duration | LightTime,
    window: tuple[Instant, Instant] | None = None,
    names: Sequence[str] = (),
    rates_bps: Sequence[tuple[float, float]] = (),
) -> ContactPlan:
    """Build a plan without orbits from an explicit list of contacts.

    Args:
        kinds: Whether each site is a satellite or a ground station.
        contacts: The contacts as (a, b, begin, finish), where a and b index `kinds`.
        light_time_ns: One light time for all pairs, or a function of (a, b, instant).
        window: The plan's (start, end). By default, the time that the contacts span.
        names: The names of the sites. By default `n0`, `n1` and so on.
        rates_bps: Each contact's rates from a to b and from b to a. By default all are 10 Gb/s.
    """
    given = list(contacts)
    rates_bps = rates_bps or [(GIVEN_RATE_BPS, GIVEN_RATE_BPS)] * len(given)
    ordered = sorted(
        ((min(a, b), max(a, b), begin, finish), rates if a < b else rates[::-1])
        for (a, b, begin, finish), rates in zip(given, rates_bps, strict=True)
    )
    rows = [row for row, _ in ordered]
    rates = np.array([each for _, each in ordered], dtype=np.float64).reshape(-1, 2)
    own_rates = b"" if (rates == GIVEN_RATE_BPS).all() else rates.tobytes()
    table = np.array(rows, dtype=np.int64).reshape(-1, 4)
    if window is None:
        window = (int(table[:, 2].min()), int(table[:, 3].max())) if rows else (0, 0)
    digest = hashlib.sha256(repr((rows, tuple(kinds), window)).encode() + own_rates).hexdigest()
    light = FixedLightTimes(light_time_ns) if isinstance(light_time_ns, int) else light_time_ns
    header = PlanHeader(
        sky_digest="given",
        policy_code="given",
        digest=digest,
        names=tuple(names) or tuple(f"n{site}" for site in range(len(kinds))),
        kinds=tuple(kinds),
        start=window[0],
        end=window[1],
    )
    a, b, begin_at, finish_at = table.T
    columns = ContactColumns(a, b, begin_at, finish_at, rates[:, 0])
    return assemble(header, columns, None, light, back_bps=rates[:, 1])
