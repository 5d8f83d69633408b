"""The node: a sans-I/O state machine that routes events between its component machines.

`Node` passes each event to the machines that subscribe to it, delivers the signals that they
emit to other machines, and returns the remaining effects to the driver.

To add a machine, create it in `Node.__init__`, list it in `_all_machines`, and give it a `Part` and
its subscriptions in `subscribers.py`.
"""

from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from random import Random
from typing import Any, TypeAlias, cast, get_args

from meshd.base.intake.functions import UserFunction
from meshd.base.waits import Pace
from meshd.cluster.cluster import Cluster
from meshd.cluster.directory import LatticeDirectory
from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.core import (
    AddressesChanged,
    BlobFailed,
    ClockStepped,
    DrainChanged,
    Effect,
    Event,
    FilePublished,
    GpuProbed,
    HoldsChanged,
    Machine,
    MessageReceived,
    ModelsChanged,
    Note,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    Persist,
    ProblemNoted,
    Publish,
    RecordsLoaded,
    ReportJob,
    SkyRulesChanged,
    Started,
    StatementAccepted,
    StoreChanged,
    TimerFired,
)
from meshd.core.commits import worker_orders_first
from meshd.core.deadlines import DeadlineReporter
from meshd.core.refusals import Refusals
from meshd.core.rows import DECLARED
from meshd.core.storage import KEEP_ALL, Retention
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.trust import Trust
from meshd.network.blobs.blobs import Blobs
from meshd.network.context import new_context
from meshd.network.files.listings import FileListings
from meshd.network.files.published import PublishedFiles
from meshd.network.forwarding.bootstrap import Bootstrap
from meshd.network.forwarding.echo import Echo
from meshd.network.forwarding.encryption import Encryption
from meshd.network.forwarding.forwarder import Forwarder
from meshd.network.forwarding.neighbours import Neighbours
from meshd.network.gossip.gossip import Gossip
from meshd.network.gossip.scope import scope_of
from meshd.network.letters.letters import Letters
from meshd.network.membership.membership import PRESENCE_TTL_NS, Membership
from meshd.network.membership.renewals import CertificateRenewals
from meshd.network.membership.sky_switch import SkySwitch
from meshd.network.retries import RETURN_TOPICS
from meshd.network.sky.versions import SkyVersions
from meshd.node.health.health import NOTED, Health
from meshd.node.last_date import last_date
from meshd.node.requests.dispatcher import RequestDispatcher
from meshd.node.row_checks import separate_rows
from meshd.node.subscribers import (
    HOLDERS,
    OWNERS_ONLY,
    SUBSCRIBERS,
    Part,
    Topic,
    mask_of,
    subscribers_among,
)
from meshd.orbits.geometry import LatticeGeometry
from meshd.orbits.sky.timescale import DAY
from meshd.routing.lattice_router import LatticeRouter, SourceKeys
from meshd.routing.lattice_spec import LatticeSpec
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import Router
from meshd.scheduler.jobs.guardian.replicator import GUARD_PORT
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.outputs.predecessors import Predecessors
from meshd.scheduler.jobs.outputs.publications import Publications
from meshd.scheduler.jobs.ownership import Ownership, trusts_others
from meshd.scheduler.jobs.receipts import ReceiptSigner
from meshd.scheduler.jobs.recovery_state import RecoveryState
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.recovery.recovery import JobRecovery
from meshd.scheduler.residents.history import VersionHistory
from meshd.scheduler.residents.hosted import hosted_programs
from meshd.scheduler.residents.residents import Residents
from meshd.scheduler.services.calls import ServiceCalls
from meshd.scheduler.services.guarded.groups import SERVICE_GUARD_PORT
from meshd.scheduler.services.guarded.leader import GuardedServices
from meshd.scheduler.services.unguarded import Services
from meshd.scheduler.standing.member import StandingMember
from meshd.scheduler.standing.origin import StandingOrigin
from meshd.scheduler.zones.layout import layout_of
from meshd.scheduler.zones.roll_call import RollCalls
from protocols.bounds import ADDRESSES_MAX
from protocols.children import CHILD_PORT
from protocols.cipher import Cipher
from protocols.features import (
    DRAINED,
    FILES,
    MODEL,
    NODE_FEATURES,
    OWN_WORK,
    SHARED,
    SICK,
    NodeMemory,
    can_decrypt,
)
from protocols.forward import Authenticator
from protocols.gpus import NodeGpus
from protocols.link import Instance
from protocols.record import Presence, Signer, Verifier
from protocols.transfer_budget import TRANSFER_MEMORY_MB, TransferBudget
from protocols.types import Cid, Duration, Instant, NodeId

