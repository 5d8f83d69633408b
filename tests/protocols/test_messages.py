"""Tests that messages round-trip through their codecs, and that invalid data is rejected.

A decoder may raise only `ProtocolError`, with the right code.
"""

from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import inspect

import protocols
from protocols import Codec
from protocols.appended import LastFieldOptional
from protocols.errors import ProtocolError
from protocols.forward import Backlog, answer_id
from protocols.job import Bid, Steal
from protocols.record import Beacon, LinkState, Presence, Record, Statement, read, sign, verify
from protocols.types import NodeId, PacketId
from tests.protocols.field_strategies import values

CODECS: dict[str, tuple[Codec[Any], Any]] = {
    "link": (protocols.LINK, protocols.LinkMessage),
    "job": (protocols.JOB, protocols.JobMessage),
    "blob": (protocols.BLOB, protocols.BlobMessage),
    "report": (protocols.REPORT, protocols.Undelivered | Backlog),
    "job stream": (protocols.JOB_STREAM, protocols.JobStreamMessage),
    "blob stream": (protocols.BLOB_STREAM, protocols.BlobStreamMessage),
}
"""The codecs under test, each with the union of its message types, by name."""

MESSAGES = [
    (name, kind)
    for name, (_, union) in CODECS.items()
    for kind in getattr(union, "__args__", (union,))
]
"""Every message type under test, paired with the name of its codec."""

FIELDS = [
    (name, kind, field)
    for name, kind in MESSAGES
    for field in inspect.type_info(kind).fields  # type: ignore[union-attr]
]
"""Every field of every message under test, as (codec name, message type, field)."""


def code_of(codec: Codec[Any], data: bytes) -> str:
    """Decode `data`, and return "ok" or the code of the resulting `ProtocolError`."""
    try:
        codec.decode(data)
    except ProtocolError as error:
        return error.code
    return "ok"


def example(kind: type) -> Any:
    """Return a minimal valid message of the given type, which is the same on every call."""
    fields = inspect.type_info(kind).fields  # type: ignore[union-attr]
    return kind(**{field.name: _plain(field.type) for field in fields})


def _plain(info: inspect.Type) -> Any:
    match info:
        case inspect.IntType(gt=gt, ge=ge):
            return gt + 1 if gt is not None else ge or 0
        case inspect.FloatType():
            return 1.0
        case inspect.BoolType():
            return False
        case inspect.StrType(min_length=low):
            return "a" * (low or 0)
        case inspect.BytesType() | inspect.DictType():
            return b"" if isinstance(info, inspect.BytesType) else {}
        case inspect.LiteralType(values=choices):
            return choices[0]
        case inspect.EnumType(cls=choice):
            return next(iter(choice))
        case inspect.VarTupleType(item_type=item, min_length=low):
            return (_plain(item),) * (low or 0)
        case inspect.TupleType(item_types=items):
            return tuple(map(_plain, items))
        case inspect.UnionType(types=kinds):
            return None if any(isinstance(k, inspect.NoneType) for k in kinds) else _plain(kinds[0])
        case inspect.StructType(cls=cls):
            return example(cls)
    raise AssertionError(f"no example for {info}")


def too_much(info: inspect.Type) -> Any:
    """Return a value that exceeds a type's upper bound, or None if the type has no bound."""
    match info:
        case inspect.IntType(le=le, lt=lt):
            return le + 1 if le is not None else lt
        case inspect.FloatType(le=le) if le is not None:
            return le * 2
        case inspect.StrType(max_length=high) if high is not None:
            return "a" * (high + 1)
        case inspect.BytesType(max_length=high) if high is not None:
            return b"a" * (high + 1)
        case inspect.VarTupleType(item_type=item, max_length=high) if high is not None:
            return (_plain(item),) * (high + 1)
        case inspect.TupleType(item_types=items):
            return (too_much(items[0]), *map(_plain, items[1:]))
        case inspect.EnumType(cls=choice):
            return len(choice)
        case inspect.LiteralType():
            return "none of them"
        case inspect.UnionType(types=kinds):
            return next(too_much(k) for k in kinds if not isinstance(k, inspect.NoneType))
        case inspect.StructType(cls=cls, fields=fields):
            beyond = {field.name: too_much(field.type) for field in fields}
            name = next((name for name in beyond if beyond[name] is not None), None)
            return name and msgspec.structs.replace(example(cls), **{name: beyond[name]})
    return None


@pytest.mark.long
@pytest.mark.parametrize(("name", "kind"), MESSAGES)
@settings(max_examples=20)
@given(data=st.data())
def test_message_survives_the_wire(name: str, kind: type, data: st.DataObject) -> None:
    codec = CODECS[name][0]
    message = data.draw(values(inspect.type_info(kind)))
    assert codec.decode(codec.encode(message)) == message


@pytest.mark.parametrize(("name", "kind"), MESSAGES)
def test_message_is_an_array_with_its_tag_first(name: str, kind: Any) -> None:
    raw = msgspec.msgpack.decode(CODECS[name][0].encode(example(kind)))
    assert raw[0] == kind.__struct_config__.tag
    omitted = kind.optional_items if issubclass(kind, LastFieldOptional) else 0
    assert len(raw) == 1 + len(kind.__struct_fields__) - omitted


@pytest.mark.parametrize(("name", "kind", "field"), FIELDS)
def test_every_field_is_bounded(name: str, kind: type, field: inspect.Field) -> None:
    beyond = too_much(field.type)
    unbounded = (inspect.BoolType, inspect.StructType)
    required = getattr(field.type, "types", [field.type])[0]  # The type itself, if it may be nil.
    if beyond is None and (isinstance(required, unbounded) or field.name == "version"):
        return
    message = msgspec.structs.replace(example(kind), **{field.name: beyond})
    assert code_of(CODECS[name][0], CODECS[name][0].encode(message)) == "bad-message"


