"""Groups the database writes of an event into one commit, and orders effects around it."""

from typing import TypeAlias

from meshd.core.effects import Persist, ReadBlob, ReleaseBlob
from meshd.core.shard_runs import RunShard, StopShard

Row: TypeAlias = tuple[str, bytes | None]
"""A write to the key-value store, as (key, value). A value of None deletes the key."""


WRITE_BARRIER = Persist("write-barrier", None)
"""The deletion of a row that never exists, which makes later effects wait for all earlier writes.

A node's memory is ahead of its disk while a commit is pending. A confirmation that is read from
memory, such as the answer to a retransmitted request, must therefore follow this barrier
unless its event writes a row anyway.
"""

_UNDELAYED = frozenset((RunShard, StopShard, ReadBlob))
"""The types of the effects that never wait for a commit."""


def split_commit[E](effects: list[E]) -> tuple[list[Row], list[E]]:
    """Split the effects of one event into the rows to commit and the effects to perform afterwards.

    All rows of an event go into a single commit. If its later rows were committed separately, the
    rows of the next event could reach the disk first and then be overwritten by older values.
    """
    rows = [(effect.key, effect.value) for effect in effects if isinstance(effect, Persist)]
    return rows, [effect for effect in effects if not isinstance(effect, Persist)]


def defer_releases[E](effects: list[E], pending: list[E]) -> list[E]:
    """Move an event's releases of blobs behind its own commit, or else the latest pending one.

    The rows on the disk may still need a blob that the node, which is ahead of them, does not. A
    driver skips this while its disk is full, because releases make room.

    Args:
        pending: The effects that wait for that commit, to which the releases are appended.

    Returns:
        The other effects, in their order.
    """
    kinds = [type(effect) for effect in effects]
    if ReleaseBlob not in kinds:
        return effects
    releases = [effect for effect in effects if type(effect) is ReleaseBlob]
    others = [effect for effect in effects if type(effect) is not ReleaseBlob]
    if Persist in kinds:
        return others + releases
    pending += releases
    return others


def worker_orders_first[E](effects: list[E]) -> list[E]:
    """Return the effects with those that need not wait for a commit moved to the front.

    `RunShard` and `StopShard` move so that workers get their orders in sequence. Otherwise the
    `StopShard` of a later event could overtake a `RunShard` that is waiting for a commit.
    `ReadBlob` moves because sending a piece of a blob does not acknowledge any stored state.
    """
    first = [effect for effect in effects if type(effect) in _UNDELAYED]
    if not first:
        return effects
    return first + [effect for effect in effects if type(effect) not in _UNDELAYED]
