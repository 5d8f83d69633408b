"""Updates of a running daemon's orbital elements, from an operator or from gossip.

Each update takes effect at a given instant, so that all nodes switch contact plans together. An
operator either loads the same update into every daemon, with the same instant, or publishes it
once, and gossip carries it to every node as signed records. An accepted update is written to disk
atomically before it is applied, so it survives a restart.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path

import msgspec
import trio

from meshd.base.intake.text import Document
from meshd.core import ElementsReceived, Note, Publish
from meshd.daemon.api.schema import (
    ElementsAnswer,
    ElementsRequest,
    ElementsStatus,
    PendingElements,
    RefusedElements,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import PlanSource
from meshd.daemon.saved_files import SavedFile
from meshd.orbits.sky.element_schedule import (
    ORBIT_TTL_NS,
    ElementSchedule,
    ElementUpdate,
    Provenance,
    check_time,
    elements_of,
    epoch_error,
    orbits_of,
)
from meshd.orbits.sky.elements import Elements, RejectedEntry, check_elements
from meshd.orbits.sky.sources import sky_from_documents
from meshd.orbits.sky.timescale import format_time, parse_time
from protocols.errors import InputError, MeshError, NotFound
from protocols.record import Statement
from protocols.types import Instant

UPDATES = "elements.json"
"""Name of the file in the daemon's home that stores the accepted element updates."""

REFUSED_SHOWN_MAX = 100
"""Maximum number of rejected element sets that one response lists individually."""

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

    def status(self) -> ElementsStatus:
        """Return the digest of the elements in use and the updates that are not in effect yet."""
        source = self._plan_source()
        now = self._clock.now()
        pending = ElementSchedule(source.sky, source.updates.updates).pending(now)
        return ElementsStatus(
            at=format_time(now),
            sky=source.at(now).sky.digest,
            waiting=[
                PendingElements(
                    at=format_time(update.at),
                    satellites=len(update.elements),
                    sky=source.at(update.at).sky.digest,
                )
                for update in pending
            ],
        )

    async def load(self, request: ElementsRequest) -> ElementsAnswer:
        """Schedule the element sets in the request's files to take effect at `request.at`.

        With `request.publish` they are gossiped to the whole mesh; otherwise only this daemon
        applies them.

        Raises:
            InputError: If the time or the files are invalid, or no element set is usable.
            NotFound: "no-plan" if this daemon has no constellation.
            MeshError: If the update cannot be saved, or this node is not allowed to publish it.
        """
        return await (self._publish if request.publish else self._accept)(request)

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
        elements, refused = await _read(request.documents)
        update = ElementUpdate(at, elements, (Provenance("", now),) * len(elements))
        rejected = await self._apply(update, by_name=False)
        answer = _answer(at, len(elements) - len(rejected), (*refused, *rejected))
        answer.sky = (await trio.to_thread.run_sync(source.at, at)).sky.digest
        return answer

    async def _publish(self, request: ElementsRequest) -> ElementsAnswer:
        """Sign the request's element sets with this node's key and gossip them to the mesh.

        Raises:
            MeshError: If other nodes would reject one of the sets, with the code that they would
                give for the first such set. Nothing is published then.
        """
        node = self._context.node
        now = self._clock.now()
        at = parse_time(request.at, now)
        elements, refused = await _read(request.documents)
        self._plan_source()
        check_time(at, now)
        certificate = node.config.trust.certificate
        orbits = orbits_of(elements, at, certificate)
        for orbit in orbits:
            if fault := epoch_error(elements_of(orbit), at):
                raise InputError("epoch-ahead", f"{orbit.name}: {fault}")
            code = node.trust.refusal(Statement(self._context.me, 0, now, 0, orbit), now)
            if code:
                raise MeshError(code, f"this node may not publish elements of {orbit.name}")
        for orbit in orbits:
            self._context.driver.post(Publish(orbit, ORBIT_TTL_NS))
        return _answer(at, len(orbits), refused)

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
        async with self._update_lock:
            sky = await trio.to_thread.run_sync(source.filed_sky, update.at)
            before = ElementSchedule(sky, source.updates.updates)

            def accept() -> tuple[ElementSchedule, tuple[RejectedEntry, ...]]:
                return before.accept_published(update, now, by_name=by_name)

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
        source = self._context.plan_source
        if source is None:
            message = "this daemon has no sky to update; start it with --catalog"
            raise NotFound("no-plan", message)
        if not source.sky.elements:
            raise InputError("bad-elements", "the satellites of this sky have no elements")
        return source


async def _read(
    documents: Mapping[str, str],
) -> tuple[tuple[Elements, ...], tuple[RejectedEntry, ...]]:
    """Parse element files in a thread; return each satellite's newest set and the
    rejected entries.
    """
    files = [Document(name, text) for name, text in documents.items()]
    loaded = await trio.to_thread.run_sync(lambda: sky_from_documents(files).newest())
    return loaded.sky.elements, loaded.refused


def _answer(at: Instant, taken: int, refused: tuple[RejectedEntry, ...]) -> ElementsAnswer:
    return ElementsAnswer(
        at=format_time(at),
        taken=taken,
        refused=[RefusedElements(**asdict(entry)) for entry in refused[:REFUSED_SHOWN_MAX]],
        refused_count=len(refused),
    )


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
    except (OSError, msgspec.DecodeError, MeshError) as error:
        message = f"cannot read {path}: {error}; remove it and load the elements again"
        raise MeshError("bad-updates", message) from None
    return updates


def write_updates(home: Path, updates: tuple[ElementUpdate, ...]) -> None:
    """Save element updates in a daemon's home, atomically and durably.

    Raises:
        MeshError: "unwritable-file" if the file cannot be written.
    """
    SavedFile(home / UPDATES, tuple[ElementUpdate, ...]).write(updates)
