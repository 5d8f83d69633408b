"""Refuses a JSON document that would take too much memory, before it is decoded.

msgspec checks the length of an array only after it has decoded all items, and three bytes of JSON
can become an object of over a hundred.
"""

from meshd.host.adapters.control_groups import usable_memory_bytes
from protocols.errors import InputError

VALUES_MAX = 8_000_000
"""Maximum number of values in a request's JSON. An array or an object counts as four."""

MEMORY_PER_VALUE_BYTES = 256
"""Memory that a node must have for each value of a request, which lowers the limit on small ones.

A decoded value takes up to a quarter of this.
"""

_ALWAYS_ALLOWED = 65_536
"""Number of values for which every node has room."""

_PIECE_BYTES = 1 << 18
"""Size of the pieces in which a document is split at its quotes."""


def check_json_size(data: bytes) -> None:
    """Raise InputError "body-too-large" if a document has more values than this node can hold."""
    if (at_most := _count_values(data)) <= _ALWAYS_ALLOWED:
        return
    limit = min(VALUES_MAX, usable_memory_bytes() // MEMORY_PER_VALUE_BYTES)
    if at_most > limit and _count_outside_strings(data) > limit:
        message = f"the request's JSON has more than the {limit:,} values that this node can hold"
        raise InputError("body-too-large", f"{message}; split the work into several requests")


def _count_values(text: bytes) -> int:
    return text.count(b",") + 3 * (text.count(b"{") + text.count(b"["))


def _count_outside_strings(data: bytes) -> int:
    text = data.replace(b"\\\\", b"").replace(b'\\"', b"")
    count = 0
    quotes = 0
    for at in range(0, len(text), _PIECE_BYTES):
        parts = text[at : at + _PIECE_BYTES].split(b'"')
        count += _count_values(b"".join(parts[quotes % 2 :: 2]))
        quotes += len(parts) - 1
    return count
