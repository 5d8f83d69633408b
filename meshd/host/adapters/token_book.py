"""The record of the access tokens that an operator has issued, without the tokens themselves.

It has its own file in the operator's folder, beside the record of certificates.
"""

from collections.abc import Iterable
from pathlib import Path

import msgspec

from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.certificate_authority import CertificateAuthority
from protocols.errors import MeshError
from protocols.types import Instant

TOKEN_BOOK = "tokens.json"
"""The name of the file in the operator's folder that lists the issued tokens."""


class IssuedToken(msgspec.Struct, frozen=True):
    """The operator's record of one access token."""

    id: str
    name: str = ""
    user: str = ""
    """The id of the token's user, or "" if only the token's id is known."""
    rights: tuple[str, ...] = ()
    until: Instant | None = None
    """The time at which the token expires, or None if it never does or that is unknown."""
    revoked: bool = False
    """Whether a daemon has confirmed the token's revocation."""
    key: str = ""
    """The id of the operator's key that signed the token, or "" if that was not recorded."""

    def state(self, now: Instant) -> str:
        """Return "revoked", "expired" or "issued"."""
        if self.revoked:
            return "revoked"
        return "expired" if self.until is not None and self.until <= now else "issued"


def read_tokens(folder: Path) -> list[IssuedToken]:
    """Return the tokens that an operator's folder records, oldest first.

    Raises:
        MeshError: "bad-book" if the record exists but cannot be read.
    """
    path = folder / TOKEN_BOOK
    try:
        return msgspec.json.decode(path.read_bytes(), type=list[IssuedToken])
    except FileNotFoundError:
        return []
    except (OSError, UnicodeError, msgspec.DecodeError) as error:
        advice = "restore it from a backup, or remove it to start an empty list"
        raise MeshError("bad-book", f"cannot read {path}: {error}; {advice}") from None


def record_tokens(folder: Path, tokens: Iterable[IssuedToken]) -> None:
    """Add tokens to the record in an operator's folder, replacing those with the same ids.

    Raises:
        MeshError: "bad-book" if the record cannot be read, or "unwritable-file".
    """
    with CertificateAuthority.locked(folder):
        by_id = {token.id: token for token in (*read_tokens(folder), *tokens)}
        data = msgspec.json.encode(list(by_id.values()))
        write_atomically(folder / TOKEN_BOOK, msgspec.json.format(data))
