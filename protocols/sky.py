"""The gossip statements by which a mesh agrees on the versions of its constellation."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from protocols.bounds import Cid_, Count, Nanoseconds
from protocols.certificate import SignedCertificate
from protocols.tag import Tag
from protocols.types import HOUR

VERSIONS_MAX = 96
"""Maximum number of versions in one manifest, pending or in effect."""

VERSION_BYTES_MAX = 64 << 20
"""Maximum size of the blob of one version, which is compressed."""

HOLDINGS_MAX = 512
"""Maximum number of manifests that a node reports as held."""

SKY_TTL_NS = 50 * 365 * 24 * HOUR
"""Time to live of a manifest. Nobody renews it, because its author may be gone for good."""


class ListedVersion(msgspec.Struct, frozen=True, array_like=True):
    """One version of the sky, as the manifest of its author lists it."""

    number: Count
    """The number by which people refer to the version. Two authors can choose the same one."""
    at: Nanoseconds
    """Mission time from which all nodes compute their contact plans with this version."""
    issued_at: Nanoseconds
    """The time of publication, which orders the versions that take effect together."""
    cid: Cid_
    """The blob that holds the version's changes."""
    size: Annotated[int, Meta(ge=1, le=VERSION_BYTES_MAX)]
    """The size of that blob in bytes."""


class SkyManifest(msgspec.Struct, frozen=True, array_like=True, tag="sky"):
    """A gossip statement that lists all versions of the sky from one author that still matter."""

    versions: Annotated[tuple[ListedVersion, ...], Meta(max_length=VERSIONS_MAX)]
    certificate: SignedCertificate | None = None
    """The certificate of the node that is the author, or None for an operator or an open mesh."""


class HeldManifest(msgspec.Struct, frozen=True, array_like=True):
    """An entry of `SkyHoldings` for a manifest of which the node has every blob."""

    author: Tag
    """The tag (short hash) of the id of the manifest's author."""
    issued_at: Nanoseconds
    """The `issued_at` of the statement that carries the manifest."""
    mark: Tag
    """The mark (short hash) of the manifest's list of versions in MessagePack."""


class SkyHoldings(msgspec.Struct, frozen=True, array_like=True, tag="sky-held"):
    """A gossip statement of the manifests that a node uses, and whose blobs it can serve."""

    manifests: Annotated[tuple[HeldManifest, ...], Meta(max_length=HOLDINGS_MAX)] = ()
    uplink_since: Nanoseconds = 0
    """Time since which this satellite has been fetching a version from the ground, or 0."""
    is_stalled: bool = False
    """Whether the node's fetches keep failing, so that others should not wait for it."""
