"""Encodes events as msgpack for a recording, and decodes them again.

A contact plan is encoded as its digest, and a roster as its signed records.
"""

from collections.abc import Iterable, Iterator
from typing import Any, get_args

import msgspec

from meshd.core import Event, PlanLoaded, RosterLoaded
from meshd.core.roster import Roster, roster_of
from meshd.node.recording.entries import Entry, RecordedEvent, RecordedPlan
from meshd.node.recording.plans import decode_plan
from meshd.node.recording.tags import TAGS
from meshd.orbits.contacts.plan import ContactPlan
from protocols.errors import MALFORMED, InputError, ProtocolError
from protocols.record import Record
from protocols.types import Instant

EVENTS: dict[str, type] = {TAGS[kind]: kind for kind in get_args(Event)}
"""The class of each event, keyed by the tag under which recordings store it."""

_encode = msgspec.msgpack.Encoder().encode
_FIELDS: dict[type, Any] = {PlanLoaded: str, RosterLoaded: tuple[Record, ...]}
"""The type that is stored in place of each event that holds a large shared object."""

_decoders: dict[str, msgspec.msgpack.Decoder[Any]] = {
    name: msgspec.msgpack.Decoder(_FIELDS.get(kind, kind)) for name, kind in EVENTS.items()
}


def encode_event(event: Event) -> bytes:
    """Encode the fields of an event as msgpack. The tag of its class is not included."""
    match event:
        case PlanLoaded(plan=plan):
            return _encode(plan.digest)
        case RosterLoaded(roster=roster):
            return _encode([entry.record for entry in roster.entries.values()])
        case _:
            return _encode(event)


def decode_event(kind: str, body: msgspec.Raw | bytes, plans: dict[str, ContactPlan]) -> Event:
    """Decode an event from its tag and its msgpack-encoded fields.

    Args:
        kind: The tag of the event's class.
        body: The bytes that `encode_event` returned.
        plans: The contact plans read so far, keyed by digest, which `PlanLoaded` refers to.

    Raises:
        InputError: "recording-damaged" if the event is unknown or malformed, or its plan is
            missing.
    """
    decoder = _decoders.get(kind)
    if decoder is None:
        raise InputError("recording-damaged", f"unknown event type {kind[:32]!r}")
    try:
        fields = decoder.decode(body)
    except MALFORMED as error:
        raise InputError("recording-damaged", f"a {kind} cannot be read: {error}") from None
    if kind == TAGS[RosterLoaded]:
        return RosterLoaded(_roster(fields))
    if kind != TAGS[PlanLoaded]:
        return fields  # type: ignore[no-any-return]
    plan = plans.get(fields)
    if plan is None:
        raise InputError("recording-damaged", f"plan {fields[:12]} is not in the recording")
    return PlanLoaded(plan)


def _roster(records: tuple[Record, ...]) -> Roster:
    """Rebuild a roster without checking its signatures, which were verified before recording."""
    try:
        return roster_of(records, lambda author, message, signature: True)
    except ProtocolError as error:
        raise InputError("recording-damaged", f"a roster cannot be read: {error}") from None


def events_of(entries: Iterable[Entry]) -> Iterator[tuple[Instant, Event, RecordedEvent]]:
    """Decode the events in a recording, and yield each as (time, event, recorded entry)."""
    plans: dict[str, ContactPlan] = {}
    for entry in entries:
        if isinstance(entry, RecordedPlan):
            plans[entry.digest] = decode_plan(entry)
        elif isinstance(entry, RecordedEvent):
            yield entry.at, decode_event(entry.kind, entry.body, plans), entry
