"""The controller of a served model, which decides on which nodes the model's replicas run.

The controller runs on the node where `meshd model serve` was called, or on a standby (see
`failover`). It tells nodes to load and unload replicas, tells clients where the replicas are, and
announces each handover in advance. Inference requests go directly from clients to replicas.

All times are mission time. Intervals that wait for software are stretched by `pace`.
"""

from collections import deque
from collections.abc import Callable, Container, Hashable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TypeAlias

from msgspec.structs import replace

from meshd.apps.serving.logic.assignments import NEARER_NS, Handover, HandoverNeeds, ReplicaAssigner
from meshd.apps.serving.logic.coverage import CoverageReader, PlaceCoverage
from meshd.apps.serving.logic.deployment import Deployment
from meshd.apps.serving.logic.lead_times import LeadTimes
from meshd.apps.serving.logic.replica_gpus import GPUS_TAKEN
from meshd.apps.serving.logic.restarts import ServerRestarts
from meshd.base.waits import Pace
from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.network.forwarding.liveness import Liveness
from meshd.scheduler.placement.eligibility import FailedNodes
from meshd.scheduler.placement.succession import Place
from protocols.bounds import TEXT_MAX
from protocols.jobspec import ANY_ACCELERATOR
from protocols.serve import (
    ASSIGNMENTS_MAX,
    NOT_LOADED,
    Directory,
    Load,
    ReplicaAssignment,
    ReplicaPlacement,
    ReplicaState,
    ServeMessage,
    Unload,
    Usage,
)
from protocols.types import SECOND, Duration, Instant, NodeId

RENEW_NS = SECOND
"""Interval at which the controller repeats its load request to each replica, as a heartbeat."""

MISSED_MAX = 4
"""Number of consecutive unanswered load requests after which a replica is considered lost."""

LATE_PASS_IN_USE_NS = 40 * SECOND
"""Time for which a model that has clients waits for a replica whose pass is late or interrupted.

It leaves time to load another replica before a request's default timeout of 60 s. A model without
clients waits for `PASS_TOLERANCE_NS`.
"""

LINGER_NS = 2 * SECOND
"""Time for which a replica stays loaded after its assignment ends, for requests in flight."""

EXCLUSION_NS = 30 * SECOND
"""Time for which a node gets no new assignment after a replica fails, unless no other is left."""

LOAD_RETRY_NS = 5 * SECOND
"""Delay before a failed replica is reloaded, if no other node has taken its assignment."""

CLIENT_NS = 10 * SECOND
"""Time after a client's last `Locate` request at which the controller forgets the client."""

CLIENTS_MAX = 1_024
"""Maximum number of client daemons that may use one model at the same time."""

HANDOVERS_MAX = 256
"""Number of recent handovers that the controller keeps for status reports."""

BUSY_HIGH = 0.7
"""Mean utilisation of a place's replicas above which the controller adds a replica."""

BUSY_LOW = 0.4
"""Mean utilisation that a place's remaining replicas must stay below for one to be removed."""

SETTLE_NS = 3 * SECOND
"""Autoscaling cooldown: the minimum time between two changes of a place's replica count."""

IDLE_STARTS = 3
"""Multiple of a model's start time for which its load must be low before a replica is removed."""

Outgoing: TypeAlias = list[tuple[NodeId, ServeMessage]]
"""Messages for the caller to send, as pairs of destination node and message."""


@dataclass(slots=True)
class Replica:
    """The controller's record of one replica: a model, or one of its stages, on one node."""

    last: ReplicaState
    """The state that the replica last reported; "loading" before its first report."""
    wanted_at: Instant
    """The most recent time at which the replica was the holder or successor of an assignment."""
    renew_at: Instant = 0
    """Time at which the next load request is due."""
    lacks_program: bool = False
    """Whether the next load request must carry the program of a server."""
    heard_at: Instant | None = None
    """Time of the replica's last report."""
    loading_ns: Duration = 0
    """Time for which the replica has been loading while it was in contact."""
    ready_at: Instant | None = None
    """Time at which the replica last became ready, or None if it never has."""


