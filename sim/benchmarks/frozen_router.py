"""The contact plan and the routers of the placement benchmark's network, which never changes."""

from collections.abc import Sequence
from itertools import pairwise

from meshd.cluster.cluster import Cluster
from meshd.core import PlanLoaded, RosterLoaded
from meshd.core.roster import Member, Roster
from meshd.orbits.contacts import ContactPlan, plan_from_contacts
from meshd.orbits.contacts.plan import FixedLightTimes
from meshd.orbits.geometry import PlanGeometry
from meshd.orbits.sunlight import ALWAYS_SUNLIT, Shadow, SunlightProfile
from meshd.routing.plan_router import PlanRouter
from meshd.routing.route_cache import DeadLinks, Delays
from meshd.routing.router import PredictedHop, Prediction
from protocols.features import NODE_FEATURES
from protocols.record import Presence
from protocols.types import HOUR, Instant, NodeId
from sim.benchmarks.constellation import RATE_BPS, ConstellationSnapshot, sending_ns

FROZEN_NS = 24 * HOUR
"""Time for which the links of a frozen network last, which is longer than any run."""


class FrozenRouter(PlanRouter):
    """A router that looks its routes up in a snapshot. A node's id is the number of its site."""

    def __init__(self, cluster: Cluster, mesh: ConstellationSnapshot) -> None:
        super().__init__(cluster)
        self._site = int(cluster.me)
        self._mesh = mesh
        self._tables: dict[NodeId, Delays] = {}

    def delays_from(self, node: NodeId, now: Instant) -> Delays:
        if node not in self._tables:
            self._tables[node] = Delays(self.node_index, self._mesh.delay_ns[int(node)], 0)
        return self._tables[node]

    def predict(
        self,
        source: NodeId,
        destination: NodeId,
        at: Instant,
        size_bytes: int = 0,
        dead: DeadLinks = (),
        *,
        through_drained: bool = False,
    ) -> Prediction:
        delays = self._mesh.delays[int(source)]
        hops = (
            PredictedHop(name_of(there), at + delays[here], at + delays[there])
            for here, there in pairwise(self._mesh.path(int(source), int(destination)))
        )
        return Prediction(at, source, tuple(hops))

    def transfer_arrival(
        self, source: NodeId, destination: NodeId, at: Instant, size_bytes: int
    ) -> Instant:
        return self._mesh.arrival(int(source), int(destination), at) + sending_ns(size_bytes)

    def first_hop_to(self, node: NodeId, now: Instant) -> NodeId | None:
        hop = int(self._mesh.tree(self._site)[1][int(node)])
        return None if hop == self._site else name_of(hop)


class GivenSunlight(PlanGeometry):
    """The geometry of a plan without orbits, whose sites have given sunlight profiles."""

    def __init__(self, plan: ContactPlan, lights: list[SunlightProfile]) -> None:
        super().__init__(plan)
        self._lights = lights

    def sunlight(self, site: int | None, shadow: Shadow = "cylinder") -> SunlightProfile:
        return ALWAYS_SUNLIT if site is None else self._lights[site]


def name_of(site: int) -> NodeId:
    """Return the id of the node at a site of the benchmark."""
    return NodeId(str(site))


def frozen_plan(mesh: ConstellationSnapshot) -> ContactPlan:
    """Return a contact plan that has the links and delays of a snapshot from time 0 on."""
    light_ns = {(a, b): each_ns for (a, b), (_, each_ns) in mesh.light.items() if a < b}
    contacts = [(a, b, 0, FROZEN_NS) for a, b in light_ns]
    return plan_from_contacts(
        ["satellite"] * mesh.satellites,
        contacts,
        FixedLightTimes(int(mesh.delay_ns.max()), light_ns),
        rates_bps=[(RATE_BPS, RATE_BPS)] * len(contacts),
    )


def load_plan(routers: Sequence[PlanRouter], plan: ContactPlan) -> None:
    """Give routers a plan, and a shared roster with a node at each of its sites."""
    members = {}
    for number, site in enumerate(plan.names):
        name = name_of(number)
        members[name] = Member(name, Presence(name, site, (), features=NODE_FEATURES), 0)
    roster = Roster(plan.digest, {}, members, {})
    for router in routers:
        router.handle(RosterLoaded(roster), 0)
        router.handle(PlanLoaded(plan), 0)
