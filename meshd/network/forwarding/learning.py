"""Adaptive routing by a user's class: the node's own instance, and the feedback that it gets.

The instance belongs to the forwarder, and only events reach it. The router's predictions, which may
be made between events, never call it, so it learns the same in a replay as on the daemon.
"""

from contextlib import suppress

from meshd.cluster.cluster import Cluster
from meshd.cluster.node_index import pairs_of
from meshd.core import Effect, Note
from meshd.network.forwarding.custody import Custody, CustodyStore
from meshd.network.forwarding.neighbours import Neighbours
from meshd.orbits.contacts.plan import ContactPlan
from meshd.routing.own_rule import OwnRule, RoutingView, rule_of
from meshd.routing.router import NextHop, Router, Routing
from meshd.routing.rule_instance import HopReport
from meshd.routing.rule_packet import is_test_packet, view_of_packet
from protocols.errors import InputError
from protocols.forward import Accepted, Packet, RoutedPacket, RuleValue, path_of, with_path
from protocols.types import Instant, NodeId


class LearningRouter:
    """Routes a node's packets by its instance of a user's class, and calls that instance's hooks.

    The forwarder uses it for packets only while it `is_active`. A hook that fails yields a note
    "bad-function", and the packet or the acknowledgement travels on.

    Args:
        seed: The seed from which, with the node's name, the instance's generator is derived.
    """

    def __init__(
        self,
        me: NodeId,
        router: Router,
        cluster: Cluster,
        neighbours: Neighbours,
        custody: CustodyStore,
        seed: int,
    ) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._neighbours = neighbours
        self._custody = custody
        self.seed = seed
        self.is_active = False
        """Whether the plan's routing rule is a class, and this node occupies a site of the plan."""
        self.announce_at: Instant | None = None
        """The time at which `announce` is next due, or None if the class has no such hook."""
        self._rule: OwnRule
        self._plan: ContactPlan
        self._names: tuple[str, ...] = ()
        self._here = -1

    def on_routes_changed(self, now: Instant) -> None:
        """Follow the router's plan. The instance lasts as long as its site numbers stay valid."""
        plan = self._router.ruled_plan
        if plan is None or plan.routing is None:
            return
        here = self._cluster.directory.site(self._me)
        self.is_active = False
        with suppress(InputError):  # The router reports a file that does not load.
            self.is_active = here is not None and plan.routing.is_class
        if here is None or not self.is_active:
            self.announce_at = None
            return
        is_same = here == self._here and plan.names[: len(self._names)] == self._names
        if not is_same or plan.routing != self._rule.function:
            self._rule = OwnRule(plan, plan.routing, self.seed)
            self.announce_at = None
        self._plan = plan
        self._names = plan.names
        self._here = here
        if self.announce_at is None:
            with suppress(InputError):  # A constructor that fails is reported with each packet.
                self._schedule(now)

    def applies_to(self, packet: Packet) -> bool:
        """Return whether the rule routes a packet. It knows only the sites of the plan."""
        site = self._cluster.directory.site(packet.destination)
        return site is not None and not isinstance(packet, RoutedPacket)

    def has_loop_rescue(self, packet: Packet) -> bool:
        """Return False for a test packet if its rule, class or function, turns off the rescue."""
        plan = self._router.ruled_plan
        here = self._cluster.directory.site(self._me)
        if plan is None or here is None or not (is_test_packet(packet) and self.applies_to(packet)):
            return True
        with suppress(InputError):  # A rule that does not load is reported when it is asked.
            rule = self._rule if self.is_active else rule_of(plan)
            return rule is None or rule.has_loop_rescue(here)
        return True

    def route(self, packet: Packet, now: Instant) -> Routing:
        """Choose the next hop of a packet, and store the choice as the packet's source route.

        A packet that waits in a queue or is retransmitted thus keeps its next hop while that link
        is up. Otherwise a rule that takes turns or draws lots would be asked twice about it.

        Raises:
            InputError: "bad-function" if the rule fails or returns an invalid value.
            PacketDroppedError: The rule has dropped the packet.
        """
        index = self._router.node_index
        ends = self._here, index.vertex[packet.destination]
        view = self._view(now, packet)
        decision = self._rule.decide(view, ends, path_of(packet), len(packet.payload))
        if decision is None:
            return Routing(packet, None)
        hop, path = decision
        chosen = NextHop(
            index.node[hop.node], hop.depart, hop.arrive, hop.arrive - hop.depart, path
        )
        return Routing(with_path(packet, (self._here, hop.node, *path[1:])), chosen)

    def accept(self, node: NodeId, packet: Packet, now: Instant) -> list[Effect]:
        """Acknowledge a neighbour's packet, with the value that the hook `reply` returns."""
        site = self._cluster.directory.site
        ends = site(node), site(packet.destination)
        value = None
        notes: list[Effect] = []
        if None not in ends and self._takes_values(node):
            value, notes = self._call("reply", now, *ends)
        return self._neighbours.send(node, Accepted(packet.id, len(packet.hops), value)) + notes

    def on_accepted(
        self, node: NodeId, custody: Custody, reply: bytes | None, now: Instant
    ) -> list[Effect]:
        """Tell the hook `on_hop` how long a hop took, without the acknowledgement's light time."""
        cluster = self._cluster
        neighbour = cluster.directory.site(node)
        destination = cluster.directory.site(custody.packet.destination)
        plan = self._plan
        if neighbour is None or destination is None:
            return []
        if plan.open_contact(self._here, neighbour, now) is None:
            return []  # The rule does not see standing links.
        queued_ns = custody.sent_at - (custody.queued_at or custody.sent_at)
        flight_ns = now - custody.sent_at - plan.light_time_ns(self._here, neighbour, now)
        took_ns = queued_ns + max(0, flight_ns)
        size_bytes = len(custody.packet.payload)
        hop = HopReport(neighbour, destination, took_ns, queued_ns, size_bytes, reply)
        return self._call("on_hop", now, hop)[1]

    def on_value(self, node: NodeId, value: bytes, now: Instant) -> list[Effect]:
        """Pass a neighbour's announcement to the hook `on_announcement`."""
        site = self._cluster.directory.site(node)
        if site is None or not self.is_active:
            return []
        return self._call("on_announcement", now, site, value)[1]

    def announce(self, now: Instant) -> list[Effect]:
        """Send each neighbour the value that the hook `announce` returns for it, if that is due."""
        if self.announce_at is None or now < self.announce_at:
            return []
        self._schedule(now)
        effects: list[Effect] = []
        for site in self._view(now).neighbours(self._here):
            node = self._cluster.directory.node_at(site)
            if node is None or self._neighbours.ready_link(node) is None:
                continue
            if self._takes_values(node):
                value, notes = self._call("announce", now, site)
                effects += notes if value is None else self._neighbours.send(node, RuleValue(value))
        return effects

    def _schedule(self, now: Instant) -> None:
        if interval_ns := self._rule.instance(self._here).announce_ns:
            self.announce_at = now + self._cluster.pace.stretch(interval_ns)

    def _takes_values(self, node: NodeId) -> bool:
        return self._cluster.directory.knows(node)

    def _call(self, hook: str, now: Instant, *given: object) -> tuple[bytes | None, list[Effect]]:
        """Call a hook, and return its value for a neighbour, with a note if the hook failed."""
        try:
            instance = self._rule.instance(self._here)
            if instance.has(hook):
                return instance.call(hook, self._view(now), self._here, *given), []
        except InputError as error:
            return None, [Note(error.code, {"message": error.message})]
        return None, []

    def _view(self, now: Instant, packet: Packet | None = None) -> RoutingView:
        router = self._router
        vertex = router.node_index.vertex
        overlay = router.overlay
        if packet is not None and packet.dead:
            overlay = overlay.with_dead(pairs_of(vertex, packet.dead))
        queued = self._custody.queued_bytes().items()
        load = {vertex[node]: size for node, size in queued if node in vertex}
        seen = None if packet is None else view_of_packet(packet, self._cluster.directory.site, now)
        return RoutingView(self._plan, overlay, now, load, packet=seen)
