"""Membership: which nodes are suspect, gone or have left.

As in SWIM, neighbours suspect a silent node, and a suspect refutes with a newer statement. Here
silence counts only during a planned contact, and a suspect is gone when no path leads to it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Set
from dataclasses import dataclass
from typing import Literal, TypeAlias

from meshd.core import (
    Effect,
    Event,
    Leaving,
    LinkLost,
    LinkReady,
    Note,
    PlanLoaded,
    Publish,
    RosterLoaded,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
    VerdictChanged,
)
from meshd.membership.suspicions import SUSPICIONS_TTL_NS, Suspicions, report_of
from meshd.routing.router import Router
from protocols.bounds import SUSPICIONS_MAX
from protocols.record import LinkState, Presence, SuspicionReport
from protocols.tag import tag_of
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant, NodeId

PRESENCE_TTL_NS = 24 * HOUR

MISSED_NS = 2 * SECOND
"""A neighbour whose link went down has this long to return, since a restart or a damaged frame is
no failure. If the link went down because it was silent, the neighbour is suspect at once."""

RETURN_NS = 20 * SECOND
"""After a restart of this node its former neighbours have this long to dial again: they try every
8 s."""

SPARED_NS = 10 * SECOND
"""After a refutation the same neighbour waits this long before it suspects the node again, and
twice as long each time (up to `SPARED_MAX_NS`), unless another one suspects it too: a link may be
broken while both its ends are alive."""

SPARED_MAX_NS = 10 * MINUTE
REFUTED_NS = SECOND // 2
"""Between two refutations."""

WAIT_NS = SECOND
"""A path that waits longer than this for a contact does not count."""

REVIEW_NS = SECOND
"""How often suspects are reviewed: the last contact on the path to one may have ended."""

_SUPERSEDED_MAX = 64

Verdict: TypeAlias = Literal["suspect", "gone", "left"]


@dataclass(slots=True)
class MissingNeighbour:
    """A neighbour without a link that should have one."""

    suspect_at: Instant
    restored: bool = False
    """Known only from our own statements before a restart: any newer statement of it clears it."""
    planned: bool = False
    """Its link went down during a contact."""
    reprieve_ns: Duration = SPARED_NS


class Membership:
    """Suspects neighbours that are silent during a contact, and reviews all suspects of the mesh.

    - **suspect**: a neighbour suspects the node at its present epoch
    - **gone**: it is suspect and no path leads to it, so no neighbour that could hear it does. That
      stands across gaps of the plan until an accuser hears it again, or it publishes a presence
    - **left**: it has reported itself, since it was stopped on purpose

    A suspect that is alive publishes its presence again, which begins a new epoch.
    """

    def __init__(self, me: NodeId, router: Router) -> None:
        self._me = me
        self._router = router
        self._epochs: dict[NodeId, Instant] = {}
        self._suspicions = Suspicions()
        self._own_suspicions: dict[int, Instant] = {}
        """The suspects that we have published, by tag, with their epochs."""
        self._links: dict[NodeId, None] = {}
        self._missing: dict[NodeId, MissingNeighbour] = {}
        self._verdicts: dict[NodeId, Verdict] = {}
        self._accusers: dict[NodeId, frozenset[NodeId]] = {}
        """For each node that is gone: the neighbours that suspect it."""
        self._presence: Presence | None = None
        self._superseded: deque[Instant] = deque(maxlen=_SUPERSEDED_MAX)
        """Earlier epochs of this node."""
        self._leaving = False
        self._started_at: Instant = 0
        self._refute_at: Instant | None = None
        self._review_at: Instant | None = None

    def verdict(self, node: NodeId) -> Verdict | None:
        """None for a node that no neighbour suspects."""
        return self._verdicts.get(node)

    @property
    def gone(self) -> tuple[NodeId, ...]:
        """The nodes that are gone or have left."""
        return tuple(node for node, verdict in self._verdicts.items() if verdict != "suspect")

    def suspecting(self, node: NodeId, now: Instant) -> frozenset[NodeId]:
        """The nodes that suspect one at its present epoch."""
        return self._suspicions.of(tag_of(node), self._epoch(node), now)

    def accusers(self, node: NodeId) -> frozenset[NodeId]:
        """The nodes by whose doubts a node is gone."""
        return self._accusers.get(node, frozenset())

    @property
    def missing(self) -> Set[NodeId]:
        """Neighbours that should be linked and are not."""
        return self._missing.keys()

    # --- events -----------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Verdicts go first: a `Publish` comes back to this machine at once and may change one, and
        the older verdict must not arrive after the newer.
        """
        return sorted(self._handle(event, now), key=lambda effect: isinstance(effect, Publish))

    def _handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case StatementAccepted(author=author, body=Presence() as presence):
                return self._on_presence(author, presence, event.issued_at, now)
            case StatementAccepted(author=author, body=SuspicionReport() as report):
                return self._on_report(author, report, event.issued_at, now)
            case LinkReady(node=node):
                self._links[node] = None
                self._missing.pop(node, None)
                return [*self._publish_suspicions(now), *self._review(node, now)]
            case LinkLost():
                self._on_link_lost(event, now)
                return self._publish_suspicions(now)
            case TrustRevoked(node=node):
                return self._forget(node)
            case Leaving():
                self._leaving = True
                return self._publish_suspicions(now)
            case TimerFired():
                return self._wake(now)
            case StatementAccepted(author=author, body=LinkState(standing=standing)):
                if author == self._me and event.issued_at < self._started_at:
                    peers = self._router.tagged(link.peer for link in standing)
                    self._expect(peers, now + RETURN_NS, restored=True)
                return self._review_suspects(now)
            case PlanLoaded() | RosterLoaded():
                return self._review_suspects(now)
            case Started():
                self._started_at = now
                return []
            case _:
                assert isinstance(event, StatementAccepted)
                return []

    def next_deadline(self) -> Instant | None:
        times = [
            missing.suspect_at
            for node, missing in self._missing.items()
            if tag_of(node) not in self._own_suspicions
            and node in self._router.members
            and self._verdicts.get(node) != "left"
        ]
        times += [at for at in (self._refute_at, self._review_at) if at is not None]
        return min(times, default=None)

    def _wake(self, now: Instant) -> list[Effect]:
        effects = self._publish_suspicions(now)
        if self._refute_at is not None and self._refute_at <= now:
            effects += self._refute(now)
        if self._review_at is not None and self._review_at <= now:
            effects += self._review_suspects(now)
        return effects

    def _forget(self, node: NodeId) -> list[Effect]:
        """A node whose certificate was revoked is no member and has no verdict."""
        self._missing.pop(node, None)
        self._epochs.pop(node, None)
        self._accusers.pop(node, None)
        return [VerdictChanged(node, "alive")] if self._verdicts.pop(node, None) else []

    # --- suspicions of this node ------------------------------------------------------------------

    def _on_link_lost(self, lost: LinkLost, now: Instant) -> None:
        """Expect the node back, unless its contact has ended or we closed the link."""
        self._links.pop(lost.node, None)
        if not lost.expected and lost.code != "disconnected":
            self._expect([lost.node], now if lost.code == "silent" else now + MISSED_NS)
            if lost.node in self._missing and self._router.contact_end(lost.node, now) is not None:
                self._missing[lost.node].planned = True

    def _expect(self, nodes: list[NodeId], suspect_at: Instant, *, restored: bool = False) -> None:
        """Suspect these nodes from an instant on, if they have no link by then."""
        for node in nodes:
            if node not in self._links and node != self._me and len(self._missing) < SUSPICIONS_MAX:
                self._missing.setdefault(node, MissingNeighbour(suspect_at, restored))

    def _publish_suspicions(self, now: Instant) -> list[Effect]:
        """Publish the suspects of this node, if they have changed."""
        self._drop_excused(now)
        suspects = {
            tag_of(node): epoch
            for node, missing in self._missing.items()
            if (epoch := self._epoch(node)) is not None
            and self._verdicts.get(node) != "left"
            and (missing.suspect_at <= now or self._is_confirmed(node, epoch, now))
        }
        if self._leaving:
            suspects[tag_of(self._me)] = self._epochs[self._me]
        if suspects == self._own_suspicions:
            return []
        self._own_suspicions = suspects
        return [Publish(report_of(suspects), SUSPICIONS_TTL_NS)]

    def _drop_excused(self, now: Instant) -> None:
        """Drop nodes that have refuted since their link went down, once the contact is over."""
        for node, missing in list(self._missing.items()):
            due = missing.suspect_at <= now and missing.reprieve_ns > SPARED_NS and missing.planned
            if due and self._router.contact_end(node, now) is None:
                del self._missing[node]

    def _is_confirmed(self, node: NodeId, epoch: Instant, now: Instant) -> bool:
        """Whether another neighbour of the node suspects it, too."""
        return bool(self._suspicions.of(tag_of(node), epoch, now) - {self._me})

    def _epoch(self, node: NodeId) -> Instant | None:
        """When the latest presence of a node was issued; None for an unknown node."""
        member_epoch = self._epochs.get(node)
        if member_epoch is not None or node not in self._router.members:
            return member_epoch
        return self._router.members[node].issued_at

    # --- statements -------------------------------------------------------------------------------

    def _on_presence(
        self, node: NodeId, presence: Presence, issued_at: Instant, now: Instant
    ) -> list[Effect]:
        before = self._epoch(node)
        self._epochs[node] = issued_at
        if node == self._me:
            self._presence = presence
            if before is not None and before != issued_at:
                self._superseded.append(before)
            return []
        missing = self._missing.get(node)
        if missing is not None and tag_of(node) in self._own_suspicions and before != issued_at:
            if missing.restored:
                del self._missing[node]
            else:
                missing.suspect_at = now + missing.reprieve_ns
                missing.reprieve_ns = min(SPARED_MAX_NS, 2 * missing.reprieve_ns)
        return [*self._publish_suspicions(now), *self._review(node, now)]

    def _on_report(
        self, author: NodeId, report: SuspicionReport, issued_at: Instant, now: Instant
    ) -> list[Effect]:
        if author == self._me and report != report_of(self._own_suspicions):
            return self._on_old_report(report, now)
        tags = self._suspicions.update(author, report, issued_at)
        effects = self._publish_suspicions(now)
        if tag_of(self._me) in tags:
            effects += self._refute(now)
        for node in self._router.tagged(tags):
            effects += self._review(node, now) if node != self._me else []
        return effects

    def _on_old_report(self, report: SuspicionReport, now: Instant) -> list[Effect]:
        """Our own report from before a restart: those that have not been heard since stay suspect,
        as this node may be the only one near them.
        """
        for suspicion in report.peers:
            members = self._router.tagged((suspicion.peer,))
            nodes = [node for node in members if self._epoch(node) == suspicion.epoch]
            self._expect(nodes, now, restored=True)
        return self._publish_suspicions(now) or [
            Publish(report_of(self._own_suspicions), SUSPICIONS_TTL_NS)
        ]

    def _refute(self, now: Instant) -> list[Effect]:
        """Publish our presence again if any node suspects us: that begins a new epoch."""
        self._refute_at = None
        epochs = self._suspicions.epochs(tag_of(self._me)).difference(self._superseded)
        if not epochs or self._presence is None or self._leaving:
            return []
        refute_at = self._epochs[self._me] + REFUTED_NS
        if now < refute_at:
            self._refute_at = refute_at
            return []
        self._superseded += sorted(epochs)
        return [Publish(self._presence, PRESENCE_TTL_NS, anew=True)]

    # --- verdicts ---------------------------------------------------------------------------------

    def _review_suspects(self, now: Instant) -> list[Effect]:
        """Review all suspects."""
        self._review_at = None
        suspects = [node for node, verdict in self._verdicts.items() if verdict == "suspect"]
        effects = [effect for node in suspects for effect in self._review(node, now)]
        if "suspect" in self._verdicts.values():
            self._review_at = now + REVIEW_NS
        return effects

    def _review(self, node: NodeId, now: Instant) -> list[Effect]:
        before = self._verdicts.get(node)
        verdict = self._new_verdict(node, now)
        if verdict == before:
            return []
        if verdict is None:
            del self._verdicts[node]
        else:
            self._verdicts[node] = verdict
        if "suspect" not in self._verdicts.values():
            self._review_at = None
        elif self._review_at is None:
            self._review_at = now + REVIEW_NS
        # For routes and jobs it makes no difference whether a node is gone or has left.
        changed = VerdictChanged(node, "gone" if verdict == "left" else verdict or "alive")
        return [changed, Note(_CODES[verdict], {"node": node})]

    def _new_verdict(self, node: NodeId, now: Instant) -> Verdict | None:
        suspecting = self.suspecting(node, now)
        accusers = self._accusers.pop(node, frozenset())
        if not suspecting:
            return None
        if node in suspecting:
            return "left"
        if accusers and accusers <= suspecting:
            self._accusers[node] = suspecting
            return "gone"
        # One of its accusers hears it again: it is suspect until the next review.
        if accusers or self._router.is_reachable(node, now, WAIT_NS):
            return "suspect"
        self._accusers[node] = suspecting
        return "gone"


_CODES: dict[Verdict | None, str] = {
    "suspect": "node-suspected",
    "gone": "node-gone",
    "left": "node-left",
    None: "node-cleared",
}
