"""The inputs of a request's checks: the node, the time, the caller and the host's facts."""

from dataclasses import dataclass
from typing import Protocol

from meshd.cluster.cluster import Cluster
from meshd.core.requests import HEALTHY_HOST, NODE_OWNER, HostFacts, RequestCaller
from meshd.core.trust.trust import Trust
from meshd.network.blobs.blobs import Blobs
from meshd.network.files.listings import FileListings
from meshd.network.files.published import PublishedFiles
from meshd.network.forwarding.forwarder import Forwarder
from meshd.network.forwarding.neighbours import Neighbours
from meshd.network.gossip.gossip import Gossip
from meshd.network.letters.letters import Letters
from meshd.network.membership.membership import Membership
from meshd.routing.router import Router
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.outputs.predecessors import Predecessors
from meshd.scheduler.jobs.outputs.publications import Publications
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.recovery.recovery import JobRecovery
from meshd.scheduler.residents.residents import Residents
from meshd.scheduler.services.calls import ServiceCalls
from meshd.scheduler.services.guarded.leader import GuardedServices
from meshd.scheduler.services.unguarded import Services
from meshd.scheduler.standing.member import StandingMember
from meshd.scheduler.standing.origin import StandingOrigin
from meshd.scheduler.zones.roll_call import RollCalls
from protocols.types import Instant, JobId, NodeId


class _Settings(Protocol):
    @property
    def node(self) -> NodeId: ...
    @property
    def work(self) -> WorkPolicy: ...
    @property
    def is_relay(self) -> bool: ...


class _Clock(Protocol):
    def now(self) -> Instant: ...


class _Names(Protocol):
    def name_of(self, node: NodeId) -> str: ...


class _Requests(Protocol):
    def awaits(self, job: JobId) -> bool: ...


class AskedNode(Protocol):
    """The parts of a `Node` that requests read. They change it only through events."""

    router: Router
    cluster: Cluster
    trust: Trust
    membership: Membership
    neighbours: Neighbours
    forwarder: Forwarder
    gossip: Gossip
    blobs: Blobs
    files: PublishedFiles
    listings: FileListings
    letters: Letters
    scheduler: Scheduler
    services: Services
    guarded: GuardedServices
    service_calls: ServiceCalls
    standing: StandingOrigin
    standing_member: StandingMember
    residents: Residents
    publications: Publications
    recovery: JobRecovery
    predecessors: Predecessors
    roll_calls: RollCalls | None
    is_drained: bool

    @property
    def config(self) -> _Settings: ...
    @property
    def requests(self) -> _Requests: ...


class RequestContext(Protocol):
    """The view of one request. A daemon's context is one too, so its queries share the checks."""

    @property
    def node(self) -> AskedNode: ...
    @property
    def me(self) -> NodeId: ...
    @property
    def names(self) -> _Names: ...
    @property
    def clock(self) -> _Clock: ...
    @property
    def caller(self) -> RequestCaller: ...
    @property
    def facts(self) -> HostFacts: ...


@dataclass(slots=True)
class EventClock:
    """A clock that shows the time of the event that the node is handling."""

    at: Instant

    def now(self) -> Instant:
        return self.at


@dataclass(frozen=True, slots=True)
class CallContext:
    """The `RequestContext` that needs no daemon."""

    node: AskedNode
    clock: EventClock
    caller: RequestCaller = NODE_OWNER
    facts: HostFacts = HEALTHY_HOST

    @property
    def me(self) -> NodeId:
        return self.node.config.node

    @property
    def names(self) -> _Names:
        return self.node.cluster.directory
