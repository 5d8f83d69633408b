"""The membership state machine, which decides whether nodes are suspect, dead or have left.

As in SWIM, a node that falls silent is suspected by its neighbours, and refutes the suspicion by
publishing a newer presence statement. The issue time of a node's latest presence is its epoch,
which serves as SWIM's incarnation number.

Unlike in SWIM, silence counts only while a link should be up, and there is no suspicion timeout: a
suspect is declared dead ("gone") as soon as no route leads to it. A node is not suspected during an
outage that it has announced. No route leads to a satellite between its passes either, so there
silence is counted in whole passes: a node is suspect after missing one, and dead after two.

A neighbour whose clock is far ahead finds all packets expired, so it is suspected as if silent.
"""

from collections import deque
from collections.abc import Collection, Set
from dataclasses import dataclass
from typing import Literal, TypeAlias

from meshd.base.waits import Backoff
from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PROMPT
from meshd.core import (
    ClockMeasured,
    Effect,
    Event,
    Leaving,
    LinkLost,
    LinkReady,
    NodeForgotten,
    Note,
    OutagesChanged,
    PassMissed,
    PlanLoaded,
    Publish,
    RosterLoaded,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
    VerdictChanged,
)
from meshd.network.bursts import ReviewThrottle
from meshd.network.membership.sky_switch import SkySwitch
from meshd.network.membership.suspicions import SUSPICIONS_TTL_NS, Suspicions, report_of
from meshd.routing.router import Router
from protocols.bounds import SUSPICIONS_MAX
from protocols.record import LinkState, Presence, Suspicion, SuspicionReport
from protocols.tag import tag_of
from protocols.types import HOUR, MINUTE, SECOND, Instant, NodeId

PRESENCE_TTL_NS = 24 * HOUR
"""Time to live of a presence, the statement in which a node announces its name and addresses."""

MISSED_NS = 2 * SECOND
"""Grace period for a neighbour to reconnect after an unexpected link loss before it is suspected.

It keeps a quick restart or a corrupt frame from counting as a failure. There is no grace period if
the link was closed because heartbeats went unanswered.
"""

RETURN_NS = 20 * SECOND
"""Time that former neighbours have to reconnect after this node restarts, before it suspects them.

They redial at intervals of up to 8 s.
"""

SUSPICION_BACKOFF = Backoff(10 * SECOND, 10 * MINUTE)
"""Delay before this node again suspects a neighbour that has refuted its suspicion.

It grows with each refutation, because a link can be broken while both its ends are alive. It is
skipped if another node suspects the neighbour too.
"""


REFUTED_NS = SECOND // 2
"""Minimum interval between two refutations by this node of suspicions against it."""


REVIEW_NS = SECOND
"""Interval at which suspects are rechecked, because the last route to one may have closed."""

AWAITED_REVIEW_NS = MINUTE
"""Interval at which suspects are rechecked if all of them await a pass, which may take hours."""

MISSED_PASSES_MAX = 2
"""Number of passes in which nobody hears a node, after which it is declared dead."""

SUPERSEDED_NS = 7 * 24 * HOUR
"""Age at which a node forgets an earlier epoch. A later suspicion of it costs one refutation."""

_SUPERSEDED_MAX = 64
"""Number of its own earlier epochs that a node remembers, to avoid refuting them again."""

Verdict: TypeAlias = Literal["suspect", "gone", "left"]
"""The status of a node that is not considered alive. "gone" means declared dead."""


@dataclass(slots=True)
class MissingNeighbour:
    """A neighbour that should have a link to this node but does not."""

    suspect_at: Instant
    """Time from which the neighbour is suspected if it has not reconnected."""
    restored: bool = False
    """Whether the entry was recovered from statements that this node published before a restart.

    Such an entry is removed as soon as the neighbour refutes the suspicion.
    """
    planned: bool = False
    """Whether the link went down during a planned contact."""
    refutations: int = 0
    """Number of this node's suspicions that the neighbour has refuted while it was missing."""
    passes: int = 0
    """Number of passes that the neighbour has missed. A refutation removes such an entry too."""


