"""API handlers that list, plan and cancel outages."""

import msgspec

from meshd.base.units import parse_duration
from meshd.core.operator_requests import (
    CancelOutages,
    OutagesRevised,
    PlanOutage,
)
from meshd.daemon.api.schema.outages import (
    CatalogEntry,
    OutageCancellation,
    OutageChange,
    OutageList,
    OutageRequest,
    OutageRow,
)
from meshd.daemon.context import DaemonContext
from meshd.node.requests.outages import outage_id, pending_outages
from meshd.orbits.sky.timescale import format_time, parse_time
from protocols.errors import NotFound
from protocols.outage import OUTAGE_HORIZON_NS, PlannedOutage
from protocols.types import SECOND, Instant, NodeId

_FAR_NS = 2 * OUTAGE_HORIZON_NS
"""A span that no valid outage reaches. Later times are cut, so that they fit in a recording."""


class OutagesApi:
    """The handlers for `/v1/outages`."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._cluster = context.node.cluster

    def list_outages(self) -> OutageList:
        """List the known outages that have not ended."""
        now = self._context.clock.now()
        rows = [self._row(node, outage, now) for node, outage in pending_outages(self._context)]
        return OutageList(format_time(now), sorted(rows, key=lambda row: (row.at, row.name)))

    def catalog(self) -> list[CatalogEntry]:
        """List the nodes whose satellites have catalogue numbers."""
        source = self._context.plan_source
        sky = None if source is None else source.at(self._context.clock.now()).sky
        entries = []
        directory = self._cluster.directory
        for name, elements in zip(sky.names, sky.elements, strict=False) if sky else ():
            if elements.norad_id and (node := directory.node_named(name)) is not None:
                entries.append(CatalogEntry(elements.norad_id, node, directory.name_of(node)))
        return entries

    async def add(self, request: OutageRequest) -> OutageChange:
        """Plan an outage of a node, unless the same one is planned already.

        Raises:
            InputError: "bad-outage" if the outage is invalid, or "outages-full".
            MeshError: "not-entitled" if the signer is neither the node nor its operator.
        """
        now = self._context.clock.now()
        node = self._context.names.find(request.node)
        begin = now if request.at.strip().lower() == "now" else parse_time(request.at, now)
        begin = max(-_FAR_NS, min(begin, now + _FAR_NS))
        finish = min(begin + parse_duration(request.duration), now + 2 * _FAR_NS)
        outage = PlannedOutage(begin, finish, request.lasers_only, request.reason)
        replaces = tuple(request.replaces)
        return await self._change(PlanOutage(node, outage, replaces, request.operator))

    async def cancel(self, request: OutageCancellation) -> OutageChange:
        """Cancel the outage with an id, or all outages of a node.

        Raises:
            NotFound: "unknown-outage" if nothing matches.
            MeshError: "not-entitled" if the signer is neither the node nor its operator.
        """
        node = self._node_named(request.which)
        return await self._change(CancelOutages(request.which, node, request.operator))

    def _node_named(self, text: str) -> NodeId | None:
        try:
            return self._context.names.find(text)
        except NotFound:
            return None

    async def _change(self, request: PlanOutage | CancelOutages) -> OutageChange:
        context = self._context
        result = await context.ask(request, OutagesRevised, context.facts_for())
        rows = [self._row(result.node, outage, context.clock.now()) for outage in result.outages]
        unsigned = None if result.unsigned is None else msgspec.msgpack.encode(result.unsigned)
        return OutageChange(rows, result.is_changed, list(result.warnings), unsigned)

    def _row(self, node: NodeId, outage: PlannedOutage, now: Instant) -> OutageRow:
        return OutageRow(
            id=outage_id(node, outage),
            node=node,
            name=self._context.names.name_of(node),
            at=format_time(outage.begin),
            until=format_time(outage.finish),
            duration_s=(outage.finish - outage.begin) / SECOND,
            lasers_only=outage.lasers_only,
            reason=outage.reason,
            active=outage.begin <= now,
        )
