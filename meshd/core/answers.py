"""The two ways in which a user's request can end: with a result, or with a refusal."""

from typing import Literal

import msgspec

from protocols.errors import InputError, MeshError, NotFound, message_parts
from protocols.faults import KeyedText


class RequestResult(msgspec.Struct, frozen=True, kw_only=True, tag="Done"):
    """The result of a request that the node has performed. Subclasses add their own fields."""

    warnings: tuple[str, ...] = ()


class ChangesPlanned(RequestResult, frozen=True, tag="ChangesPlanned"):
    """The result of a dry run that has passed all checks, and has changed nothing."""

    changes: tuple[str, ...]
    """The differences that the request would make, in words."""
    room: dict[str, int] = {}
    """The number of items for which there is room, by each limit that the item counts against."""


class RequestRefusal(msgspec.Struct, frozen=True, tag="Refused"):
    """A `MeshError` as data, which can be recorded and compared."""

    code: str
    message: str
    cause: Literal["state", "input", "name"] = "state"
    """The kind of fault: "input" stands for an `InputError`, and "name" for `NotFound`."""
    parts: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """The `KeyedText.parts` of a message that names keys."""

    @classmethod
    def from_error(cls, error: MeshError) -> RequestRefusal:
        parts = message_parts(error) or msgspec.UNSET
        if isinstance(error, NotFound):
            return cls(error.code, error.message, "name", parts)
        is_input = isinstance(error, InputError)
        return cls(error.code, error.message, "input" if is_input else "state", parts)

    def as_error(self) -> MeshError:
        kind = {"state": MeshError, "input": InputError, "name": NotFound}[self.cause]
        return kind(self.code, KeyedText.from_parts(self.parts) if self.parts else self.message)
