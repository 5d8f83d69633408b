"""Decides which ephemerides and element sets describe the same satellite, under sky rules 3.

Sources disagree about names: CelesTrak's `STARLINK-11226 [DTC]` is SpaceX's `STARLINK-11226`. So
catalogue numbers and international designators decide, and names only where those are missing.
"""

import hashlib
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np

from meshd.base.names import fold, site_order
from meshd.orbits.sky.elements import Elements
from meshd.orbits.sky.rules import NO_NUMBER, SKY_RULES, designator_of
from meshd.orbits.sky.tables import Segment
from meshd.orbits.sky.timescale import FloatArray
from protocols.types import SECOND, Instant

APART_KM = 1_000.0
"""Distance at one instant beyond which two ephemerides cannot be of the same satellite."""

_DESIGNATOR = re.compile(r"\d{4}-(?!000|999)\d{3}[A-Z]{1,3}", re.ASCII)
"""Pattern of an international designator such as `2024-157A`, without the usual placeholders."""


class Matched(NamedTuple):
    """The result of identifying the satellites of some ephemerides."""

    segments: list[Segment]
    """The segments, renamed so that exactly those of one satellite have the same name."""
    replaced: dict[int, str]
    """The name of the ephemeris that replaces an element set, by the set's index."""
    aliases: dict[str, str]
    """The name of the satellite for each of its numbers and other names, which are folded."""
    cautions: list[str]


@dataclass(slots=True)
class _Satellite:
    """The segments of one satellite, with all that identifies it."""

    segments: list[Segment]
    ids: set[str] = field(default_factory=set)
    names: dict[str, str] = field(default_factory=dict)
    """Every name as written, by its folded form. The first is the one to use."""


def ids_of(number: int, object_id: str) -> set[str]:
    """Return a catalogue number and a designator as texts, leaving out placeholders."""
    ids = set() if number in NO_NUMBER else {str(number)}
    return ids | {object_id} if _DESIGNATOR.fullmatch(object_id) else ids


def id_in(text: str, rules: int = SKY_RULES) -> str:
    """Return the catalogue number or designator that a text such as `NORAD-25544` gives, or ""."""
    if found := re.fullmatch(r"(?:norad-?)?(\d{1,9})", fold(text), re.ASCII):
        return "".join(ids_of(int(found[1]), ""))
    return "".join(ids_of(0, designator_of(text, rules)))


def match_ephemerides(segments: Sequence[Segment], elements: Sequence[Elements]) -> Matched:
    """Group sorted segments by satellite, and find the element sets that they replace."""
    by_id: dict[str, list[int]] = {}
    by_name: dict[str, list[int]] = {}
    ids = [ids_of(e.norad_id, e.object_id) for e in elements] if segments else []
    for index, own in enumerate(ids):
        by_name.setdefault(fold(elements[index].name), []).append(index)
        for each in own:
            by_id.setdefault(each, []).append(index)
    # An element set links a number to a designator, where each ephemeris gives only one of them.
    linked = {each: ids[found[0]] for each, found in by_id.items() if len(found) == 1}
    satellites, cautions = _grouped(segments, linked)
    twins = []
    for satellite in satellites:
        same = {i for each in satellite.ids if len(by_id.get(each, ())) == 1 for i in by_id[each]}
        namesakes = {i for name in satellite.names for i in by_name.get(name, ())}
        twins.append(same or {i for i in namesakes if not _conflict(ids[i], satellite.ids)})
    replaced = set[int]().union(*twins)
    taken = Counter(name for name, found in by_name.items() if not replaced.issuperset(found))
    taken.update(next(iter(satellite.names)) for satellite in satellites)
    matched = Matched([], {}, {}, cautions)
    for satellite, own_twins in zip(satellites, twins, strict=True):
        folded, name = next(iter(satellite.names.items()))
        name += f"-{min(satellite.ids)}" if taken[folded] > 1 and satellite.ids else ""
        for index in sorted(own_twins):
            matched.replaced[index] = name
            satellite.ids |= ids[index]
            satellite.names.setdefault(fold(elements[index].name), elements[index].name)
        matched.segments.extend(_renamed(segment, name) for segment in satellite.segments)
        for alias in (*satellite.ids, *satellite.names):
            matched.aliases.setdefault(fold(alias), name)
    if merged := [list(each.names.values()) for each in satellites if len(each.names) > 1]:
        cautions.append(
            f"satellites under several names, merged by catalogue number or object id: "
            f"{len(merged):,}, such as {' = '.join(merged[0])}; ephemerides replace elements"
        )
    return matched


def _grouped(
    segments: Sequence[Segment], linked: dict[str, set[str]]
) -> tuple[list[_Satellite], list[str]]:
    """Group segments that share an id, or a name without contradicting ids. Return warnings too."""
    satellites: list[_Satellite] = []
    known: dict[tuple[str, str], list[_Satellite]] = {}
    shared = []
    for segment in sorted(segments, key=lambda each: not each.object_id):
        own = linked.get(segment.object_id, {segment.object_id} - {""})
        name = fold(segment.name)
        with_id = [found for each in sorted(own) for found in known.get(("id", each), ())]
        same = [s for s in with_id if name in s.names or not _apart(s.segments[-1], segment)]
        if with_id and not same:
            shared.append(f"{with_id[0].segments[0].name} and {segment.name}")
            own = set()
        same = same or [s for s in known.get(("name", name), ()) if not _conflict(s.ids, own)]
        if not same:
            satellites.append(_Satellite([]))
        satellite = (same or satellites[-1:])[0]
        keys = [("id", each) for each in own - satellite.ids]
        for key in keys if name in satellite.names else [*keys, ("name", name)]:
            known.setdefault(key, []).append(satellite)
        satellite.segments.append(segment)
        satellite.ids |= own
        satellite.names.setdefault(name, segment.name)
    satellites.sort(key=lambda satellite: site_order(next(iter(satellite.names))))
    if not shared:
        return satellites, []
    return satellites, [
        f"ephemerides that repeat an object id but are far apart, kept as separate satellites: "
        f"{len(shared):,}, such as {shared[0]}"
    ]


def _conflict(ids: set[str], others: set[str]) -> bool:
    """Return whether two sets of ids both have a number, or both a designator, but share none."""
    kinds = {each.isdigit() for each in ids} & {each.isdigit() for each in others}
    return bool(kinds) and ids.isdisjoint(others)


def _apart(one: Segment, other: Segment) -> bool:
    """Return whether two segments are more than `APART_KM` apart when both first apply."""
    at = max(one.begin, other.begin)
    if at > min(one.finish, other.finish):
        return False
    return float(np.linalg.norm(_near_km(one, at) - _near_km(other, at))) > APART_KM


def _near_km(segment: Segment, at: Instant) -> FloatArray:
    """Return a rough position, extrapolated in a straight line from the nearest state."""
    row = int(np.abs(segment.instants - at).argmin())
    seconds = (at - int(segment.instants[row])) / SECOND
    return segment.states[row, :3] + seconds * segment.states[row, 3:]


def _renamed(segment: Segment, name: str) -> Segment:
    """Rename a segment and change its digest, so that the constellation's digest shows a merge."""
    if fold(name) == fold(segment.name):
        return segment
    digest = hashlib.sha256(f"{segment.digest}|{name}".encode()).hexdigest()
    return replace(segment, name=name, digest=digest)