RESERVED_PORTS = tuple(topic for topic in SUBSCRIBERS if isinstance(topic, str))
"""The ports that the node's own machines use. Payloads for any other port go to applications."""

_PresenceChange: TypeAlias = (
    Started
    | AddressesChanged
    | SkyRulesChanged
    | ModelsChanged
    | DrainChanged
    | StoreChanged
    | FilePublished
    | GpuProbed
)
"""An event that may change the node's presence."""

_CHANGE_PRESENCE = frozenset(get_args(_PresenceChange))
"""The types of the events after which a node republishes its presence."""

_CONCERN_CLUSTER = frozenset((ClockStepped, PayloadOffered, StoreChanged))
"""The types of the events that the node applies to its `Cluster` before any machine gets them."""

_ALSO_FOR_THE_DRIVER = frozenset((PayloadLost, BlobFailed, ReportJob))
"""The types of the signals that applications need as well as the node's machines."""

_ROLE_PORTS = frozenset((GUARD_PORT, SERVICE_GUARD_PORT, CHILD_PORT))
"""The ports that a node with a sick disk closes.

To Raft and to the parent of a child job that is a partition, after which they replace the node.
"""

_PARTS = tuple(Part)
"""The positions of all machines that a node can have, in order."""

_ROOM_PARTS = mask_of(Part.BLOBS, Part.STANDING_MEMBER)
"""The machines whose state `Health.check_room` reads."""

_Step: TypeAlias = Effect | tuple[int | None, Event]
"""An effect to dispatch, or an event with its receiver: a machine, or None for the retry queues."""

_STEPS_MAX = 100_000_000
"""Number of steps for one event that only a cycle of signals reaches, which is our own fault."""

