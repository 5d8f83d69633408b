"""The statements that nodes publish through gossip, and their signed form, called records.

A signature covers the statement's bytes exactly as they were received. Statements are never
re-encoded, so a node can verify and forward fields that it does not understand.
"""

from collections.abc import Callable
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional, shortened
from protocols.bounds import (
    ADDRESSES_MAX,
    BOOKED_RUNS_MAX,
    FEATURES_MAX,
    LABELS_MAX,
    POWER_STEPS_MAX,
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
from protocols.certificate import (
    CertificateOffer,
    CertificateRevocation,
    Revocations,
    SignedCertificate,
    TokenRevocation,
)
from protocols.errors import MALFORMED, BrokenProtocol, ProtocolError
from protocols.health import HealthReport
from protocols.outage import OutageSchedule
from protocols.sky import SkyHoldings, SkyManifest
from protocols.succession import KeyRetirement, Succession
from protocols.tag import Tag
from protocols.types import NodeId

DOMAIN = b"meshd/record/1\n"
"""Domain separation prefix of the signatures on gossip statements.

It is prepended to the signed bytes, so that no other signed message can pass for a statement.
"""

TEMPERATURE_MAX_K = 10_000
"""Highest temperature that a node announces in its `Condition`, in kelvins."""

Signer: TypeAlias = Callable[[bytes], bytes]
"""A function that returns the signature of a message under the signer's own private key."""

Verifier: TypeAlias = Callable[[NodeId, bytes, bytes], bool]
"""A function that takes (author, message, signature) and returns whether the signature is valid.

It is passed in so that a simulation can replace Ed25519 with a cheap keyed hash.
"""


class Power(msgspec.Struct, frozen=True, array_like=True):
    """A solar-powered node's forecast of its battery and thermal headroom for more work.

    The forecast assumes that no further work is started. It therefore stays valid, and need not be
    republished, while the battery drains as expected.

    Eclipses are not reported, because every node can compute them from the contact plan.
    """

    charge: Annotated[int, Meta(ge=0, le=100)]
    """Forecast charge above the battery's minimum at the end of the next eclipse, in percent.

    The value is capped, so 15 means 15% or more.
    """
    temperature_k: Annotated[int, Meta(ge=0, le=1_000)]
    """Forecast peak temperature in kelvins. The value 333 means 333 K or less."""
    begins_at: Nanoseconds = 0
    """Mission time from which the node could afford to start a shard, or 0 if it can now."""


class PowerStep(msgspec.Struct, frozen=True, array_like=True):
    """The speed and the `Power` that a node without work will have from the time `at` on."""

    at: Nanoseconds
    """Time from which the step holds."""
    speed: Annotated[float, Meta(ge=SPEED_MIN, le=SPEED_MAX)]
    """Relative compute speed, as in `Beacon`."""
    charge: Annotated[int, Meta(ge=0, le=100)]
    """The forecast charge, as in `Power`."""
    temperature_k: Annotated[int, Meta(ge=0, le=1_000)]
    """The forecast peak temperature, as in `Power`."""
    begins_at: Nanoseconds | None
    """Time from which the node could start a shard, 0 if at once, or None if it cannot tell.

    With None, a reader assumes a wait of a minute.
    """


PowerForecast: TypeAlias = Annotated[
    tuple[PowerStep, ...], Meta(min_length=1, max_length=POWER_STEPS_MAX)
]
"""The steps in which the power of a node without work will change, in order of time."""


class Condition(msgspec.Struct, frozen=True, array_like=True):
    """A node's measured battery charge, temperature and unfinished work, for placement rules.

    Only users' placement rules read it.
    """

    charge: Annotated[float, Meta(ge=0, le=1)] | None
    """The battery's state of charge, from 0 to 1, or None on mains power."""
    temperature_k: Annotated[float, Meta(ge=0, le=TEMPERATURE_MAX_K)] | None
    """The temperature in kelvins, or None on mains power."""
    backlog_ns: Nanoseconds
    """Sum of the expected remaining run times of the node's running and queued shards."""


class Beacon(LastFieldOptional, frozen=True, tag="beacon"):
    """A gossip statement of a node's current load, which coordinators use to place shards.

    A node publishes a beacon when its load differs from the `idle` load in its presence, repeats it
    every 10 s while that lasts, and publishes one more when it is idle again. If a beacon has
    `hold_ns`, its author adds that time to the 10 s, but still publishes any change at once. A node
    without links signs only its latest beacon, once a link becomes ready.

    If only its speed or power differs, a node sends a `forecast` instead of repeating the beacon.
    Such a beacon is stale 25 s after its last step, at which the author publishes another unless
    its load is the idle one. It lives until at least 30 s after that step, and no later beacon of
    its author expires before it.

    A node that announces its condition adds it to every beacon, and also publishes a beacon at
    every full minute, whatever its load, hold time or forecast. A change of the condition alone
    causes no beacon.
    """

    optional_items = 5

    slots: Slots
    """Number of slots. A shard occupies one for each of its `cores`."""
    running: Slots
    """Number of slots in use."""
    queued: Slots
    """Number of shards that wait, whatever their sizes."""
    wait_ns: Nanoseconds
    """Expected time until a newly accepted shard would start."""
    speed: Annotated[float, Meta(ge=SPEED_MIN, le=SPEED_MAX)]
    """The node's relative compute speed. At 1.0 a shard takes its estimated run time."""
    kinds: Annotated[tuple[Name, ...], Meta(max_length=8)]
    """The kinds of work that the node accepts from other nodes, such as "onnx"."""
    power: Power | None = None
    """The node's power and thermal forecast, or None if it has no such limits."""
    forecast: PowerForecast | None = None
    """The future power of an idle node, which sends no further beacon before the last step."""
    priorities: Annotated[tuple[Slots, ...], Meta(min_length=10, max_length=10)] | None = None
    """Number of queued shards at each priority from 0 to 9, or None if all have the default."""
    preemptible: Annotated[int, Meta(ge=0, le=9)] | None = None
    """The lowest priority of a running shard that has a checkpoint, or None if none has."""
    hold_ns: Nanoseconds | None = None
    """The time by which the author postpones repeating this beacon, and by which readers extend its
    validity. Readers honour at most 300 s.
    """
    condition: Condition | None = None
    """The node's condition at the time of issue, or None if the node does not announce it."""


class Presence(msgspec.Struct, frozen=True, array_like=True, tag="presence"):
    """The gossip statement with which a node announces its name, addresses and capabilities."""

    name: Name
    """The node's human-readable name."""
    site: Name
    """Name of the node's satellite or ground station in the contact plan, or "" if it has none."""
    addresses: Annotated[tuple[Text, ...], Meta(max_length=ADDRESSES_MAX)]
    """The multiaddrs at which the node can be dialled, most preferred first."""
    idle: Beacon | None = None
    """The node's load when it is idle, which others assume while it publishes no beacons."""
    certificate: SignedCertificate | None = None
    """The certificate that the node's operator has issued to it, or None in an open mesh."""
    labels: Annotated[tuple[Name, ...], Meta(max_length=LABELS_MAX)] = ()
    """The node's labels, which a job's placement constraints can require."""
    slot_w: Annotated[float, Meta(ge=0, le=1e9)] | None = None
    """Power that one shard draws at full speed, in watts, or None for a node on mains power."""
    features: Annotated[tuple[Name, ...], Meta(max_length=FEATURES_MAX)] = ()
    """The features that the node supports, and what its machine offers (see `protocols.features`).
    """


class BookedRun(msgspec.Struct, frozen=True, array_like=True):
    """The predicted times of a shard that a coordinator has leased across a gap in contact.

    A run is ignored after `ends_at`, and if it ends before `ready_at` or more than seven days
    ahead.
    """

    node: Tag
    """The tag (short hash) of the id of the node that is to run the shard."""
    priority: Annotated[int, Meta(ge=0, le=9)]
    """The priority of the shard's job."""
    ready_at: Nanoseconds
    """Time at which the node has the offer and all inputs."""
    ends_at: Nanoseconds
    """Predicted end of the run."""


class Bookings(msgspec.Struct, frozen=True, array_like=True, tag="bookings"):
    """A gossip statement of the work that a coordinator has placed on nodes out of contact.

    A coordinator publishes it, at most every 2 s, when it adds such a shard or withdraws one whose
    inputs have not arrived. It lists the runs that end last, at most 16 for each node and priority.
    """

    runs: Annotated[tuple[BookedRun, ...], Meta(max_length=BOOKED_RUNS_MAX)]
    """The booked runs. They replace those of the author's previous statement."""


class StandingLink(msgspec.Struct, frozen=True, array_like=True):
    """An entry of a `LinkState` for a link that is up although no contact plan predicts it."""

    peer: Tag
    """The tag (short hash) of the id of the node at the other end."""
    delay_ns: Nanoseconds
    """The link's one-way delay, as measured by its handshake or by later heartbeats."""
    thin_bps: Annotated[int, Meta(ge=1, le=1 << 40)] | None = None
    """The measured rate from the author to the peer, in bits per second, if that is thin."""


class LinkState(msgspec.Struct, frozen=True, array_like=True, tag="links"):
    """A link-state advertisement that lists where a node's links differ from the contact plan.

    Each end of a standing link lists the other in its `LinkState` while the link is up. Every
    node's routing then includes a link in the direction from the author to that peer, unless the
    peer denies it: the peer has a link state that lacks the author and has room for more. The peer
    is found by its tag among the nodes with a known presence. A node that publishes neither a
    presence nor a link state can therefore be reached only by its direct neighbours.
    """

    standing: Annotated[tuple[StandingLink, ...], Meta(max_length=STANDING_MAX)]
    """The node's links that are up without a planned contact."""
    down: Annotated[tuple[Tag, ...], Meta(max_length=STANDING_MAX)]
    """The tags (short hashes) of the peers whose links are down during a planned contact."""


class PassDeviation(msgspec.Struct, frozen=True, array_like=True, order=True):
    """An interval in which its author expects the link of a pass to differ from the plan.

    A node ignores what others report about its own links, and routes over another link outside its
    contact only if both ends report the same interval.
    """

    peer: Tag
    """The tag (short hash) of the id of the node at the other end."""
    begin: Nanoseconds
    """Start of the interval in which the link differs from the plan."""
    finish: Nanoseconds
    """Time until which it is expected to differ."""
    is_up: bool
    """True if the link is up in an interval that adjoins a contact.

    False if it is missing in an interval with which a contact begins.
    """


class PassReport(msgspec.Struct, frozen=True, array_like=True, tag="passes"):
    """A gossip statement of the passes of a node that are not as predicted.

    Their links do not appear in its `LinkState`.
    """

    deviations: Annotated[tuple[PassDeviation, ...], Meta(max_length=STANDING_MAX)]
    """The deviations, sorted. They replace those of the author's previous statement."""


class Suspicion(msgspec.Struct, frozen=True, array_like=True):
    """A node's suspicion that a neighbour has failed, because it is silent during a contact."""

    peer: Tag
    """The tag (short hash) of the suspected node's id."""
    epoch: Nanoseconds
    """The `issued_at` of the suspect's latest presence, which acts as SWIM's incarnation number."""
    passes: Count = 0
    """Number of passes in a row that the suspect has missed, or 0 if a lasting link has failed."""


class SuspicionReport(msgspec.Struct, frozen=True, array_like=True, tag="doubts"):
    """The gossip statement that lists all neighbours that its author suspects of having failed.

    As in SWIM, a suspect that is alive refutes this by republishing its presence. That starts a new
    epoch, to which earlier suspicions do not apply.
    """

    peers: Annotated[tuple[Suspicion, ...], Meta(max_length=SUSPICIONS_MAX)]
    """The suspected neighbours, sorted by tag."""


class Orbit(msgspec.Struct, frozen=True, array_like=True, tag="orbit"):
    """A gossip statement with new orbital elements (SGP4 mean elements) for one satellite.

    Angles are in degrees. The receiver must check that the elements describe a possible orbit.

    An orbit that arrives after its `at` takes effect immediately. For each satellite, only the
    latest statement of each author is considered. Among several authors, the elements with the
    newest `epoch` win, where an epoch counts as no later than the `issued_at` of its statement.
    """

    at: Nanoseconds
    """Time from which all nodes compute their contact plans with these elements.

    It must be a multiple of 600 s, and at most 7 days ahead.
    """
    name: Name
    """The satellite's name in the constellation that the nodes share."""
    norad_id: Count
    """The satellite's NORAD catalogue number, or 0 if it has none."""
    epoch: Nanoseconds
    """The time to which the elements refer, at most one day after `at`."""
    inclination_deg: float
    """Inclination, from 0 to 180."""
    raan_deg: float
    """Right ascension of the ascending node."""
    eccentricity: float
    """Eccentricity, at least 0 and less than 1."""
    argp_deg: float
    """Argument of perigee."""
    mean_anomaly_deg: float
    """Mean anomaly."""
    mean_motion_rev_day: float
    """Mean motion in revolutions per day.

    The resulting perigee must be above the Earth's surface.
    """
    bstar: float = 0.0
    """The B* drag term, per Earth radius."""
    ndot: float = 0.0
    """Half of the first derivative of the mean motion, as in a TLE."""
    nddot: float = 0.0
    """One sixth of the second derivative of the mean motion, as in a TLE."""
    line1: Annotated[str, Meta(max_length=TLE_LINE_MAX)] = ""
    """First line of the TLE from which the elements were read, or "" if there was none.

    The original text is included so that SGP4 gets exactly the same digits on every node.
    """
    line2: Annotated[str, Meta(max_length=TLE_LINE_MAX)] = ""
    """Second line of the TLE from which the elements were read, or "" if there was none."""
    certificate: SignedCertificate | None = None
    """The certificate of the node that published the elements, or None if an operator did."""

    @property
    def satellite(self) -> str:
        """The satellite's identifier: its NORAD catalogue number, or its name if it has
        no number.
        """
        return str(self.norad_id or self.name)


Body: TypeAlias = (
    Presence
    | Beacon
    | LinkState
    | SuspicionReport
    | Revocations
    | Orbit
    | OutageSchedule
    | Bookings
    | PassReport
    | SkyManifest
    | SkyHoldings
    | HealthReport
    | TokenRevocation
    | CertificateRevocation
    | CertificateOffer
    | Succession
    | KeyRetirement
)
"""The content of any gossip statement that this release understands."""

KINDS: dict[type, str] = {
    Presence: "presence",
    Beacon: "beacon",
    LinkState: "links",
    SuspicionReport: "doubts",
    Revocations: "revocations",
    Orbit: "orbit",
    OutageSchedule: "outages",
    Bookings: "bookings",
    PassReport: "passes",
    SkyManifest: "sky",
    SkyHoldings: "sky-held",
    HealthReport: "health",
    TokenRevocation: "revoked-token",
    CertificateRevocation: "revoked-cert",
    CertificateOffer: "cert-offer",
    Succession: "successor",
    KeyRetirement: "retired-key",
}
"""The name of each kind of statement, which is also its wire tag, by the type of its body."""

_SUBJECT_BODIES = (
    OutageSchedule,
    TokenRevocation,
    CertificateRevocation,
    CertificateOffer,
    Succession,
    KeyRetirement,
)
"""The types of the bodies whose wire tag also names their subject."""

_WITH_SUBJECT: dict[str, type] = {KINDS[body]: body for body in _SUBJECT_BODIES}
"""The types in `_SUBJECT_BODIES`, by the first part of their wire tag."""


class UnknownBody(msgspec.Struct, frozen=True, array_like=True):
    """The body of a statement of any kind, of which only the wire tag is decoded.

    It stands in for the kinds of statement that a later release has added.
    """

    kind: Name


def kind_of(body: Body | UnknownBody) -> str:
    """Return the kind of a statement, which together with the author is its key in gossip.

    A newer statement replaces an older one with the same author and kind. An `Orbit` has a separate
    kind for each satellite, so that one author can publish elements for many. Likewise, an
    `OutageSchedule` has one for each node, and a revocation for each token or certificate.
    """
    if isinstance(body, UnknownBody):
        return body.kind
    kind = KINDS[type(body)]
    if isinstance(body, OutageSchedule | CertificateOffer):
        return f"{kind}/{body.node}"
    if isinstance(body, TokenRevocation):
        return f"{kind}/{body.token}"
    if isinstance(body, CertificateRevocation):
        return f"{kind}/{body.node or ''}/{body.serial}"
    if isinstance(body, Succession):
        return f"{kind}/{body.key}"
    if isinstance(body, KeyRetirement):
        return f"{kind}/{body.key}/{body.page}"
    return f"{kind}/{body.satellite}" if isinstance(body, Orbit) else kind


class Statement(msgspec.Struct, frozen=True, array_like=True):
    """A fact that a node or operator publishes through gossip, before it is signed."""

    author: Node_
    """The node or operator that signs the statement."""
    sequence: Count
    """A number that increases with each of the author's statements. The highest of a kind wins."""
    issued_at: Nanoseconds
    """Time at which the statement was signed."""
    ttl_ns: Nanoseconds
    """Time to live: the statement expires this long after `issued_at`."""
    body: Body
    """The content, encoded with its tag first."""


class CarriedStatement(Statement, frozen=True):
    """A statement of an unknown kind, which a node verifies, stores and forwards but never uses."""

    body: UnknownBody  # type: ignore[assignment]


class Record(msgspec.Struct, frozen=True, array_like=True):
    """An encoded `Statement` with its author's Ed25519 signature.

    The signature covers `DOMAIN` followed by the encoded bytes.
    """

    statement: Annotated[bytes, Meta(max_length=RECORD_BYTES_MAX)]
    """A `Statement`, encoded as msgpack."""
    signature: Annotated[bytes, Meta(max_length=64)]
    """The author's 64-byte Ed25519 signature."""


_decode = msgspec.msgpack.Decoder(Statement).decode
_decode_head = msgspec.msgpack.Decoder(CarriedStatement).decode


def sign(statement: Statement, signer: Signer) -> Record:
    """Encode a statement and sign it.

    An empty `features` field is omitted from a presence, a missing forecast from a beacon, a
    `passes` of 0 from a suspicion, and the rate from a fast standing link, so that they keep the
    bytes of their frozen vectors.
    """
    if isinstance(presence := statement.body, Presence):
        fields = [*map(shortened, msgspec.structs.astuple(presence))]
        shorter = (KINDS[Presence], *(fields if presence.features else fields[:-1]))
        statement = msgspec.structs.replace(statement, body=shorter)
    elif isinstance(statement.body, Beacon | Revocations):
        statement = msgspec.structs.replace(statement, body=shortened(statement.body))
    elif isinstance(state := statement.body, LinkState):
        links = [each if each.thin_bps else (each.peer, each.delay_ns) for each in state.standing]
        statement = msgspec.structs.replace(statement, body=(KINDS[LinkState], links, state.down))
    elif isinstance(statement.body, SuspicionReport):
        peers = [each if each.passes else (each.peer, each.epoch) for each in statement.body.peers]
        statement = msgspec.structs.replace(statement, body=(KINDS[SuspicionReport], peers))
    elif isinstance(statement.body, _SUBJECT_BODIES):
        tagged = (kind_of(statement.body), *msgspec.structs.astuple(statement.body))
        statement = msgspec.structs.replace(statement, body=tagged)
    data = msgspec.msgpack.encode(statement)
    return Record(data, signer(DOMAIN + data))


def read(record: Record) -> Statement:
    """Decode the statement in a record, without verifying the signature.

    A statement of an unknown kind is returned as a `CarriedStatement`.

    Raises:
        ProtocolError: "bad-record" if the statement is malformed. It is a `BrokenProtocol` if even
            the header cannot be decoded.
    """
    try:
        statement: Statement = _decode(record.statement)
    except MALFORMED as error:
        head = read_head(record)
        kind = head.body.kind.partition("/")[0]
        if kind not in KINDS.values():
            return head
        if kind in _WITH_SUBJECT:
            return _read_with_subject(record, head)
        raise ProtocolError("bad-record", f"a record cannot be read: {error}") from None
    if isinstance(statement.body, _SUBJECT_BODIES):
        return _read_with_subject(record, read_head(record))
    return statement


def _read_with_subject(record: Record, head: CarriedStatement) -> Statement:
    """Decode a statement whose wire tag must name its subject, such as a node or a token."""
    kind = head.body.kind.partition("/")[0]
    try:
        _, *fields = msgspec.msgpack.decode(record.statement)[4]
        body: Body = msgspec.convert([kind, *fields], _WITH_SUBJECT[kind], builtin_types=(bytes,))
    except MALFORMED as error:
        raise ProtocolError("bad-record", f"a record cannot be read: {error}") from None
    if kind_of(body) != head.body.kind:
        raise ProtocolError(
            "bad-record", f"the tag of a statement does not name its subject: {kind}"
        )
    return Statement(head.author, head.sequence, head.issued_at, head.ttl_ns, body)


def read_head(record: Record) -> CarriedStatement:
    """Decode only the header and kind of a statement, whose format is the same in all releases.

    Raises:
        BrokenProtocol: "bad-record" if the header is malformed.
    """
    try:
        return _decode_head(record.statement)
    except MALFORMED as error:
        raise BrokenProtocol("bad-record", f"a record cannot be read: {error}") from None


def verify(record: Record, statement: Statement, verifier: Verifier) -> None:
    """Check that a record's bytes were signed by the author of its decoded `statement`.

    Raises:
        BrokenProtocol: "bad-signature" if the signature is not valid.
    """
    if not verifier(statement.author, DOMAIN + record.statement, record.signature):
        message = f"a record of {statement.author} has an invalid signature"
        raise BrokenProtocol("bad-signature", message)