@pytest.mark.parametrize(("name", "kind", "field"), FIELDS)
def test_wrong_type_is_refused(name: str, kind: type, field: inspect.Field) -> None:
    message = msgspec.structs.replace(example(kind), **{field.name: {"no": "field is a map"}})
    assert code_of(CODECS[name][0], CODECS[name][0].encode(message)) == "bad-message"


@pytest.mark.parametrize(("name", "kind"), MESSAGES)
def test_message_cut_short_is_refused(name: str, kind: type) -> None:
    codec = CODECS[name][0]
    data = codec.encode(example(kind))
    assert {code_of(codec, data[:end]) for end in range(len(data))} == {"bad-message"}
    raw = msgspec.msgpack.decode(data)
    assert code_of(codec, msgspec.msgpack.encode(raw[:1])) == "bad-message"


@pytest.mark.parametrize("name", CODECS)
@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"", "bad-message"),
        (b"\xc1", "bad-message"),
        (b"\xc0", "bad-message"),
        (b"\x90", "bad-message"),
        (b"\x91\x01", "bad-message"),
        (b"\x91\xa5hullo", "unknown-message"),
        (b"\x91\xa1\xff", "bad-message"),
        (b"\x81\x81\x01\x02\x03", "bad-message"),
        (b"\xd6\xff\xff\xff\xff\xff", "bad-message"),
        (b"\x91" * 100_000, "bad-message"),
        (b"\x98\xa5hello" + b"\x91" * 100_000, "bad-message"),
    ],
    ids=lambda x: str(x[:8]) if isinstance(x, bytes) else x,
)
def test_malformed_data_is_refused(name: str, data: bytes, code: str) -> None:
    assert code_of(CODECS[name][0], data) == code


def test_message_of_another_port_is_unknown() -> None:
    hello = protocols.LINK.encode(example(protocols.Hello))
    assert [code_of(codec, hello) for codec, _ in CODECS.values()] == [
        "ok",
        *["unknown-message"] * (len(CODECS) - 1),
    ]


@pytest.mark.long
@pytest.mark.parametrize("name", CODECS)
@settings(max_examples=150)
@given(
    noise=st.binary(max_size=60),
    position=st.integers(0, 1 << 16),
    kind_index=st.integers(0, 100),
    cut=st.integers(0, 3),
)
def test_decode_raises_protocol_errors_alone(
    name: str, noise: bytes, position: int, kind_index: int, cut: int
) -> None:
    codec, union = CODECS[name]
    kinds = getattr(union, "__args__", (union,))
    encoded = codec.encode(example(kinds[kind_index % len(kinds)]))
    at = position % (len(encoded) + 1)
    for data in (noise, encoded[:at] + noise + encoded[at + cut :]):
        assert code_of(codec, data) in ("ok", "bad-message", "unknown-message")


def genuine(author: NodeId, message: bytes, signature: bytes) -> bool:
    """Verify the tests' fake signature, which is the last eight bytes of the message."""
    return signature == message[-8:]


def test_statement_survives_its_record() -> None:
    for body in (example(Presence), example(Beacon), example(LinkState)):
        statement = Statement(NodeId("A"), 1, 2, 3, body)
        record = sign(statement, lambda message: message[-8:])
        assert read(record) == statement
        verify(record, statement, genuine)
        with pytest.raises(ProtocolError) as refused:
            verify(Record(record.statement, b"other"), statement, genuine)
        assert refused.value.code == "bad-signature"


NO_SPEEDS = [0.0, 5e-324, -1.0, float("nan"), float("inf")]
"""Invalid node speeds, by which a run time cannot safely be divided."""


@pytest.mark.parametrize("speed", NO_SPEEDS)
@pytest.mark.parametrize("kind", [Bid, Steal])
def test_a_speed_that_cannot_divide_work_is_refused(kind: Any, speed: float) -> None:
    assert code_of(protocols.JOB, protocols.JOB.encode(example(kind))) == "ok"
    message = msgspec.structs.replace(example(kind), speed=speed)
    assert code_of(protocols.JOB, protocols.JOB.encode(message)) == "bad-message"


@pytest.mark.parametrize("speed", NO_SPEEDS)
def test_beacon_has_a_speed_to_divide_by(speed: float) -> None:
    beacon = msgspec.structs.replace(example(Beacon), speed=speed)
    record = sign(Statement(NodeId("A"), 1, 2, 3, beacon), lambda message: b"")
    with pytest.raises(ProtocolError) as refused:
        read(record)
    assert refused.value.code == "bad-record"


@pytest.mark.long
@settings(max_examples=300)
@given(st.binary(max_size=80), st.integers(0, 200))
def test_reading_a_record_raises_protocol_errors_alone(noise: bytes, at: int) -> None:
    encoded = msgspec.msgpack.encode(Statement(NodeId("A"), 1, 2, 3, example(Presence)))
    for data in (noise, encoded[:at] + noise, b"\x91" * 16_000, b"\x95\xa1\xff"):
        try:
            read(Record(data, b""))
        except ProtocolError as error:
            assert error.code == "bad-record"


@pytest.mark.long
@given(st.text(min_size=1, max_size=40))
def test_answer_has_a_legal_name(name: str) -> None:
    answer = answer_id(PacketId(name), "~")
    assert len(answer) <= 40 and answer.endswith("~")
    assert answer == f"{name}~" or len(name) == 40