_NEVER = 1 << 127
"""A time after every deadline, which stands for none so that `min` can compare them all."""


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The settings from which a node is created."""

    node: NodeId
    name: str
    site: str = ""
    """The satellite or ground station that the node represents in the contact plan, or ""."""
    work: WorkPolicy = field(default_factory=lambda: WorkPolicy(slots=1))
    trust: TrustPolicy = field(default_factory=TrustPolicy)
    bootstrap: tuple[tuple[NodeId, str], ...] = ()
    """The (node, address) pairs to dial when the node has no other connection to the mesh."""
    beat_ns: Duration = 0
    """Idle time on a link after which a heartbeat is sent (`forwarding/failure_detector.py`).

    0 disables heartbeats, in which case the driver must report silent links itself.
    """
    pace: int = 1
    """Speed of the mission clock relative to real time, rounded up: the factor of the `Pace`."""
    labels: tuple[str, ...] = ()
    """The labels that jobs can use to select this node."""
    instance: Instance | None = None
    """The identity of this run of a standalone daemon, or None for any other node.

    A daemon on its own machine can be moved or copied. It sends this value to its neighbours so
    that they can detect a copy, and it redials lost neighbours (`forwarding/callers.py`).
    """
    features: tuple[str, ...] = NODE_FEATURES
    """The names of the optional protocol features that the node advertises."""
    lattice: LatticeSpec | None = None
    """The lattice that the node is in, or None if it routes by contact plans."""
    roll_calls: bool = True
    """Whether a node in a lattice starts roll calls. A simulator that models them says False."""
    placement: UserFunction | None = None
    """The user's rule for placing the shards of this node's jobs, or None for the built-in one."""
    pass_tolerance_ns: Duration = PASS_TOLERANCE_NS
    """Time before and after a predicted pass in which the node dials and uses its link."""
    store_bytes: int = 0
    """Capacity of the node's blob store, or 0 if it has no limit."""
    file_retention: Retention = KEEP_ALL
    """The limits beyond which the node removes its oldest published files."""
    result_retention: Retention = KEEP_ALL
    """The limits on the results of all ordinary jobs here, and on those of each standing job."""
    transfer_memory_mb: int = TRANSFER_MEMORY_MB
    """The memory budget for data in flight, in mebibytes."""
    compress: bool = True
    """Whether the node compresses blobs and single payloads for slow routes."""
    has_modelled_data: bool = False
    """Whether the node runs in a simulation, whose made-up letters and files must not shrink."""

    @property
    def budget(self) -> TransferBudget:
        """The windows that follow from `transfer_memory_mb`."""
        return TransferBudget(self.transfer_memory_mb)

    @property
    def is_relay(self) -> bool:
        """Whether the node is a relay of a lattice, which takes no work from others."""
        return _is_relay(self.lattice, self.site)

    def presence(self, addresses: tuple[str, ...], healthy: NodeGpus | None = None) -> Presence:
        """Return the presence statement, by which the node describes itself to the mesh.

        Args:
            healthy: The GPUs that are not withdrawn. By default, all work.
        """
        idle = self.work.idle
        certificate = self.trust.certificate
        craft = self.work.craft
        slot_w = None if craft is None else craft.slot_w(self.work.slots)
        memory = NodeMemory(self.work.memory_mb, self.work.is_memory_configured)
        features = self.features + memory.features + self.budget.features
        installed = NodeGpus.of(self.work.gpus)
        features += (healthy or installed).features_among(installed)
        if trusts_others(self.trust):
            features += (SHARED,) if self.work.foreign else (SHARED, OWN_WORK)
        return Presence(
            self.name, self.site, addresses, idle, certificate, self.labels, slot_w, features
        )


def work_at(spec: LatticeSpec, site: str, work: WorkPolicy) -> WorkPolicy:
    """Return the work policy of a node at a lattice site. A relay takes no work from others."""
    return replace(work, remote=False) if _is_relay(spec, site) else work


def _is_relay(spec: LatticeSpec | None, site: str) -> bool:
    return bool(spec and site and spec.lattice.is_relay(spec.lattice.index_of(site)))


@lru_cache(maxsize=1_024)
def _positions(mask: int) -> tuple[int, ...]:
    """Return the positions of the bits that are set in a mask, highest first."""
    return tuple(part for part in reversed(range(mask.bit_length())) if mask >> part & 1)


def _without_roles(effects: list[Effect]) -> list[Effect]:
    """Return the effects without the messages that this node sends or receives on `_ROLE_PORTS`."""
    return [
        effect
        for effect in effects
        if not (isinstance(effect, PayloadOffered | PayloadArrived) and effect.port in _ROLE_PORTS)
    ]


def _peek_seed(rng: Random) -> int:
    """Return the next 64 bits of a generator, and leave its sequence as it is."""
    state = rng.getstate()
    seed = rng.getrandbits(64)
    rng.setstate(state)
    return seed


