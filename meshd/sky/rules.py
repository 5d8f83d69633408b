"""The numbered rules by which files become a sky, and a sky becomes links. A mesh uses one set.

1. Release 0.1.0: satellites in the order of their files, each with its newest set
   (`make_catalog`); lasers up to 4,500 km.
2. Satellites in the order of their identities, each with the set of the instant (`identify`);
   lasers as far as geometry and the link policy allow.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields, replace
from typing import Any, NamedTuple
from unicodedata import normalize

from meshd.names import fold
from meshd.sky.elements import Elements, RejectedEntry, print_of
from protocols.types import MICROSECOND

SKY_RULES = 2

NO_NUMBER = (0, 99_999)
"""Catalogue numbers of satellites that have none yet."""

_TLE_STEP_NS = 864 * MICROSECOND
"""The last digit of a TLE's epoch."""

_FLOATS = tuple(field.name for field in fields(Elements) if field.type == "float")


class FiledSet(NamedTuple):
    """An element set, and where it stands."""

    elements: Elements
    file: str
    line: int

    def superseded(self, reason: str) -> RejectedEntry:
        return RejectedEntry(self.line, self.elements.name, "superseded", reason, self.file)


class Identified(NamedTuple):
    """The sets of each satellite by epoch, all under one name; those refused; and warnings."""

    satellites: list[list[FiledSet]]
    refused: list[RejectedEntry]
    cautions: list[str]


def identify(sets: Sequence[FiledSet]) -> Identified:
    """The same satellites in the same order, whatever the order and the form of their files."""
    ids: dict[int, set[str]] = {}
    numbers: dict[tuple[str, str], int] = {}
    for e, _, _ in sorted(sets, key=lambda each: each.elements.norad_id):
        if e.norad_id not in NO_NUMBER and e.object_id:
            ids.setdefault(e.norad_id, set()).add(e.object_id)
            numbers[e.object_id, fold(e.name)] = e.norad_id
    groups: dict[tuple[int, str, str], list[FiledSet]] = {}
    for each in sets:
        e = each.elements
        number = (
            numbers.get((e.object_id, fold(e.name)), 0) if e.norad_id in NO_NUMBER else e.norad_id
        )
        key = number, e.object_id or min(ids.get(number, ("",))), "" if number else fold(e.name)
        groups.setdefault(key, []).append(each)
    refused: list[RejectedEntry] = []
    doubts = [
        f"catalogue number {number} is of {' and '.join(sorted(own))}: each is a satellite here"
        for number, own in ids.items()
        if len(own) > 1
    ]
    return Identified(
        [_history(groups[key], *key[:2], refused) for key in sorted(groups)], refused, doubts
    )


def _history(
    sets: list[FiledSet], number: int, object_id: str, refused: list[RejectedEntry]
) -> list[FiledSet]:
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
            refused.append(each.superseded("another set of the same epoch counts"))
    return list(by_epoch.values())


def _canonical(e: Elements, same: dict[str, Any]) -> Elements:
    """Without the last bits and microseconds that conversions between formats change."""
    on_grid = (e.epoch + _TLE_STEP_NS // 2) // _TLE_STEP_NS * _TLE_STEP_NS
    epoch = on_grid if abs(on_grid - e.epoch) <= 2 * MICROSECOND else e.epoch
    floats = {name: float(f"{getattr(e, name):.12g}") + 0.0 for name in _FLOATS}  # no -0.0
    return replace(e, epoch=epoch, **same | floats)
