"""The basic types and units that all layers share: identifiers, points in time and durations."""

from typing import NewType, TypeAlias

Instant: TypeAlias = int
"""A point in time, in integer nanoseconds since 1970-01-01T00:00:00 UTC.

As in POSIX time, leap seconds are not counted.
"""

Duration: TypeAlias = int
"""A length of time, in integer nanoseconds."""

NodeId = NewType("NodeId", str)
"""The id of a node: a libp2p peer id in base58 (`12D3KooW...`), which embeds its public key."""

LinkId = NewType("LinkId", int)
"""A node's local id for one link to a neighbour.

Ids are never reused, so a late frame from a closed link cannot be mistaken for one from a new link.
"""

JobId = NewType("JobId", str)
"""The id of a job, which is chosen by the submitter or by the daemon that accepts the job."""

PacketId = NewType("PacketId", str)
"""The id of a packet or letter, which its source chooses and never reuses."""

Cid = NewType("Cid", str)
"""A content identifier: the hash that names a blob (CIDv1, raw codec, SHA-256, `bafkrei...`)."""

MICROSECOND = 1_000
"""One microsecond as a `Duration`, in nanoseconds."""

MILLISECOND = 1_000_000
"""One millisecond as a `Duration`, in nanoseconds."""

SECOND = 1_000_000_000
"""One second as a `Duration`, in nanoseconds."""

MINUTE = 60 * SECOND
"""One minute as a `Duration`, in nanoseconds."""

HOUR = 60 * MINUTE
"""One hour as a `Duration`, in nanoseconds."""

SPEED_OF_LIGHT_KM_S = 299_792.458
"""The speed of light in vacuum, in km/s. The value is exact by the definition of the metre."""


def light_time(range_km: float) -> Duration:
    """Return the time that light takes to travel `range_km`, rounded to the nearest nanosecond."""
    return round(range_km / SPEED_OF_LIGHT_KM_S * SECOND)
