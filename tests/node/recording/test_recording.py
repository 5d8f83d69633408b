"""Checks that a recording restores its entries exactly, and that invalid data is rejected."""

import string
import types
import typing
from enum import Enum
from functools import cache
from typing import Any, Literal, NewType, get_args, get_type_hints

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.core import (
    Event,
    FrameReceived,
    Note,
    PlanLoaded,
    RosterLoaded,
    SendFrame,
    Started,
    TimerFired,
)
from meshd.core.roster import roster_of
from meshd.node.node import NodeConfig
from meshd.node.recording import (
    MAGIC,
    BlockWriter,
    Journal,
    RecordedEvent,
    RecordedPlan,
    RecordingEnd,
    RecordingHeader,
    events_of,
    read,
    summary,
)
from meshd.node.recording import journal as limits
from meshd.node.recording.events import EVENTS, decode_event, encode_event
from meshd.node.recording.plans import decode_plan, encode_plan
from meshd.node.recording.stream import frame_entry
from meshd.orbits.contacts import ContactPlan, build_plan, policy_for
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from protocols.bounds import Cid_
from protocols.cid import cid_of
from protocols.errors import InputError
from protocols.files import OutputFile, PublishedFile
from protocols.record import Beacon, BookedRun, Presence, Statement, TokenRevocation, sign
from protocols.sketch import Sketch
from protocols.sky import ListedVersion
from protocols.types import MINUTE, SECOND, LinkId, NodeId
from sim.engine.identity import modelled_signer, modelled_verifier
from tests.protocols import field_strategies

HEADER = RecordingHeader(
    "1.2", "3.11", NodeConfig(NodeId("me"), "me", transfer_memory_mb=2_048), "seed", SECOND, 0, 1.0
)
"""The header of every recording in these tests."""

TEXT = st.text(string.ascii_letters + "é→", min_size=1, max_size=40)
"""A Hypothesis strategy for short strings that include non-ASCII characters."""

PLAIN = {
    str: TEXT,
    Cid_: st.binary(max_size=8).map(cid_of),
    bytes: st.binary(max_size=60),
    int: st.integers(1, 60),
    bool: st.booleans(),
    float: st.floats(0.5, 900.0),
    type(None): st.none(),
    dict[str, str]: st.dictionaries(TEXT, TEXT, max_size=3),
    dict[str, str | int | float]: st.dictionaries(TEXT, TEXT | st.integers(1, 60), max_size=3),
}
"""The strategies for the types whose parts need no strategies of their own."""


@cache  # hypothesis checks each new strategy
def values(kind: Any) -> st.SearchStrategy[Any]:
    """Return a Hypothesis strategy for a field type, with values that fit the message limits."""
    if isinstance(kind, NewType):
        return values(kind.__supertype__)
    if kind in PLAIN:
        return PLAIN[kind]
    origin = typing.get_origin(kind)
    args = get_args(kind)
    if origin is typing.Annotated:
        return bounded_values(*args)
    if origin is Literal:
        return st.sampled_from(args)
    if origin in (typing.Union, types.UnionType):
        return st.one_of(*map(values, args))
    if origin is tuple and args[-1] is Ellipsis:
        return st.lists(values(args[0]), max_size=3).map(tuple)
    if origin is tuple:
        return st.tuples(*map(values, args))
    if isinstance(kind, type) and issubclass(kind, Enum):
        return st.sampled_from(kind)
    if kind in (Sketch, OutputFile, PublishedFile, BookedRun, ListedVersion, TokenRevocation):
        return field_strategies.values(msgspec.inspect.type_info(kind))
    hints = get_type_hints(kind, include_extras=True).items()
    fields = {name: hint for name, hint in hints if typing.get_origin(hint) is not typing.ClassVar}
    return st.builds(kind, **{name: values(hint) for name, hint in fields.items()})


def bounded_values(kind: Any, *notes: Any) -> st.SearchStrategy[Any]:
    """Return a Hypothesis strategy for the arguments of an `Annotated` type."""
    bounds = next((each for each in notes if isinstance(each, msgspec.Meta)), msgspec.Meta())
    if typing.get_origin(kind) is tuple and bounds.min_length:
        return values(kind).filter(lambda items: len(items) >= bounds.min_length)
    if kind is int:
        return st.integers(1, min(bounds.le or 60, 60))
    if kind is float:
        return st.floats(0.5, min(bounds.le or 900.0, 900.0))
    return st.binary(max_size=bounds.max_length or 60) if kind is bytes else values(kind)


