"""Decodes the versions of the sky that a node holds, and hands them to the daemon's planner."""

import math
from collections import Counter
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

import trio

from meshd.base.intake.places import name_of_place
from meshd.base.names import fold
from meshd.cluster.outages import FOREVER
from meshd.cluster.retirements import retirements_in
from meshd.core import (
    HeldVersion,
    Note,
    RetiredSite,
    RetirementsChanged,
    SkyVersionsHeld,
)
from meshd.core.ports import BlobUnreadable
from meshd.daemon.api.schema import VersionInfo
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import PlanSource
from meshd.daemon.saved_files import SavedFile
from meshd.network.sky.authority import usable_version
from meshd.orbits.sky import Sky
from meshd.orbits.sky.changes import (
    BookingChange,
    BookingRule,
    KeptLasers,
    NewElements,
    NewEphemeris,
    NewStation,
    PlainChange,
    Retirement,
)
from meshd.orbits.sky.places import site_in
from meshd.orbits.sky.timescale import format_time
from meshd.orbits.sky.versions import SkyVersion
from protocols.errors import MALFORMED, InputError, MeshError, NotFound
from protocols.types import NodeId

OWN_SITE = "sky-site.json"
"""Name of the file in the daemon's home that says that a version has named the daemon's site."""

REVIEW_S = 5.0
"""Interval at which a daemon with versions retries unread blobs and looks for older members."""

_KINDS: dict[type[PlainChange], str] = {
    NewElements: "element set",
    NewEphemeris: "ephemeris file",
    NewStation: "station",
    Retirement: "retirement",
    BookingChange: "booking",
    BookingRule: "station rule",
    KeptLasers: "laser list",
}
"""The noun by which the summary of a version counts each kind of change."""


class _Decoded(NamedTuple):
    """The result of reading the blob of a version."""

    version: SkyVersion | None
    summary: str
    problem: str = ""
    sites: frozenset[str] = frozenset()
    """The folded names of the sites to which the version gives an orbit or a place."""


