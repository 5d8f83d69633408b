"""Contact plans that other DTN tools wrote, as lists of one-way contacts between numbered nodes.

`plan_of_directed` turns such a list into a `ContactPlan`. Unlike a predicted plan, it may have
contacts that work in one direction only, and contacts of one pair that overlap. `without_overlaps`
and `two_way` remove these for the users of a plan that cannot represent them.
"""

import hashlib
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple, TypeAlias

import numpy as np

from meshd.base.names import fold, some_names
from meshd.orbits.contacts.plan import ContactColumns, ContactPlan, LightTime, PlanHeader, assemble
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.sky import Kind
from protocols.errors import NotFound
from protocols.types import Duration, Instant

LIGHT_MAX_S = 10_000_000
"""Longest light time that an imported plan may have, in seconds."""

LINES_NAMED = 5
"""Maximum number of line numbers that one warning lists."""

Ranges: TypeAlias = Mapping[tuple[int, int], Iterable[tuple[Instant, Duration]]]
"""The light times from one node to another, each with the instant from which it applies."""

_Rates: TypeAlias = dict[tuple[int, int, Instant, Instant], list[float]]
"""The rates from a to b and from b to a of each contact (a, b, begin, finish), where a < b."""


class Notation(NamedTuple):
    """The node numbers and the time base of a plan's file, which a conversion keeps."""

    nodes: tuple[int, ...]
    """The number of each site. ION's writer needs them in ascending order."""
    zero: Instant
    """The whole second from which times count, at or before the first contact."""
    times: Literal["undated", "dated", "absolute"]
    """Whether times count from the loading of the file or from a date, or are dates themselves."""


class DirectedContact(NamedTuple):
    """An interval [begin, finish) in which one numbered node can send to another."""

    sender: int
    receiver: int
    begin: Instant
    finish: Instant
    rate_bps: float


class ListedContacts(NamedTuple):
    """The contacts of a plan's file as they are written, before ranges or overlaps count."""

    contacts: list[tuple[int, DirectedContact]]
    """Each contact after its line in an ION plan, or its position in an HDTN plan."""
    names: Mapping[int, str]
    refused: list[RejectedEntry]
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ImportedPlan:
    """An imported contact plan, with its rejected entries and one-line warnings."""

    plan: ContactPlan
    notation: Notation
    refused: tuple[RejectedEntry, ...]
    cautions: tuple[str, ...] = ()
    refusal_by_node: Mapping[str, RejectedEntry] = field(default_factory=dict)
    """The first refused contact of each node, by the node's folded name."""

    def site_name(self, name: str) -> str:
        """Return the plan's spelling of a node's name.

        Raises:
            NotFound: "unknown-site" if the plan lacks the node. If that is because its contacts
                were refused, the message gives the reason for the first.
        """
        try:
            return self.plan.names[self.plan.index_of(name)]
        except NotFound:
            if (first := self.refusal_by_node.get(fold(name))) is None:
                raise
        where = f"line {first.line}" if first.line else first.name
        message = f"all contacts of node {name!r} were refused; {where}: {first.reason}"
        raise NotFound("unknown-site", message)


def first_refusals(
    refused: Iterable[tuple[RejectedEntry, Iterable[object]]], names: Mapping[int, str]
) -> dict[str, RejectedEntry]:
    """Return `ImportedPlan.refusal_by_node`, given each refused contact and its ends as written."""
    name_of = {str(node): name for node, name in names.items()}
    first: dict[str, RejectedEntry] = {}
    for entry, ends in refused:
        for node in map(str, ends):
            first.setdefault(fold(name_of.get(node, node)), entry)
    return first


