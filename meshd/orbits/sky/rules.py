"""Versioned rules for building a constellation from files and choosing its links.

All nodes of a mesh must use the same version:

1. The rules of release 0.1.0. Satellites are in file order and each uses its newest element set
   (`make_catalog`). Laser links are at most 4,500 km long.
2. Satellites are sorted by identity and each uses the element set that applies at the given instant
   (`identify`). Laser links are limited only by geometry and the link policy. These are the rules
   of release 0.2.0.
3. Ephemerides are identified by catalogue number or designator (`ephemeris_identity.py`). Files may
   use frames of date, the theory "TLE", Fortran exponents and several segments in one OMM, and must
   not repeat a keyword. `nearest` ranks distances to the metre instead of the kilometre. These
   are the rules of releases 0.3.0 and 0.4.0.
4. In a catalogue, `fitted` and `nearest` break ties by hashes of the satellites' names instead of
   their indices, so that adding or removing one moves few links. The margin for old elements
   leaves the middle of each ground pass. Presets keep version 3. These are the rules of releases
   0.5.0 and 0.6.0.
5. Laser terminals reacquire quickly only if they had locked on and their pair has stayed selected.
   Neither that nor the pairs of a tick depend on the plan's window. `1998-067-A` is read as a
   designator. Presets use this version only if it can change their links.
"""

import re
from collections.abc import Sequence
from dataclasses import fields, replace
from typing import Any, NamedTuple
from unicodedata import normalize

from meshd.base.names import fold, site_order
from meshd.orbits.sky.elements import Elements, RejectedEntry, object_id_of, print_of
from protocols.types import MICROSECOND

SKY_RULES = 5
"""The latest and default version of the rules for ordering and linking satellites."""

UPDATE_RULES_MIN = 4
"""The earliest version under which updates are read, even in a mesh that uses an earlier one."""

NO_NUMBER = (0, 99_999)
"""Placeholder catalogue numbers, used for satellites that have not been assigned one."""

_TLE_STEP_NS = 864 * MICROSECOND
"""Resolution of a TLE's epoch: its last digit is 1e-8 days."""

_FLOATS = tuple(field.name for field in fields(Elements) if field.type is float)
"""Names of the floating-point fields of `Elements`."""


class FiledSet(NamedTuple):
    """An element set together with the file and line that it was read from."""

    elements: Elements
    file: str
    line: int

    def superseded(self, reason: str) -> RejectedEntry:
        """Return a "superseded" rejection of this set, with its file and line."""
        return RejectedEntry(self.line, self.elements.name, "superseded", reason, self.file)


class Identified(NamedTuple):
    """Element sets grouped by satellite, with the rejected sets and any warnings."""

    satellites: list[list[FiledSet]]
    """Each satellite's element sets, sorted by epoch and all given the same name."""
    refused: list[RejectedEntry]
    cautions: list[str]


def designator_of(text: str, rules: int) -> str:
    """Normalise a designator like `object_id_of`, and from version 5 on NASA's `1998-067-A` too."""
    word = object_id_of(text)
    parted = re.fullmatch(r"(\d{4}-\d{3})[- ]([A-Z]{1,3})", word)
    return parted[1] + parted[2] if parted and rules >= 5 else word


def identify(sets: Sequence[FiledSet]) -> Identified:
    """Group element sets by satellite, in an order independent of file order and format.

    A satellite is identified by catalogue number and international designator. A set with a
    placeholder number joins the numbered satellite that has the same designator and name, if there
    is one. Otherwise designator and name are its identity.
    """
    ids: dict[int, set[str]] = {}
    numbers: dict[tuple[str, str], int] = {}
    for e, _, _ in sorted(sets, key=lambda each: each.elements.norad_id):
        if e.norad_id not in NO_NUMBER and e.object_id:
            ids.setdefault(e.norad_id, set()).add(e.object_id)
            numbers[e.object_id, fold(e.name)] = e.norad_id
    groups: dict[tuple[int, str, tuple[str, str]], list[FiledSet]] = {}
    for each in sets:
        e = each.elements
        number = (
            numbers.get((e.object_id, fold(e.name)), 0) if e.norad_id in NO_NUMBER else e.norad_id
        )
        name = site_order("" if number else e.name)
        key = number, e.object_id or min(ids.get(number, ("",))), name
        groups.setdefault(key, []).append(each)
    refused: list[RejectedEntry] = []
    warnings = [
        f"catalogue number {number} is shared by {' and '.join(sorted(own))}: "
        "they are treated as separate satellites"
        for number, own in ids.items()
        if len(own) > 1
    ]
    return Identified(
        [_history(groups[key], *key[:2], refused) for key in sorted(groups)], refused, warnings
    )


def _history(
    sets: list[FiledSet], number: int, object_id: str, refused: list[RejectedEntry]
) -> list[FiledSet]:
    """Return one satellite's sets under a common name and identity, one per epoch, in order.

    A set that conflicts with another of the same epoch is appended to `refused`.
    """
    newest = max(
        (each.elements for each in sets),
        key=lambda e: (not e.name.startswith("NORAD-"), e.epoch, e.name),
    )
    same = {
        "name": normalize("NFC", newest.name),
        "norad_id": number or newest.norad_id,
        "object_id": object_id,
    }
    plain = [each._replace(elements=_canonical(each.elements, same)) for each in sets]
    if len(plain) == 1:
        return plain
    by_epoch: dict[int, FiledSet] = {}
    for each in sorted(plain, key=lambda each: (each.elements.epoch, print_of(each.elements))):
        kept = by_epoch.setdefault(each.elements.epoch, each)
        if print_of(kept.elements) != print_of(each.elements):
            refused.append(each.superseded("another element set with the same epoch is used"))
    return list(by_epoch.values())


def _canonical(e: Elements, same: dict[str, Any]) -> Elements:
    """Return `e` with the identity fields in `same`, and with format conversion noise removed.

    Numbers are rounded to 12 significant digits, and an epoch within 2 microseconds of one that a
    TLE can express is moved there.
    """
    on_grid = (e.epoch + _TLE_STEP_NS // 2) // _TLE_STEP_NS * _TLE_STEP_NS
    epoch = on_grid if abs(on_grid - e.epoch) <= 2 * MICROSECOND else e.epoch
    floats = {name: float(f"{getattr(e, name):.12g}") + 0.0 for name in _FLOATS}  # clears -0.0
    return replace(e, epoch=epoch, **{**same, **floats})
