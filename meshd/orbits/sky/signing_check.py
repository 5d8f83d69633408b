"""Checks a version of the sky that a daemon has prepared, before an operator's key signs it.

The daemon is trusted to match satellites with sites. It cannot make the operator sign an orbit or a
station that the operator did not supply, or a kind of change that was not asked for.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

import msgspec

from meshd.base.names import fold
from meshd.orbits.sky.changes import (
    BookingChange,
    BookingRule,
    KeptLasers,
    NewElements,
    NewEphemeris,
    NewStation,
    PlainChange,
    Retirement,
    decode_changes,
)
from meshd.orbits.sky.elements import Elements
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.versions import SkyVersion
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.sky import ListedVersion
from protocols.types import Cid, Instant


@dataclass(frozen=True, slots=True)
class Intent:
    """The changes that an operator has asked a daemon to prepare."""

    at: Instant
    orbits: Sky | None = None
    complete: bool = False
    stations: Sequence[GroundStation] = ()
    closed: Sequence[str] = ()
    has_bookings: bool = False
    """Whether passes are booked or cancelled, or stations are released."""

    def check(self, changes: Sequence[PlainChange]) -> None:
        """Raise "bad-version" unless the operator has asked for each of some changes."""
        sets = set(map(_numbers, self.orbits.elements if self.orbits else ()))
        segments = NewEphemeris.of("", self.orbits.segments if self.orbits else (), ()).packed
        places = [replace(each, name=fold(each.name)) for each in self.stations]
        for change in changes:
            match change:
                case NewElements():
                    is_wanted = _numbers(change.elements) in sets
                case NewEphemeris():
                    is_wanted = change.packed[-1] in segments
                case NewStation():
                    is_wanted = replace(change.station, name=fold(change.site)) in places
                case Retirement():
                    is_wanted = self.complete or fold(change.site) in map(fold, self.closed)
                case BookingChange() | BookingRule():
                    is_wanted = self.has_bookings
                case KeptLasers():
                    is_wanted = self.orbits is not None
            if not is_wanted:
                raise unwanted(f"a change to {change.site} that was not asked for")


def check_manifest(
    versions: Sequence[ListedVersion],
    signed: Sequence[ListedVersion],
    intent: Intent,
    read: Callable[[Cid], bytes],
) -> None:
    """Check that a manifest has only changes that were signed before, and the intended ones.

    Args:
        signed: The versions in the last manifest that the operator signed.
        read: Returns the content of a blob.

    Raises:
        MeshError: "bad-version" if the manifest has anything else.
    """
    fresh = sorted((each for each in versions if each not in signed), key=lambda v: v.issued_at)
    if not fresh:
        return
    *compacted, new = fresh
    if new.at != intent.at:
        raise unwanted("another time")
    changes = _origins(new, read)
    if any(origin.at != new.at for _, origin in changes):
        raise unwanted("another time")
    intent.check([change for change, _ in changes])
    replaced = [each for each in signed if each not in versions] if compacted else []
    known = {_identity(*pair) for each in replaced for pair in _origins(each, read)}
    for each in compacted:
        if any(_identity(*pair) not in known for pair in _origins(each, read)):
            raise unwanted(f"a change in version {each.number} that was never signed")


def unwanted(what: str) -> MeshError:
    """Return the error for a prepared version that the operator must not sign."""
    message = f"nothing is signed, because the daemon prepared {what}; use another daemon"
    return MeshError("bad-version", message)


def _origins(
    listed: ListedVersion, read: Callable[[Cid], bytes]
) -> list[tuple[PlainChange, SkyVersion]]:
    data = read(listed.cid)
    if cid_of(data) != listed.cid:
        raise unwanted(f"a damaged blob for version {listed.number}")
    version = SkyVersion(listed.at, listed.issued_at, "", listed.number, decode_changes(data))
    return list(version.origins())


def _identity(change: PlainChange, origin: SkyVersion) -> bytes:
    return msgspec.msgpack.encode((change, origin.order))


def _numbers(elements: Elements) -> Elements:
    """Return an element set without the parts that a version or an `Orbit` record rewrites."""
    return replace(elements, name="", norad_id=0, line1="", line2="")
