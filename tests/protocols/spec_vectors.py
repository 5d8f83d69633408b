"""Reads the protocol's test vectors from `vectors.json`.

The bytes in that file are frozen. No program rewrites them, so a test fails if an encoding changes.
"""

from pathlib import Path
from typing import Any

import msgspec


class Vector(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A value with its msgpack encoding."""

    value: Any
    """The value as JSON, in which {"hex": ...} stands for a byte string."""
    hex: str
    """The encoding, in hexadecimal."""
    signature: str = ""
    """The signature of a statement or a certificate, in hexadecimal."""

    @property
    def data(self) -> bytes:
        """The encoding."""
        return bytes.fromhex(self.hex)


class Key(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An Ed25519 key that the vectors use, as its seed in hexadecimal and its node id."""

    seed: str
    node: str


class Derived(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Values that follow from the keys and the vectors. Byte strings are in hexadecimal."""

    frame: str
    """The vector "accepted" as a frame."""
    mac_keys: str
    """The two keys with which the vector "packet" is authenticated, concatenated."""
    direction_key: str
    """The key of the direction from the first key's node to the second's."""
    nonce: str
    """The nonce with which the vector "packet" is encrypted."""
    ciphertext: str
    """The payload of that encrypted packet."""
    presence_tag: int
    """The tag of the vector "statement with presence"."""
    presence_mark: int
    """The mark of that statement."""


class _File(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    keys: tuple[Key, Key]
    derived: Derived
    vectors: dict[str, Vector]


_FILE = msgspec.json.decode(Path(__file__).with_name("vectors.json").read_bytes(), type=_File)
"""The content of the file."""

KEYS = _FILE.keys
"""The first and the second key."""

DERIVED = _FILE.derived
"""The intermediate values of framing, authentication, encryption and gossip."""

VECTORS = _FILE.vectors
"""The vectors by name. A message's own vector is named by its tag, and other names have a space."""


def plain(value: Any) -> Any:
    """Convert a vector's JSON to the value that msgpack carries, turning {"hex": ...}
    into bytes.
    """
    if isinstance(value, dict):
        if value.keys() == {"hex"}:
            return bytes.fromhex(value["hex"])
        return {key: plain(item) for key, item in value.items()}
    return [plain(item) for item in value] if isinstance(value, list) else value
