"""Removes the second copy of an output whose maker has chosen another node for it.

A maker gives up a node that falls silent, although that node may have stored its copy. The holder
of second copies therefore compares them with its partner (anti-entropy): first by a checksum of
their names, and page by page if that differs. Only the holder of a first copy calls a copy surplus,
and only second copies are removed, so holders can never dismiss each other in a cycle.
"""

import zlib
from dataclasses import dataclass

from meshd.core import Effect, Note
from meshd.core.commits import WRITE_BARRIER
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.files.published import PublishedFiles
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.outputs.census import as_outputs
from meshd.scheduler.jobs.outputs.second_copies import REPAIRING, SecondCopies
from meshd.scheduler.jobs.outputs.unsettled import UnsettledPublications
from protocols.files import (
    CHANGES_MAX,
    FIRST_COPY,
    SECOND_COPY,
    CheckCopies,
    CopiesChecked,
    FileMessage,
    PublishedFile,
)
from protocols.types import Instant, NodeId


@dataclass(slots=True)
class _Comparison:
    """One pass over the second copies that this node keeps for a partner."""

    remaining: list[PublishedFile]
    nonce: Instant
    """The number of the request for `page`."""
    must_repeat: bool
    """Whether some copies were not final at the start, or something has changed since."""
    page: tuple[PublishedFile, ...] = ()
    """The files in question. It is empty while the checksums are compared."""


class SurplusCopies:
    """Asks partners whether this node's second copies are needed, and answers their questions."""

    def __init__(
        self,
        context: NodeContext,
        files: PublishedFiles,
        unsettled: UnsettledPublications,
        copies: SecondCopies,
        courier: Courier[FileMessage],
    ) -> None:
        self._cluster = courier.cluster
        self._files = files
        self._absences = context.absences
        self._unsettled = unsettled
        self._copies = copies
        self._courier = courier
        self._comparisons: dict[NodeId, _Comparison] = {}
        self._nonce: Instant = 0
        self.retries: RetryQueue[NodeId, FileMessage] = context.retry_queues.new(courier, REPAIRING)

    def _checksum(self, node: NodeId) -> int:
        names = sorted(file.name for file in self._copies.shared_with(node))
        return zlib.crc32("\n".join(names).encode())

    # --- the holder of a second copy ------------------------------------------------------------

    def watch(self, node: NodeId, now: Instant) -> None:
        """Schedule a comparison with a partner, and void any answer that is on its way."""
        if comparison := self._comparisons.get(node):
            comparison.nonce = self._next_nonce(now)
            comparison.must_repeat = True
        elif node in self._copies.partners and node not in self.retries:
            self.retries.add(node, now + self._cluster.pace.stretch(REPAIRING.first_ns))

    def _next_nonce(self, now: Instant) -> Instant:
        self._nonce = max(self._nonce + 1, self._cluster.steady.read(now))
        return self._nonce

    def wake(self, now: Instant) -> list[Effect]:
        return [effect for node in self.retries.due(now) for effect in self._ask(node, now)]

    def _ask(self, node: NodeId, now: Instant) -> list[Effect]:
        copies = [file for file in self._copies.shared_with(node) if file.copy == SECOND_COPY]
        is_known = self._cluster.directory.knows(node)
        if not copies or not is_known or self._absences.is_presumed_lost(node, now):
            self._comparisons.pop(node, None)
            self.retries.remove(node)
            return []
        if node not in self._comparisons:
            unsettled = self._unsettled.files()
            final = [file for file in copies if file not in unsettled]
            if not final:
                return self.retries.send(node, (), None, now)
            self._comparisons[node] = _Comparison(final, self._next_nonce(now), final != copies)
        comparison = self._comparisons[node]
        request = CheckCopies(comparison.nonce, as_outputs(comparison.page))
        return self.retries.send(node, [node], request, now)

    def on_reply(self, source: NodeId, reply: CopiesChecked, now: Instant) -> list[Effect]:
        """Remove the surplus copies of a page, and go on to the next page if there is one."""
        comparison = self._comparisons.get(source)
        if comparison is None or reply.nonce != comparison.nonce:
            return []
        effects = self._remove(source, [f for f in comparison.page if f.name in reply.surplus], now)
        if comparison.remaining and reply.checksum != self._checksum(source):
            comparison.page = tuple(comparison.remaining[:CHANGES_MAX])
            del comparison.remaining[:CHANGES_MAX]
            comparison.nonce = self._next_nonce(now)
            self.retries.add(source, now)
            return effects
        del self._comparisons[source]
        if not comparison.must_repeat:  # Otherwise the pending retry begins the next pass.
            self.retries.remove(source)
        return effects

    def _remove(self, partner: NodeId, files: list[PublishedFile], now: Instant) -> list[Effect]:
        names = [file.name for file in files if self._copies.is_shared(file, partner)]
        effects = [effect for name in names for effect in self._files.remove_surplus(name, now)]
        note = Note("copies-surplus", {"node": partner, "files": len(names)})
        return [*effects, note] if names else []

    # --- the maker ------------------------------------------------------------------------------

    def on_request(self, source: NodeId, request: CheckCopies, now: Instant) -> list[Effect]:
        """Name the files that have two copies without the sender's, or stay silent if unsure."""
        unsettled = self._unsettled.names()
        surplus = []
        for asked in request.files:
            if asked.name in unsettled:
                return []
            file = self._files.get(asked.name)
            if file is None or file.cid != asked.cid or file.copy != FIRST_COPY:
                continue
            partner = self._files.other_holder(file.name)
            if partner is not None and partner != source:
                if not (self._files.has_blob(asked) and self._copies.is_kept(file, partner, now)):
                    return []
                surplus.append(file.name)
        reply = CopiesChecked(request.nonce, self._checksum(source), tuple(surplus))
        return [WRITE_BARRIER, self._courier.send(source, reply, now)]
