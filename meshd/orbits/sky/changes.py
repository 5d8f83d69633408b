"""The changes of which a version of the sky consists, and the blob in which they travel.

Each change has a `key`, and replaces any earlier change with the same key. It also names the
`site` whose operator may make it.
"""

from collections.abc import Sequence
from compression import zstd
from typing import Annotated, TypeAlias

import msgspec
import numpy as np
from msgspec import Meta

from meshd.base.names import fold
from meshd.orbits.sky.booked_passes import BookedPass
from meshd.orbits.sky.elements import Elements, check_elements
from meshd.orbits.sky.stations import GroundStation, check_station
from meshd.orbits.sky.tables import Method, Segment, check_table
from protocols.bounds import Count, Name, Nanoseconds
from protocols.errors import MALFORMED, InputError
from protocols.sky import VERSION_BYTES_MAX
from protocols.types import Instant

DECODED_BYTES_MAX = 256 << 20
"""Maximum size of the changes of one version before compression."""

ChangeKey: TypeAlias = tuple[str | int, ...]


class _SiteChange(msgspec.Struct, frozen=True, array_like=True):
    """A change to the existence or the place of one site."""

    @property
    def site(self) -> str:
        raise NotImplementedError

    @property
    def key(self) -> ChangeKey:
        return "site", fold(self.site)


class NewElements(_SiteChange, frozen=True, tag="elements"):
    """The orbital elements of a satellite, which is added if the sky lacks it."""

    elements: Elements
    """The element set, whose name is that of the site."""

    @property
    def site(self) -> str:
        return self.elements.name


class PackedSegment(msgspec.Struct, frozen=True, array_like=True):
    """A `Segment` of an ephemeris without its name, and with its arrays as little-endian bytes."""

    instants: bytes
    states: bytes
    begin: Nanoseconds
    finish: Nanoseconds
    method: Method
    degree: Annotated[int, Meta(ge=0, le=1_000)]
    digest: Name
    object_id: Name


