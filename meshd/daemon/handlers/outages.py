"""API handlers that list, plan and cancel outages."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

import msgspec

from meshd.core import Publish
from meshd.daemon.api.schema.outages import (
    CatalogEntry,
    OutageCancellation,
    OutageChange,
    OutageList,
    OutageRequest,
    OutageRow,
)
from meshd.daemon.context import DaemonContext
from meshd.orbits.sky.timescale import format_time, parse_duration, parse_time
from meshd.routing.outages import REPLICA_LEAD_NS
from meshd.routing.tolerances import PROMPT
from protocols.errors import InputError, MeshError, NotFound, ProtocolError
from protocols.outage import SCHEDULE_TTL_NS, PlannedOutage
from protocols.types import SECOND, Instant, NodeId

ID_LENGTH = 8
"""Number of hexadecimal digits in the id of an outage."""


class OutagesApi:
    """The handlers for `/v1/outages`."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._router = context.node.router
        self._outages = context.node.router.outages

    def list_outages(self) -> OutageList:
        """List the known outages that have not ended."""
        now = self._context.clock.now()
        rows = [self._row(node, outage, now) for node, outage in self._pending(now)]
        return OutageList(format_time(now), sorted(rows, key=lambda row: (row.at, row.name)))

    def catalog(self) -> list[CatalogEntry]:
        """List the nodes whose satellites have catalogue numbers."""
        source = self._context.plan_source
        sky = None if source is None else source.at(self._context.clock.now()).sky
        entries = []
        directory = self._router.directory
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
        finish = begin + parse_duration(request.duration)
        outage = PlannedOutage(begin, finish, request.lasers_only, request.reason)
        site = self._router.directory.site(node)
        if outage.lasers_only and not self._router.geometry.is_satellite(site):
            message = f"{request.node} is not a satellite, so it has no lasers: omit --lasers-only"
            raise InputError("bad-outage", message)
        replaced = {*request.replaces, _id_of(node, outage)}
        kept = [
            each for each in self._outages.pending(node, now) if _id_of(node, each) not in replaced
        ]
        change = await self._change(node, [*kept, outage], [outage], request.operator, now)
        if change.changed and begin - now < REPLICA_LEAD_NS:
            change.warnings.append(
                "the outage begins in less than a minute, so work and packets may be interrupted"
            )
        return change

    async def cancel(self, request: OutageCancellation) -> OutageChange:
        """Cancel the outage with an id, or all outages of a node.

        Raises:
            NotFound: "unknown-outage" if nothing matches.
            MeshError: "not-entitled" if the signer is neither the node nor its operator.
        """
        now = self._context.clock.now()
        pending = self._pending(now)
        found = [each for each in pending if _id_of(*each) == request.which.lower()]
        if not found:
            named = self._node_named(request.which)
            found = [(node, outage) for node, outage in pending if node == named]
        if not found:
            message = f"{request.which!r} matches no planned outage; meshd outage ls lists them"
            raise NotFound("unknown-outage", message)
        node = found[0][0]
        cancelled = [outage for _, outage in found]
        kept = [each for each in self._outages.pending(node, now) if each not in cancelled]
        return await self._change(node, kept, cancelled, request.operator, now)

    def _node_named(self, text: str) -> NodeId | None:
        try:
            return self._context.names.find(text)
        except NotFound:
            return None

    def _pending(self, now: Instant) -> list[tuple[NodeId, PlannedOutage]]:
        outages = self._outages
        return [(node, each) for node in outages.schedules for each in outages.pending(node, now)]

    async def _change(
        self,
        node: NodeId,
        wanted: Sequence[PlannedOutage],
        concerned: Sequence[PlannedOutage],
        operator: str,
        now: Instant,
    ) -> OutageChange:
        """Publish a node's new schedule, or return it unsigned if an operator is to sign it."""
        context = self._context
        name = context.names.name_of(node)
        schedule = self._outages.revised(self._router.directory.members[node], wanted, now)
        try:
            context.node.trust.check_schedule(NodeId(operator or context.me), schedule, now)
        except ProtocolError as error:
            advice = "run this on that node, or give its operator's folder with --operator"
            message = f"only {name} itself or its operator may plan its outages: {advice}"
            is_signer = error.code == "not-entitled"
            raise MeshError(error.code, message if is_signer else error.message) from None
        self._check_reach(node, now)
        rows = [self._row(node, outage, now) for outage in concerned]
        if sorted(wanted) == self._outages.pending(node, now):
            return OutageChange(rows, changed=False, warnings=[], unsigned=None)
        warnings = []
        if node != context.me and not self._router.is_reachable(node, now, PROMPT):
            warnings.append(f"{name} is out of reach, and learns of this only when it has a link")
        if operator:
            return OutageChange(rows, True, warnings, msgspec.msgpack.encode(schedule))
        context.check_store()
        await context.driver.submit(Publish(schedule, SCHEDULE_TTL_NS))
        if self._outages.schedules.get(node) != schedule:
            message = f"the outages of {name} were changed at the same time; try again"
            raise MeshError("bad-outage", message)
        return OutageChange(rows, True, warnings, None)

    def _check_reach(self, node: NodeId, now: Instant) -> None:
        """Refuse a schedule that gossip in a lattice would not bring to the node's neighbours."""
        hops = self._router.gossip_hops
        if hops is None or node == self._context.me:
            return
        path = self._router.predict(self._context.me, node, now)
        if path is None or path.is_estimate or len(path.hops) >= hops:
            message = (
                f"in a lattice, outages are planned on the node itself or within {hops - 1} hops "
                f"of it: run this on {self._context.names.name_of(node)}"
            )
            raise InputError("bad-outage", message)

    def _row(self, node: NodeId, outage: PlannedOutage, now: Instant) -> OutageRow:
        return OutageRow(
            id=_id_of(node, outage),
            node=node,
            name=self._context.names.name_of(node),
            at=format_time(outage.begin),
            until=format_time(outage.finish),
            duration_s=(outage.finish - outage.begin) / SECOND,
            lasers_only=outage.lasers_only,
            reason=outage.reason,
            active=outage.begin <= now,
        )


def _id_of(node: NodeId, outage: PlannedOutage) -> str:
    text = f"{node}/{outage.begin}/{outage.finish}/{outage.lasers_only}"
    return hashlib.sha256(text.encode()).hexdigest()[:ID_LENGTH]