class HeldVersions:
    """Follows the node's `SkyVersionsHeld` effects. Each blob is decoded once, in a thread."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._held: tuple[HeldVersion, ...] = ()
        self._decoded: dict[HeldVersion, _Decoded] = {}
        self._lock = trio.Lock()
        self._news = trio.Event()
        self._is_site_saved = False
        self._retired: tuple[RetiredSite, ...] = ()
        self._followed: list[SkyVersion] = []
        """The versions from which `_retired` was computed."""

    def on_held(self, effect: SkyVersionsHeld) -> None:
        """Note the versions that the node holds now, for `refresh` to apply."""
        self._held = effect.versions
        self._news.set()

    async def run(self) -> None:
        """Apply each change of the held versions, and log their warnings, until cancelled."""
        warned: list[str] = []
        while True:
            with trio.move_on_after(REVIEW_S if self._held else math.inf):
                await self._news.wait()
            self._news = trio.Event()
            await self.refresh()
            warnings = self.warnings()
            for message in warnings if warnings != warned else ():
                self._context.driver.report(Note("sky-not-followed", {"message": message}))
            warned = warnings

    async def refresh(self) -> None:
        """Return once the planner has the versions that the node last reported."""
        source = self._context.plan_source
        if source is None or not (self._held or self._decoded):
            return
        async with self._lock:
            decoded = {each: await self._decode(each) for each in self._held}
            is_same = decoded == self._decoded
            self._decoded = decoded
            if is_same:
                return await self._follow_retirements(source)
            versions = tuple(each.version for each in decoded.values() if each.version)
            sites = frozenset[str]().union(*(each.sites for each in decoded.values()))
            source.updates.take_versions(versions, len(sites))
            await self._follow_retirements(source)
            if fold(self._context.site) in sites and not self._is_site_saved:
                with suppress(MeshError):  # the next version tries again
                    file = SavedFile(self._context.home / OWN_SITE, str)
                    await trio.to_thread.run_sync(file.write, self._context.site)
                    self._is_site_saved = True

    async def _follow_retirements(self, source: PlanSource) -> None:
        """Tell the node of the retirements in the versions that are not set aside."""
        used = source.updates.in_use(FOREVER)
        if list(map(id, used)) == list(map(id, self._followed)):  # equality ignores the changes
            return
        retired = await trio.to_thread.run_sync(retirements_in, source.sky, used)
        self._followed = used
        if retired != self._retired:
            self._retired = retired
            self._context.driver.post(RetirementsChanged(retired))

    async def _decode(self, held: HeldVersion) -> _Decoded:
        """Return a version from the cache or from its blob, and report any problem with it."""
        known = self._decoded.get(held)
        if known is not None and known.version is not None:
            return known
        decoded = await trio.to_thread.run_sync(self._read, held)
        if decoded == known:
            return decoded
        if decoded.problem:
            message = f"version {held.listed.number} of {self._name(held.author)}: "
            self._context.driver.report(Note("bad-version", {"message": message + decoded.problem}))
        return decoded

    def _read(self, held: HeldVersion) -> _Decoded:
        data = None
        with suppress(BlobUnreadable):  # The blob stays, and the next review retries.
            data = self._context.blobs.get(held.listed.cid)
        if data is None:
            return _Decoded(None, "", f"its blob {held.listed.cid} cannot be read; check the disk")
        version, refusals = usable_version(held, data, self._context.node.config.trust)
        changes = [change for change, _ in version.origins()]
        counts = Counter(_noun(change) for change in changes)
        summary = ", ".join(f"{n:,} {noun}{'s' * (n > 1)}" for noun, n in counts.items())
        placed = (NewElements, NewEphemeris, NewStation)
        sites = frozenset(fold(each.site) for each in changes if isinstance(each, placed))
        problem = f"{len(refusals):,} refused: {refusals[0].reason}" if refusals else ""
        return _Decoded(version, summary or "no changes", problem, sites)

    def view(self) -> list[VersionInfo]:
        """List the versions that this node holds or is fetching, in the order of their times."""
        now = self._context.clock.now()
        source = self._context.plan_source
        used = cache(lambda at: set(source.updates.in_use(at) if source else ()))
        rows = []
        for held, decoded in self._decoded.items():
            listed = held.listed
            summary = "; ".join(filter(None, (decoded.summary, decoded.problem)))
            author = self._name(held.author)
            row = VersionInfo(listed.number, author, format_time(listed.at), "pending", summary)
            if decoded.version not in used(max(now, listed.at)):
                row.state = "unusable"
            elif listed.at <= now:
                row.state = "in-effect"
            rows.append(row)
        for held in self._context.node.sky.awaited():
            listed = held.listed
            at = format_time(listed.at)
            size = f"{listed.size:,} bytes"
            rows.append(VersionInfo(listed.number, self._name(held.author), at, "fetching", size))
        return sorted(rows, key=lambda row: (row.at, row.number))

    def warnings(self) -> list[str]:
        """Return warnings of versions that are set aside."""
        source = self._context.plan_source
        return source.updates.warnings(self._context.clock.now()) if source else []

    def _name(self, author: str) -> str:
        policy = self._context.node.config.trust
        names = (each.name for each in policy.operators if policy.is_same_operator(each.id, author))
        return next(names, "") or self._context.names.name_of(NodeId(author))


def _noun(change: PlainChange) -> str:
    is_cancelled = isinstance(change, BookingChange) and not change.is_booked
    return "cancellation" if is_cancelled else _KINDS[type(change)]


def own_site(sky: Sky, place: str, home: Path) -> str:
    """Return the name of a daemon's site, which is in its files or in a version that it has held.

    Raises:
        NotFound: "unknown-site" if neither has the site.
        InputError: "bad-station" if coordinates match no station.
    """
    try:
        return sky.names[site_in(sky, place)]
    except (NotFound, InputError) as error:
        with suppress(OSError, *MALFORMED):
            saved = SavedFile(home / OWN_SITE, str).read()
            if saved and fold(saved) == fold(name_of_place(place)):
                return saved
        if sky.shells or not isinstance(error, NotFound):
            raise
        advice = "a site that a version adds must be in --catalog or --stations at the first start"
        raise NotFound(error.code, f"{error.message} ({advice})") from None
