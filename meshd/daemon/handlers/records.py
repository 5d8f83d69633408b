"""What a person brings into the mesh through one daemon: signed records, and ways to join it."""

from __future__ import annotations

import msgspec

from meshd.adapters.address import validate_address
from meshd.api.schema import (
    BootstrapAnswer,
    BootstrapNode,
    BootstrapRequest,
    RecordsAnswer,
    RecordsRequest,
)
from meshd.core import BootstrapAddressChanged, RecordsLoaded
from meshd.core.roster import StatementEntry, decode_entry
from meshd.daemon.context import DaemonContext
from protocols.bounds import RECORDS_MAX
from protocols.certificate import Revocations
from protocols.errors import InputError, MeshError
from protocols.record import Orbit, Record, verify

ANSWER_S = 10.0

_record = msgspec.msgpack.Decoder(Record)


class RecordsApi:
    """Gives signed records to gossip, and bootstrap addresses to the node."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._node = context.node
        self._driver = context.driver

    async def load(self, request: RecordsRequest) -> RecordsAnswer:
        """Take what an operator has signed, as if a neighbour had sent it.

        Raises InputError "bad-record" or "records-full", MeshError with the code by which any node
        of the mesh would refuse one of them, or "time-out".
        """
        count = len(request.records)
        if count > RECORDS_MAX:
            raise InputError("records-full", f"{count} records; at most {RECORDS_MAX} at once")
        entries = [self._checked(data) for data in request.records]
        await self._driver.submit(RecordsLoaded(tuple(entry.record for entry in entries)))
        sequence = self._node.gossip.sequence

        def held() -> bool:
            return all(sequence(entry.tag) >= entry.statement.sequence for entry in entries)

        if not await self._driver.wait_until(held, ANSWER_S):
            raise MeshError("time-out", f"the records were not taken within {ANSWER_S:g} s")
        return RecordsAnswer(taken=count)

    def _checked(self, data: bytes) -> StatementEntry:
        try:
            entry = decode_entry(_record.decode(data))
        except msgspec.DecodeError as error:
            raise InputError("bad-record", f"a record cannot be read: {error}") from None
        if not isinstance(entry.statement.body, Revocations | Orbit):
            raise InputError("bad-record", "only revocations and elements can be given so")
        verify(entry.record, entry.statement, self._context.verifier)
        code = self._node.trust.refusal(entry.statement, self._context.clock.now())
        if code:
            author, kind = entry.key
            raise MeshError(code, f"no node would believe the {kind} of {author}")
        return entry

    # --- bootstrap ------------------------------------------------------------------------------

    def bootstrap(self) -> list[BootstrapNode]:
        """The nodes that are dialled when no link is up."""
        return [
            BootstrapNode(
                node=node,
                name=self._context.names.name_of(node),
                address=address,
                linked=self._node.neighbours.ready_link(node) is not None,
            )
            for node, address in self._node.bootstrap.view()
        ]

    async def set_bootstrap(self, request: BootstrapRequest) -> BootstrapAnswer:
        """Name a node to join the mesh by, or take that back (its id or name will do).

        Raises the codes of an address, or "bootstrap-full".
        """
        address = request.address
        wanted = request.wanted
        known = dict(self._node.bootstrap.view())
        if wanted:
            node, address = validate_address(address)
        else:
            named = "/" not in address
            find = self._context.names.find
            node = find(address, known) if named else validate_address(address)[0]
            address = known.get(node, "")
        await self._driver.submit(BootstrapAddressChanged(node, address, wanted))
        if (node in dict(self._node.bootstrap.view())) != wanted:
            raise MeshError("bootstrap-full", "as many addresses are named as may be")
        return BootstrapAnswer(node=node, address=address, wanted=wanted)
