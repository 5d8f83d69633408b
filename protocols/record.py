"""Records: signed statements of one author. The signature covers the bytes as received."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.bounds import (
    ADDRESSES_MAX,
    FEATURES_MAX,
    LABELS_MAX,
    RECORD_BYTES_MAX,
    SPEED_MAX,
    SPEED_MIN,
    STANDING_MAX,
    SUSPICIONS_MAX,
    TLE_LINE_MAX,
    Count,
    Name,
    Nanoseconds,
    Node_,
    Slots,
    Text,
)
from protocols.certificate import Revocations, SignedCertificate
from protocols.errors import MALFORMED, BrokenProtocol, ProtocolError
from protocols.tag import Tag
from protocols.types import NodeId

DOMAIN = b"meshd/record/1\n"
"""Signed in front of the statement, so that no other signed message can pass for a record."""

Signer: TypeAlias = Callable[[bytes], bytes]
Verifier: TypeAlias = Callable[[NodeId, bytes, bytes], bool]
"""(author, message, signature) -> valid. An argument, as a simulation uses a cheap keyed hash."""


class Power(msgspec.Struct, frozen=True, array_like=True):
    """The reserve of a solar-powered node for more work.

    It is a forecast at the present load, so it need not be sent again as the battery drains.
    """

    charge: Annotated[int, Meta(ge=0, le=100)]
    """Percent of the battery above its floor at the end of the next eclipse; 15 stands for more."""
    temperature_k: Annotated[int, Meta(ge=0, le=1_000)]
    """The highest to come; 333 stands for less."""
    begins_at: Nanoseconds = 0
    """When a shard could begin; 0: at once."""


class Beacon(msgspec.Struct, frozen=True, array_like=True, tag="beacon"):
    """The load of a node: its slots, its queue, and when a new shard would start."""

    slots: Slots
    running: Slots
    queued: Slots
    wait_ns: Nanoseconds
    speed: Annotated[float, Meta(ge=SPEED_MIN, le=SPEED_MAX)]
    """Work done per second, against the submitter's estimate (1.0 = as estimated)."""
    kinds: Annotated[tuple[Name, ...], Meta(max_length=8)]
    power: Power | None = None
    """None: power and cooling are not limited."""


class Presence(msgspec.Struct, frozen=True, array_like=True, tag="presence"):
    """Binds a node to its name, its site in the plan ("" for none) and its addresses.

    `idle` is its beacon when it has nothing to do, valid until it sends another one.
    """

    name: Name
    site: Name
    addresses: Annotated[tuple[Text, ...], Meta(max_length=ADDRESSES_MAX)]
    idle: Beacon | None = None
    certificate: SignedCertificate | None = None
    """Its operator's certificate; None in an open mesh."""
    labels: Annotated[tuple[Name, ...], Meta(max_length=LABELS_MAX)] = ()
    """Labels by which jobs choose nodes."""
    slot_w: Annotated[float, Meta(ge=0, le=1e9)] | None = None
    """The power of one shard at full speed; None on mains power."""
    features: Annotated[tuple[Name, ...], Meta(max_length=FEATURES_MAX)] = ()
    """What it can do beyond release 0.1.0 (`features.py`)."""


class StandingLink(msgspec.Struct, frozen=True, array_like=True):
    """A link that no plan predicts, with its one-way delay as measured by its hello."""

    peer: Tag
    delay_ns: Nanoseconds


class LinkState(msgspec.Struct, frozen=True, array_like=True, tag="links"):
    """The links of an author that differ from the plan: up without a contact, or down during one.

    Peers are given by their tags.
    """

    standing: Annotated[tuple[StandingLink, ...], Meta(max_length=STANDING_MAX)]
    down: Annotated[tuple[Tag, ...], Meta(max_length=STANDING_MAX)]


class Suspicion(msgspec.Struct, frozen=True, array_like=True):
    """A neighbour that is silent during a contact, by its tag, and its epoch: the instant at which
    its latest presence was issued.
    """

    peer: Tag
    epoch: Nanoseconds


class SuspicionReport(msgspec.Struct, frozen=True, array_like=True, tag="doubts"):
    """The neighbours that an author suspects. A suspect that is alive publishes its presence again,
    which begins a new epoch without suspicions.
    """

    peers: Annotated[tuple[Suspicion, ...], Meta(max_length=SUSPICIONS_MAX)]


