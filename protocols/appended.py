"""Backward-compatible encoding of the fields appended to messages and stored rows.

Such a field is omitted while it is None, so a message that does not use it keeps its bytes.
"""

from typing import Any, ClassVar

import msgspec


class LastFieldOptional(msgspec.Struct, frozen=True, array_like=True):
    """Base class for a struct whose last field is omitted from its encoding if it is None.

    The struct is encoded as an array. Earlier releases ignore the extra item when it is present.
    """

    optional_items: ClassVar[int] = 1
    """Number of trailing fields that may be omitted, starting from the last one."""


def shortened(message: Any) -> Any:
    """Return the value to encode for a message, without optional trailing fields that are None.

    A `LastFieldOptional` becomes a tuple of its tag, if it has one, and its remaining fields. Any
    other message is returned unchanged.
    """
    if not isinstance(message, LastFieldOptional):
        return message
    items = msgspec.structs.astuple(message)
    tag = message.__struct_config__.tag
    for _ in range(message.optional_items):
        items = items[:-1] if items[-1] is None else items
    return items if tag is None else (tag, *items)