class NewEphemeris(_SiteChange, frozen=True, tag="ephemeris"):
    """The whole ephemeris of a satellite, which is added if the sky lacks it."""

    name: Name
    packed: Annotated[tuple[PackedSegment, ...], Meta(min_length=1)]
    aliases: tuple[Name, ...] = ()
    """The satellite's catalogue number, designator and other names, all folded."""

    @classmethod
    def of(cls, name: str, segments: Sequence[Segment], aliases: Sequence[str]) -> NewEphemeris:
        """Create the change that gives a satellite these segments."""
        packed = (
            PackedSegment(
                each.instants.astype("<i8").tobytes(),
                each.states.astype("<f8").tobytes(),
                *(int(each.begin), int(each.finish), each.method, each.degree),
                *(each.digest, each.object_id),
            )
            for each in segments
        )
        return cls(name, tuple(packed), tuple(sorted(aliases)))

    @property
    def site(self) -> str:
        return self.name

    def segments(self) -> list[Segment]:
        """Return the unpacked segments.

        Raises:
            ValueError: If the length of an array is not that of whole states.
        """
        return [
            Segment(
                self.name,
                np.frombuffer(each.instants, "<i8"),
                np.frombuffer(each.states, "<f8").reshape(len(each.instants) // 8, 6),
                *(each.begin, each.finish, each.method, each.degree, each.digest, each.object_id),
            )
            for each in self.packed
        ]


class NewStation(_SiteChange, frozen=True, tag="station"):
    """The place of a ground station, which is added if the sky lacks it."""

    station: GroundStation

    @property
    def site(self) -> str:
        return self.station.name


class Retirement(_SiteChange, frozen=True, tag="retired"):
    """The removal of a satellite or of a ground station."""

    name: Name

    @property
    def site(self) -> str:
        return self.name


class BookingChange(msgspec.Struct, frozen=True, array_like=True, tag="pass"):
    """A pass that is booked, or whose booking is cancelled."""

    booking: BookedPass
    is_booked: bool = True

    @property
    def site(self) -> str:
        return self.booking.station

    @property
    def key(self) -> ChangeKey:
        return "pass", fold(self.site), fold(self.booking.satellite), self.booking.begin


class BookingRule(msgspec.Struct, frozen=True, array_like=True, tag="booked-only"):
    """A statement of whether a station links only during booked passes."""

    site: Name
    is_booked_only: bool = True

    @property
    def key(self) -> ChangeKey:
        return "booked-only", fold(self.site)


class KeptLasers(msgspec.Struct, frozen=True, array_like=True, tag="lasers"):
    """The peers at which a satellite's lasers point when a version takes effect."""

    site: Name
    peers: Annotated[tuple[Name, ...], Meta(max_length=127)]

    @property
    def key(self) -> ChangeKey:
        return "lasers", fold(self.site)


PlainChange: TypeAlias = (
    NewElements | NewEphemeris | NewStation | Retirement | BookingChange | BookingRule | KeptLasers
)
"""Any change that takes effect together with the version that contains it."""


class MergedChange(msgspec.Struct, frozen=True, array_like=True, tag="merged"):
    """A change of an earlier version, which keeps its place in the order of all changes."""

    change: PlainChange
    at: Nanoseconds
    issued_at: Nanoseconds
    number: Count

    @property
    def site(self) -> str:
        return self.change.site

    @property
    def key(self) -> ChangeKey:
        return self.change.key


SkyChange: TypeAlias = PlainChange | MergedChange
"""Any change that a version of the sky can contain."""

_decoder = msgspec.msgpack.Decoder(tuple[SkyChange, ...])


def encode_changes(changes: Sequence[SkyChange]) -> bytes:
    """Return the blob of a version: its changes in MessagePack, compressed with Zstandard.

    Raises:
        InputError: "version-too-large" if the changes exceed a limit, with or without compression.
    """
    plain = msgspec.msgpack.encode(changes)
    data = zstd.compress(plain, 9) if len(plain) <= DECODED_BYTES_MAX else None
    if data is None or len(data) > VERSION_BYTES_MAX:
        message = (
            f"a version of the sky may have {DECODED_BYTES_MAX >> 20} MiB, and "
            f"{VERSION_BYTES_MAX >> 20} MiB when compressed; publish the files in several parts"
        )
        raise InputError("version-too-large", message)
    return data


def decode_changes(data: bytes) -> tuple[SkyChange, ...]:
    """Return the changes in the blob of a version, after checking that each of them is possible.

    Raises:
        InputError: "bad-version" if the blob is malformed or too large, or a change is impossible.
    """
    try:
        decompressor = zstd.ZstdDecompressor()
        plain = decompressor.decompress(data, DECODED_BYTES_MAX + 1)
        if not decompressor.eof or decompressor.unused_data or len(plain) > DECODED_BYTES_MAX:
            raise ValueError("it is cut short, too large, or followed by other bytes")
        changes: tuple[SkyChange, ...] = _decoder.decode(plain)
        for change in changes:
            _check(change)
    except (*MALFORMED, zstd.ZstdError, ValueError, InputError) as error:
        raise InputError("bad-version", f"a version of the sky cannot be used: {error}") from None
    return changes


def _check(change: SkyChange) -> None:
    if not fold(change.site) or len(change.site) > 128:
        raise ValueError(f"{change.site[:128]!r} cannot be the name of a site")
    match change:
        case MergedChange():
            _check(change.change)
        case NewElements(elements=elements):
            _check_times(elements.epoch)
            check_elements(elements)
        case NewEphemeris():
            for segment in change.segments():
                check_table(segment.instants, segment.states)
                if not segment.instants[0] <= segment.begin <= segment.finish:
                    raise ValueError(f"the ephemeris of {change.name} has an impossible span")
        case NewStation(station=station):
            check_station(station)
        case BookingChange(booking=booking):
            _check_times(booking.begin, booking.finish)
            if booking.finish <= booking.begin:
                raise ValueError(f"a booking at {booking.station} does not end after it begins")


def _check_times(*instants: Instant) -> None:
    if not all(0 <= instant < 1 << 62 for instant in instants):
        raise ValueError("a time is out of range")
