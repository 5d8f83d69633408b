"""Reads and writes the JSON contact plans of HDTN, NASA's high-rate DTN implementation.

A plan is an object whose list `contacts` holds one-way contacts. Each has the node numbers `source`
and `dest`, the times `startTime` and `endTime` in seconds, `rateBitsPerSec`, and the one-way light
time `owlt` in whole seconds. meshd reads contacts that overlap, but writes none.

HDTN ignores keys that it does not know. meshd adds three, so that it can read back what the format
lacks: the plan's `epoch`, the `names` of its nodes, and each contact's exact `lightTime`.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Annotated, Any, TypeAlias

import msgspec

from meshd.base.units import rate_as_number
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.timescale import format_time, parse_ccsds_time
from meshd.queries.interchange.exported import Warn, check_nodes, default_notation, whole_contacts
from meshd.queries.interchange.imported import (
    LIGHT_MAX_S,
    DirectedContact,
    ImportedPlan,
    ListedContacts,
    Notation,
    first_few,
    first_refusals,
    nodes_of,
    one_way_cautions,
    plan_of_directed,
)
from protocols.errors import InputError
from protocols.types import SECOND, Duration, Instant

_RATE_UNITS = {"rateBitsPerSec": 1.0, "rate": 1e6}
"""The keys of a contact that take a rate, each with the bits per second in its unit."""

CONTACTS_MAX = 1_000_000
"""Maximum number of contacts in an imported plan."""

UNLIMITED_BPS = 1e9
"""The rate with which HDTN's router plans a contact whose rate is 0 (unlimited) or missing."""

UNIX_FROM_S = 1_000_000_000
"""Start time from which a plan counts as written in Unix time. This one is in the year 2001."""

_END_MAX_NS = 1 << 62
"""The instant, in 2116, at which contacts that last even longer are taken to end."""

INTEGER_MAX = (1 << 31) - 1
"""Highest node number and time that HDTN's router reads. It takes a higher one for 0."""

_NUMBER = re.compile(r"0|[1-9][0-9]{0,8}")
"""Pattern of a name that can serve as a node number."""

_Node: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]
_Amount: TypeAlias = Annotated[float, msgspec.Meta(ge=0, le=1e18)]
_Light: TypeAlias = Annotated[float, msgspec.Meta(ge=0, le=LIGHT_MAX_S)]


class _Contact(msgspec.Struct, frozen=True, rename="camel"):
    """One entry of `contacts`. HDTN also accepts numbers that are written as strings."""

    source: _Node
    dest: _Node
    start_time: _Amount
    end_time: _Amount
    rate_bits_per_sec: _Amount | None = None
    rate: _Amount = 0.0
    """The rate in Mb/s, which HDTN has deprecated, and reads if `rateBitsPerSec` is missing."""
    owlt: _Light = 0.0
    light_time: _Light | None = None

    @property
    def rate_bps(self) -> float:
        return self.rate * 1e6 if self.rate_bits_per_sec is None else self.rate_bits_per_sec

    @property
    def light_ns(self) -> Duration:
        """The exact light time, unless `owlt` has been edited and contradicts it."""
        exact = self.light_time
        return _ns(exact if exact is not None and round(exact) == self.owlt else self.owlt)

    def directed(self, zero: Instant) -> DirectedContact:
        """Return the contact with its times counted from `zero`."""
        begin = min(zero + _ns(self.start_time), _END_MAX_NS - 1)
        finish = min(zero + _ns(self.end_time), _END_MAX_NS)
        rate_bps = self.rate_bps or UNLIMITED_BPS
        return DirectedContact(self.source, self.dest, begin, finish, rate_bps)


class _File(msgspec.Struct, frozen=True):
    """The top level of a plan."""

    contacts: list[Any]
    epoch: str | None = None
    names: dict[int, Annotated[str, msgspec.Meta(min_length=1, max_length=768)]] = {}


