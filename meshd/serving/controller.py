"""Keeper: the node at which a model was served has it loaded where its clients are.

It is on the path of no request. It tells nodes what to load, and clients where that is, with each
hand-over ahead of its time. Times are of the mission; those that wait for computers grow with
`pace`.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TypeAlias

import msgspec
from msgspec.structs import replace

from meshd.serving.assignments import Handover, ReplicaAssigner
from meshd.serving.coverage import CoverageReader, Place
from protocols.bounds import TEXT_MAX
from protocols.serve import (
    ASSIGNMENTS_MAX,
    Directory,
    Load,
    ModelSpec,
    ReplicaAssignment,
    ReplicaState,
    ServeMessage,
    Unload,
    Usage,
)
from protocols.types import SECOND, Instant, NodeId

RENEW_NS = SECOND
MISSED_MAX = 4
"""Renewals in a row without an answer, after which a replica counts as lost."""

LINGER_NS = 2 * SECOND
"""A replica stays loaded after it has given up its seat, for requests on their way."""

EXCLUSION_NS = 30 * SECOND
LOAD_RETRY_NS = 5 * SECOND
"""A node that has failed gets no seat for so long; where it is the only one, it tries again."""

CLIENT_NS = 10 * SECOND
"""A client that has not asked for so long has gone."""

CLIENTS_MAX = 1_024
HANDOVERS_MAX = 256
"""Remembered."""

BUSY_HIGH = 0.7
BUSY_LOW = 0.4
"""A place gets one more replica above the first, and one less if the rest stay below the second."""

SETTLE_NS = 3 * SECOND
"""Between two such changes."""

Outgoing: TypeAlias = list[tuple[NodeId, ServeMessage]]


class Deployment(msgspec.Struct, frozen=True):
    """What was asked for. With neither places nor nodes the model follows its clients."""

    spec: ModelSpec
    begun_at: Instant
    places: tuple[Place, ...] = ()
    nodes: tuple[NodeId, ...] = ()
    replicas: int = 1
    replicas_max: int = 1
    """Of each place."""


@dataclass(slots=True)
class Replica:
    """A part of the model on a node, as its keeper knows it."""

    last: ReplicaState
    wanted_at: Instant
    renew_at: Instant = 0
    missed: int = 0


@dataclass(slots=True)
class Subscriber:
    usage: Usage
    heard_at: Instant
    last_directory: Directory | None = None


class ModelController:
    """Keeps one model. Call `advance` several times a second, and after each message."""

    def __init__(
        self, me: NodeId, deployment: Deployment, observer: CoverageReader, pace: int
    ) -> None:
        self.deployment = deployment
        self.replicas: dict[tuple[NodeId, int], Replica] = {}
        self.clients: dict[NodeId, Subscriber] = {}
        self.handovers: deque[Handover] = deque(maxlen=HANDOVERS_MAX)
        self.handover_count = 0
        self.failure: tuple[NodeId, ReplicaState] | None = None
        """The last, until a replica of that stage becomes ready."""
        self._me = me
        self._coverage_reader = observer
        self._pace = pace
        self._spec = deployment.spec
        self._assigners: dict[Place, ReplicaAssigner] = {}
        self._resized_at: dict[Place, Instant] = {}
        self._excluded: dict[NodeId, Instant] = {}

    @property
    def assignments(self) -> list[ReplicaAssignment]:
        return [seat for seating in self._assigners.values() for seat in seating.assignments]

    @property
    def is_ready(self) -> bool:
        """Whether some replica of each stage is."""
        stages = {stage for node, stage in self.replicas if self.is_loaded(node, stage)}
        return len(stages) == len(self._spec.parts)

    def is_loaded(self, node: NodeId | None, stage: int) -> bool:
        replica = None if node is None else self.replicas.get((node, stage))
        return replica is not None and replica.last.state == "ready"

    def diagnosis(self) -> str:
        """Why it does not answer, for people; "" while it does."""
        if self.is_ready:
            return ""
        if self.failure is not None:
            return self.failure[1].message
        if self.replicas:
            return "it is being loaded"
        return "no node in reach offers a slot for it; see: meshd nodes"

    # --- messages ---------------------------------------------------------------------------------

    def on_state(self, node: NodeId, state: ReplicaState, now: Instant) -> None:
        replica = self.replicas.get((node, state.stage))
        if replica is None:
            return
        replica.last = state
        replica.missed = 0
        if state.state == "failed":
            self.failure, self._excluded[node] = (node, state), now + EXCLUSION_NS * self._pace
            replica.renew_at = now + LOAD_RETRY_NS * self._pace
        elif state.state == "ready":
            if self.failure is not None and self.failure[1].stage == state.stage:
                self.failure = None
            if not any(n == node and r.last.code for (n, _), r in self.replicas.items()):
                self._excluded.pop(node, None)

    def on_locate(self, node: NodeId, usage: Usage, now: Instant) -> Outgoing:
        if node not in self.clients and len(self.clients) >= CLIENTS_MAX:
            message = f"it has {CLIENTS_MAX:,} clients already"
            return [(node, Directory(self._spec.name, None, message=message))]
        self.clients[node] = Subscriber(usage, now, self._directory(node))
        return [(node, self._directory(node))]

    def stop(self) -> Outgoing:
        gone = Directory(self._spec.name, None, message="it was stopped")
        unloads: Outgoing = [(node, Unload(self._spec.id, stage)) for node, stage in self.replicas]
        return unloads + [(node, gone) for node in self.clients]

    # --- time -------------------------------------------------------------------------------------

    def advance(self, now: Instant) -> tuple[Outgoing, list[Handover]]:
        self._excluded = {node: end for node, end in self._excluded.items() if end > now}
        oldest = now - CLIENT_NS * self._pace
        self.clients = {n: each for n, each in self.clients.items() if each.heard_at > oldest}
        self._assigners = {p: self._assigners.get(p) or self._assigner(p) for p in self._places()}
        changes: list[Handover] = []
        for place, seating in self._assigners.items():
            if self.deployment.nodes:
                outlook = self._coverage_reader.among(self.deployment.nodes, self._excluded)
            else:
                outlook = self._coverage_reader.coverage(place, self._excluded, now)
            self._follow_load(place, seating, now)
            changes += seating.advance(outlook, self.is_loaded, now)
        self.handovers += changes
        self.handover_count += sum(change.why != "begun" for change in changes)
        return self._renew(now) + self._tell_clients(), changes

    def _places(self) -> list[Place]:
        if self.deployment.places or self.deployment.nodes:
            return list(self.deployment.places or [Place("")])
        return [Place(node, node=node) for node in sorted(self.clients) or [self._me]]

    def _assigner(self, place: Place) -> ReplicaAssigner:
        is_chat = self._spec.kind == "chat"
        stages = list(range(len(self._spec.parts))) if is_chat else [0] * self.deployment.replicas
        return ReplicaAssigner(place.name, stages, spares=is_chat, pace=self._pace)

    def _follow_load(self, place: Place, seating: ReplicaAssigner, now: Instant) -> None:
        seats = seating.assignments
        deployment = self.deployment
        if self._spec.kind == "chat" or now < self._resized_at.get(place, 0):
            return
        held = [seat.holder for seat in seats if seat.holder and self.is_loaded(seat.holder, 0)]
        busy = sum(self.replicas[node, 0].last.busy for node in held)
        if len(held) == len(seats) < deployment.replicas_max and busy > BUSY_HIGH * len(seats):
            seats.append(ReplicaAssignment(place.name, 0))
        elif len(seats) > deployment.replicas and busy < BUSY_LOW * (len(seats) - 1):
            seats.pop()
        else:
            return
        self._resized_at = {p: at for p, at in self._resized_at.items() if at > now}
        self._resized_at[place] = now + SETTLE_NS * self._pace

    def _renew(self, now: Instant) -> Outgoing:
        """A replica without a seat stays until all of its stage that have one are loaded."""
        seated = [
            (n, seat.stage) for seat in self.assignments for n in (seat.holder, seat.successor) if n
        ]
        for node, stage in seated:
            loading = Replica(ReplicaState(self._spec.id, stage, "loading"), now)
            self.replicas.setdefault((node, stage), loading).wanted_at = now
        wanted = self._needed(seated)
        outgoing: Outgoing = []
        for (node, stage), replica in list(self.replicas.items()):
            is_needed = (
                replica.last.state == "ready" and stage in wanted and node not in self._excluded
            )
            if now > replica.wanted_at + LINGER_NS * self._pace and not is_needed:
                del self.replicas[node, stage]
                outgoing.append((node, Unload(self._spec.id, stage)))
            elif now >= replica.renew_at:
                replica.renew_at, replica.missed = now + RENEW_NS * self._pace, replica.missed + 1
                if replica.missed > MISSED_MAX:
                    self._excluded[node] = now + EXCLUSION_NS * self._pace
                outgoing.append((node, Load(self._spec, stage)))
        return outgoing

    def _needed(self, seated: list[tuple[NodeId, int]]) -> set[int]:
        """Stages whose old replicas are still of use."""
        if self._spec.kind == "chat":
            return {stage for node, stage in seated if not self.is_loaded(node, stage)}
        return {
            seat.stage for seat in self.assignments if not self.is_loaded(seat.holder, seat.stage)
        }

    def _tell_clients(self) -> Outgoing:
        outgoing: Outgoing = []
        for node, client in self.clients.items():
            directory = self._directory(node)
            if directory != client.last_directory:
                client.last_directory = directory
                outgoing.append((node, directory))
        return outgoing

    def _directory(self, client: NodeId) -> Directory:
        own = self._assigners.get(Place(client, node=client))
        seats = [
            self._as_loaded(seat)
            for seat in (own.assignments if own else self.assignments)[:ASSIGNMENTS_MAX]
        ]
        ready = [key for key in self.replicas if self.is_loaded(*key)]
        ready.sort(key=lambda key: (key[0] in self._excluded, -self.replicas[key].wanted_at, key))
        message = self.diagnosis()[:TEXT_MAX]
        shown = tuple(sorted(ready[:ASSIGNMENTS_MAX]))
        return Directory(self._spec.name, self._spec, tuple(seats), shown, message)

    def _as_loaded(self, seat: ReplicaAssignment) -> ReplicaAssignment:
        if not self.is_loaded(seat.successor, seat.stage):
            seat = replace(seat, successor=None, switch_at=None)
        return seat if self.is_loaded(seat.holder, seat.stage) else replace(seat, holder=None)