def new_plan(minutes: int = 10) -> ContactPlan:
    sky = sky_from_preset("S:1400:86.4:24/3/1", [find_city("London")])
    start = parse_time("2026-01-01T00:50:00Z")
    return build_plan(sky, policy_for(sky), start, start + minutes * MINUTE)


def recording(*events: tuple[Event, int], reason: str | None = "stopped") -> bytes:
    """Return a recording of the given events, with no effects and one block per event."""
    journal = Journal(HEADER)
    packer = BlockWriter()
    data = MAGIC + packer.block(journal.take())
    for event, at in events:
        journal.begin(event, at)
        journal.end([])
        data += packer.block(journal.take())
    if reason is not None:
        journal.close(reason)  # type: ignore[arg-type]
        data += packer.block(journal.take())
    return data


EVENTS_OF_ONE_RUN = [
    (Started(), 1),
    (FrameReceived(LinkId(1), b"x" * 50), 2),
    (TimerFired(), 3),
    (TimerFired(), 4),
]
"""A short sequence of (event, time) pairs to record."""


def refusal(data: bytes) -> str:
    with pytest.raises(InputError) as refused:
        list(events_of(read(data)))
    return refused.value.code


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("name", sorted(set(EVENTS) - {"PlanLoaded", "RosterLoaded"}))
@given(data=st.data())
def test_every_event_is_restored_as_it_was(name: str, data: st.DataObject) -> None:
    event = data.draw(values(EVENTS[name]))
    assert decode_event(name, encode_event(event), {}) == event


def test_every_event_is_known() -> None:
    assert set(EVENTS.values()) == set(get_args(Event))


def test_a_roster_is_restored_record_by_record() -> None:
    bodies = (Presence("me", "n1", ("/a",)), Beacon(1, 0, 0, 0, 1.0, ("onnx",)))
    records = [
        sign(Statement(NodeId(author), number, 5, SECOND, body), modelled_signer(NodeId(author)))
        for author in "AB"
        for number, body in enumerate(bodies, start=1)
    ]
    roster = roster_of(records, modelled_verifier())
    decoded = decode_event("RosterLoaded", encode_event(RosterLoaded(roster)), {})
    assert isinstance(decoded, RosterLoaded)
    assert (decoded.roster.digest, decoded.roster.entries) == (roster.digest, roster.entries)
    for damaged in (
        msgspec.msgpack.encode([records[0], records[0]]),
        b"\x91\x92\xc4\x01\x00\xc4\x00",
    ):
        with pytest.raises(InputError):
            decode_event("RosterLoaded", damaged, {})


def test_a_plan_is_restored_to_the_last_bit() -> None:
    plan = new_plan()
    decoded = decode_plan(
        msgspec.msgpack.decode(msgspec.msgpack.encode(encode_plan(plan)), type=RecordedPlan)
    )
    for name in ("sky_digest", "policy_code", "digest", "names", "kinds", "start", "end"):
        assert getattr(decoded, name) == getattr(plan, name)
    for site in range(plan.n_sites):
        assert decoded.contacts_of(site) == plan.contacts_of(site)
    pairs = plan.open_at(plan.start)
    assert len(pairs) > 20 and decoded.open_at(plan.start) == pairs
    instants = range(plan.start, plan.end, 17 * SECOND + 1)
    for a, b in pairs:
        light = [plan.light_time_ns(a, b, at) for at in instants]
        assert [decoded.light_time_ns(a, b, at) for at in instants] == light
    assert decoded.sites_failed == plan.sites_failed


def test_a_plan_is_recorded_once() -> None:
    plan = new_plan()
    later = new_plan(11)
    data = recording((PlanLoaded(plan), 1), (PlanLoaded(later), 2), (PlanLoaded(plan), 3))
    assert [type(entry) for entry in read(data)] == [
        *(
            RecordingHeader,
            RecordedPlan,
            RecordedEvent,
            RecordedPlan,
            RecordedEvent,
            RecordedEvent,
            RecordingEnd,
        ),
    ]
    loaded = [event.plan.digest for _, event, _ in events_of(read(data))]  # type: ignore[union-attr]
    assert loaded == [plan.digest, later.digest, plan.digest]


def test_events_are_restored_in_order_with_the_end_of_the_recording() -> None:
    entries = list(read(recording(*EVENTS_OF_ONE_RUN)))
    assert entries[0] == HEADER
    assert [(event, at) for at, event, _ in events_of(entries)] == EVENTS_OF_ONE_RUN
    assert entries[-1] == RecordingEnd("stopped")


