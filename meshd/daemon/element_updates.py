"""New elements for a running daemon: from an operator, or from gossip, each by its time.

What an operator gives to one daemon alone must be given to all, for the same instant. What is
published reaches every node as signed records. Accepted updates are on disk, whole or not at all,
before the sky changes, so that a restart has them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path

import msgspec
import trio

from meshd.adapters.atomic_file import write_atomically
from meshd.api.schema import (
    ElementsAnswer,
    ElementsRequest,
    ElementsStatus,
    PendingElements,
    RefusedElements,
)
from meshd.core import ElementsReceived, Note, Publish
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import PlanSource
from meshd.intake.text import Document
from meshd.sky.element_schedule import (
    ORBIT_TTL_NS,
    ElementSchedule,
    ElementUpdate,
    Provenance,
    check_time,
    elements_of,
    epoch_error,
    orbits_of,
)
from meshd.sky.elements import Elements, RejectedEntry, check_elements
from meshd.sky.sources import sky_from_documents
from meshd.sky.timescale import format_time, parse_time
from protocols.errors import InputError, MeshError, NotFound
from protocols.record import Statement
from protocols.types import Instant

UPDATES = "elements.json"

REFUSED_SHOWN_MAX = 100

RECEIVED_MAX = 16_384
"""Orbits that wait to be taken: those of one more catalogue than there is."""

GATHER_S = 0.2
"""A catalogue comes as many records: they are taken together."""


class ElementUpdater:
    """Takes what `meshd elements` gives to one daemon, and what gossip brings it."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._clock = context.clock
        self._taking = trio.Lock()
        """One update at a time: each builds on the last."""
        self._received: list[ElementsReceived] = []
        self._news = trio.Event()

    # --- gossip ---------------------------------------------------------------------------------

    def on_published(self, elements: ElementsReceived) -> None:
        """Take elements that gossip has brought, soon."""
        if self._context.plan_source is not None and len(self._received) < RECEIVED_MAX:
            self._received.append(elements)
            self._news.set()

    async def run(self) -> None:
        """Take what is received, until cancelled."""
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
                    await self._take(update)
                except InputError:
                    continue  # nothing newer in it, or no satellite of this sky

    # --- the API --------------------------------------------------------------------------------

    def status(self) -> ElementsStatus:
        """The sky of now, and what waits for its time."""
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
        """Take the element sets of some files, here or everywhere, to count from an instant.

        Raises InputError, and what `accept` and `publish` raise.
        """
        return await (self._publish if request.publish else self._accept)(request)

    async def _accept(self, request: ElementsRequest) -> ElementsAnswer:
        """For this daemon alone.

        Raises what `ElementSchedule.accept` and `sky_from_documents` raise; MeshError
        "unwritable-file".
        """
        source = self._plan_source()
        now = self._clock.now()
        at = parse_time(request.at, now)
        check_time(at, now)
        elements, refused = await _read(request.documents)
        update = ElementUpdate(at, elements, (Provenance("", now),) * len(elements))
        useless = await self._take(update, by_name=False)
        answer = _answer(at, len(elements) - len(useless), (*refused, *useless))
        answer.sky = (await trio.to_thread.run_sync(source.at, at)).sky.digest
        return answer

    async def _publish(self, request: ElementsRequest) -> ElementsAnswer:
        """Sign them as this node, and have gossip spread them.

        Raises MeshError with the code by which others would refuse the first of them.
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

    async def _take(
        self, update: ElementUpdate, *, by_name: bool = True
    ) -> tuple[RejectedEntry, ...]:
        """Have them on disk, then in the sky; those that are of no use. InputError if all are."""
        source = self._plan_source()
        now = self._clock.now()
        async with self._taking:
            sky = await trio.to_thread.run_sync(source.filed_sky, update.at)
            before = ElementSchedule(sky, source.updates.updates)

            def accept() -> tuple[ElementSchedule, tuple[RejectedEntry, ...]]:
                return before.accept_published(update, now, by_name=by_name)

            after, useless = await trio.to_thread.run_sync(accept)
            try:
                await trio.to_thread.run_sync(write_updates, self._context.home, after.updates)
            except MeshError as error:
                if not by_name:
                    raise
                # All other nodes plan by them, and gossip brings them again after a restart.
                self._context.driver.report(Note(error.code, {"message": error.message}))
            source.updates.take(after.updates)
        return useless

    def _plan_source(self) -> PlanSource:
        source = self._context.plan_source
        if source is None:
            message = "this daemon has no sky; start it with --catalog to give it new elements"
            raise NotFound("no-plan", message)
        if not source.sky.elements:
            raise InputError("bad-elements", "the satellites of this sky have no elements")
        return source


async def _read(
    documents: Mapping[str, str],
) -> tuple[tuple[Elements, ...], tuple[RejectedEntry, ...]]:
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
    """The updates a home has; none without a file. Raises MeshError "bad-updates"."""
    path = home / UPDATES
    try:
        updates = msgspec.json.decode(path.read_bytes(), type=tuple[ElementUpdate, ...])
        for update in updates:
            for elements in update.elements:
                check_elements(elements)
    except FileNotFoundError:
        return ()
    except (OSError, msgspec.DecodeError, MeshError) as error:
        message = f"cannot read {path}: {error}; remove it and give the elements again"
        raise MeshError("bad-updates", message) from None
    return updates


def write_updates(home: Path, updates: tuple[ElementUpdate, ...]) -> None:
    """Return once they are on disk. Raises MeshError "unwritable-file"."""
    write_atomically(home / UPDATES, msgspec.json.encode(updates))
