"""The accuracy invariant of the failure detector: no healthy node is declared dead."""

from collections.abc import Container

from meshd.core import (
    CloseLink,
    FrameReceived,
    LinkDown,
    LinkFailed,
    LinkUp,
    Note,
    PlanLoaded,
    Started,
    TimerFired,
)
from meshd.network.forwarding.handshake import REFUSED
from protocols.gossip import Records
from protocols.record import read_head
from protocols.types import SECOND, Instant, LinkId, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.passes import is_optional_dial
from sim.invariants.waivers import Waiver, waive

LATELY_NS = 60 * SECOND
"""Maximum age of the restart or link failure that may justify declaring a live node dead."""

OLD_NS = 30 * SECOND
"""Age after which a link that is up at both ends is assumed to be known to all nodes."""

HANDSHAKE_NS = SECOND
"""Time within which a peer that has refused a node closes its next link, even without a reason."""

PLANNED = ("contact-ended", "disconnected")
"""The codes of orderly link closures, which are no evidence of a failure."""


class DetectorAccuracy(Invariant):
    """Checks that no live node is declared dead for a planned contact gap, or while reachable.

    The invariant keeps its own record of each node's latest failure, and of which links are up.
    """

    sees_heartbeats = True

    def __post_init__(self) -> None:
        self._down: set[NodeId] = set()
        self._trouble: dict[NodeId, Instant] = {}
        self._ends: dict[NodeId, dict[LinkId, tuple[NodeId, Instant]]] = {}
        """The open links of each node, each with its peer and the time at which it came up."""
        self._alone: dict[NodeId, tuple[Instant, Instant]] = {}
        """The first and last event of each node's latest period without any link."""
        self._refused: set[tuple[NodeId, NodeId]] = set()
        """The nodes whose latest link to a peer was refused, each with that peer."""
        self._stations: set[NodeId] = set()
        """The nodes that are ground stations in the contact plan, and so do not relay packets."""
        self._liars: set[NodeId] = set()
        """The Byzantine nodes that have advertised links which they never had."""

    def after_event(self, host: Host, step: Step) -> None:
        links = self._ends.setdefault(host.id, {})
        if not links:
            since, _ = self._alone.get(host.id, (step.now, 0))
            self._alone[host.id] = (since, step.now)
        if "links" in host.waived:
            self._liars.add(host.id)
        if type(step.event) not in (FrameReceived, TimerFired):
            self._note_event(host, step)
        if host.backlog is not None or "clock" in host.waived:
            self.on_link_failed(host.id, host.id, step.now)
        if CloseLink not in step.results and Note not in step.results:
            return
        for effect in step.effects:
            if isinstance(effect, CloseLink):
                self._ended(host, effect.link, effect.code, step.now)
            elif isinstance(effect, Note):
                self._check_verdict(host, effect, step)

    def _note_event(self, host: Host, step: Step) -> None:
        match step.event:
            case Started():
                self._down.discard(host.id)
                self.on_link_failed(host.id, host.id, step.now)
                is_transit = host.node is None or host.node.router.is_transit
                self._stations.update(() if is_transit else (host.id,))
            case PlanLoaded(plan=plan):
                site = plan.site_of(host.config.site)
                if site is not None and not plan.relays[site]:
                    self._stations.add(host.id)
            case LinkUp(link=link, node=node):
                self._ends[host.id][link] = (node, step.now)
            case LinkDown(link=link, code=code):
                self._ended(host, link, code, step.now)
            case LinkFailed(node=node):
                self._dial_failed(host, node, step)

    def _ended(self, host: Host, link: LinkId, code: str, now: Instant) -> None:
        ended = self._ends[host.id].pop(link, None)
        if ended is None:
            return
        peer, since = ended
        is_refused_again = (host.id, peer) in self._refused and now - since < HANDSHAKE_NS
        if code == REFUSED or is_refused_again:  # The link has carried no news.
            self._refused.add((host.id, peer))
        else:
            self._refused.discard((host.id, peer))
            if not self._ends[host.id]:
                self._alone[host.id] = (now, now)
        if code not in PLANNED:
            self.on_link_failed(host.id, peer, now)

    def _dial_failed(self, host: Host, peer: NodeId, step: Step) -> None:
        """Record a failed dial, unless it was only a try in the margin of a pass.

        A pass is judged when its margin is over, so a failure during it counts until then.
        """
        router = host.running.router
        local_time = step.local_time
        ends_at = router.contact_end(peer, local_time)
        if ends_at is not None and router.is_intermittent(peer, local_time):
            left_ns = ends_at - local_time + host.config.pass_tolerance_ns
            self.on_link_failed(host.id, peer, step.now + left_ns)
        elif ends_at is not None or not is_optional_dial(host, peer, local_time):
            self.on_link_failed(host.id, peer, step.now)

    def on_link_failed(self, node: NodeId, peer: NodeId, at: Instant) -> None:
        """Record a failure that may justify declaring either end of a link dead."""
        for end in (node, peer):
            self._trouble[end] = max(at, self._trouble.get(end, at))

    def on_killed(self, host: Host) -> None:
        self._down.add(host.id)
        self._ends.pop(host.id, None)

    def _check_verdict(self, host: Host, note: Note, step: Step) -> None:
        now = step.now
        if note.code == "node-cleared":
            self.reached["a node was doubted and cleared"] += 1
        if note.code != "node-gone":
            return
        node = NodeId(str(note.fields["node"]))
        self.reached["a node was held for gone"] += 1
        if node in self._down:
            return
        stale_at = self._trouble.get(node, -LATELY_NS) + LATELY_NS
        lately = now < stale_at or any(
            self._was_alone(end, stale_at, now - LATELY_NS) for end in (host.id, node)
        )
        reachable = node in self._reachable_from(host, now, self._ends) and not _is_delayed(step)
        if (lately and not reachable) or self._is_excused(host, node):
            return
        require(
            lately, "no node is declared dead because of a planned contact gap", host.name, node
        )
        is_hidden = "neighbourhood" in host.waived and node not in self._reachable_from(
            host, now, host.running.cluster.directory.members
        )
        is_fair = waive(self.reached, Waiver.DORMANT_SITES, is_hidden)
        require(is_fair, "no reachable node is declared dead", host.name, node)

    def _was_alone(self, node: NodeId, begin: Instant, finish: Instant) -> bool:
        """Return whether a node had no link in a period, so that no refutation could pass it."""
        since, until = self._alone.get(node, (begin, 0))
        return since < begin and (not self._ends.get(node) or until > finish)

    def _is_excused(self, host: Host, node: NodeId) -> bool:
        """Return whether a host's verdict on a node rests on a wrong clock or on a liar's word."""
        is_deceived = not self._liars.isdisjoint(host.running.membership.accusers(node))
        return waive(self.reached, Waiver.WRONG_CLOCK, "clock" in host.waived) or waive(
            self.reached, Waiver.LYING_NODE, is_deceived
        )

    def _reachable_from(self, host: Host, now: Instant, known: Container[NodeId]) -> set[NodeId]:
        """Return the `known` nodes that a host reaches over links that are older than `OLD_NS`."""
        found = {host.id}
        edge = [host.id]
        while edge:
            here = edge.pop()
            for link, (there, since) in self._ends.get(here, {}).items():
                other = self._ends.get(there, {}).get(link)
                old = other is not None and now - max(since, other[1]) > OLD_NS
                if old and there in known and there not in found:
                    found.add(there)
                    edge += [] if there in self._stations else [there]
        return found


def _is_delayed(step: Step) -> bool:
    """Return whether a node reads old gossip only now, so that newer news is queued behind it."""
    if not isinstance(step.message, Records):
        return False
    dates = (read_head(record).issued_at for record in step.message.records)
    return max(dates, default=step.now) < step.now - OLD_NS
