"""The exceptions of meshd, classified by cause: a peer's data, a user's input or an
unknown name.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import msgspec

from protocols.faults import KeyedText, KeyFault

MALFORMED = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""The exceptions that msgspec raises when it decodes malformed data.

Invalid UTF-8 raises `UnicodeDecodeError`, and values nested thousands of levels deep raise
`RecursionError`.
"""


class MeshError(Exception):
    """Base class of meshd's errors, which carry a stable code and a human-readable message."""

    def __init__(
        self, code: str, message: str, detail: str = "", faults: Iterable[KeyFault] = ()
    ) -> None:
        super().__init__(str(message))
        self.code = code
        """A stable identifier that programs can match on, such as "no-route"."""
        self.message = str(message)
        """An explanation for people of what is wrong, where, and what to do about it."""
        self.detail = detail
        """A fact for programs whose meaning depends on the code, or "" if there is none."""
        own = [KeyFault((), message)] if isinstance(message, KeyedText) else []
        self.faults: Sequence[KeyFault] = list(faults) or own
        """The faults that the message lists, if it is about keys or options."""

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


def faults_of(error: MeshError) -> Sequence[KeyFault]:
    """Return an error's faults. Without any, each line of its message is one that has no key."""
    return error.faults or [KeyFault((), line) for line in error.message.split("\n")]


def message_parts(error: MeshError) -> tuple[str, ...]:
    """Return the `KeyedText.parts` of an error's message, or none if it names no key."""
    text = faults_of(error)[0].message
    return text.parts if isinstance(text, KeyedText) and text == error.message else ()


def reword(error: MeshError, message: str) -> None:
    """Replace an error's message, and keep its code and its faults."""
    error.message = str(message)
    error.args = (error.message,)


@contextmanager
def blaming(key: str) -> Iterator[None]:
    """Make a key or an option the subject of an error whose faults have none."""
    try:
        yield
    except MeshError as error:
        error.faults = [replace(each, place=each.place or (key,)) for each in faults_of(error)]
        raise


UNREADABLE = (*MALFORMED, ValueError, ProtocolError)
"""The exceptions raised when decoding an invalid stored row, from disk or from another node."""
