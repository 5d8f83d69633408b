"""API handlers that inject operator-signed records into gossip and manage bootstrap addresses."""

import msgspec

from meshd.core import BootstrapAddressChanged, RecordsLoaded
from meshd.core.roster import StatementEntry, decode_entry
from meshd.core.trust.operator_keys import keys_behind
from meshd.core.trust.revoked_certificates import entries_of
from meshd.daemon.api.schema import (
    BootstrapAnswer,
    BootstrapNode,
    BootstrapRequest,
    RecordList,
    RecordsAnswer,
    RecordsRequest,
)
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.address import validate_address
from meshd.network.gossip.gossip import FUTURE_MAX_NS
from meshd.orbits.sky.timescale import format_time
from protocols.bounds import RECORDS_MAX
from protocols.certificate import (
    CertificateOffer,
    CertificateRevocation,
    Revocations,
    TokenRevocation,
)
from protocols.errors import InputError, MeshError
from protocols.fixed_texts import describe_later_record
from protocols.outage import OutageSchedule
from protocols.record import Orbit, Record, verify
from protocols.sky import SkyManifest
from protocols.succession import KeyRetirement, Succession

ANSWER_S = 10.0
"""Timeout for the node's gossip state to include the records that a client has loaded."""

_LOADABLE = (
    Revocations,
    CertificateRevocation,
    TokenRevocation,
    CertificateOffer,
    Orbit,
    SkyManifest,
    OutageSchedule,
    Succession,
    KeyRetirement,
)
"""The kinds of statement that a client may load."""

_record = msgspec.msgpack.Decoder(Record)


class RecordsApi:
    """The handlers for `/v1/records` (revocations and changes of the sky) and `/v1/bootstrap`."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._node = context.node
        self._driver = context.driver

    def list_records(self) -> RecordList:
        """List the statements in force that an operator's key has signed or certified."""
        policy = self._node.trust.policy
        entries = self._node.gossip.tables().statements.all()
        chosen = (each for each in entries if any(map(policy.trusts, keys_behind(each.statement))))
        return RecordList([msgspec.msgpack.encode(each.record) for each in chosen])

    async def load(self, request: RecordsRequest) -> RecordsAnswer:
        """Add operator-signed records to this node's gossip, as if a neighbour had sent them.

        Raises:
            InputError: "bad-record" if a record is malformed or of the wrong kind, "bad-time" if
                it is dated in the future, or "records-full" if the request has too many.
            MeshError: The code with which any node would reject one of the records, "time-out"
                if the node does not apply them in time, "stale-record" or "stale-revocations".
        """
        count = len(request.records)
        if count > RECORDS_MAX:
            raise InputError("records-full", f"{count} records; at most {RECORDS_MAX} at once")
        entries = [self._checked(data) for data in request.records]
        self._require_latest(entries)
        await self._driver.submit(RecordsLoaded(tuple(entry.record for entry in entries)))

        def held() -> bool:
            return all(map(self._is_held, entries))

        if not await self._driver.wait_until(held, ANSWER_S):
            raise MeshError("time-out", f"the records were not applied within {ANSWER_S:g} s")
        for entry in entries:
            self._require_in_force(entry)
        return RecordsAnswer(taken=count)

    def _require_latest(self, entries: list[StatementEntry]) -> None:
        """Raise "stale-record" if gossip would discard a change of sky, outage or certificate."""
        statements = self._node.gossip.tables().statements
        ordered = (Orbit, SkyManifest, OutageSchedule, CertificateOffer)
        later = [
            known.statement.sequence
            for entry in entries
            if isinstance(entry.statement.body, ordered)
            and (known := statements.get(entry.tag))
            and known.statement.sequence >= entry.statement.sequence
            and known.record != entry.record
        ]
        if later:
            in_force = describe_later_record("statement", max(later))
            message = f"the change is not in force: {in_force}"
            advice = "sign it from the latest copy of the operator's folder"
            raise MeshError("stale-record", f"{message} of its operator; {advice}", str(max(later)))

    def _is_held(self, entry: StatementEntry) -> bool:
        """Return whether the node has a statement, or one that supersedes it."""
        statement = entry.statement
        if isinstance(statement.body, TokenRevocation):
            return self._node.trust.revoked_tokens.covers(statement.author, statement.body)
        return self._node.gossip.sequence(entry.tag) >= statement.sequence

    def _require_in_force(self, entry: StatementEntry) -> None:
        """Raise "stale-revocations" if a list has lost to one that revokes other certificates."""
        statement = entry.statement
        if not isinstance(statement.body, Revocations):
            return
        if set(entries_of(statement.body)).difference(
            self._node.trust.revoked_by(statement.author)
        ):
            later = self._node.gossip.sequence(entry.tag)
            in_force = describe_later_record("list", later)
            message = (
                f"the revocation is not in force: its list has the number {statement.sequence}, "
                f"but {in_force}; revoke from the latest copy of the operator's folder"
            )
            raise MeshError("stale-revocations", message, str(later))

    def _checked(self, data: bytes) -> StatementEntry:
        """Decode a record and verify its kind, signature, date and author's authority."""
        try:
            entry = decode_entry(_record.decode(data))
        except msgspec.DecodeError as error:
            raise InputError("bad-record", f"a record cannot be read: {error}") from None
        if not isinstance(entry.statement.body, _LOADABLE):
            message = "only statements about trust, the sky and outages can be loaded"
            raise InputError("bad-record", message)
        verify(entry.record, entry.statement, self._context.verifier)
        now = self._context.clock.now()
        code = self._node.trust.refusal(entry.statement, now, entry.record)
        if code:
            author, kind = entry.key
            raise MeshError(code, f"no node would accept the {kind} of {author}")
        if entry.statement.issued_at > now + FUTURE_MAX_NS:
            dates = f"{format_time(entry.statement.issued_at)}, but it is {format_time(now)} here"
            advice = "check both clocks, or give the mesh's time with --at"
            raise InputError("bad-time", f"a record is dated {dates}; {advice}")
        return entry

    # --- bootstrap ------------------------------------------------------------------------------

    def bootstrap(self) -> list[BootstrapNode]:
        """List the bootstrap addresses, which this node dials while it is cut off."""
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
        """Add a bootstrap address, remove one, or remove all of a node by its id or name.

        Raises:
            InputError: If the address is invalid.
            MeshError: "bootstrap-full" if the maximum number of addresses is reached.
        """
        address = request.address
        wanted = request.wanted
        known = self._node.bootstrap.view()
        if wanted or "/" in address:
            node, address = validate_address(address)
        else:
            node = self._context.names.find_listed(address, [node for node, _ in known])
            address = ""
        await self._driver.submit(BootstrapAddressChanged(node, address, wanted))
        if wanted and (node, address) not in self._node.bootstrap.view():
            raise MeshError("bootstrap-full", "too many bootstrap addresses; remove one first")
        if not wanted and (node, address) not in known:
            address = next((at for seed, at in known if seed == node), "")
        return BootstrapAnswer(node=node, address=address, wanted=wanted)
