"""The handshake of a link, its heartbeats, and its end."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from protocols.bounds import FEATURES_MAX, Code, Name, Nanoseconds, Node_, Text
from protocols.certificate import SignedCertificate

PROTOCOL = "/meshd/link/1.0.0"
VERSION = 5
"""Both ends must speak the same version."""

FEATURES = ("bye",)
"""Optional features of this end by name: new ones need no other version."""

INSTANCE_FEATURE = "instance"
"""Named in addition by a node that sends and reads `Instance`."""


class Hello(msgspec.Struct, frozen=True, array_like=True, tag="hello"):
    """The first frame on a link, from both ends; answered once, which measures the round trip.

    `sky` and `policy` name the plan both ends should share: two nodes that predict different
    links cannot route for each other, so a mismatch leaves the link to standing traffic only.
    """

    version: int
    node: Node_
    name: Name
    sky: Name
    policy: Name
    standing: bool
    sent_at: Nanoseconds
    answers: Nanoseconds = 0
    """`sent_at` of the hello this one answers, or 0 for the first."""
    certificate: SignedCertificate | None = None
    """The sender's certificate; None if it has none."""
    features: Annotated[tuple[Name, ...], Meta(max_length=FEATURES_MAX)] = ()
    """The optional features of the sender; unknown ones are ignored."""


class Bye(msgspec.Struct, frozen=True, array_like=True, tag="bye"):
    """The sender closes this link and refuses another one, with the reason. Only for nodes with the
    feature "bye".
    """

    code: Code
    message: Text


class Instance(msgspec.Struct, frozen=True, array_like=True, tag="instance"):
    """One run of a daemon, and its mission clock. Only for nodes with the feature "instance"."""

    id: Name
    """Random, and new at each start: two at once behind one node id are a copied home."""
    epoch: Nanoseconds = 0
    anchor: Nanoseconds = 0
    """The real time at which mission time was `epoch`; both are 0 for UTC."""
    speed: Annotated[float, Meta(ge=0, le=10_000)] = 1.0
    duplicate: bool = False
    """The sender has just refused a second daemon with the receiver's key."""


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, tag="beat"):
    """Sent on a silent link and answered at once, which measures the round trip: `answers` is the
    `sent_at` of the heartbeat that it answers, or 0 in a first one.
    """

    sent_at: Nanoseconds
    answers: Nanoseconds = 0
