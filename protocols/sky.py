"""The gossip statements by which a mesh agrees on the versions of its constellation."""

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
    """Mission time from which all nodes compute their contact plans with this version.

    It is a multiple of ten minutes, and at most a week and a minute after the statement's
    `issued_at`.
    """
    issued_at: Nanoseconds
    """The time of publication, which orders the versions that take effect together.

    It is at most a minute after the statement's `issued_at`.
    """
    cid: Cid_
    """The blob of its changes, which are msgpack compressed with Zstandard.

    It changes when the author compacts the version.
    """
    size: Annotated[int, Meta(ge=1, le=VERSION_BYTES_MAX)]
    """The size of that blob in bytes. A blob of another size changes nothing."""


class SkyManifest(msgspec.Struct, frozen=True, array_like=True, tag="sky"):
    """A gossip statement that lists all versions of the sky from one author that still matter.

    It is announced as soon as a link opens. Its time to live must be at least `SKY_TTL_NS`, and
    nobody renews it.

    A node uses a manifest only once it has stored all of its blobs, and uses the author's previous
    one until then. For each operator, or in an open mesh, it uses at most `AUTHORS_MAX` manifests
    that are not empty, with `SKY_BYTES_MAX` bytes of blobs. It takes them in this order, and skips
    those that do not fit: authors that may change only their own orbit come last, then the oldest
    `issued_at` of a listed version decides, then the author's id.

    An author that receives a manifest of its own that it had forgotten publishes a new one, with
    the versions of that manifest and those that it has issued since.
    """

    versions: Annotated[tuple[ListedVersion, ...], Meta(max_length=VERSIONS_MAX)]
    """The versions, pending or in effect. No two have the same `number`, `at` and `issued_at`."""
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
    """A gossip statement of the manifests that a node uses, and whose blobs it can serve.

    A node publishes none until a manifest exists.
    """

    manifests: Annotated[tuple[HeldManifest, ...], Meta(max_length=HOLDINGS_MAX)] = ()
    """The manifests, without empty ones."""
    uplink_since: Nanoseconds = 0
    """The time since which the author, a satellite, has been fetching a version from the ground, or
    0. Satellites that reach it by lasers leave the uplink to it, for at most `UPLINK_CLAIM_NS`.
    """
    is_stalled: bool = False
    """Whether the node's fetches keep failing, so that others should not wait for it."""
