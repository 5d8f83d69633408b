"""Fields appended to messages since release 0.1.0. While unused, they are not sent."""

from __future__ import annotations

from typing import Any, ClassVar

import msgspec


class LastFieldOptional(msgspec.Struct, frozen=True, array_like=True):
    """An array whose last item is left out when it is None. Earlier releases ignore that item."""

    optional_items: ClassVar[int] = 1
    """Of so many that holds, from the end."""


def shortened(message: Any) -> Any:
    """What to encode for a message."""
    if not isinstance(message, LastFieldOptional):
        return message
    items = msgspec.structs.astuple(message)
    tag = message.__struct_config__.tag
    for _ in range(message.optional_items):
        items = items[:-1] if items[-1] is None else items
    return items if tag is None else (tag, *items)
