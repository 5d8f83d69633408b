"""Computes and validates content identifiers (CIDs), the hashes by which blobs are named.

meshd uses one form of CID (https://github.com/multiformats/cid): version 1 with the raw codec and a
SHA-256 hash, written in base32 (`bafkrei...`). The text is the multibase prefix "b" followed by the
encoding of <version 1><codec 0x55 raw><multihash 0x12 sha2-256><length 32><digest>.
"""

import hashlib
import re
from base64 import b32encode

from protocols.errors import InputError, MeshError, ProtocolError
from protocols.types import Cid

_HEAD = bytes((0x01, 0x55, 0x12, 0x20))
"""The bytes that precede the digest in a CID: version, codec, hash function and digest length."""

_SHAPE = re.compile(r"bafkrei[a-h][a-z2-7]{50}[aeimquy4]", re.ASCII)
"""Pattern of a CID in canonical form, which allows exactly one spelling for each digest.

The 36 bytes (288 bits) take 58 base32 characters of 5 bits each. The 32-bit header fixes the first
six characters and the top two bits of the seventh. The last character holds three bits of the
digest and two zero bits.
"""


class Hasher:
    """Computes a CID incrementally, from data that is supplied in consecutive pieces."""

    def __init__(self) -> None:
        self._sha = hashlib.sha256()

    def update(self, data: bytes | bytearray | memoryview) -> None:
        self._sha.update(data)

    def cid(self) -> Cid:
        """Return the CID of all data supplied so far. More data may be added afterwards."""
        return cid_of_digest(self._sha.digest())


def cid_of_digest(digest: bytes) -> Cid:
    """Return the CID of the blob that has this SHA-256 hash."""
    return Cid("b" + b32encode(_HEAD + digest).decode().rstrip("=").lower())


def cid_of(data: bytes | bytearray | memoryview) -> Cid:
    """Return the content identifier (CID) of a blob with this content."""
    hasher = Hasher()
    hasher.update(data)
    return hasher.cid()


def check_upload(cid: Cid, expected: Cid | None) -> None:
    """Raise the `InputError` "hash-mismatch" if uploaded data lacks the CID that was announced."""
    if expected not in (None, cid):
        raise InputError("hash-mismatch", f"the data has the CID {cid}, not {expected}")


def check(text: str, blame: type[MeshError] = ProtocolError) -> Cid:
    """Validate `text` as a CID and return it.

    A valid CID contains only letters and digits, so it is safe to use as a file name.

    Args:
        text: The string to validate.
        blame: The exception class to raise. Pass `InputError` if the text came from a user.

    Raises:
        MeshError: "bad-cid", as an instance of `blame`, if the text is not a valid CID.
    """
    if _SHAPE.fullmatch(text) is None:
        shown = text if len(text) <= 80 else text[:80] + "..."
        expected = "bafkrei followed by 52 characters from a-z and 2-7"
        message = f"not a valid CID: {shown!r}; expected {expected}"
        raise blame("bad-cid", message)
    return Cid(text)
