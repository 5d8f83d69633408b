"""Defines the entries that make up a recording. Each is stored as a tagged msgpack array."""

from typing import Literal, TypeAlias

import msgspec

from meshd.node.node import NodeConfig
from meshd.orbits.sky.booked_passes import BookedPasses
from meshd.orbits.sky.propagate import PropagationFailure
from meshd.orbits.sky.sky import Kind
from protocols.types import Duration, Instant

Why: TypeAlias = Literal["stopped", "full", "behind"]
"""The reason why a recording ended.

"stopped" means that the daemon stopped, "full" that the file reached its size limit, and "behind"
that the disk could not keep up.
"""

Summary: TypeAlias = tuple[str, int]
"""The recorded form of an effect: its tag and the CRC-32 of its msgpack encoding."""


class RecordingHeader(msgspec.Struct, frozen=True, array_like=True, tag="header"):
    """The first entry of a recording, with everything needed to recreate the node except
    its key.
    """

    meshd: str
    """The version of meshd that made the recording. Other versions may decide differently."""
    python: str
    """The version of Python that made the recording. Other versions may decide differently."""
    node: NodeConfig
    seed: str | int
    """The seed of the node's random number generator, a `random.Random`."""
    started_at: Instant
    epoch: Instant
    speed: float
    """The speed of the mission clock. Replay does not need it, since every event has a
    timestamp.
    """
    revision: int = 0
    """The recorded node's `meshd.core.revision.REVISION`, which identifies its release."""
    placement: str = ""
    """The digest of the user's placement rule, if any. A recording never contains its code."""


class RecordedPlan(msgspec.Struct, frozen=True, array_like=True, tag="plan"):
    """A contact plan in a recording, stored once, before the first `PlanLoaded` that refers to it.

    The entry holds the computed contacts and state vectors instead of the orbital elements.
    Trigonometric functions differ in the last bit between processors, so a recomputed plan could
    make a replay diverge.
    """

    sky_digest: str
    policy_code: str
    digest: str
    names: tuple[str, ...]
    kinds: tuple[Kind, ...]
    start: Instant
    end: Instant
    columns: tuple[bytes, bytes, bytes, bytes, bytes]
    """The contact table's columns: a, b, begin and finish as int64, then rate_bps as float64.

    All values are little-endian.
    """
    first: Instant
    """The time of the first sample in `states`."""
    step_ns: Duration
    """Interval between two samples in `states`."""
    states: tuple[bytes, bytes]
    """Positions and velocities, as little-endian float64 arrays of shape (samples, sites, 3)."""
    sites_failed: tuple[PropagationFailure, ...]
    back_bps: bytes = b""
    """The rates from b to a as little-endian float64, or empty if they equal those from a to b."""
    booked: BookedPasses = BookedPasses()
    """The stations with bookings, and their booked passes in the window."""


class RecordedEvent(msgspec.Struct, frozen=True, array_like=True, tag="event"):
    """The entry for one event that the node handled, with checksums of the resulting effects."""

    at: Instant
    kind: str
    """The tag of the event's class, from `meshd.node.recording.tags.TAGS`."""
    body: msgspec.Raw
    proofs: tuple[bytes, ...]
    """The signatures, MACs and cipher results that the node computed for the event, in order."""
    effects: tuple[Summary, ...] | None
    """The tag and checksum of each effect, or None if the node crashed on this event."""


class RecordingEnd(msgspec.Struct, frozen=True, array_like=True, tag="ended"):
    """The last entry of a recording. It is missing if power was lost or the daemon was killed."""

    why: Why


Entry: TypeAlias = RecordingHeader | RecordedPlan | RecordedEvent | RecordingEnd