@dataclass(slots=True)
class Subscriber:
    """The controller's record of a client daemon, which receives the model's directory updates."""

    usage: Usage
    """The request and handover statistics that the client last reported."""
    heard_at: Instant
    """Time of the client's last `Locate` request."""
    last_directory: Directory | None = None
    """The directory last sent to the client, kept so that only changes are sent."""


class ModelController:
    """State machine that places, monitors and scales the replicas of one served model.

    The controller does no I/O: its methods return the messages to send. Call `advance` several
    times a second, and after each incoming message.

    Args:
        me: The node on which the controller runs.
        deployment: The model to serve, and where to serve it.
        coverage_reader: Finds the nodes that can serve each place.
    """

    def __init__(
        self, me: NodeId, deployment: Deployment, coverage_reader: CoverageReader, pace: Pace
    ) -> None:
        self.deployment = deployment
        self.replicas: dict[tuple[NodeId, int], Replica] = {}
        """All replicas that have been asked to load, keyed by node and stage."""
        self.clients: dict[NodeId, Subscriber] = {}
        self.handovers: deque[Handover] = deque(maxlen=HANDOVERS_MAX)
        self.handover_count = 0
        """Total number of handovers so far, not counting first assignments."""
        self.failure: tuple[NodeId, ReplicaState] | None = None
        """The node and report of the latest replica failure, or None.

        The failure is cleared when a replica of the same stage becomes ready.
        """
        self.term = 0
        """The number of the term in which this node is the model's controller."""
        self.ceded: NodeId | None = None
        """The node that this version leaves, because the next one needs its GPU."""
        self.lead_times = LeadTimes(pace)
        self.is_frozen = False
        """Whether the assignments stay as they are, as those of a server that has been replaced."""
        self._me = me
        self._liveness = Liveness[tuple[NodeId, int]](MISSED_MAX)
        self._inherited: tuple[ReplicaAssignment, ...] = ()
        self._coverage_reader = coverage_reader
        self._pace = pace
        self._spec = replace(deployment.spec, id=deployment.version_id)
        self._model = None if self._spec == deployment.spec else deployment.spec.id
        """The id of the model, if it is not that of this version."""
        constraints = deployment.requirements
        self._rules = coverage_reader.rules(deployment)
        is_free = constraints.accelerator == ANY_ACCELERATOR
        self._accelerator = None if is_free else constraints.accelerator
        self._gpus = constraints.gpus or None, constraints.gpu_memory_mb or None
        self._refusals = ""
        """The constraints that some nodes violate, while the model has no replica."""
        self._assigners: dict[Place, ReplicaAssigner] = {}
        self._excluded = FailedNodes()
        self._restarts = ServerRestarts(pace)

    @property
    def assignments(self) -> list[ReplicaAssignment]:
        """The current replica assignments of all places."""
        return [
            assignment
            for assigner in self._assigners.values()
            for assignment in assigner.assignments
        ]

    @property
    def placement(self) -> ReplicaPlacement:
        """The assignments and the ready replicas, for another controller to inherit."""
        ready = [key for key in self.replicas if self.is_loaded(*key)]
        assignments = self.assignments[:ASSIGNMENTS_MAX]
        return ReplicaPlacement(tuple(assignments), tuple(ready[:ASSIGNMENTS_MAX]))

    @property
    def is_ready(self) -> bool:
        """Whether every stage of the model has at least one ready replica."""
        stages = {stage for node, stage in self.replicas if self.is_loaded(node, stage)}
        return len(stages) == self._spec.stage_count

    @property
    def is_complete(self) -> bool:
        """Whether the model is ready, and so is every holder that has not failed or gone silent."""
        awaited = (each for each in self.assignments if each.holder not in (None, *self._excluded))
        return self.is_ready and all(self.is_loaded(each.holder, each.stage) for each in awaited)

    def is_loaded(self, node: NodeId | None, stage: int) -> bool:
        """Return whether a node has reported its replica of a stage as ready."""
        replica = None if node is None else self.replicas.get((node, stage))
        return replica is not None and replica.last.state == "ready"

    def _can_take_over(self, node: NodeId | None, stage: int) -> bool:
        """Return whether a successor is ready. An isolated one needs all stages for that."""
        stages = range(self._spec.stage_count) if self._coverage_reader.is_isolated else [stage]
        return all(self.is_loaded(node, each) for each in stages)

    def diagnosis(self) -> str:
        """Return a human-readable reason why the model cannot serve requests, or "" if it can."""
        if self.is_ready:
            return ""
        if self.failure is not None:
            return self._restarts.explain(self.failure[1].code, self.failure[1].message)
        if self.replicas:
            waits = (each.last.message for each in self.replicas.values())
            return next(filter(None, waits), "it is being loaded")
        if self._refusals:
            return f"no node in reach meets its constraints ({self._refusals})"
        return "no node in reach offers a slot for it; see: meshd nodes"

    # --- messages ---------------------------------------------------------------------------------

    def inherit(self, placement: ReplicaPlacement, now: Instant) -> None:
        """Take over the replicas of an earlier controller. Those that are not needed are unloaded.

        The assignments are taken over too, unless this controller has made its own already.
        """
        for node, stage in placement.ready:
            if stage < self._spec.stage_count:
                ready = Replica(ReplicaState(self._spec.id, stage, "ready"), now, ready_at=now)
                self.replicas.setdefault((node, stage), ready)
        if self._assigners:
            return
        self._inherited = placement.assignments
        if not (self.deployment.places or self.deployment.nodes):  # Each place is a client.
            for assignment in placement.assignments:
                self.clients.setdefault(NodeId(assignment.place), Subscriber(Usage(), now))

    def start_like(self, running: ModelController) -> None:
        """Begin with the measured times and the number of replicas of the version that answers."""
        self.lead_times = running.lead_times
        self._inherited = tuple(ReplicaAssignment(a.place, a.stage) for a in running.assignments)

    def succeed(self, former: ModelController) -> None:
        """Take over the clients, handovers and lead times of the previous version."""
        self.lead_times = former.lead_times
        self.clients = {n: Subscriber(c.usage, c.heard_at) for n, c in former.clients.items()}
        both = sorted((*former.handovers, *self.handovers), key=lambda each: each.at)
        self.handovers = deque(both, HANDOVERS_MAX)
        self.handover_count += former.handover_count

    def on_state(self, node: NodeId, state: ReplicaState, now: Instant) -> None:
        """Record the state that a replica has reported, and exclude its node if the
        replica failed.
        """
        replica = self.replicas.get((node, state.stage))
        if replica is None:
            return
        self._measure(replica, state, now)
        self._track_restarts(replica, state, now)
        replica.last = state
        replica.lacks_program = bool(state.code)
        self._liveness.on_heard((node, state.stage))
        if state.state == "failed":
            self.failure = node, state
            self._excluded.add(node, now + self._pace.stretch(EXCLUSION_NS))
            replica.renew_at = now + self._pace.stretch(LOAD_RETRY_NS)
        elif state.code == NOT_LOADED:
            replica.renew_at = now
        elif state.state == "ready":
            if self.failure is not None and self.failure[1].stage == state.stage:
                self.failure = None
            if not any(n == node and r.last.code for (n, _), r in self.replicas.items()):
                self._excluded.discard(node)

    def _measure(self, replica: Replica, state: ReplicaState, now: Instant) -> None:
        """Record a replica's longest answer, and its start time once it is ready."""
        if state.longest_ns is not None:
            self.lead_times.on_answer(state.longest_ns, now)
        if replica.last.state != "loading" or replica.heard_at is None:
            replica.loading_ns = 0
        else:
            silence_ns = self._pace.stretch(MISSED_MAX * RENEW_NS)
            replica.loading_ns += max(0, min(now - replica.heard_at, silence_ns))
            if state.state == "ready":
                self.lead_times.on_started(replica.loading_ns)
        replica.heard_at = now

    def _track_restarts(self, replica: Replica, state: ReplicaState, now: Instant) -> None:
        """Record when a replica becomes ready, and count the failures of a server."""
        ready_at = replica.ready_at if replica.last.state == "ready" else None
        if state.state == "ready" and ready_at is None:
            replica.ready_at = now
        elif state.state == "failed" and self.deployment.server:
            self._restarts.on_failure(state.code, 0 if ready_at is None else now - ready_at, now)

    def readmit(self, node: NodeId, now: Instant) -> None:
        """Try a node again soon, because the cause of its replica's failure is being removed."""
        self._excluded.discard(node)
        if replica := self.replicas.get((node, 0)):
            replica.renew_at = now + self._pace.stretch(RENEW_NS)

    def on_locate(self, node: NodeId, usage: Usage, now: Instant) -> Outgoing:
        """Register or refresh a client, and return the reply that tells it where the replicas are.

        A new client is refused if the model already has `CLIENTS_MAX` clients.
        """
        if node not in self.clients and len(self.clients) >= CLIENTS_MAX:
            message = f"it has {CLIENTS_MAX:,} clients already"
            return [(node, Directory(self._spec.name, None, message=message))]
        self.clients[node] = Subscriber(usage, now, self.directory_for(node))
        return [(node, self.directory_for(node))]

    def stop(self, why: str) -> Outgoing:
        """Return the messages that unload all replicas and tell all clients why serving ends."""
        gone = Directory(self._spec.name, None, message=why)
        return self.unloads() + [(node, gone) for node in self.clients]

    def unloads(self) -> Outgoing:
        """Return the messages that unload all replicas."""
        return [(node, Unload(self._spec.id, stage)) for node, stage in self.replicas]

    # --- time -------------------------------------------------------------------------------------

    def advance(
        self, now: Instant, *, is_announced: bool = True
    ) -> tuple[Outgoing, list[Handover]]:
        """Update the replica assignments of every place for the current time.

        Clients are told of changes only if this version of the model `is_announced`.

        Returns:
            The messages to send (load and unload requests, and changed directories), and the
                handovers that took place in this call.
        """
        self._excluded.expire(now)
        oldest = now - self._pace.stretch(CLIENT_NS)
        self.clients = {n: each for n, each in self.clients.items() if each.heard_at > oldest}
        self._assigners = {p: self._assigners.get(p) or self._assigner(p) for p in self._places()}
        self._inherited = ()
        changes: list[Handover] = []
        for place, assigner in self._assigners.items() if not self.is_frozen else ():
            assigner.needs = self._needs()
            self._autoscale(place, assigner, now)
            if self._is_settled(place, assigner, now):
                continue
            for change in assigner.advance(self._coverage(place, now), self._can_take_over, now):
                has_left = self._has_left(change.before, assigner.ahead_ns, now)
                changes.append(self._record(change._replace(why="left") if has_left else change))
        outgoing = self._evict(now) + self._renew(now)
        hosts = [] if self.replicas else self._coverage_reader.hosts(self.deployment.nodes)
        self._refusals = self._rules.explain(hosts, partial(self._refusal, now=now))
        return outgoing + (self._notify_clients() if is_announced else []), changes

    def _record(self, change: Handover) -> Handover:
        """Add a handover to the history, and return it as it is listed there.

        A node whose GPUs were taken has never served. The handover that chose it is therefore
        corrected to name the next node.
        """
        replica = self.replicas.get((change.before, change.stage)) if change.before else None
        if replica and replica.last.code == GPUS_TAKEN and replica.ready_at is None:
            refused = change.place, change.stage, change.before
            for earlier in reversed(self.handovers):
                if (earlier.place, earlier.stage, earlier.after) == refused:
                    self.handovers.remove(earlier)
                    self.handover_count -= earlier.why != "begun"
                    change = change._replace(before=earlier.before, why=earlier.why)
                    break
        self.handovers.append(change)
        self.handover_count += change.why != "begun"
        return change

    def _needs(self) -> HandoverNeeds:
        """Return what handovers must allow for. An isolated holder must also get its `Unload`."""
        is_isolated = self._coverage_reader.is_isolated
        unload_ns = self._pace.stretch(LINGER_NS) if is_isolated else 0
        times = self.lead_times
        return HandoverNeeds(times.start_ns, times.answer_ns + unload_ns, is_isolated)

    def _is_settled(self, place: Place, assigner: ReplicaAssigner, now: Instant) -> bool:
        """Return whether a place's assignments stay as they are, whatever its other candidates.

        This spares a lattice the check of hundreds of candidates several times a second.
        """
        reader = self._coverage_reader
        rules = self._rules
        nodes = [n for each in assigner.assignments for n in (each.holder, each.successor) if n]
        if not reader.reaches_all or rules.spread_groups(nodes):
            return False
        for node in nodes:
            if node in self._excluded or not reader.is_able(node):
                return False
            if rules.refusal(node, now) or rules.is_unfit(node, now, assigner.ahead_ns):
                return False
        return assigner.is_settled(reader.finder.passes(place, now), now)

    def _has_left(self, node: NodeId | None, lead_ns: Duration, now: Instant) -> bool:
        """Return whether a former holder has given up its replica without having failed."""
        if node is None:
            return False
        if self._coverage_reader.is_drained(node) or self._coverage_reader.has_set(node, now):
            return True
        is_ruled_out = self._violation(node, now) or self._rules.is_unfit(node, now, lead_ns)
        return bool(is_ruled_out) and node not in self._excluded

    def _evict(self, now: Instant) -> Outgoing:
        """Unload the replicas on nodes that violate a constraint, even if none can replace them."""
        for assigner in self._assigners.values():
            for index, each in enumerate(assigner.assignments):
                if each.holder and self._violation(each.holder, now):
                    assigner.assignments[index] = ReplicaAssignment(each.place, each.stage)
        evicted = [key for key in self.replicas if self._violation(key[0], now)]
        for key in evicted:
            del self.replicas[key]
        return [(node, Unload(self._spec.id, stage)) for node, stage in evicted]

    def searches(self, now: Instant) -> Iterator[tuple[Hashable, Callable[[], list[int]]]]:
        """Yield the purpose of a `Scout` search for each place, with the sites that it wants.

        The purpose changes with the holders, so that each handover starts without a backoff.
        """
        for place, assigner in self._assigners.items() if not self.deployment.nodes else ():
            holders = tuple(each.holder for each in assigner.assignments)
            yield (self._spec.id, place, holders), partial(self._wanted_sites, place, holders, now)

    def _wanted_sites(
        self, place: Place, holders: Sequence[NodeId | None], now: Instant
    ) -> list[int]:
        """Return the sites to look up for the first of a place's holders that leaves."""
        coverage = self._coverage(place, now)
        at = min(coverage.leaves_at(node, now) for node in holders)
        reader = self._coverage_reader
        count = len(holders)
        assigner = self._assigners[place]
        if not reader.finder.is_search_due(at - assigner.early_ns, now):
            return []
        near: list[int] = []
        if coverage.proximity is not None:
            near = coverage.proximity.best_sites(count, at)
            if reader.has_candidates(near, coverage, count):
                # After a short stay's handover, the next successor is chosen at once.
                for each in assigner.assignments:
                    if each.switch_at is not None:
                        later = coverage.leaves_at(each.successor, each.switch_at)
                        if reader.finder.is_search_due(later - assigner.early_ns, now):
                            near += coverage.proximity.best_sites(count, later)
                return near
        stays = coverage.stays(at).values()
        return near + reader.finder.unknown_successors(place, stays, count, at, now)

    def _coverage(self, place: Place, now: Instant) -> PlaceCoverage:
        """Return the nodes that may serve a place.

        Unfit nodes are used only if all others are excluded. If all nodes are excluded, the one
        whose last failure is longest ago gets another chance. Old nodes that the deployment avoids
        come only after that. A node that violates a constraint is never used.
        """
        rules = self._rules
        lead_ns = self._assigners[place].ahead_ns

        def without(excluded: Container[NodeId], *, only_fit: bool = False) -> PlaceCoverage:
            def is_allowed(node: NodeId) -> bool:
                if node in excluded or self._refusal(node, now):
                    return False
                return not (only_fit and rules.is_unfit(node, now, lead_ns))

            if self.deployment.nodes:
                return self._coverage_reader.among(self.deployment.nodes, is_allowed)
            found = self._coverage_reader.coverage(place, is_allowed, now)
            late = filter(is_allowed, self._late_holders(place, found, now))
            return PlaceCoverage(found.passes, {**found.delays, **dict.fromkeys(late, 0)})

        excluded = list(self._excluded)
        if not (coverage := without(set(excluded), only_fit=True)).delays:
            while not (coverage := without(set(excluded))).delays and excluded:
                del excluded[0]
        groups = rules.spread_groups(coverage.delays)
        proximity = self._coverage_reader.proximity(place, now)
        return PlaceCoverage(coverage.passes, coverage.delays, groups, proximity)

    def _refusal(self, node: NodeId, now: Instant) -> str:
        """Return why a node gets no assignment, or "". A replica that is loaded may stay."""
        obstacle = self._coverage_reader.load_refusal(node)
        if obstacle and not any(self.is_loaded(*key) for key in self.replicas if key[0] == node):
            return obstacle
        return self._violation(node, now)

    def _violation(self, node: NodeId, now: Instant) -> str:
        """Return why a node may not even keep a replica that is loaded, or ""."""
        if node == self.ceded:
            return "its GPU has gone to the next version"
        return self._rules.refusal(node, now)

    def _late_holders(self, place: Place, coverage: PlaceCoverage, now: Instant) -> list[NodeId]:
        """Return the holders that seem far or lost only because their pass is late."""
        delays = coverage.delays
        holders = (each.holder for each in self._assigners[place].assignments if each.holder)
        far = (node for node in holders if node not in delays or delays[node] > NEARER_NS)
        return [node for node in far if self._coverage_reader.is_late(node, now)]

    def _places(self) -> list[Place]:
        """Return the places to serve: the configured ones, or else the location of each client."""
        if self.deployment.places or self.deployment.nodes:
            return list(self.deployment.places or [Place("")])
        return [Place(node, node=node) for node in sorted(self.clients) or [self._me]]

    def _assigner(self, place: Place) -> ReplicaAssigner:
        is_chat = self._spec.kind == "chat"
        stages = list(range(len(self._spec.parts))) if is_chat else [0] * self.deployment.replicas
        assigner = ReplicaAssigner(place.name, stages, keeps_standbys=is_chat, pace=self._pace)
        inherited = [each for each in self._inherited if each.place == place.name]
        is_scaled = not is_chat and len(stages) < len(inherited) <= self.deployment.replicas_max
        if [each.stage for each in inherited] == ([0] * len(inherited) if is_scaled else stages):
            assigner.assignments = inherited
        return assigner

    def _autoscale(self, place: Place, assigner: ReplicaAssigner, now: Instant) -> None:
        """Add or remove one replica of a place according to the utilisation that replicas report.

        The slower a model starts, the longer it keeps a replica. Language models are not scaled.
        """
        assignments = assigner.assignments
        deployment = self.deployment
        if self._spec.kind == "chat" or now < assigner.resizes_at:
            return
        held = [
            assignment.holder
            for assignment in assignments
            if assignment.holder and self.is_loaded(assignment.holder, 0)
        ]
        busy = sum(self.replicas[node, 0].last.busy for node in held)
        if not held or busy >= BUSY_LOW * (len(assignments) - 1):
            assigner.busy_at = now
        is_idle = now > assigner.busy_at + IDLE_STARTS * assigner.needs.start_ns
        if len(held) == len(assignments) < deployment.replicas_max and busy > BUSY_HIGH * len(
            assignments
        ):
            assignments.append(ReplicaAssignment(place.name, 0))
        elif len(assignments) > deployment.replicas and is_idle:
            assignments.remove(min(reversed(assignments), key=lambda each: each.holder in held))
        else:
            return
        assigner.resizes_at = now + self._pace.stretch(SETTLE_NS)

    def _renew(self, now: Instant) -> Outgoing:
        """Return the load requests that are due, and unload requests for replicas no longer needed.

        A replica that has lost its assignment stays loaded until the assigned replicas of its stage
        are ready, so that clients always have one to use.
        """
        assigned = [
            (n, assignment.stage)
            for assignment in self.assignments
            for n in (assignment.holder, assignment.successor)
            if n
        ]
        for node, stage in assigned:
            loading = Replica(ReplicaState(self._spec.id, stage, "loading"), now)
            self.replicas.setdefault((node, stage), loading).wanted_at = now
        wanted = self._needed(assigned)
        outgoing: Outgoing = []
        for (node, stage), replica in list(self.replicas.items()):
            is_needed = (
                replica.last.state == "ready" and stage in wanted and node not in self._excluded
            )
            is_delayed = replica.lacks_program and now < self._restarts.allowed_at
            if now > replica.wanted_at + self._pace.stretch(LINGER_NS) and not is_needed:
                del self.replicas[node, stage]
                outgoing.append((node, Unload(self._spec.id, stage)))
            elif now >= replica.renew_at and not is_delayed:
                replica.renew_at = now + self._pace.stretch(RENEW_NS)
                if self._liveness.on_heartbeat_due((node, stage), self._grace(node, stage, now)):
                    self._excluded.add(node, now + self._pace.stretch(EXCLUSION_NS))
                outgoing.append((node, self._load_request(stage, replica)))
                replica.lacks_program = False
        self._liveness.retain(self.replicas)
        return outgoing

    def _load_request(self, stage: int, replica: Replica) -> Load:
        load = Load(self._spec, stage, self.term, self._accelerator, self._model, *self._gpus)
        server = self.deployment.server
        return replace(load, server=server) if server and replica.lacks_program else load

    def _grace(self, node: NodeId, stage: int, now: Instant) -> int:
        """Return the number of further unanswered load requests that a late pass excuses."""
        is_suspected = self._liveness.is_suspected((node, stage))
        if not (is_suspected and self._coverage_reader.is_pass_due(node, now)):
            return 0
        grace = PASS_TOLERANCE_NS // self._pace.stretch(RENEW_NS)
        return min(grace, LATE_PASS_IN_USE_NS // RENEW_NS - MISSED_MAX) if self.clients else grace

    def _needed(self, assigned: list[tuple[NodeId, int]]) -> set[int]:
        """Return the stages whose old replicas must stay because an assigned one is not
        loaded yet.
        """
        if self._spec.kind == "chat":
            return {stage for node, stage in assigned if not self.is_loaded(node, stage)}
        holders = [each.holder for each in self.assignments if each.holder]
        return set() if holders and all(self.is_loaded(node, 0) for node in holders) else {0}

    def _notify_clients(self) -> Outgoing:
        """Return a directory update for each client whose directory has changed."""
        outgoing: Outgoing = []
        for node, client in self.clients.items():
            directory = self.directory_for(node)
            if directory != client.last_directory:
                client.last_directory = directory
                outgoing.append((node, directory))
        return outgoing

    def directory_for(self, client: NodeId) -> Directory:
        """Build the directory for a client: the assignments and ready replicas that it may use."""
        own = self._assigners.get(Place(client, node=client))
        assignments = [
            self._as_loaded(assignment)
            for assignment in (own.assignments if own else self.assignments)[:ASSIGNMENTS_MAX]
        ]
        ready = [key for key in self.replicas if self.is_loaded(*key)]
        ready.sort(key=lambda key: (key[0] in self._excluded, -self.replicas[key].wanted_at, key))
        message = self.diagnosis()[:TEXT_MAX]
        shown = tuple(sorted(ready[:ASSIGNMENTS_MAX]))
        spec = self._spec
        repeat = server.settings.repeat if (server := self.deployment.server) else None
        return Directory(
            spec.name, spec, tuple(assignments), shown, message, model=self._model, repeat=repeat
        )

    def _as_loaded(self, assignment: ReplicaAssignment) -> ReplicaAssignment:
        """Return an assignment as clients see it, without nodes that have not loaded the
        model yet.
        """
        if not self._can_take_over(assignment.successor, assignment.stage):
            assignment = replace(assignment, successor=None, switch_at=None)
        return (
            assignment
            if self.is_loaded(assignment.holder, assignment.stage)
            else replace(assignment, holder=None)
        )
