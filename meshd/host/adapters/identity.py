"""Stores and loads a node's Ed25519 private key, and verifies the signatures of other nodes."""

import hashlib
import os
import secrets
import stat
from collections import OrderedDict
from dataclasses import dataclass, field
from pathlib import Path

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from meshd.host.adapters.address import node_id_of, public_key_of
from meshd.host.adapters.atomic_file import fsync_path
from protocols.errors import InputError, MeshError
from protocols.types import NodeId

_KEY_FILE_BYTES_MAX = 4096
"""Maximum number of bytes that are read from a key file."""

SIGNATURES_MAX = 65_536
"""Default maximum number of valid signatures in a `SignatureCache`."""


@dataclass(frozen=True, slots=True)
class Identity:
    """A node's Ed25519 private key, together with the node id derived from its public key."""

    node_id: NodeId
    _key: Ed25519PrivateKey = field(repr=False)

    @classmethod
    def from_seed(cls, seed: bytes) -> Identity:
        """Create the identity for a 32-byte private key seed (RFC 8032, section 5.1.5)."""
        return cls._of(Ed25519PrivateKey.from_private_bytes(seed))

    @classmethod
    def _of(cls, key: Ed25519PrivateKey) -> Identity:
        return cls(node_id_of(key.public_key().public_bytes_raw()), key)

    def seed(self) -> bytes:
        """Return the 32-byte private key seed, which libp2p needs for its handshakes."""
        return self._key.private_bytes_raw()

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte Ed25519 signature of a message."""
        return self._key.sign(message)


def load_or_create(path: Path) -> Identity:
    """Load the identity from a key file, generating a new key first if the file does not exist.

    A new file is written atomically, with mode 0600, as PKCS #8 in PEM format.

    Raises:
        MeshError: "key-permissions" if other users can access the file, or "key-corrupt" if it does
            not contain an Ed25519 key.
    """
    if not path.exists():
        write_key(path, Ed25519PrivateKey.generate().private_bytes_raw())
    return load(path)


def write_key(path: Path, seed: bytes) -> None:
    """Atomically save a 32-byte private key seed as a PEM file, unless the file already exists."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    key = Ed25519PrivateKey.from_private_bytes(seed)
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    draft = path.with_name(f".{path.name}.{secrets.token_hex(8)}")
    handle = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with os.fdopen(handle, "wb") as file:
            file.write(pem)
            file.flush()
            os.fsync(file.fileno())
        # Unlike a rename, a hard link fails if the file exists. If two daemons start at once,
        # one key therefore wins and both load it.
        try:
            os.link(draft, path)
        except FileExistsError:
            return
    finally:
        draft.unlink()
    fsync_path(path.parent)


def load(path: Path) -> Identity:
    """Load the identity from an existing key file.

    Raises:
        MeshError: "key-permissions" if other users can access the file, or "key-corrupt" if it does
            not contain an Ed25519 key.
    """
    with path.open("rb") as file:
        mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
        if mode & 0o077:
            raise MeshError(
                "key-permissions",
                f"{path} is open to others (mode {mode:04o}); a program that reads it can sign "
                f"as this node. If the key has not leaked, run: chmod 600 {path}",
            )
        pem = file.read(_KEY_FILE_BYTES_MAX)
    try:
        key = load_pem_private_key(pem, password=None)
    except (ValueError, TypeError) as error:
        raise _corrupt(path, str(error)) from error
    if not isinstance(key, Ed25519PrivateKey):
        raise _corrupt(path, f"it holds a {type(key).__name__}, not an Ed25519 key")
    return Identity._of(key)


def _corrupt(path: Path, why: str) -> MeshError:
    return MeshError(
        "key-corrupt",
        f"{path} cannot be read as a key: {why}. Restore it from a backup. Without it the node "
        "gets a new id, which the mesh refuses until its operator has certified that",
    )


def verify(node: NodeId, message: bytes, signature: bytes) -> bool:
    """Return whether `signature` is the node's valid signature of `message`.

    The public key is taken from the node id. One check takes about 118 microseconds.
    """
    try:
        key = Ed25519PublicKey.from_public_bytes(public_key_of(node))
        key.verify(signature, message)
    except InvalidSignature, InputError, ValueError:
        return False
    return True


class SignatureCache:
    """A signature verifier with an LRU cache, which all daemons in a process share.

    The daemons in a process, 72 for example, all receive the same records. Each record is verified
    once, in 118 microseconds, and then recognised by its digest in 2. Only valid signatures are
    cached, so forged ones cannot evict them.
    """

    def __init__(self, known_max: int = SIGNATURES_MAX) -> None:
        self.known_max = known_max
        self._known: OrderedDict[tuple[NodeId, bytes], None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._known)

    def verify(self, node: NodeId, message: bytes, signature: bytes) -> bool:
        """Return whether `signature` is the node's valid signature of `message`, using
        the cache.
        """
        # The cache key hashes signature + message, which is unambiguous only for a fixed length.
        if len(signature) != 64:
            return False
        entry = (node, hashlib.blake2b(signature + message, digest_size=32).digest())
        if entry in self._known:
            self._known.move_to_end(entry)
            return True
        if not verify(node, message, signature):
            return False
        self._known[entry] = None
        if len(self._known) > self.known_max:
            self._known.popitem(last=False)
        return True
