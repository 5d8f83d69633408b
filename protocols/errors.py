"""The exceptions of meshd, classified by cause: a peer's data, a user's input or an
unknown name.
"""

from typing import Any

import msgspec

MALFORMED = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""The exceptions that msgspec raises when it decodes malformed data.

Invalid UTF-8 raises `UnicodeDecodeError`, and values nested thousands of levels deep raise
`RecursionError`.
"""


class MeshError(Exception):
    """Base class of meshd's errors, which carry a stable code and a human-readable message."""

    def __init__(self, code: str, message: str, detail: str = "") -> None:
        super().__init__(message)
        self.code = code
        """A stable identifier that programs can match on, such as "no-route"."""
        self.message = message
        """An explanation for people of what is wrong, where, and what to do about it."""
        self.detail = detail
        """A fact for programs whose meaning depends on the code, or "" if there is none."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the error without its constructor, so that a worker process can raise it."""
        return type(self).__new__, (type(self), *self.args), vars(self)


class ProtocolError(MeshError):
    """Data received from another node or a client is invalid or not understood.

    Decoders raise this error before any of the data is stored.
    """


class BrokenProtocol(ProtocolError):
    """A peer has sent corrupt encoding or a forged signature, so the link to it must be closed.

    Unlike other protocol errors, this cannot be explained by the peer running a different release.
    """


class InputError(MeshError):
    """Input from a user, such as a file, a name or an address, is invalid or unusable."""


class NotFound(MeshError):
    """Nothing exists with the requested name. The message suggests the closest matches."""


UNREADABLE = (*MALFORMED, ValueError, ProtocolError)
"""The exceptions raised when decoding an invalid stored row, from disk or from another node."""