class Membership:
    """State machine that suspects missing neighbours and derives a verdict on every node.

    - **suspect**: at least one neighbour suspects the node at its current epoch (incarnation).
    - **gone**: the node is suspect and no route leads to it, so every neighbour that could hear it
      has lost it. A single accuser suffices only if no later route avoids the link that failed. The
      verdict persists across gaps in the contact plan, until an accuser hears from the node again
      or the node publishes a new presence.
    - **left**: the node has reported itself as suspect, which announces a graceful shutdown, or a
      version of the sky has retired its site.

    A live suspect refutes the suspicion by republishing its presence, which starts a new epoch.
    """

    def __init__(
        self, me: NodeId, router: Router, cluster: Cluster, switch: SkySwitch | None = None
    ) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._switch = switch
        self._epochs: dict[NodeId, Instant] = {}
        self._suspicions = Suspicions()
        self._own_suspicions: dict[int, Suspicion] = {}
        """The suspicions that this node has published, by the tags of their suspects."""
        self._links: dict[NodeId, None] = {}
        self._missing: dict[NodeId, MissingNeighbour] = {}
        self._verdicts: dict[NodeId, Verdict] = {}
        self._accusers: dict[NodeId, frozenset[NodeId]] = {}
        """Map from each node that is declared dead to the nodes that suspect it."""
        self._awaited: set[NodeId] = set()
        """The unreachable suspects on which a later contact will give a second opinion."""
        self._spared: dict[NodeId, Instant] = {}
        """The time until which each suspect stays one whatever its routes, unless news arrives."""
        self._retiring: set[NodeId] = set()
        """The nodes that had a retirement, past or pending, when outages last changed."""
        self._plan_ids = router.plan_ids
        self._presence: Presence | None = None
        self._superseded: deque[Instant] = deque(maxlen=_SUPERSEDED_MAX)
        """This node's earlier epochs. Suspicions that name one of them need no refutation."""
        self._leaving = False
        self._started_at: Instant = 0
        self._refute_at: Instant | None = None
        self._review_at: Instant | None = None
        self._report_throttle = ReviewThrottle()
        self._verdict_throttle = ReviewThrottle()

    def verdict(self, node: NodeId) -> Verdict | None:
        """Return "suspect", "gone" (declared dead) or "left" for a node, or None if it is
        unsuspected.
        """
        return self._verdicts.get(node)

    @property
    def gone(self) -> tuple[NodeId, ...]:
        """The nodes that have been declared dead or have left the mesh gracefully."""
        return tuple(node for node, verdict in self._verdicts.items() if verdict != "suspect")

    def suspecting(self, node: NodeId, now: Instant) -> frozenset[NodeId]:
        """Return the nodes that suspect `node` at its current epoch (incarnation)."""
        return self._suspicions.of(tag_of(node), self._epoch(node), now)

    def accusers(self, node: NodeId) -> frozenset[NodeId]:
        """Return the nodes whose suspicions got `node` declared dead; empty if it is not dead."""
        return self._accusers.get(node, frozenset())

    @property
    def missing(self) -> Set[NodeId]:
        """The neighbours that should currently have a link to this node but do not."""
        return self._missing.keys()

    # --- events -----------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Process one event and return its effects, with any `Publish` effects last.

        A `Publish` is fed back into this state machine immediately and may change a verdict.
        Putting it last ensures that an older verdict is never reported after a newer one.
        """
        return sorted(self._handle(event, now), key=lambda effect: isinstance(effect, Publish))

    def _handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case StatementAccepted(author=author, body=Presence() as presence):
                return self._on_presence(author, presence, event.issued_at, now)
            case StatementAccepted(author=author, body=SuspicionReport() as report):
                return self._on_report(author, report, event.issued_at, now)
            case LinkReady(node=node):
                return self._on_link_ready(node, now)
            case LinkLost() | PassMissed() | ClockMeasured():
                self._on_silence(event, now)
                return self._publish_soon(now)
            case TrustRevoked(node=node) | NodeForgotten(node=node):
                is_revoked = isinstance(event, TrustRevoked)
                return self._forget(node) + (self._dismiss_report(node, now) if is_revoked else [])
            case Leaving():
                self._leaving = True
                return self._publish_suspicions(now)
            case TimerFired():
                return self._wake(now)
            case StatementAccepted(author=author, body=LinkState(standing=standing)):
                if author == self._me and event.issued_at < self._started_at:
                    peers = self._cluster.directory.tagged(link.peer for link in standing)
                    suspect_at = now + self._cluster.pace.stretch(RETURN_NS)
                    self._expect(peers, suspect_at, restored=True)
                is_deferred = self._verdict_throttle.defer(len(self._suspects()), now)
                return [] if is_deferred else self._review_suspects(now)
            case PlanLoaded() | RosterLoaded() | OutagesChanged():
                self._follow_sky(now)
                return self._review_suspects(now) + self._review_outages(event, now)
            case Started():
                self._started_at = now
                return []
            case _:
                assert isinstance(event, StatementAccepted)
                return []

    def next_deadline(self) -> Instant | None:
        report_at = self._report_throttle.due_at or self._next_suspicion_at()
        times = (report_at, self._refute_at, self._review_at, self._verdict_throttle.due_at)
        return min([at for at in times if at is not None], default=None)

    def _next_suspicion_at(self) -> Instant | None:
        times = [
            missing.suspect_at
            for node, missing in self._missing.items()
            if tag_of(node) not in self._own_suspicions
            and node in self._cluster.directory.members
            and self._verdicts.get(node) != "left"
        ]
        return min(times, default=None)

    def _wake(self, now: Instant) -> list[Effect]:
        effects = self._publish_soon(now)
        if self._refute_at is not None and self._refute_at <= now:
            effects += self._refute(now)
        is_due = self._review_at is not None and self._review_at <= now
        if is_due or self._verdict_throttle.is_due(now):
            effects += self._review_suspects(now)
        return effects

    def _forget(self, node: NodeId) -> list[Effect]:
        """Remove a node whose certificate or presence is no longer valid, with its verdict."""
        self._missing.pop(node, None)
        self._epochs.pop(node, None)
        self._accusers.pop(node, None)
        self._awaited.discard(node)
        self._spared.pop(node, None)
        return [VerdictChanged(node, "alive")] if self._verdicts.pop(node, None) else []

    def _dismiss_report(self, author: NodeId, now: Instant) -> list[Effect]:
        """Discard the report of a node that is not trusted, since its suspects cannot refute it."""
        tags = self._suspicions.update(author, SuspicionReport(()), now)
        suspects = self._cluster.directory.tagged(tags)
        others = (node for node in suspects if node not in (self._me, author))
        return [effect for node in others for effect in self._review(node, now)]

    # --- suspicions of this node ------------------------------------------------------------------

    def _on_link_ready(self, node: NodeId, now: Instant) -> list[Effect]:
        self._links[node] = None
        self._review_clock(node, now)
        effects = self._publish_soon(now)
        if tag_of(node) in self._own_suspicions:
            return effects  # The node is reviewed when the deferred report withdraws the suspicion.
        return effects + self._review(node, now)

    def _review_clock(self, node: NodeId, now: Instant) -> None:
        """Count a linked neighbour as missing while its clock is too far ahead for it to hear.

        If all of several neighbours seem to be ahead, it is this node's clock that is wrong.
        """
        errors = self._cluster.clocks.errors
        is_outvoted = len(self._links) > 1 and self._links.keys() <= errors.keys()
        for each in self._links if is_outvoted else self._links.keys() & {node}:
            if each in errors and errors[each].ahead_ns < 0 and not is_outvoted:
                grace_ns = self._cluster.pace.stretch(MISSED_NS)
                self._missing.setdefault(each, MissingNeighbour(now + grace_ns))
            else:
                self._missing.pop(each, None)

    def _on_silence(self, lost: LinkLost | PassMissed | ClockMeasured, now: Instant) -> None:
        """Mark a neighbour as missing, unless its link was expected to end or closed on purpose."""
        if isinstance(lost, ClockMeasured):
            self._review_clock(lost.node, now)
            return
        if isinstance(lost, PassMissed):
            self._count_missed_passes(lost.node, 1, now)
            return
        if lost.node in self._links:
            del self._links[lost.node]
            self._missing.pop(lost.node, None)  # Only its clock can have put it there.
        if lost.code == "disconnected":
            self._missing.pop(lost.node, None)  # A caller tells this only when it is dialled back.
        elif not lost.expected:
            grace_ns = 0 if lost.code == "silent" else self._cluster.pace.stretch(MISSED_NS)
            self._expect([lost.node], now + grace_ns * self._cluster.local_health.multiplier)
            if lost.node in self._missing and self._router.contact_end(lost.node, now) is not None:
                self._missing[lost.node].planned = True

    def _follow_sky(self, now: Instant) -> None:
        """Excuse the neighbours whose lost links a new sky lacks. They may have switched first."""
        if self._plan_ids == self._router.plan_ids:
            return
        self._plan_ids = self._router.plan_ids
        if self._switch:
            self._switch.on_switch(now)
        for node, missing in list(self._missing.items()):
            is_unreported = missing.planned and tag_of(node) not in self._own_suspicions
            if is_unreported and self._router.contact_end(node, now) is None:
                del self._missing[node]

    def _count_missed_passes(self, node: NodeId, passes: int, now: Instant) -> None:
        self._expect([node], now)
        if missing := self._missing.get(node):
            missing.passes = min(missing.passes + passes, MISSED_PASSES_MAX)

    def _expect(self, nodes: list[NodeId], suspect_at: Instant, *, restored: bool = False) -> None:
        """Mark nodes as missing, to be suspected at `suspect_at` unless they have a link
        by then.
        """
        for node in nodes:
            if node not in self._links and node != self._me and len(self._missing) < SUSPICIONS_MAX:
                self._missing.setdefault(node, MissingNeighbour(suspect_at, restored))

    def _publish_soon(self, now: Instant) -> list[Effect]:
        """Publish this node's suspicions now, or later if many of them change in a burst."""
        entries = max(len(self._missing), len(self._own_suspicions))
        return [] if self._report_throttle.defer(entries, now) else self._publish_suspicions(now)

    def _publish_suspicions(self, now: Instant) -> list[Effect]:
        """Recompute which neighbours this node suspects, and publish the set if it has changed."""
        self._report_throttle.on_review(now)
        self._drop_excused(now)
        self._postpone_for_switch(now)
        away = self._postpone_for_outages(now)
        suspects = {
            tag_of(node): Suspicion(tag_of(node), epoch, missing.passes)
            for node, missing in self._missing.items()
            if node not in away
            and (epoch := self._epoch(node)) is not None
            and self._verdicts.get(node) != "left"
            and (missing.suspect_at <= now or self._is_confirmed(node, epoch, now))
        }
        if self._leaving:
            suspects[tag_of(self._me)] = Suspicion(tag_of(self._me), self._epochs[self._me])
        if suspects == self._own_suspicions:
            return []
        self._own_suspicions = suspects
        return [Publish(report_of(suspects), SUSPICIONS_TTL_NS)]

    def _postpone_for_switch(self, now: Instant) -> None:
        """Postpone new suspicions while a version that this node lacks may explain a lost link."""
        for node, missing in self._missing.items():
            is_due = missing.suspect_at <= now and tag_of(node) not in self._own_suspicions
            if self._switch and is_due and missing.planned and not missing.passes:
                peer_now = now - self._cluster.outages.ahead_ns(node)
                if self._switch.is_late(now, peer_now):
                    missing.suspect_at = now + self._cluster.pace.stretch(REVIEW_NS)

    def _postpone_for_outages(self, now: Instant) -> set[NodeId]:
        """Postpone new suspicions that a planned outage explains, and return those nodes."""
        away = set()
        for node, missing in self._missing.items():
            until = self._cluster.outages.excused_until(node, now)
            if until and tag_of(node) not in self._own_suspicions:
                missing.suspect_at = until
                away.add(node)
        return away

    def _drop_excused(self, now: Instant) -> None:
        """Stop expecting retired neighbours, and those that refuted a suspicion in a past contact.

        A node that is retired itself expects nobody.
        """
        is_retired = self._cluster.outages.is_retired
        for node, missing in list(self._missing.items()):
            has_refuted = missing.refutations > 0 and missing.planned
            is_over = has_refuted and self._router.contact_end(node, now) is None
            if is_over or is_retired(node, now) or is_retired(self._me, now):
                del self._missing[node]

    def _is_confirmed(self, node: NodeId, epoch: Instant, now: Instant) -> bool:
        """Return whether any node other than this one suspects `node` at the given epoch."""
        return bool(self._suspicions.of(tag_of(node), epoch, now) - {self._me})

    def _epoch(self, node: NodeId) -> Instant | None:
        """Return a node's epoch, the issue time of its latest presence, or None if it is
        unknown.
        """
        member_epoch = self._epochs.get(node)
        if member_epoch is not None or node not in self._cluster.directory.members:
            return member_epoch
        return self._cluster.directory.members[node].issued_at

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
            while self._superseded and self._superseded[0] < issued_at - SUPERSEDED_NS:
                self._superseded.popleft()
            return []
        missing = self._missing.get(node)
        if missing is not None and tag_of(node) in self._own_suspicions and before != issued_at:
            if missing.restored or missing.passes:
                del self._missing[node]
            else:
                missing.suspect_at = now + SUSPICION_BACKOFF.delay_ns(missing.refutations)
                missing.refutations += 1
        return [*self._publish_soon(now), *self._review(node, now)]

    def _on_report(
        self, author: NodeId, report: SuspicionReport, issued_at: Instant, now: Instant
    ) -> list[Effect]:
        if author == self._me and report != report_of(self._own_suspicions):
            return self._on_old_report(report, now)
        tags = self._suspicions.update(author, report, issued_at)
        effects = self._publish_suspicions(now) if author == self._me else self._publish_soon(now)
        if tag_of(self._me) in tags:
            effects += self._refute(now)
        for node in self._cluster.directory.tagged(tags):
            effects += self._review(node, now) if node != self._me else []
        return effects

    def _on_old_report(self, report: SuspicionReport, now: Instant) -> list[Effect]:
        """Restore the suspicions that this node published before a restart.

        Nodes that have not published a new presence since then remain suspected, because this node
        may be their only neighbour.
        """
        for suspicion in report.peers:
            members = self._cluster.directory.tagged((suspicion.peer,))
            nodes = [node for node in members if self._epoch(node) == suspicion.epoch]
            for node in [node for node in nodes if node not in self._missing]:
                self._expect([node], now, restored=True)
                self._count_missed_passes(node, suspicion.passes, now)
        return self._publish_suspicions(now) or [
            Publish(report_of(self._own_suspicions), SUSPICIONS_TTL_NS)
        ]

    def _refute(self, now: Instant) -> list[Effect]:
        """Refute any current suspicion of this node by republishing its presence with a new epoch.

        Refutations are rate-limited to one per `REFUTED_NS`.
        """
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

    def _suspects(self) -> list[NodeId]:
        return [node for node, verdict in self._verdicts.items() if verdict == "suspect"]

    def _review_suspects(self, now: Instant) -> list[Effect]:
        """Recompute the verdict on every suspect, and schedule another review if any suspects
        remain.
        """
        self._review_at = None
        self._verdict_throttle.on_review(now)
        effects = [effect for node in self._suspects() for effect in self._review(node, now)]
        self._schedule_review(now)
        return effects

    def _schedule_review(self, now: Instant) -> None:
        suspects = self._suspects()
        times = (
            self._spared.get(node)
            or now + (AWAITED_REVIEW_NS if node in self._awaited else REVIEW_NS)
            for node in suspects
        )
        at = max(min(times, default=now), now + REVIEW_NS)
        self._review_at = min(at, self._review_at or at) if suspects else None

    def _review_outages(self, event: Event, now: Instant) -> list[Effect]:
        """Recompute the suspicions and verdicts that a change of planned outages can affect."""
        if not isinstance(event, OutagesChanged):
            return []
        outages = self._cluster.outages
        others = sorted({*outages.schedules, *outages.departures, *self._retiring} - {self._me})
        self._retiring = set(outages.departures)
        reviews = [effect for node in others for effect in self._review(node, now)]
        return [*self._publish_suspicions(now), *reviews]

    def _review(self, node: NodeId, now: Instant) -> list[Effect]:
        before = self._verdicts.get(node)
        spared_until = self._spared.pop(node, None)
        verdict = self._new_verdict(node, now)
        if verdict == before:
            if spared_until not in (None, self._spared.get(node)):
                self._schedule_review(now)
            return []
        if verdict is None:
            del self._verdicts[node]
        else:
            self._verdicts[node] = verdict
        self._schedule_review(now)
        # Routing and scheduling treat a node that has left like one that was declared dead.
        changed = VerdictChanged(
            node, "gone" if verdict == "left" else verdict or "alive", has_left=verdict == "left"
        )
        return [changed, Note(_CODES[verdict], {"node": node})]

    def _new_verdict(self, node: NodeId, now: Instant) -> Verdict | None:
        suspecting = self.suspecting(node, now)
        accusers = self._accusers.pop(node, frozenset())
        self._awaited.discard(node)
        if node in suspecting or self._cluster.outages.is_retired(node, now):
            return "left"
        if not suspecting:
            return None
        is_away = self._cluster.outages.is_away(node, now)
        if is_away and node not in self._verdicts:
            return None  # its accusers have not heard of the outage
        if accusers and accusers <= suspecting:
            self._accusers[node] = suspecting
            return "gone"
        if not accusers and (until := self._spared_until(node, now)):
            self._spared[node] = until
            return "suspect"
        # If an accuser has withdrawn, a dead node is only suspect until the next review. Routes
        # avoid a node during its outage, so the lack of one proves nothing then.
        if accusers or is_away or self._is_in_contact(node, now):
            return "suspect"
        if self._deserves_patience(node, now):
            self._awaited.add(node)
            return "suspect"
        self._accusers[node] = suspecting
        return "gone"

    def _is_in_contact(self, node: NodeId, now: Instant) -> bool:
        """Return whether gossip, which even drained nodes pass on, reaches a node without a gap."""
        return self._router.is_reachable(node, now, PROMPT, through_drained=True)

    def _spared_until(self, node: NodeId, now: Instant) -> Instant | None:
        """Return when the report expires of a sole accuser that has counted too few passes.

        No route can change the verdict on such a suspect, so it need not be polled through the gap.
        """
        tag = tag_of(node)
        passes = self._suspicions.missed_passes(tag, self._epoch(node), now)
        if len(passes) != 1 or node in self._cluster.outages.departures:
            return None
        ((accuser, count),) = passes.items()
        return self._suspicions.expiry(tag, accuser) if 0 < count < MISSED_PASSES_MAX else None

    def _deserves_patience(self, node: NodeId, now: Instant) -> bool:
        """Return whether an unreachable suspect may well be alive, as a later contact will show.

        The passes that several accusers have counted add up only while they are in contact with
        this node. An accuser behind a gap may have heard the suspect since it made its report.
        """
        passes = self._suspicions.missed_passes(tag_of(node), self._epoch(node), now)
        if self._me not in passes and self._is_beyond_plan(node):
            return True
        if 0 in passes.values():
            return len(passes) == 1 and self._has_second_opinion(node, now)
        if self._is_hearsay(node, passes, now):
            return True
        if len(passes) == 1 or max(passes.values()) >= MISSED_PASSES_MAX:
            return max(passes.values()) < MISSED_PASSES_MAX
        near = (each for each in passes if self._is_in_contact(each, now))
        return sum(map(passes.__getitem__, near)) < MISSED_PASSES_MAX

    def _is_beyond_plan(self, node: NodeId) -> bool:
        """Return whether a node is at a site that this node's plan lacks, and so has no route."""
        member = self._cluster.directory.members.get(node)
        geometry = self._cluster.geometry
        if member is None or not member.presence.site or not geometry.names:
            return False
        return geometry.site_of(member.presence.site) is None

    def _is_hearsay(self, node: NodeId, accusers: Collection[NodeId], now: Instant) -> bool:
        """Return whether all accusers are beyond passes, and a route avoids their links to a node.

        Their counts may be hours old, and a satellite with wrong elements misses every station.
        """
        router = self._router
        if not all(router.is_intermittent(accuser, now) for accuser in accusers):
            return False
        links = tuple((accuser, node) for accuser in sorted(accusers))
        return router.gossip_route(node, now, links) is not None

    def _has_second_opinion(self, node: NodeId, now: Instant) -> bool:
        """Return whether a later contact will show if a suspect or only one link has failed.

        Routes avoid the failed link for as long as its contact lasts. A ground station with one
        antenna has only one witness at a time, which is believed unless this node is itself alone.
        """
        router = self._router
        if self._links and self._cluster.geometry.is_ground(self._cluster.directory.site(node)):
            return False
        return router.gossip_route(node, now) is not None


_CODES: dict[Verdict | None, str] = {
    "suspect": "node-suspected",
    "gone": "node-gone",
    "left": "node-left",
    None: "node-cleared",
}
"""The code of the note that is emitted when a node gets each verdict; None means cleared."""