def is_hdtn(text: str) -> bool:
    """Return whether the text of a contact plan is JSON, as opposed to ION's commands."""
    return text.lstrip()[:1] in ("{", "[") or '"contacts":' in text


def read_hdtn(text: str, reference: Instant) -> ImportedPlan:
    """Parse HDTN's JSON into a contact plan. Unusable contacts are reported and skipped.

    Args:
        reference: The instant from which times count, unless the plan has an `epoch` or is written
            in Unix time.

    Raises:
        InputError: "bad-plan" if the text is no such plan, "empty-plan" if no contact is usable, or
            "plan-too-large" if it has more than `CONTACTS_MAX` contacts.
    """
    file = _decode(text)
    reasons: dict[int, str] = {}
    entries = _consistent(dict(_entries(file.contacts, reasons)), reasons)
    refused = _refusals(reasons)
    if not entries:
        why = f"{refused[0].name}: {refused[0].reason}" if refused else "its list is empty"
        raise InputError("empty-plan", f"the plan has no usable contact; {why}")
    zero, is_unix = _zero(file, entries, reference)
    contacts = [each.directed(zero) for each in entries.values()]
    ranges: dict[tuple[int, int], list[tuple[Instant, Duration]]] = {}
    for each, contact in zip(entries.values(), contacts, strict=True):
        ranges.setdefault((each.source, each.dest), []).append((contact.begin, each.light_ns))
    plan = plan_of_directed(contacts, ranges, file.names)
    cautions = one_way_cautions(plan)
    if unlimited := [str(number) for number, each in entries.items() if not each.rate_bps]:
        cautions += (f"contacts without a rate get 1 Gb/s: entries {first_few(unlimited)}",)
    if is_unix:
        notation = Notation(nodes_of(contacts), plan.start // SECOND * SECOND, "absolute")
    else:
        notation = Notation(nodes_of(contacts), zero, "dated" if file.epoch else "undated")
        plan = replace(plan, start=zero)
    ends = (_ends(file.contacts[number - 1]) for number in sorted(reasons))
    by_node = first_refusals(zip(refused, ends, strict=True), file.names)
    return ImportedPlan(plan, notation, tuple(refused), cautions, by_node)


def hdtn_contacts(text: str, reference: Instant) -> ListedContacts:
    """Parse the contacts of HDTN's JSON, whatever their light times are. See `read_hdtn`."""
    file = _decode(text)
    reasons: dict[int, str] = {}
    entries = dict(_entries(file.contacts, reasons))
    zero, _ = _zero(file, entries, reference)
    contacts = [(number, each.directed(zero)) for number, each in entries.items()]
    return ListedContacts(contacts, file.names, _refusals(reasons))


def _decode(text: str) -> _File:
    try:
        file = msgspec.json.decode(text, type=_File)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InputError("bad-plan", f"this is not a contact plan of HDTN: {error}") from None
    if len(file.contacts) > CONTACTS_MAX:
        message = f"the plan has more than {CONTACTS_MAX:,} contacts: trim it to a shorter period"
        raise InputError("plan-too-large", message)
    return file


def _refusals(reasons: dict[int, str]) -> list[RejectedEntry]:
    return [
        RejectedEntry(0, f"entry {number} of the contacts", "bad-line", reason)
        for number, reason in sorted(reasons.items())
    ]


def _ends(item: Any) -> list[object]:
    """Return the nodes that an entry of `contacts` names, even if it is invalid."""
    return [item[key] for key in ("source", "dest") if isinstance(item, dict) and key in item]


def _zero(file: _File, entries: dict[int, _Contact], reference: Instant) -> tuple[Instant, bool]:
    """Return the whole second from which a plan's times count, and whether they are Unix times."""
    is_unix = all(each.start_time >= UNIX_FROM_S for each in entries.values())
    zero = 0 if is_unix else parse_ccsds_time(file.epoch) if file.epoch else reference
    return zero - zero % SECOND, is_unix


def _ns(seconds: float) -> Duration:
    """Convert seconds to nanoseconds, without the rounding of a product above 2^53."""
    return int(seconds) * SECOND + round(seconds % 1 * SECOND)


def _entries(items: list[Any], reasons: dict[int, str]) -> Iterator[tuple[int, _Contact]]:
    """Yield the valid contacts with their positions, from 1, and note why others are not."""
    for number, item in enumerate(items, start=1):
        for key, unit_bps in _RATE_UNITS.items():
            if isinstance(item, dict) and key in item:
                item[key] = rate_as_number(item[key], unit_bps)
        try:
            contact = msgspec.convert(item, _Contact, strict=False)
        except msgspec.ValidationError as error:
            reasons[number] = str(error)
            continue
        if _ns(contact.start_time) >= _ns(contact.end_time):
            reasons[number] = "endTime must be after startTime"
        elif contact.source == contact.dest:
            reasons[number] = "source and dest are the same node"
        else:
            yield number, contact


def _consistent(entries: dict[int, _Contact], reasons: dict[int, str]) -> dict[int, _Contact]:
    """Refuse each contact that overlaps an earlier one of its pair with another light time."""
    longest: dict[tuple[int, int], _Contact] = {}
    kept = dict(entries)
    for number, each in sorted(entries.items(), key=lambda item: item[1].start_time):
        last = longest.setdefault((each.source, each.dest), each)
        if each.start_time < last.end_time and each.light_ns != last.light_ns:
            reasons[number] = "it overlaps a contact of the same nodes with another light time"
            del kept[number]
        elif each.end_time > last.end_time:
            longest[each.source, each.dest] = each
    return kept


def write_hdtn(
    plan: ContactPlan, notation: Notation | None = None, warn: Warn = lambda text: None
) -> Iterator[str]:
    """Yield the lines of a contact plan as HDTN's JSON, with the contacts of `whole_contacts`.

    Contacts are listed in time order. HDTN handles the events of one second in the order of the
    file, so a link stays up where one contact ends and the next begins.

    Args:
        notation: The node numbers and the time base, by default those of `default_notation`.
            Sites whose names are all numbers then keep those.

    Raises:
        InputError: "bad-plan" if a node's number or a contact's start exceeds `INTEGER_MAX`.
    """
    if notation is None:
        notation = default_notation(plan)
        if all(map(_NUMBER.fullmatch, plan.names)):
            notation = notation._replace(nodes=tuple(map(int, plan.names)))
    nodes, zero, times = notation
    check_nodes(notation, "HDTN", range(INTEGER_MAX + 1))
    by_ends = whole_contacts(plan, 0 if times == "absolute" else zero, warn)
    rows = [(each, ends) for ends, own in by_ends.items() for each in own]
    rows.sort(key=lambda row: (row[0].start, sorted(row[1]), row[1]))
    limit = f"HDTN reads times up to {INTEGER_MAX:,} s"
    if rows and rows[-1][0].start >= INTEGER_MAX:
        raise InputError("bad-plan", f"{limit}, but a contact starts later: shorten it with --for")
    if any(each.stop > INTEGER_MAX for each, _ in rows):
        warn(f"{limit}, so contacts that last longer end then")
    if times == "absolute":
        warn("the plan has dates, which become Unix times: start HDTN with --use-unix-timestamp")
    yield f'{{"epoch": "{format_time(zero)}",' if times == "dated" else "{"
    yield f' "names": {json.dumps(dict(zip(nodes, plan.names, strict=True)))},'
    yield ' "contacts": ['
    for count, (each, (sender, receiver)) in enumerate(rows):
        contact = {
            "contact": count,
            "source": nodes[sender],
            "dest": nodes[receiver],
            "startTime": each.start,
            "endTime": min(each.stop, INTEGER_MAX),
            "rateBitsPerSec": max(1, round(each.rate_bps)),
            "owlt": round(each.light_ns / SECOND),
            "lightTime": each.light_ns / SECOND,
        }
        yield f" {',' if count else ' '}{json.dumps(contact)}"
    yield "]}"
