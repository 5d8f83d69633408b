"""Failover of a served model's controller to a standby, by priority with preemption, as in VRRP.

The *origin* is the node at which the model was served. It is the controller whenever it is able to
be. The controller appoints standbys, which store the deployment and send it heartbeats. A standby
takes over when these go unanswered, and the origin takes control back when it returns.

There is no quorum, so that a model also survives in a mesh of two nodes. Each side of a partition
may therefore have a controller. Every change starts a new *term*, and the highest term wins when
the sides meet. Stopping a model creates a tombstone, which wins against every other term.
"""

from collections.abc import Iterable
from typing import Protocol

import msgspec
from msgspec.structs import replace

from meshd.apps.serving.logic.controller import Outgoing
from meshd.apps.serving.logic.deployment import Deployment
from meshd.network.forwarding.liveness import Liveness
from protocols.serve import STANDBYS_MAX, ControlState, ControlTerm, ReplicaPlacement
from protocols.types import SECOND, Duration, Instant, NodeId

HEARTBEAT_NS = SECOND
"""Interval, in real time, between a standby's heartbeats, and between retransmissions of a term."""

UNANSWERED_MAX = 4
"""Number of consecutive unanswered heartbeats after which the first standby takes over."""

STAGGER = 2
"""Number of further heartbeats for which a standby waits for each standby that precedes it."""

PEERS_MAX = 64
"""Maximum number of present and former members of a group that a member keeps informed."""


class MeshView(Protocol):
    """The questions about the mesh that a member of a `ControllerGroup` asks."""

    def may_control(self) -> bool:
        """Return whether this node should be the controller: it has room and is not leaving."""

    def can_stand_by(self, node: NodeId) -> bool:
        """Return whether a node is alive, is not leaving, and can be a standby controller."""

    def candidates(self) -> Iterable[NodeId]:
        """Return the nodes to consider as new standbys, the most suitable first."""

    def round_trip_ns(self, node: NodeId) -> Duration | None:
        """Return the real round-trip time to a node, or None if it cannot be reached."""

    def late_pass_ns(self, node: NodeId) -> Duration:
        """Return the real time for which a late pass may explain a node's silence, or else 0."""


class SavedGroup(msgspec.Struct, frozen=True):
    """The part of a `ControllerGroup` that survives a restart."""

    deployment: Deployment
    term: ControlTerm
    peers: tuple[NodeId, ...] = ()
    """The other nodes that are members, or that may still think that they are."""


