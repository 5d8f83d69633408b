"""Computes an author's next manifest when it publishes or withdraws a version of the sky.

Each publication compacts the author's past versions, as a log-structured store compacts its files.
A change is removed only if a later one of the same author replaces it, so the sky stays the same
whichever versions of other authors a node holds.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from meshd.orbits.sky.changes import (
    BookingChange,
    ChangeKey,
    MergedChange,
    SkyChange,
    encode_changes,
)
from meshd.orbits.sky.element_schedule import LEAD_NS, UPDATES_MAX, merge_horizon
from meshd.orbits.sky.timescale import format_time
from meshd.orbits.sky.versions import BOOKINGS_KEPT_NS, SkyVersion
from protocols.cid import cid_of
from protocols.errors import InputError, NotFound
from protocols.sky import VERSIONS_MAX, ListedVersion
from protocols.types import Cid, Instant

PAST_VERSIONS_MAX = 16
"""Number of an author's past versions above which the smaller half of them is merged into one."""


@dataclass(frozen=True, slots=True)
class Publication:
    """An author's next manifest, and the blobs that must be stored before it is gossiped."""

    versions: tuple[ListedVersion, ...]
    blobs: Mapping[Cid, bytes]
    number: int
    """The number of the version that is published or withdrawn."""


def publish_version(
    author: str,
    listed: Sequence[ListedVersion],
    held: Sequence[SkyVersion],
    changes: Sequence[SkyChange],
    at: Instant,
    now: Instant,
    earliest: Instant | None = None,
) -> Publication:
    """Add a version to an author's manifest, and compact the versions that are in effect.

    Args:
        author: The id of the publishing node or operator, as in `SkyVersion.author`.
        listed: The versions in the author's present manifest.
        held: The decoded versions of all authors. A listed version that is missing here stays.
        changes: The changes of the new version.
        at: The instant at which the new version takes effect.
        earliest: The time that has surely been reached, if the clock may be ahead. Versions that
            take effect after it are not compacted.

    Raises:
        InputError: "updates-full" if the author has too many versions, or "version-too-large".
    """
    if sum(each.at > now for each in listed) >= UPDATES_MAX:
        message = f"{UPDATES_MAX} versions are pending: withdraw one, or wait until it takes effect"
        raise InputError("updates-full", message)
    numbers = [each.number for each in listed] + [each.number for each in held]
    issued_at = max([now, *(each.issued_at + 1 for each in listed)])
    new = SkyVersion(at, issued_at, author, max(numbers, default=0) + 1, tuple(changes))
    horizon = merge_horizon((each.at for each in listed), earliest or now, now)
    decoded = {each.order: each for each in held if each.at <= horizon}
    listings = {(each.at, each.issued_at, author, each.number): each for each in listed}
    past = [decoded[order] for order in sorted(listings) if order in decoded]
    versions = [each for order, each in listings.items() if order not in decoded]
    blobs: dict[Cid, bytes] = {}
    for each in (*_merged(_slimmed(past, held)), new):
        if each is decoded.get(each.order):
            versions.append(listings[each.order])
            continue
        data = encode_changes(each.changes)
        cid = cid_of(data)
        blobs[cid] = data
        versions.append(ListedVersion(each.number, each.at, each.issued_at, cid, len(data)))
    if len(versions) > VERSIONS_MAX:
        message = f"this node cannot read enough of the author's {len(listed)} versions to add one"
        raise InputError("updates-full", f"{message}; wait until it has fetched them")
    versions.sort(key=lambda each: (each.at, each.issued_at))
    return Publication(tuple(versions), blobs, new.number)


def withdraw_version(listed: Sequence[ListedVersion], number: int, now: Instant) -> Publication:
    """Remove a pending version from an author's manifest.

    Raises:
        NotFound: "unknown-version" if the manifest does not list the number.
        InputError: "bad-time" if the version is in effect, or will be within `LEAD_NS`.
    """
    found = next((each for each in listed if each.number == number), None)
    if found is None:
        pending = ", ".join(str(each.number) for each in listed if each.at > now) or "none"
        message = f"this author has no version {number}; its pending versions: {pending}"
        raise NotFound("unknown-version", message)
    if found.at < now + LEAD_NS:
        message = (
            f"it is too late to withdraw version {number}, which is effective from "
            f"{format_time(found.at)}; publish the right files with --force instead"
        )
        raise InputError("bad-time", message)
    return Publication(tuple(each for each in listed if each is not found), {}, number)


def _slimmed(past: Sequence[SkyVersion], held: Sequence[SkyVersion]) -> list[SkyVersion]:
    """Return one author's past versions without the changes that no longer matter.

    A version stays whole while more than half of it matters, which saves fetching it again. The
    last version stays even if it is empty, because its time decides which bookings are forgotten.
    """
    if not past:
        return []
    ended = _ended_bookings(held, past[-1].at - BOOKINGS_KEPT_NS)
    makers: dict[ChangeKey, list[SkyVersion]] = {}
    for version in past:
        for change, origin in version.origins():
            makers.setdefault(change.key, []).append(origin)

    def matters(key: ChangeKey, origin: SkyVersion) -> bool:
        # A change that was published earlier cannot replace this one: a retirement could stop it.
        return key not in ended and not any(
            other.order > origin.order and other.issued_at >= origin.issued_at
            for other in makers[key]
        )

    slimmed = []
    for version in past:
        pairs = zip(version.changes, version.origins(), strict=True)
        rest = tuple(change for change, (_, origin) in pairs if matters(change.key, origin))
        if 2 * len(rest) > len(version.changes):
            rest = tuple(change for change in version.changes if change.key not in ended)
        if rest or version is past[-1]:
            is_whole = len(rest) == len(version.changes)
            slimmed.append(version if is_whole else replace(version, changes=rest))
    return slimmed


def _ended_bookings(held: Sequence[SkyVersion], horizon: Instant) -> set[ChangeKey]:
    """Return the keys under which all versions have only bookings that end by `horizon`."""
    changes = (change for version in held for change, _ in version.origins())
    bookings = [each for each in changes if isinstance(each, BookingChange)]
    lasting = {each.key for each in bookings if each.booking.finish > horizon}
    return {each.key for each in bookings} - lasting


def _merged(past: list[SkyVersion]) -> list[SkyVersion]:
    """Merge the smaller half of an author's past versions into one, if there are too many."""
    if len(past) <= PAST_VERSIONS_MAX:
        return past
    by_size = sorted(past[:-1], key=lambda each: len(each.changes))
    count = len(past) - PAST_VERSIONS_MAX // 2
    small = by_size[:count]
    changes = tuple(
        MergedChange(change, origin.at, origin.issued_at, origin.number)
        for version in small
        for change, origin in version.origins()
    )
    last = max(small, key=lambda each: each.order)
    merged = replace(last, issued_at=max(each.issued_at for each in small), changes=changes)
    return [merged, *by_size[count:], past[-1]]
