"""The gossip statements by which a mesh agrees on the versions of its constellation."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from protocols.bounds import Cid_, Count, Nanoseconds
from protocols.certificate import SignedCertificate

VERSIONS_MAX = 96
"""Maximum number of versions in one manifest, pending or in effect."""

VERSION_BYTES_MAX = 64 << 20
"""Maximum size of the blob of one version, which is compressed."""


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
