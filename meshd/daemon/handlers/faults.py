"""API handlers that inject, end and list the faults of an emulated mesh."""

from meshd.daemon.access.decision import current_principal
from meshd.daemon.api.schema.faults import FaultList, FaultRequest, FaultRow
from meshd.daemon.context import DaemonContext
from meshd.daemon.link_faults import end_names, wait_until_measured
from meshd.host.adapters.laboratory_folder import InjectedFault
from meshd.host.adapters.libp2p.links import Libp2pLinks
from meshd.orbits.sky.timescale import format_time
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import MILLISECOND, NodeId


class FaultsApi:
    """The handlers of `/v1/faults`, which act on the daemon's `Laboratory`."""

    def __init__(self, context: DaemonContext, links: Libp2pLinks) -> None:
        self._context = context
        self._links = links
        self._laboratory = context.laboratory

    async def list_faults(self) -> FaultList:
        """List the injected faults. Every earlier change of a local mesh is then in force here.

        Raises:
            MeshError: "unreadable-file" if the faults of the local mesh cannot be read.
        """
        laboratory = self._laboratory
        laboratory.refresh()
        if laboratory.read_error is not None:
            raise laboratory.read_error
        await wait_until_measured(self._context, self._links)
        rows = [
            FaultRow(
                nodes=end_names(self._context, fault),
                since=format_time(fault.since),
                cut=fault.cut,
                delay_ms=None if fault.delay_ns is None else fault.delay_ns / MILLISECOND,
                rate_bps=fault.rate_bps,
            )
            for fault in laboratory.state.faults
        ]
        return FaultList(shared=laboratory.folder is not None, faults=rows)

    async def set_fault(self, request: FaultRequest) -> FaultRequest:
        """Cut, slow or restore the link between two nodes, or cut or restore one node.

        Raises:
            NotFound: "unknown-node" if a node is unknown, or "no-such-link" in a local mesh.
            InputError: "bad-request" or "bad-link-shape" if a delay or a rate cannot apply.
            MeshError: "no-laboratory" if this daemon cannot inject or end that fault, or
                "capability-refused" if the caller is neither a local mesh's owner nor their page.
        """
        laboratory = self._laboratory
        caller = current_principal.get()
        if laboratory.folder is not None and not (caller.is_owner or caller.is_owners_page):
            message = "only the owner of a local mesh can change its faults: use `meshd local`"
            raise MeshError("capability-refused", message)
        laboratory.refresh()
        ends = tuple(dict.fromkeys(map(self._find, request.nodes)))
        slows = request.delay_ms is not None or request.rate_bps is not None
        if slows and not (request.failed and len(ends) == 2):
            message = 'a delay or a rate needs two different nodes, and "failed": true'
            raise InputError("bad-request", message)
        if request.failed:
            delay_ns = None if request.delay_ms is None else round(request.delay_ms * MILLISECOND)
            since = self._context.clock.real()
            fault = InjectedFault(ends, since, not slows, delay_ns, request.rate_bps)
            self._check_injectable(fault)
            await laboratory.update(lambda state: state.with_fault(fault))
        else:
            self._check_restorable(ends)
            await laboratory.update(lambda state: state.healed(ends))
        await wait_until_measured(self._context, self._links)
        return request

    def _find(self, text: str) -> NodeId:
        """Find a node, which a cut may have kept this daemon from hearing of."""
        state = self._laboratory.state
        by_name = {name: node for node, name in state.names.items()}
        failed = [node for fault in state.faults for node in fault.ends]
        return by_name.get(text) or self._context.names.find(text, [*state.names, *failed])

    def _check_injectable(self, fault: InjectedFault) -> None:
        """Refuse a fault that would not take effect. One end can cut a link, but not slow it."""
        inside = [self._laboratory.includes(node) for node in fault.ends]
        if not (self._context.takes_faults and any(inside)):
            message = (
                "faults need --emulate-light, and a daemon can fail only itself and its own links; "
                "`meshd local` and `meshd demo` can fail any of their nodes and links"
            )
            raise MeshError("no-laboratory", message)
        if not (fault.cut or all(inside)):
            message = "to slow a link, start both of its ends with `meshd local up` or `meshd demo`"
            raise MeshError("no-laboratory", message)
        if self._laboratory.folder and len(fault.ends) == 2 and not self._has_link(*fault.ends):
            names = " and ".join(end_names(self._context, fault))
            message = f"no link joins {names}; list the links with: meshd local ls"
            raise NotFound("no-such-link", message)

    def _has_link(self, a: NodeId, b: NodeId) -> bool:
        """Return whether two nodes have a cable, a fault, a contact, or a link added by a user."""
        state = self._laboratory.state
        me = self._context.me
        pairs = [{me, link.node} for link in self._links.peers()]
        pairs += [set(cable.ends) for cable in state.cables]
        if {a, b} in pairs or state.fault_at((a, b)):
            return True
        cluster = self._context.node.cluster
        here = cluster.directory.site(a)
        now = self._context.clock.now()
        if here is not None and cluster.directory.site(b) in cluster.geometry.peers_of(here, now):
            return True
        router = self._context.node.router
        vertex = router.node_index.vertex
        return vertex.get(b) in dict(router.overlay.standing.get(vertex.get(a, -1), ()))

    def _check_restorable(self, ends: tuple[NodeId, ...]) -> None:
        """Refuse to end a fault that does not exist, if another fault or daemon may be meant."""
        state = self._laboratory.state
        if state.fault_at(ends) is not None:
            return
        for fault in state.faults:
            if set(fault.ends) < set(ends) or set(ends) < set(fault.ends):
                names = " and ".join(end_names(self._context, fault))
                message = f"there is no such fault, but there is one of {names}; end that instead"
                raise MeshError("no-laboratory", message)
        if outside := [node for node in ends if not self._laboratory.includes(node)]:
            names = " or ".join(map(self._context.names.name_of, outside))
            message = f"this daemon has no such fault; if it was injected at {names}, end it there"
            raise MeshError("no-laboratory", message)
