"""Updates of a running daemon's orbital elements, from an operator or from gossip.

Each update takes effect at a given instant, so that all nodes switch contact plans together. An
operator either loads the same update into every daemon, with the same instant, or publishes it
once (`sky_publisher.py`). Gossip also brings single element sets that release 0.4.0 has stored.
An accepted update is written to disk atomically before it is applied, so it survives a restart.
"""

from collections.abc import Mapping
from pathlib import Path

import msgspec
import trio

from meshd.core import ElementsReceived, Note
from meshd.daemon.api.schema import (
    ElementsAnswer,
    ElementsRequest,
    ElementsStatus,
    PendingElements,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.held_versions import HeldVersions
from meshd.daemon.planner import PlanSource
from meshd.daemon.saved_files import SavedFile
from meshd.daemon.sky_health import nodes_behind
from meshd.daemon.sky_publisher import SkyPublisher, answer_of, is_local, plan_source
from meshd.orbits.sky.changes import NewElements, NewEphemeris
from meshd.orbits.sky.element_schedule import (
    ElementSchedule,
    ElementUpdate,
    Provenance,
    check_time,
    elements_of,
    merge_horizon,
)
from meshd.orbits.sky.elements import Elements, RejectedEntry, check_elements
from meshd.orbits.sky.sources import sky_from_update
from meshd.orbits.sky.timescale import format_time, parse_time
from protocols.errors import InputError, MeshError
from protocols.types import Instant

UPDATES = "elements.json"
"""Name of the file in the daemon's home that stores the accepted element updates."""

RECEIVED_MAX = 16_384
"""Maximum number of gossiped element sets waiting to be applied; further ones are dropped.

The limit is chosen to hold a whole satellite catalogue.
"""

GATHER_S = 0.2
"""Time for which gossiped element sets are collected, so that a catalogue is applied as a batch."""


class ElementUpdater:
    """The component that applies new orbital elements from `meshd elements` and from gossip."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._clock = context.clock
        self._update_lock = trio.Lock()
        """A lock that serialises updates, because each one builds on the previous one."""
        self._received: list[ElementsReceived] = []
        self._news = trio.Event()
        self.versions = HeldVersions(context)
        self._publisher = SkyPublisher(context, self.versions)

    # --- gossip ---------------------------------------------------------------------------------

    def on_published(self, elements: ElementsReceived) -> None:
        """Queue an element set that has arrived by gossip, for `run` to apply."""
        if self._context.plan_source is not None and len(self._received) < RECEIVED_MAX:
            self._received.append(elements)
            self._news.set()

    async def run(self) -> None:
        """Apply gossiped element sets in batches, until cancelled."""
        while True:
            await self._news.wait()
            await trio.sleep(GATHER_S)
            received = self._received
            self._received = []
            self._news = trio.Event()
            for at in sorted({each.orbit.at for each in received}):
                of_then = [each for each in received if each.orbit.at == at]
                update = ElementUpdate(
                    at,
                    tuple(elements_of(each.orbit) for each in of_then),
                    tuple(Provenance(each.author, each.issued_at) for each in of_then),
                )
                try:
                    await self._apply(update)
                except InputError:
                    continue  # the sets are outdated, or belong to unknown satellites

    # --- the API --------------------------------------------------------------------------------

    async def listing(self) -> ElementsStatus:
        """Return the digest of the sky in use, its versions and the pending updates."""
        source = plan_source(self._context)
        await self.versions.refresh()
        now = self._clock.now()
        for at in sorted({now, *(at for at in source.updates.instants if at > now)}):
            await trio.to_thread.run_sync(source.at, at)  # so that `status` finds it in the cache
        return self.status()

    def status(self) -> ElementsStatus:
        """Return the same as `listing`, without leaving the event loop."""
        source = plan_source(self._context)
        now = self._clock.now()
        return ElementsStatus(
            at=format_time(now),
            sky=source.at(now).sky.digest,
            waiting=[_pending(source, at) for at in sorted(source.updates.instants) if at > now],
            versions=self.versions.view(),
            behind=[lag.name for lag in nodes_behind(self._context)],
            warnings=self.versions.warnings(),
        )

    async def load(self, request: ElementsRequest) -> ElementsAnswer:
        """Change the constellation from the time `request.at`.

        With `request.publish` the change becomes a version of the sky for the whole mesh; otherwise
        only this daemon applies the new elements.

        Raises:
            InputError: If the time or the files are invalid, or no element set is usable.
            NotFound: "no-plan" if this daemon has no constellation.
            MeshError: If the update cannot be saved, or this node is not allowed to publish it.
        """
        return await (self._accept if is_local(request) else self._publisher.publish)(request)

    async def _accept(self, request: ElementsRequest) -> ElementsAnswer:
        """Schedule an element update on this daemon only.

        Raises:
            InputError: If the time or the files are invalid, or no element set is usable.
            MeshError: "unwritable-file" if the update cannot be saved.
        """
        source = self._plan_source()
        now = self._clock.now()
        at = parse_time(request.at, now)
        check_time(at, now)
        elements, refused = await _read(request.documents, source.policy.rules)
        update = ElementUpdate(at, elements, (Provenance("", now),) * len(elements))
        rejected = await self._apply(update, by_name=False)
        answer = answer_of(at, len(elements) - len(rejected), (*refused, *rejected))
        answer.sky = (await trio.to_thread.run_sync(source.at, at)).sky.digest
        return answer

    async def _apply(
        self, update: ElementUpdate, *, by_name: bool = True
    ) -> tuple[RejectedEntry, ...]:
        """Save an element update to disk, schedule it, and return the sets that were rejected.

        Args:
            update: The element sets and the instant at which they take effect.
            by_name: True for gossiped sets. Their satellite names must match the constellation's,
                and they are applied even if they cannot be saved.

        Raises:
            InputError: If every set is rejected.
        """
        source = self._plan_source()
        now = self._clock.now()
        earliest = self._context.node.cluster.steady.earliest(now)
        async with self._update_lock:
            sky = await trio.to_thread.run_sync(source.filed_sky, update.at)
            before = ElementSchedule(sky, source.updates.updates)
            horizon = merge_horizon((each.at for each in before.updates), earliest, now)

            def accept() -> tuple[ElementSchedule, tuple[RejectedEntry, ...]]:
                return before.accept_published(update, horizon, by_name=by_name)

            after, rejected = await trio.to_thread.run_sync(accept)
            try:
                await trio.to_thread.run_sync(write_updates, self._context.home, after.updates)
            except MeshError as error:
                if not by_name:
                    raise
                # Apply them anyway: the other nodes do, and gossip resends them after a restart.
                self._context.driver.report(Note(error.code, {"message": error.message}))
            source.updates.take(after.updates)
        return rejected

    def _plan_source(self) -> PlanSource:
        source = plan_source(self._context)
        if not (source.sky.elements or source.updates.versions):
            raise InputError("bad-elements", "the satellites of this sky have no elements")
        return source


async def _read(
    documents: Mapping[str, str], rules: int
) -> tuple[tuple[Elements, ...], tuple[RejectedEntry, ...]]:
    """Parse element files in a thread; return each satellite's newest set and the
    rejected entries.
    """
    loaded = await trio.to_thread.run_sync(lambda: sky_from_update(documents, rules).newest())
    return loaded.sky.elements, loaded.refused


def _pending(source: PlanSource, at: Instant) -> PendingElements:
    updates = source.updates
    names = {each.name for update in updates.updates if update.at == at for each in update.elements}
    changes = (each for version in updates.versions if version.at == at for each in version.changes)
    names.update(each.site for each in changes if isinstance(each, NewElements | NewEphemeris))
    return PendingElements(format_time(at), len(names), source.at(at).sky.digest)


def read_updates(home: Path) -> tuple[ElementUpdate, ...]:
    """Read the element updates saved in a daemon's home; there are none if the file is missing.

    Raises:
        MeshError: "bad-updates" if the file is unreadable or invalid.
    """
    path = home / UPDATES
    try:
        updates = SavedFile(path, tuple[ElementUpdate, ...]).read() or ()
        for update in updates:
            for elements in update.elements:
                check_elements(elements)
    except OSError as error:
        raise MeshError("bad-updates", f"cannot read {path}: {error.strerror}") from None
    except (msgspec.DecodeError, MeshError) as error:
        message = f"cannot read {path}: {error}; remove it and load the elements again"
        raise MeshError("bad-updates", message) from None
    return updates


def write_updates(home: Path, updates: tuple[ElementUpdate, ...]) -> None:
    """Save element updates in a daemon's home, atomically and durably.

    Raises:
        MeshError: "unwritable-file" if the file cannot be written.
    """
    SavedFile(home / UPDATES, tuple[ElementUpdate, ...]).write(updates)