def test_signatures_are_recorded_with_their_event_and_the_key_is_not() -> None:
    journal = Journal(HEADER)
    sign = journal.record_proofs(lambda message: b"signed " + message)
    for number in range(2):
        journal.begin(TimerFired(), number)
        assert sign(b"%d" % number) == b"signed %d" % number
        journal.end([])
    journal.begin(TimerFired(), 2)
    journal.end([])
    entries = [
        e for e in read(MAGIC + BlockWriter().block(journal.take())) if isinstance(e, RecordedEvent)
    ]
    assert [entry.proofs for entry in entries] == [(b"signed 0",), (b"signed 1",), ()]


def test_effects_are_recorded_as_summaries() -> None:
    first = SendFrame(LinkId(1), b"a")
    second = SendFrame(LinkId(1), b"b")
    assert summary(first) != summary(second)
    assert summary(first) == summary(SendFrame(LinkId(1), b"a"))
    assert summary(Note("x", {"y": 1})) != summary(Note("x", {"y": 1.0}))


def test_an_event_at_which_the_node_failed_is_recorded_without_effects() -> None:
    journal = Journal(HEADER)
    journal.begin(TimerFired(), 7)
    journal.close("stopped")
    *_, failed, ended = read(MAGIC + BlockWriter().block(journal.take()))
    assert isinstance(failed, RecordedEvent) and failed.effects is None
    assert ended == RecordingEnd("stopped")


def test_a_journal_that_is_never_written_out_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WAITING_BYTES_MAX", 10_000)
    journal = Journal(HEADER)
    for number in range(1_000):
        journal.begin(FrameReceived(LinkId(1), bytes(500)), number)
        journal.end([])
    assert journal.ended == "behind"
    *events, ended = read(MAGIC + BlockWriter().block(journal.take()))
    assert ended == RecordingEnd("behind")
    assert len(events) - 1 == journal.events < 25


# --- cut or damaged files ----------------------------------------------------------------------


def test_a_recording_cut_anywhere_ends_early_or_is_refused() -> None:
    data = recording(*EVENTS_OF_ONE_RUN)
    counts = set()
    for length in range(len(data)):
        try:
            events = [(event, at) for at, event, _ in events_of(read(data[:length]))]
        except InputError as error:
            assert error.code == "recording-empty"
            assert not counts
            continue
        assert events == EVENTS_OF_ONE_RUN[: len(events)]
        counts.add(len(events))
    assert counts == {0, 1, 2, 3, 4}


def test_a_flipped_bit_anywhere_is_detected() -> None:
    data = recording(*EVENTS_OF_ONE_RUN)
    codes = set()
    for position in range(len(data)):
        for bit in (1, 128):
            damaged = bytearray(data)
            damaged[position] ^= bit
            codes.add(refusal(bytes(damaged)))
    assert codes == {"recording-damaged", "not-a-recording", "recording-version"}


def test_data_that_is_no_recording_is_refused_with_a_code() -> None:
    assert refusal(b"") == "recording-empty"
    assert refusal(b"SQLite format 3\0") == "not-a-recording"
    assert refusal(MAGIC.replace(b"1", b"2") + b"anything") == "recording-version"
    assert (
        refusal(MAGIC + BlockWriter().block(frame_entry(RecordingEnd("stopped"))))
        == "recording-damaged"
    )
    assert refusal(MAGIC + BlockWriter().block(b"\xff" * 9)) == "recording-damaged"
    assert (
        refusal(MAGIC + BlockWriter().block(frame_entry(HEADER) + b"\1\0\0\0\xc1"))
        == "recording-damaged"
    )


@pytest.mark.parametrize(
    ("kind", "body"),
    [("Sneezed", b"\xc0"), ("LinkDown", b"\x80"), ("Woke", b"\xc1"), ("PlanLoaded", b"\xa1x")],
)
def test_an_unknown_or_malformed_event_is_refused_with_a_code(kind: str, body: bytes) -> None:
    entry = frame_entry(RecordedEvent(1, kind, msgspec.Raw(body), (), ()))
    assert refusal(MAGIC + BlockWriter().block(frame_entry(HEADER) + entry)) == "recording-damaged"


def test_an_inconsistent_plan_is_refused_with_a_code() -> None:
    valid = encode_plan(new_plan())
    for invalid in (
        msgspec.structs.replace(valid, names=valid.names[:3]),
        msgspec.structs.replace(valid, columns=(b"", *valid.columns[1:])),
        msgspec.structs.replace(valid, columns=(b"123", *valid.columns[1:])),
    ):
        data = MAGIC + BlockWriter().block(frame_entry(HEADER) + frame_entry(invalid))
        assert refusal(data) == "recording-damaged"