class Orbit(msgspec.Struct, frozen=True, array_like=True, tag="orbit"):
    """New elements of one satellite (mean elements of SGP4), used by all nodes from `at` on.

    Angles are degrees. `line1` and `line2` are the TLE from which they were read, if any, so that
    SGP4 gets the same digits. The receiver checks that the elements describe an orbit.
    """

    at: Nanoseconds
    name: Name
    norad_id: Count
    epoch: Nanoseconds
    inclination_deg: float
    raan_deg: float
    eccentricity: float
    argp_deg: float
    mean_anomaly_deg: float
    mean_motion_rev_day: float
    bstar: float = 0.0
    ndot: float = 0.0
    nddot: float = 0.0
    line1: Annotated[str, Meta(max_length=TLE_LINE_MAX)] = ""
    line2: Annotated[str, Meta(max_length=TLE_LINE_MAX)] = ""
    certificate: SignedCertificate | None = None
    """The certificate of the author; None if the author is an operator."""

    @property
    def satellite(self) -> str:
        """The NORAD number of the satellite, or its name if it has none."""
        return str(self.norad_id or self.name)


Body: TypeAlias = Presence | Beacon | LinkState | SuspicionReport | Revocations | Orbit

KINDS: dict[type, str] = {
    Presence: "presence",
    Beacon: "beacon",
    LinkState: "links",
    SuspicionReport: "doubts",
    Revocations: "revocations",
    Orbit: "orbit",
}


class UnknownBody(msgspec.Struct, frozen=True, array_like=True):
    """The body of a later release's statement, of which only the tag is read."""

    kind: Name


def kind_of(body: Body | UnknownBody) -> str:
    """Each author has one current statement of a kind. Elements have a kind for each satellite."""
    if isinstance(body, UnknownBody):
        return body.kind
    kind = KINDS[type(body)]
    return f"{kind}/{body.satellite}" if isinstance(body, Orbit) else kind


class Statement(msgspec.Struct, frozen=True, array_like=True):
    """The signed content. `sequence` rises with every statement of the same author and kind."""

    author: Node_
    sequence: Count
    issued_at: Nanoseconds
    ttl_ns: Nanoseconds
    body: Body


class CarriedStatement(Statement, frozen=True):
    """A statement of an unknown kind: verified, kept and passed on, and never acted on."""

    body: UnknownBody  # type: ignore[assignment]


class Record(msgspec.Struct, frozen=True, array_like=True):
    """A statement as bytes, and its author's Ed25519 signature over DOMAIN + those bytes."""

    statement: Annotated[bytes, Meta(max_length=RECORD_BYTES_MAX)]
    signature: Annotated[bytes, Meta(max_length=64)]


_decode = msgspec.msgpack.Decoder(Statement).decode
_decode_head = msgspec.msgpack.Decoder(CarriedStatement).decode


def sign(statement: Statement, signer: Signer) -> Record:
    """Sign a statement. A presence without features has the bytes that it had in 0.1.0."""
    if isinstance(statement.body, Presence) and not statement.body.features:
        shorter = (KINDS[Presence], *msgspec.structs.astuple(statement.body)[:-1])
        statement = msgspec.structs.replace(statement, body=shorter)
    data = msgspec.msgpack.encode(statement)
    return Record(data, signer(DOMAIN + data))


def read(record: Record) -> Statement:
    """The statement inside, not yet verified. Raises ProtocolError("bad-record")."""
    try:
        return _decode(record.statement)
    except MALFORMED as error:
        head = read_head(record)
        if head.body.kind.partition("/")[0] not in KINDS.values():
            return head
        raise ProtocolError("bad-record", f"a record cannot be read: {error}") from None


def read_head(record: Record) -> CarriedStatement:
    """The part of a statement that no release changes. Raises BrokenProtocol("bad-record")."""
    try:
        return _decode_head(record.statement)
    except MALFORMED as error:
        raise BrokenProtocol("bad-record", f"a record cannot be read: {error}") from None


def verify(record: Record, statement: Statement, verifier: Verifier) -> None:
    """Raises BrokenProtocol("bad-signature") unless the author has signed exactly these bytes."""
    if not verifier(statement.author, DOMAIN + record.statement, record.signature):
        raise BrokenProtocol("bad-signature", f"a record of {statement.author} is not signed by it")