def plan_of_directed(
    contacts: Sequence[DirectedContact], ranges: Ranges, names: Mapping[int, str]
) -> ContactPlan:
    """Build a plan in which every node relays. Its window is the time that the contacts span.

    Args:
        contacts: At least one contact. Opposite contacts with equal times become one of the plan.
        ranges: The light times. Those of one direction apply to both, unless both have their own.
        names: The names of some nodes. Others are named by their numbers, and so are all nodes if
            two would have the same name.
    """
    nodes = list(nodes_of(contacts))
    site = {node: number for number, node in enumerate(nodes)}
    rates: _Rates = {}
    for sender, receiver, begin, finish, rate_bps in contacts:
        a, b = sorted((site[sender], site[receiver]))
        both = rates.setdefault((a, b, begin, finish), [0.0, 0.0])
        both[sender > receiver] = max(both[sender > receiver], rate_bps)
    light = {
        (site[a], site[b]): tuple(zip(*sorted(steps), strict=True))
        for (a, b), steps in sorted(ranges.items())
        if a in site and b in site
    }

    def light_time_ns(a: int, b: int, at: Instant) -> Duration:
        begins, values = light.get((a, b)) or light[b, a]
        return int(values[max(0, bisect_right(begins, at) - 1)])

    digest = hashlib.sha256(repr((nodes, sorted(rates.items()), light)).encode()).hexdigest()
    kinds: tuple[Kind, ...] = tuple("satellite" for _ in nodes)
    window = min(c.begin for c in contacts), max(c.finish for c in contacts)
    named = tuple(names.get(node, str(node)) for node in nodes)
    unique = named if len(set(named)) == len(named) else tuple(map(str, nodes))
    header = PlanHeader("given", "given", digest, unique, kinds, *window)
    return _assembled(header, rates, light_time_ns)


def nodes_of(contacts: Iterable[DirectedContact]) -> tuple[int, ...]:
    """Return the numbers of the nodes that have contacts, in the order of a plan's sites."""
    return tuple(sorted({node for contact in contacts for node in contact[:2]}))


def joined_spans[T](spans: Iterable[tuple[int, int, T]]) -> list[tuple[int, int, T]]:
    """Sort spans (begin, finish, value), and join those of one value that overlap or touch."""
    joined: list[tuple[int, int, T]] = []
    for begin, finish, value in sorted(spans, key=lambda span: span[:2]):
        if joined and begin <= joined[-1][1] and value == joined[-1][2]:
            joined[-1] = joined[-1][0], max(finish, joined[-1][1]), value
        else:
            joined.append((begin, finish, value))
    return joined


def one_way_cautions(plan: ContactPlan) -> tuple[str, ...]:
    """Return a warning that names the pairs of sites with one-way contacts, or () if none have."""
    if not plan.has_one_way:
        return ()
    pieces = without_overlaps(plan)
    pairs = dict.fromkeys(
        f"{plan.names[a]} to {plan.names[b]}"
        for a, b, begin, _, _ in pieces.directed_contacts()
        if pieces.open_contact(b, a, begin) is None
    )
    warning = "queries use one-way contacts, but daemons need both directions for a link"
    return (f"{warning}: {first_few(list(pairs))}",) if pairs else ()


def first_few(items: list[str]) -> str:
    """Join the first `LINES_NAMED` items for a warning, and count the remaining ones."""
    return some_names(items, LINES_NAMED)


def without_overlaps(plan: ContactPlan) -> ContactPlan:
    """Return a plan in which two sites have at most one contact at a time.

    Overlapping contacts are cut at each other's ends, and each piece has the highest rate of each
    direction. A predicted plan has no overlaps, and is returned as it is.
    """
    return plan if plan.trajectory is not None else _with_rates(plan, _pieces(plan))


def two_way(plan: ContactPlan) -> ContactPlan:
    """Reduce an imported plan to the times at which links work in both directions.

    Each link gets the lower of its two rates, and no two contacts of a pair overlap.
    """
    rates = {key: [min(both)] * 2 for key, both in _pieces(plan).items() if all(both)}
    return _with_rates(plan, rates)


def _pieces(plan: ContactPlan) -> _Rates:
    edges = {
        pair: sorted({edge for interval in intervals for edge in interval})
        for pair, intervals in plan.intervals_by_pair().items()
    }
    rates: _Rates = {}
    for sender, receiver, begin, finish, rate_bps in plan.directed_contacts():
        a, b = sorted((sender, receiver))
        cuts = edges[a, b]
        for k in range(bisect_right(cuts, begin), bisect_right(cuts, finish)):
            both = rates.setdefault((a, b, cuts[k - 1], cuts[k]), [0.0, 0.0])
            both[sender > receiver] = max(both[sender > receiver], rate_bps)
    return rates


def _with_rates(plan: ContactPlan, rates: _Rates) -> ContactPlan:
    return replace(_assembled(plan.header, rates, plan.light_time_ns), routing=plan.routing)


def _assembled(header: PlanHeader, rates: _Rates, light_time_ns: LightTime) -> ContactPlan:
    a, b, begin, finish = np.array(list(rates), dtype=np.int64).reshape(-1, 4).T
    rate_bps, back_bps = np.array(list(rates.values()), dtype=np.float64).reshape(-1, 2).T
    columns = ContactColumns(a, b, begin, finish, rate_bps)
    return assemble(header, columns, None, light_time_ns, back_bps=back_bps)
