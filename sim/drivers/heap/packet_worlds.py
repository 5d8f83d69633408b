"""The `World` subclasses of the fast modes, which simulate only packets.

They check no invariants and keep no trace. The `packets` mode uses `PacketWorld`. The `paths` mode
uses `PlannedWorld` if nothing in the scenario can fail, and `PathWorld` otherwise.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sized
from functools import lru_cache
from types import MappingProxyType
from typing import ClassVar

import numpy as np

from meshd.cluster.cluster import Cluster
from meshd.core import Event, FrameReceived, PayloadOffered, PlanLoaded, RosterLoaded
from meshd.network.forwarding.echo import PING_PORT
from meshd.node.node import Node
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky import parse_duration
from meshd.routing.plan_router import PlanRouter
from protocols.bounds import HOP_LIMIT_MAX
from protocols.cipher import NONCE_BYTES
from protocols.forward import TAG_BYTES, Hop, Packet, PacketIds
from protocols.types import Duration, Instant, PacketId
from sim.engine.fast_path import FastPath
from sim.engine.hop_arithmetic import ComputedPacket, compute_packets
from sim.engine.host import Host
from sim.engine.packet_node import PacketNode, PlannedNode
from sim.engine.planned_links import PlannedLinks
from sim.engine.trace import NoTrace
from sim.outcomes.outcome import PacketOutcome
from sim.outcomes.samples import Census
from sim.scenario.actions import Ping, Send
from sim.world import APPLICATION_IDS, World


class PacketWorld(World):
    """The world of the `packets` mode, in which reduced nodes handle every hop as an event."""

    node_type: ClassVar[type[PacketNode]] = PacketNode
    trace_type = NoTrace

    def _new_node(self, host: Host) -> Node:
        node = super()._new_node(host)
        assert isinstance(node, PacketNode)
        node.leave_out_work()
        return node


class PathWorld(PacketWorld):
    """The world of the `paths` mode, in which ordinary hops bypass the nodes' event handling."""

    links: FastPath
    link_layer_type: ClassVar[type[FastPath]] = FastPath

    def _hand_to_node(self, host: Host, offer: PayloadOffered) -> None:
        if not self.links.offer(host, offer):
            self.deliver(host, offer)

    def handle_event(self, host: Host, event: Event) -> None:
        # For frames, the link layer has already settled the host if that was necessary.
        if type(event) is not FrameReceived:
            self.links.settle(host)
        super().handle_event(host, event)

    def settle(self) -> None:
        self.links.settle_all()

    def packets_held(self) -> set[PacketId]:
        return super().packets_held() | self.links.unacknowledged()


class PlannedWorld(PathWorld):
    """A `paths` world for scenarios without failures, in which nodes do not gossip.

    Links are derived from the contact plan, and most packets are computed in bulk in advance.
    """

    plan: ContactPlan
    links: PlannedLinks
    node_type = PlannedNode
    link_layer_type = PlannedLinks
    _computed: Mapping[str, ComputedPacket] = MappingProxyType({})

    def foresee(self, traffic: Iterable[tuple[Instant, Send | Ping]], end: Instant) -> None:
        """Schedule all links until `end`, and precompute as much of the traffic as possible.

        Call this after all nodes have been started. `traffic` must list every packet and ping of
        the run in chronological order.
        """
        self.links.follow_plan(self.plan, end)
        router = PlanRouter(Cluster(self.hosts_by_index[0].id))
        for event in (RosterLoaded(self.roster), PlanLoaded(self.plan)):
            router.handle(event, self.now)
        ids = {name: PacketIds(host.id, APPLICATION_IDS) for name, host in self.hosts.items()}
        packets = [self._packet(ids[action.source].next(at), at, action) for at, action in traffic]
        self._computed, hops = compute_packets(router, packets, (self.now, end))
        at_sites = [
            self.hosts[name].index if name in self.hosts else -1 for name in self.plan.names
        ]
        self.links.add_computed(hops, np.array(at_sites))

    def _packet(self, name: PacketId, at: Instant, action: Send | Ping) -> Packet:
        """Build a packet as it would leave its source, with placeholders for its nonce and tag."""
        source = self.hosts[action.source].id
        destination = self.hosts[action.destination].id
        port, payload, lifetime_ns, durable = packet_of(action)
        payload += bytes(TAG_BYTES)
        return Packet(
            *(name, source, destination, port, payload, at, at + lifetime_ns, HOP_LIMIT_MAX),
            hops=(Hop(source, at),),
            durable=durable,
            mac=bytes(NONCE_BYTES),
        )

    def _offer(self, host: Host, offer: PayloadOffered, sent: PacketOutcome) -> None:
        """Send a packet, or record its outcome immediately if it was precomputed.

        Recording the arrival early is safe, because precomputed packets arrive before the run ends.
        """
        computed = self._computed.get(offer.packet)
        names = self.plan.names
        if computed is None:
            super()._offer(host, offer, sent)
            return
        sent.predicted_at = computed.predicted_at
        sent.arrived_at = computed.arrived_at
        sent.predicted_path = tuple(names[site] for site in computed.predicted_path)
        sent.path = tuple(names[site] for site in computed.path)
        sent.sending_ns = computed.sending_ns
        sent.queued_ns = computed.queued_ns

    def handle_event(self, host: Host, event: Event) -> None:
        self.links.catch_up(host)
        super().handle_event(host, event)


class PlannedCensus:
    """The equivalent of `NodeCensus` for a `PlannedWorld`: counts nodes, links and held packets.

    It assumes that all nodes are up, know each other and follow the contact plan.
    """

    def __init__(self, world: PlannedWorld) -> None:
        self._world = world
        self._has_node = np.array([name in world.hosts for name in world.plan.names])
        self._stores: dict[str, Sized] = {}

    def take(self, now: Instant) -> Census:
        world = self._world
        plan = self._world.plan
        self._stores = self._stores or {
            name: world.node(name).forwarder.tables().custody.packets for name in world.hosts
        }
        held = Counter({name: len(store) for name, store in self._stores.items() if store})
        held.update(plan.names[site] for site in world.links.computed_in_custody())
        rows = plan.open_rows(now)
        planned = int(np.sum(self._has_node[plan.a[rows]] & self._has_node[plan.b[rows]]))
        return Census(len(world.hosts), planned, world.links.up_count, 1.0, held, {}, {})


def packet_of(action: Send | Ping) -> tuple[str, bytes, Duration, bool]:
    """Return (port, payload, lifetime in ns, durable) for a `send` or `ping` action."""
    port = PING_PORT if isinstance(action, Ping) else "app"
    durable = isinstance(action, Send) and action.durable
    return port, _payload(action.size_bytes), parse_duration(action.lifetime), durable


@lru_cache(16)
def _payload(size_bytes: int) -> bytes:
    return bytes(size_bytes)
