"""Join tokens, and the operator's decision on a request that redeems one."""

import base64
import re
import zlib
from dataclasses import dataclass, field
from typing import Annotated

import msgspec
from msgspec import Meta

from protocols.bounds import ADDRESSES_MAX, Nanoseconds, Text
from protocols.client import Failure
from protocols.errors import MALFORMED, InputError
from protocols.join import SECRET_BYTES, Join, is_invited
from protocols.types import Instant

PREFIX = "meshd-join-"
"""The text with which every join token starts, so that people and secret scanners recognise it."""

_CHECKSUM_BYTES = 4
"""Length of the CRC-32 at the end of a token, which detects mistakes in copying it."""


@dataclass(frozen=True, slots=True)
class JoinToken:
    """Everything that a new node needs in order to join a closed mesh."""

    trust: str
    """The text of the operator's public file, operator.toml."""
    secret: Annotated[bytes, Meta(min_length=SECRET_BYTES, max_length=SECRET_BYTES)] = field(
        repr=False
    )
    addresses: Annotated[tuple[Text, ...], Meta(min_length=1, max_length=ADDRESSES_MAX)]
    """The addresses of the daemon at which the operator's command waits."""
    expires_at: Nanoseconds
    """The real time from which the operator's command no longer accepts the token."""


def format_token(token: JoinToken) -> str:
    """Encode a token as one word that needs no quoting in a shell."""
    data = msgspec.msgpack.encode(token)
    checksum = zlib.crc32(data).to_bytes(_CHECKSUM_BYTES)
    return PREFIX + base64.urlsafe_b64encode(data + checksum).decode().rstrip("=")


def parse_token(text: str) -> JoinToken:
    """Decode a token, ignoring the white space that a terminal or a mail may have inserted.

    Raises:
        InputError: "bad-token" if the text is not a whole token. The message does not quote it.
    """
    word = "".join(text.split())
    if not word.startswith(PREFIX):
        message = f"a join token starts with {PREFIX}; get one with: meshd operator invite"
        raise InputError("bad-token", message)
    body = word.removeprefix(PREFIX)
    try:
        raw = base64.urlsafe_b64decode(body + "==") if re.fullmatch(r"[\w-]+", body) else b""
        data = raw[:-_CHECKSUM_BYTES]
        if raw[-_CHECKSUM_BYTES:] == zlib.crc32(data).to_bytes(_CHECKSUM_BYTES):
            token = msgspec.msgpack.decode(data, type=JoinToken)
            if format_token(token) == word:  # Base64 ignores some bits of the last character.
                return token
    except (ValueError, *MALFORMED):
        pass
    raise InputError("bad-token", "the join token is incomplete or mistyped; copy all of it again")


def join_refusal(request: Join, token: JoinToken, site: str, now: Instant) -> Failure | None:
    """Return the reason to refuse a request, or None if its node is to be certified.

    Args:
        site: The satellite or ground station that the invitation is for, or "" for none.
        now: The real time.
    """
    if not is_invited(request, token.secret):
        return Failure("bad-token", "the request was not made with the secret of this invitation")
    if now >= token.expires_at:
        return Failure("invitation-expired", "the invitation has expired; ask for a new one")
    if request.site != site:
        invited, given = (repr(name) if name else "no site" for name in (site, request.site))
        advice = "change its --satellite or --city, or invite it with --site"
        message = f"the invitation is for {invited}, but the node has {given}; {advice}"
        return Failure("site-mismatch", message)
    return None
