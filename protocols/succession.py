"""The statements with which an operator replaces its key, or two operators become one.

All keys that successions connect count as one operator. Both kinds of statement have the `sequence`
1, the `issued_at` 0 and the `ttl_ns` 2^62. A record whose tag does not match its fields is
malformed.
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from protocols.bounds import Node_

CONSENT_DOMAIN = b"meshd/succession/1\n"
"""Domain separation prefix of the signature with which a key agrees to succeed another."""

SUCCESSIONS_MAX = 32
"""Maximum number of successions among the keys of one operator."""

KEPT_MAX = 800
"""Maximum number of digests in one `KeyRetirement`, which must fit into a record."""

KEPT_PAGES_MAX = 64
"""Maximum number of `KeyRetirement` statements by one author about one key."""


class Succession(msgspec.Struct, frozen=True, array_like=True, tag="successor"):
    """An operator's statement that another key is the same operator. The old key is its author.

    On the wire, the tag reads "successor/KEY". A node accepts the statement if it trusts either
    key, and then trusts both.
    """

    key: Node_
    """The successor's Ed25519 public key, in the form of a node id."""
    consent: Annotated[bytes, Meta(max_length=64)]
    """The successor's signature of `CONSENT_DOMAIN` followed by the author's id."""


class KeyRetirement(msgspec.Struct, frozen=True, array_like=True, tag="retired-key"):
    """An operator's final statement that one of its keys no longer counts.

    On the wire, the tag reads "retired-key/KEY/PAGE". The author must be another key of the same
    operator, and not a predecessor of the retired key.
    """

    key: Node_
    """The retired key, whose certificates and tokens are no longer valid."""
    page: Annotated[int, Meta(ge=0, lt=KEPT_PAGES_MAX)]
    """The number of this statement among those over which the digests are spread."""
    kept: Annotated[tuple[Annotated[bytes, Meta(max_length=16)], ...], Meta(max_length=KEPT_MAX)]
    """The 16-byte BLAKE2b digests of the encoded statements that stay in force.

    Any other statement is refused if the key has signed it, has signed the certificate in it, or is
    the successor in it. A date could not tell them apart, because the key can sign any date.
    """