class ControllerGroup:
    """One node's state machine for deciding which node controls one served model.

    Call `advance` several times a second, and after `on_state` and `stop`. Store `saved` durably
    before sending the messages that these return.
    """

    def __init__(self, me: NodeId, saved: SavedGroup) -> None:
        self.deployment = saved.deployment
        self.term = saved.term
        self.placement = ReplicaPlacement()
        """The model's replicas as last reported, which the next controller inherits."""
        self._me = me
        self._peers: dict[NodeId, ControlTerm | None] = dict.fromkeys(saved.peers)
        """The term that each peer has last reported."""
        self._note_members(saved.term)
        self.is_current = not self._peers
        """False after a restart, until a peer has reported its term or all have stayed silent."""
        self._liveness = Liveness[NodeId](UNANSWERED_MAX)
        self._send_at: Instant = 0

    @property
    def saved(self) -> SavedGroup:
        return SavedGroup(self.deployment, self.term, tuple(self._peers))

    @property
    def is_member(self) -> bool:
        """Whether this node is the origin, controller or a standby of a model that is served."""
        return self._me in self.term.members

    @property
    def is_controller(self) -> bool:
        return self.is_member and self.term.controller == self._me

    @property
    def is_finished(self) -> bool:
        """Whether this node has left the group and has informed all peers, so it may forget it."""
        return not self.is_member and not self._peers

    def stop(self) -> None:
        """Replace the term with a tombstone, which is retransmitted until every peer has it."""
        self._begin_term(controller=self._me, standbys=(), is_stopped=True)

    def revise(self, deployment: Deployment) -> None:
        """Replace the deployment, and begin a term, with which the members get the new one."""
        self.deployment = deployment
        self._begin_term()

    def inform(self, nodes: Iterable[NodeId]) -> None:
        """Retransmit the tombstone to further nodes too, as far as there is room for peers."""
        for node in nodes:
            if node != self._me and len(self._peers) < PEERS_MAX:
                self._peers.setdefault(node, None)

    def on_deployment(self, term: ControlTerm, deployment: Deployment) -> None:
        """Merge the deployment that came with a peer's term into this one. Call `on_state` next.

        If the later term lacks some of the result, a new term spreads it.
        """
        is_later = _precedence(term) >= _precedence(self.term)
        spread = deployment if is_later else self.deployment
        self.deployment = self.deployment.merged(deployment)
        if self.deployment.precedence > spread.precedence:
            self._adopt(term if is_later else self.term)
            if self.is_member:
                self._begin_term()

    def on_state(self, node: NodeId, state: ControlState) -> Outgoing:
        """Adopt a peer's term if it is newer, and return the reply that the peer is owed."""
        if _precedence(state.term) > _precedence(self.term):
            self._adopt(state.term)
        if state.term != self.term:
            self._note_members(state.term)
        self.is_current = True
        self.placement = state.placement or self.placement
        self._liveness.on_heard(node)
        is_informed = state.term == self.term or state.term.is_stopped
        if is_informed and not (self.is_member and node in self.term.members):
            self._peers.pop(node, None)
        elif node in self._peers or len(self._peers) < PEERS_MAX:
            self._peers[node] = state.term
        return [] if state.is_reply else [(node, self._state_for(node, state.term, is_reply=True))]

    def advance(self, mesh: MeshView, now: Instant) -> Outgoing:
        """Take over, hand over or appoint standbys if necessary, and return the messages due.

        Args:
            mesh: This node's present view of the mesh.
            now: The current real time.
        """
        is_origin = self.is_member and self.term.origin == self._me
        if is_origin and self.is_current and not self.is_controller and mesh.may_control():
            self._transfer_to(self._me)
        if self.is_controller and self.is_current and not mesh.may_control():
            self._hand_over(mesh)
        if now < self._send_at:
            return []
        if self.is_controller and self.is_current:
            self._appoint_standbys(mesh)
        elif self.is_member:
            self._watch_controller(mesh)
        self._send_at = now + HEARTBEAT_NS
        watched = self.term.controller if self.is_member else None
        due = (node for node, term in self._peers.items() if term != self.term or node == watched)
        reachable = (node for node in due if mesh.round_trip_ns(node) is not None)
        return [(n, self._state_for(n, self._peers[n], is_reply=False)) for n in reachable]

    def _watch_controller(self, mesh: MeshView) -> None:
        """Count a heartbeat, and take over if the controller has failed.

        A controller that has restarted watches itself, and so resumes if no peer answers.
        """
        controller = self.term.controller
        standbys = self.term.standbys
        rank = standbys.index(self._me) if self._me in standbys else 0
        excused_ns = mesh.round_trip_ns(controller) or 0
        if self._liveness.is_suspected(controller):
            excused_ns = max(excused_ns, mesh.late_pass_ns(controller))
        if self._liveness.on_heartbeat_due(controller, STAGGER * rank + excused_ns // HEARTBEAT_NS):
            self.is_current = True
            if not self.is_controller and mesh.may_control():
                self._transfer_to(self._me)

    def _hand_over(self, mesh: MeshView) -> None:
        """Pass control to the first standby that is up to date and able, if there is one."""
        for node in self.term.standbys:
            if self._peers.get(node) == self.term and mesh.can_stand_by(node):
                return self._transfer_to(node)

    def _appoint_standbys(self, mesh: MeshView) -> None:
        """Dismiss the standbys that have failed or are leaving, and fill the vacancies."""
        standbys = list(filter(mesh.can_stand_by, self.term.standbys))
        for node in mesh.candidates() if len(standbys) < STANDBYS_MAX else ():
            if node not in (self._me, self.term.origin, *standbys) and mesh.can_stand_by(node):
                standbys.append(node)
        if tuple(standbys[:STANDBYS_MAX]) != self.term.standbys:
            self._begin_term(standbys=tuple(standbys[:STANDBYS_MAX]))

    def _transfer_to(self, controller: NodeId) -> None:
        """Make a node the controller. The former one becomes a standby, since it has the model."""
        term = self.term
        others = (
            n for n in (*term.standbys, term.controller) if n not in (controller, term.origin)
        )
        self._begin_term(controller=controller, standbys=tuple(others)[:STANDBYS_MAX])

    def _begin_term(self, **changes: object) -> None:
        self._adopt(replace(self.term, number=self.term.number + 1, **changes))
        self._send_at = 0

    def _adopt(self, term: ControlTerm) -> None:
        self.term = term
        self._note_members(term)
        self._liveness.retain(())

    def _note_members(self, term: ControlTerm) -> None:
        """Add the members of a term to the peers. If there are too many, forget former ones."""
        for node in term.members:
            if node != self._me:
                self._peers.setdefault(node, None)
        former = [node for node in self._peers if node not in self.term.members]
        for node in former[: max(0, len(self._peers) - PEERS_MAX)]:
            del self._peers[node]

    def _state_for(self, node: NodeId, term: ControlTerm | None, *, is_reply: bool) -> ControlState:
        """Build the message for a peer that has last reported `term`.

        A heartbeat has neither deployment nor placement.
        """
        is_behind = term != self.term
        needs_deployment = is_behind and node in self.term.members
        return ControlState(
            self.term,
            is_reply,
            msgspec.msgpack.encode(self.deployment) if needs_deployment else b"",
            self.placement if is_behind or is_reply else None,
        )


def _precedence(term: ControlTerm) -> tuple[bool, int, NodeId, tuple[NodeId, ...]]:
    """Return the key that orders all terms of a model. Node ids break ties."""
    return term.is_stopped, term.number, term.controller, term.standbys
