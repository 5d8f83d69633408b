"""The messages that open, monitor and close a link between two neighbouring nodes."""

from typing import Annotated, ClassVar

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import FEATURES_MAX, Code, Name, Nanoseconds, Node_, Text
from protocols.certificate import SignedCertificate
from protocols.record import Record
from protocols.succession import SUCCESSIONS_MAX

PROTOCOL = "/meshd/link/1.0.0"
"""The libp2p protocol id of the stream that forms a link. It is the same for all versions."""

VERSION = 5
"""Version of the link protocol. A link is refused unless both ends have the same version."""

RUNS_FEATURE = "runs"
"""The link feature of a node that accepts the large packets which carry runs of a blob's pieces."""

FEATURES = ("bye", RUNS_FEATURE)
"""The optional link features that this release advertises in every `Hello`.

Features are negotiated by name, so adding one does not require a new protocol version.
"""

INSTANCE_FEATURE = "instance"
"""The additional link feature of a node that sends and understands `Instance` messages."""

REDIAL_FEATURE = "redial"
"""The mark of a hello that reopens a stored standing link, as opposed to requesting a new one."""

SEED_FEATURE = "seed"
"""The mark of a hello to a bootstrap node, which the sender dials whenever it is cut off."""


class Hello(LastFieldOptional, frozen=True, tag="hello"):
    """The handshake message, which both ends send as the first frame on a new link.

    Each end answers the other's first hello with a second one, which measures the round-trip time.

    `sky` and `policy` identify the sender's contact plan. If they differ between the two ends, the
    link lasts until both of their predictions have ended.
    """

    optional_items: ClassVar[int] = 2

    version: int
    """The sender's protocol version, `VERSION`."""
    node: Node_
    """The sender's node id. It must be the peer id that Noise authenticated."""
    name: Name
    """The sender's human-readable name."""
    sky: Name
    """Hash of the constellation that the sender's contact plan is based on, or "" for none."""
    policy: Name
    """Code of the link policy that the sender's contact plan is based on, or "" for none."""
    standing: bool
    """Whether the sender wants the link to stay up outside planned contacts."""
    sent_at: Nanoseconds
    """The sender's mission time."""
    answers: Nanoseconds = 0
    """The `sent_at` of the hello that this one answers, or 0 in a first hello."""
    certificate: SignedCertificate | None = None
    """The certificate that the sender's operator has issued to it, or None if it has none."""
    features: Annotated[tuple[Name, ...], Meta(max_length=FEATURES_MAX)] = ()
    """The optional link features that the sender supports. Unknown names are ignored."""
    pass_left_ns: Nanoseconds | None = None
    """Time for which the sender's plan still expects this link.

    It is present only in the answer to another sky, on a link that is not standing.
    """
    successions: Annotated[tuple[Record, ...], Meta(max_length=SUCCESSIONS_MAX)] | None = None
    """The `Succession` statements of the sender's operator, or None if it has only one key.

    The receiver applies them before it checks the certificate, whose key may be new to it.
    """


class Bye(LastFieldOptional, frozen=True, tag="bye"):
    """The last frame on a link that the sender refuses, which tells the other end the reason.

    The sender will refuse a new link too. It is sent only to nodes that advertise the feature
    "bye".
    """

    code: Code
    """The reason, as an error code."""
    message: Text
    """A human-readable explanation."""
    renewal: SignedCertificate | None = None
    """A certificate that supersedes the receiver's, with which a new link will be accepted.

    It is sent only if the handshake is refused because of the receiver's certificate.
    """


class Instance(msgspec.Struct, frozen=True, array_like=True, tag="instance"):
    """A link message that identifies one run of a daemon and describes its mission clock.

    It is sent only to nodes that advertise the feature "instance".

    A node sends it just before it answers the first hello.
    """

    id: Name
    """A random id that the daemon chooses each time it starts.

    Two live instances with the same node id reveal that a daemon's home, with its key, was copied.
    """
    epoch: Nanoseconds = 0
    """The mission time at the real time `anchor`, or 0 if the mission clock follows UTC."""
    anchor: Nanoseconds = 0
    """The real time at which mission time was `epoch`, or 0 if the mission clock follows UTC."""
    speed: Annotated[float, Meta(ge=0, le=10_000)] = 1.0
    """Speed of the mission clock as a multiple of real time."""
    duplicate: bool = False
    """Whether the sender has just refused a link from a second daemon with the receiver's key."""


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, tag="beat"):
    """A liveness probe on an idle link, or the reply to one.

    A probe is answered immediately, so the exchange also measures the round-trip time.

    A daemon sends four probes on a new standing link even if that is busy, because a handshake
    overestimates the delay. It announces at least 1 ms for such a link, so that noise does not make
    a detour seem faster.

    A probe may have a third field of padding bytes, which the receiver ignores. The ends of a
    standing link measure its rates with probes that are at least 1,024 bytes larger than their
    first hello. An end that measures sends its own first padded probe before it answers one.
    """

    sent_at: Nanoseconds
    """The sender's mission time."""
    answers: Nanoseconds = 0
    """The `sent_at` of the probe that this heartbeat answers, or 0 if it is itself a probe."""


class PaddedHeartbeat(Heartbeat, frozen=True, tag="beat"):
    """A probe that measures the rate of a link by its size.

    Every release decodes it as a `Heartbeat`, because unknown trailing fields are ignored.
    """

    padding: bytes = b""
