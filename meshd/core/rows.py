"""The declaration of a kind of row in a node's store, which stands beside the machine that owns it.

Declaring a kind is enough for its rows to be validated at each start and in each backup.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

import msgspec

from protocols.bounds import Count, Nanoseconds

decode_count: Callable[[bytes], int] = msgspec.json.Decoder(Count).decode
decode_time: Callable[[bytes], int] = msgspec.json.Decoder(Nanoseconds).decode


class RowPolicy(Enum):
    """The treatment of one kind of row in a declared restore, and the reason why it is safe."""

    DATA = auto()
    """The row is kept, because it is the data or a setting that the backup is meant to save."""
    FACT = auto()
    """The row is kept, because it records something that later events cannot undo."""
    SOFT_STATE = auto()
    """The row is kept, and other nodes or new measurements correct it, as after a long absence."""
    REPEATED = auto()
    """The row is kept and its work is done again, which the receiver deduplicates."""
    REWRITTEN = auto()
    """The row may be changed or deleted, because its old value could break a promise."""


@dataclass(frozen=True)
class RowKind[Value]:
    """A kind of stored row: its keys, its encoding, and what a declared restore does with it."""

    prefix: str
    """The start of each key, up to its first slash, or the whole key if there is only one row."""
    decode: Callable[[bytes], Value]
    """Decodes a value, or raises one of `protocols.errors.UNREADABLE`."""
    policy: RowPolicy
    check_key: Callable[[str], object] = str
    """Parses what follows the prefix in a key, and raises like `decode`."""

    def __post_init__(self) -> None:
        assert self.prefix not in DECLARED, f"two kinds of row have the prefix {self.prefix}"
        DECLARED[self.prefix] = self

    def read(self, rows: Iterable[tuple[str, bytes]]) -> Iterator[tuple[str, Value]]:
        """Yield the rows of this kind, each as what follows the prefix and its decoded value."""
        for key, value in rows:
            if key.startswith(self.prefix) and prefix_of(key) == self.prefix:
                yield key.removeprefix(self.prefix), self.decode(value)

    def read_one(self, rows: Iterable[tuple[str, bytes]]) -> Value | None:
        """Return the decoded value of this kind's only row, or None if it is not stored."""
        return next((self.decode(value) for key, value in rows if key == self.prefix), None)


DECLARED: dict[str, RowKind[Any]] = {}
"""The kinds of row that the imported modules have declared, by prefix."""


def prefix_of(key: str) -> str:
    """Return the part of a key that names its kind of row."""
    table, slash, _ = key.partition("/")
    return table + slash


def packed[Value](kind: type[Value]) -> Callable[[bytes], Value]:
    """Return the function that decodes a value of some type from MessagePack."""
    return msgspec.msgpack.Decoder(kind).decode