class Node:
    """The sans-I/O state machine that does the networking and scheduling of one satellite or
    station.

    A node never blocks and performs no I/O; `meshd.core` describes how a driver runs it. It
    encrypts and decrypts payloads only if it has a `cipher` and advertises that it does.

    Attributes:
        set_aside: The original keys of the stored rows that were quarantined as unreadable.
    """

    is_drained = False
    """Whether the node has announced a drain that has not ended yet."""
    _disk_features: tuple[str, ...] = ()
    """The value of `OwnDisk.features` that the node's presence reflects."""
    _healthy_gpus: NodeGpus | None = None
    """The GPUs that the node's presence reflects, or None until one is reported to be sick."""
    _addresses: tuple[str, ...] = ()
    _models: tuple[str, ...] = ()
    _service_features: tuple[str, ...] = ()
    _advertises_files = False
    """The value of `PublishedFiles.is_advertised` that the node's presence reflects."""

    def __init__(
        self,
        config: NodeConfig,
        rng: Random,
        signer: Signer,
        verifier: Verifier,
        authenticator: Authenticator,
        cipher: Cipher | None = None,
    ) -> None:
        self.config = config
        self.refusals = Refusals()
        self.set_aside: tuple[str, ...] = ()
        me = config.node
        keys = SourceKeys(signer, verifier, lambda: self.gossip.presence(me))
        cluster, router, self.roll_calls = self._new_view(keys, rng)
        self.cluster = cluster
        self.router = router
        self.context = context = new_context(router, cluster, config.budget)
        self.trust = Trust(me, config.trust, verifier, cluster.steady)
        cluster.identity_of = self.trust.identity_of
        cluster.tenant_of = Ownership(me, self.trust).tenant_of
        self.renewals = CertificateRenewals(context, self.trust, config.instance is not None)
        self.neighbours = self._new_neighbours(config)
        self.bootstrap = Bootstrap(self.neighbours, config.bootstrap)
        cipher = cipher if can_decrypt(config.features) else None
        encryption = Encryption(router, cluster, authenticator, cipher)
        self.forwarder = self._new_forwarder(encryption, _peek_seed(rng))
        self.gossip = Gossip(context, rng, signer, verifier, self.trust, scope_of(router, cluster))
        self.blobs = Blobs(
            context, is_standalone=config.instance is not None, packs=config.compress
        )
        self.files = PublishedFiles(
            me, cluster, self.blobs, config.store_bytes, config.file_retention
        )
        self.listings = FileListings(context, self.files)
        context.absences.is_revoked = self.trust.is_revoked
        context.absences.is_excluded = self._is_excluded
        self.sky = SkyVersions(me, router, cluster, self.trust, self.blobs, self._is_neighbour)
        self.membership = Membership(me, router, cluster, SkySwitch(self.sky, cluster.pace))
        self.letters = Letters(me, router, cluster, _peek_seed(rng))
        self._recovery_state = RecoveryState()
        self.scheduler: Scheduler = self._new_scheduler(rng, signer, verifier)
        self._add_users_of_jobs(me)
        self.requests: RequestDispatcher = RequestDispatcher(self, self._perform)
        self._machines = self._all_machines()
        self._earliest: Instant | None = None
        self._use_only(_PARTS[: len(self._machines)])
        self._day_ends_at: Instant = 0
        self._commits = False
        """Whether the event being handled has produced a `Persist` effect so far."""

    def _new_forwarder(self, encryption: Encryption, seed: int) -> Forwarder:
        config = self.config
        forwarder = Forwarder(
            config.node, self.router, self.cluster, self.neighbours, encryption, seed
        )
        forwarder.compressor.is_enabled = config.compress
        forwarder.compressor.has_modelled_data = config.has_modelled_data
        return forwarder

    def _new_scheduler(self, rng: Random, signer: Signer, verifier: Verifier) -> Scheduler:
        config = self.config
        costs = (self.blobs.pins.take_byte_hops, self.context.blob_traffic.take)
        return Scheduler(
            self.context,
            policy=config.work,
            trust=self.trust,
            receipts=ReceiptSigner(config.node, signer, verifier, *costs),
            rng=rng,
            blobs=self.blobs,
            retention=config.result_retention,
            recovery=self._recovery_state,
            zones=self.roll_calls.directory if self.roll_calls else None,
            placement=config.placement,
        )

    def _add_users_of_jobs(self, me: NodeId) -> None:
        """Create the machines that build on the scheduler."""
        context = self.context
        self.services = Services(context, self.scheduler, self.trust)
        self.guarded = GuardedServices(context, self.scheduler, self.trust)
        self.service_calls = ServiceCalls(
            context, self.scheduler, self.trust, self.services, self.guarded
        )
        self.standing = StandingOrigin(context, self.trust, self.config.result_retention)
        self.standing_member = StandingMember(
            context, self.scheduler, self.trust, self.files, self.blobs
        )
        history = VersionHistory(self.blobs.pins, self.config.store_bytes)
        gpus = self.scheduler.gpus.pool
        self.residents = Residents(context, self.trust, self.config.work, history, gpus)
        self.scheduler.runner.beside.programs = partial(hosted_programs, self.residents.member, me)
        self.publications = Publications(
            context, self.scheduler, self.files, self.listings, self._expects_peers
        )
        self.recovery = JobRecovery(context, self.scheduler, self._recovery_state)
        self.predecessors = Predecessors(context, self.scheduler, self.files, self.listings)
        self.health = Health(
            self.router,
            self.cluster,
            self.trust,
            self.gossip,
            self.blobs.pins,
            self.standing_member,
            self.config.store_bytes,
            self.residents.member,
        )

    def _use_only(self, parts: tuple[Part, ...]) -> None:
        """Choose the machines that receive events and have timers, before the first event."""
        self._subscribers = subscribers_among(parts)
        self._deadlines = [_NEVER] * len(self._machines)
        self._touched = self._in_use = mask_of(*parts)
        """A bit for each machine that has handled an event since its deadline was last read."""
        self._reported = self._in_use
        """A bit for each machine whose deadline is known to need reading."""
        self._polled = self._in_use
        """A bit for each machine whose deadline needs reading whenever it has handled an event."""
        for part in parts:
            if isinstance(machine := self._machines[part], DeadlineReporter):
                machine.report_deadline = partial(self._reread_deadlines, 1 << part)
                self._polled &= ~(1 << part)

    def _reread_deadlines(self, parts: int) -> None:
        self._touched |= parts
        self._reported |= parts

    def add_observer(self, observer: Machine, kinds: tuple[type, ...]) -> None:
        """Show some types of events and signals to a machine, before the node's own get them.

        The observer must return no effects and have no deadline, because a replay runs without it.
        """
        first: dict[Topic, tuple[int, ...]] = {
            kind: (len(self._machines), *self._subscribers[kind]) for kind in kinds
        }
        self._subscribers = {**self._subscribers, **first}
        self._machines = (*self._machines, observer)
        self._deadlines.append(_NEVER)

    def _all_machines(self) -> tuple[Machine, ...]:
        """Return the machines in the order of `Part`."""
        return (
            self.trust,
            self.cluster.outages,
            self.router,
            self.membership,
            self.neighbours,
            self.bootstrap,
            self.forwarder,
            self.gossip,
            self.blobs,
            self.files,
            self.listings,
            self.letters,
            Echo(),
            self.scheduler,
            self.services,
            self.standing,
            self.standing_member,
            self.sky,
            self.publications,
            self.renewals,
            self.health,
            self.recovery,
            self.predecessors,
            self.guarded,
            self.service_calls,
            self.requests,
            self.context.absences,
            self.residents,
            *([self.roll_calls] if self.roll_calls else []),
        )

    def _is_neighbour(self, node: NodeId) -> bool:
        return self.neighbours.ready_link(node) is not None

    def _is_excluded(self, node: NodeId) -> bool:
        """Return whether a node's certificate is invalid. After a restart, its listing may tell."""
        listing = self.listings.view().get(node)
        return bool(self.trust.distrust_reason(node) or (listing and listing.is_excluded))

    def _expects_peers(self) -> bool:
        """Return whether a bootstrap address or a standing link names a node that may be met."""
        peers = (*dict(self.bootstrap.view()), *self.neighbours.standing_links())
        return any(peer != self.config.node and not self.trust.is_revoked(peer) for peer in peers)

    def _new_neighbours(self, config: NodeConfig) -> Neighbours:
        return Neighbours(
            config.node,
            config.name,
            self.router,
            self.cluster,
            self.trust,
            config.beat_ns,
            config.instance,
            config.pass_tolerance_ns,
        )

    def _new_view(self, keys: SourceKeys, rng: Random) -> tuple[Cluster, Router, RollCalls | None]:
        """Create the cluster, its router, and roll calls if the node cannot know all others."""
        config = self.config
        pace = Pace(config.pace)
        if config.lattice is None:
            cluster = Cluster(config.node, pace)
            return cluster, PlanRouter(cluster), None
        lattice = config.lattice.lattice
        directory = LatticeDirectory(config.node, config.site, LatticeGeometry(lattice))
        cluster = Cluster(config.node, pace, directory)
        router = LatticeRouter(cluster, lattice, keys)
        roll_calls = RollCalls(
            config.node,
            cluster,
            layout_of(config.lattice.shells),
            lambda now: self.scheduler.runner.current_load(now),
            rng,
            is_active=config.roll_calls,
        )
        return cluster, router, roll_calls

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Process one event at mission time `now`, and return the effects to perform, in order."""
        self._commits = False
        self.requests.performed = ()
        steady = self.cluster.steady
        if type(event) in _CONCERN_CLUSTER:
            self._update_cluster(event, now)
        if now >= self._day_ends_at:
            self._end_day(now)
        if type(event) is TimerFired:
            effects = self._wake(event, now)
        elif type(event) is Started:
            rows, moves, self.set_aside = separate_rows(event.rows, DECLARED)
            instance = self.config.instance
            is_chosen = instance is not None and instance.anchor != 0
            steady.restore(rows, now, is_chosen=is_chosen, ran_at=last_date(rows, now))
            effects = moves + self._deliver(replace(event, rows=rows), now)
        else:
            effects = self._deliver(event, now)
        if self.requests.open:
            effects += self.requests.advance(effects, now)
        while self.blobs.holds.changed and self._subscribers[HoldsChanged]:
            effects += self._deliver(HoldsChanged(), now)
        if self._touched & _ROOM_PARTS:
            self.health.check_room(now)
        if self.trust.policy is not self.config.trust:
            effects += self._on_new_policy(event, now)
        if type(event) in _CHANGE_PRESENCE:
            effects += self._publish_presence(cast(_PresenceChange, event), now)
        elif (
            self._service_features != self.service_calls.features
            or self._advertises_files != self.files.is_advertised
        ):
            effects += self._publish_presence(None, now)
        if now >= steady.save_at or (self._commits and now >= steady.stale_at):
            effects.append(self._save_clock(now))
        return worker_orders_first(effects) if self._commits else effects

    def _on_new_policy(self, event: Event, now: Instant) -> list[Effect]:
        """Spread a new certificate of this node, or the keys that a handshake has brought."""
        before = self.config
        self.config = replace(before, trust=self.trust.policy)
        if type(event) is Started:
            return []
        keys = self.trust.policy.keys
        news = tuple(each for each in keys.statements if each not in before.trust.keys.statements)
        effects = self._deliver(RecordsLoaded(news), now) if news else []
        is_same = before.presence(()) == self.config.presence(())
        return effects if is_same else effects + self._announce(now)

    def _update_cluster(self, event: Event, now: Instant) -> None:
        """Note a step of the clock, the end of a payload's wait, or a change of the disk."""
        if isinstance(event, ClockStepped):
            self.cluster.steady.on_step(event.by_ns, now)
            self._reread_deadlines(self._in_use)
        elif isinstance(event, PayloadOffered):
            self.cluster.local_health.on_payload_released(event.packet, now)
        elif isinstance(event, StoreChanged):
            self.cluster.own_disk.update(event)

    def _perform(self, event: Event, now: Instant) -> list[Effect]:
        """Handle an event that a request has yielded, as a part of the present one."""
        effects = self._deliver(event, now)
        if type(event) in _CHANGE_PRESENCE:
            effects += self._publish_presence(cast(_PresenceChange, event), now)
        return effects

    def _save_clock(self, now: Instant) -> Persist:
        """Return the write of the steady clock, and reread all deadlines if its probation ends."""
        steady = self.cluster.steady
        earliest = steady.earliest(now)
        row = steady.save(now)
        if steady.earliest(now) != earliest:
            self._reread_deadlines(self._in_use)
        return row

    def _end_day(self, now: Instant) -> None:
        """Evict the old entries of caches, which would grow for years. This needs no timer."""
        self._day_ends_at = now + DAY
        self.forwarder.forget_expired(self.cluster.steady.earliest(now) - DAY)
        self.context.blob_holders.end_day()
        self.context.blob_traffic.end_day(self.blobs.pins)
        self.scheduler.broker.transfer_costs.end_day(self.blobs.pins)

    def _publish_presence(self, event: _PresenceChange | None, now: Instant) -> list[Effect]:
        if isinstance(event, SkyRulesChanged):
            self.config = replace(self.config, features=event.features)
        elif isinstance(event, ModelsChanged):
            self._models = tuple(MODEL + name for name in event.names)
        elif isinstance(event, DrainChanged):
            if event.drained == self.is_drained:
                return []
            self.is_drained = event.drained
        elif isinstance(event, StoreChanged):  # The new presence also wakes sleeping Raft groups.
            if self._disk_features == self.cluster.own_disk.features:
                return []
            self._disk_features = self.cluster.own_disk.features
        elif isinstance(event, GpuProbed):
            healthy = self.scheduler.gpus.pool.healthy
            if healthy == (self._healthy_gpus or NodeGpus.of(self.config.work.gpus)):
                return []
            self._healthy_gpus = healthy
        elif event is None or isinstance(event, FilePublished):
            if FILES in self.config.features:  # The presence has the feature in any case.
                self._advertises_files = self.files.is_advertised
            is_known = self._advertises_files == self.files.is_advertised
            if is_known and self._service_features == self.service_calls.features:
                return []
        else:
            self._addresses = event.addresses[:ADDRESSES_MAX]
        return self._announce(now)

    def _announce(self, now: Instant) -> list[Effect]:
        """Publish the presence that describes the node as it is."""
        self._advertises_files = self.files.is_advertised
        self._service_features = self.service_calls.features
        features = self.config.features + self._models + self._service_features
        if self._advertises_files and FILES not in features:
            features += (FILES,)
        config = replace(self.config, features=features + self._disk_features)
        if self.is_drained:  # Controllers of any release avoid a node that offers no slots.
            work = replace(config.work, slots=0, kinds=(), craft=None)
            config = replace(config, work=work, features=(*config.features, DRAINED))
        presence = config.presence(self._addresses, self._healthy_gpus)
        return self._deliver(Publish(presence, PRESENCE_TTL_NS), now)

    @property
    def needs_disk(self) -> bool:
        """Whether the node holds shards, whose workers write to the disk without any effect."""
        return bool(self.scheduler.runner.held)

    @property
    def touched(self) -> int:
        """The machines that have handled an event since `next_deadline`, as bits `1 << part`."""
        return self._touched

    def next_deadline(self) -> Instant | None:
        """Return the earliest time at which any machine needs `TimerFired`, or None.

        Deadlines are cached. That of a `DeadlineReporter` is reread after its report, and that of
        any other machine after it has handled an event.
        """
        deadlines = self._deadlines
        machines = self._machines
        has_changed = False
        for part in _positions(self._touched & self._polled | self._reported):
            at = machines[part].next_deadline()
            at = _NEVER if at is None else at
            if at != deadlines[part]:
                deadlines[part] = at
                has_changed = True
        self._touched = self._reported = 0
        if has_changed:
            earliest = min(deadlines)
            self._earliest = None if earliest == _NEVER else earliest
        return self._earliest

    def _wake(self, timer: TimerFired, now: Instant) -> list[Effect]:
        """Deliver a timer event to each machine whose deadline has passed; return the effects."""
        effects: list[Effect] = []
        self.cluster.local_health.on_timer(self.next_deadline() or now, now)
        for part, cached in enumerate(self._deadlines):
            at = self._machines[part].next_deadline() if self._touched >> part & 1 else cached
            if at is not None and at <= now:
                effects += self._run([(part, timer)], now)
        return effects

    def _deliver(self, event: Event, now: Instant) -> list[Effect]:
        """Pass an event to its subscribers, deliver their signals, and return the other effects."""
        return self._run(self._deliveries_of(event), now)

    def _deliveries_of(self, event: Event) -> list[_Step]:
        """Return the steps that pass an event to its subscribers, with the first step last."""
        topic: Topic = type(event)
        skipped = 0
        if type(event) is MessageReceived:
            topic = type(event.message)
        elif type(event) is PayloadArrived and event.port in self._subscribers:
            topic = event.port
        elif type(event) is StatementAccepted and type(event.body) in self._subscribers:
            topic = type(event.body)
        elif type(event) is ReportJob:
            skipped = self._in_use & ~self._followers_of(event)
        elif topic in OWNERS_ONLY:
            skipped = OWNERS_ONLY[topic] & ~self._holders_of(event.cid)  # type: ignore[union-attr]
        steps: list[_Step] = [(None, event)] if topic in RETURN_TOPICS else []
        for part in reversed(self._subscribers[topic]):
            if not skipped >> part & 1:
                steps += [(part, event)]
        return steps

    def _followers_of(self, report: ReportJob) -> int:
        """Return the mask of the machines that need a report on a job."""
        parts = 1 << Part.SERVICES if report.job in self.services.turns else 0
        if report.job in self.guarded.turns:
            parts |= 1 << Part.GUARDED_SERVICES
        if self.standing_member.follows(report):
            parts |= 1 << Part.STANDING_MEMBER
        is_waiting = report.job in self.scheduler.catalogue.followers
        if report.shard is None and (is_waiting or report.job in self.predecessors.watched):
            parts |= 1 << Part.PREDECESSORS
        return parts

    def _holders_of(self, cid: Cid) -> int:
        """Return the mask of the machines that hold a blob."""
        parts = 0
        for kind in self.blobs.holds.owners.get(cid, ()):
            if kind in HOLDERS:
                parts |= HOLDERS[kind]
        return parts

    def _overtakes_write(self, payload: PayloadOffered, stack: list[_Step]) -> bool:
        """Return whether a payload to this node itself would be handled before an earlier write.

        The rows that its receiver writes would then be overwritten by that write's older values.
        """
        return payload.destination == self.config.node and Persist in map(type, stack)

    def _run(self, stack: list[_Step], now: Instant) -> list[Effect]:
        """Take steps from the end of a stack until it is empty, and return the driver's effects.

        Signals are delivered depth first: each is replaced by the effects that its subscribers
        produce, and kept too if applications also need it. The stack is explicit because a chain of
        signals can be as long as an input, such as a job's list of blobs.
        """
        effects: list[Effect] = []
        for _ in range(_STEPS_MAX):
            if not stack:
                return effects
            step: Any = stack[-1]
            del stack[-1]
            kind = type(step)
            if kind is tuple:
                part, event = step
                if part is not None:
                    self._touched |= 1 << part
                    caused = self._machines[part].handle(event, now)
                    is_sick = SICK in self._disk_features
                    stack += (_without_roles(caused) if is_sick else caused)[::-1]
                elif self.context.retry_queues.on_event(event, now):
                    self._reread_deadlines(self._in_use)
            elif kind not in self._subscribers:
                effects.append(step)
                if kind is Persist:
                    self._commits = True
                elif kind is Note:
                    self.refusals.on_note(step, now)
                    stack += self._deliveries_of(ProblemNoted(step)) if step.code in NOTED else ()
            elif kind is PayloadOffered and (self._commits or self._overtakes_write(step, stack)):
                # Once the forwarder has a packet, any later event may send it. A payload that
                # follows a write therefore goes to the driver, which posts it after the commit.
                self.cluster.local_health.held_payloads[step.packet] = now
                effects.append(step)
            elif kind is PayloadArrived and step.port not in RESERVED_PORTS:
                effects.append(step)
            else:
                if kind in _ALSO_FOR_THE_DRIVER:
                    effects.append(step)
                stack += self._deliveries_of(step)
        raise AssertionError(f"the node's machines signal each other for ever: {step}")
