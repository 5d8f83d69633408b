"""Compares a node's passes with their prediction.

A *pass* is a contact between two nodes that the plan separates by gaps at other times. Its link
may come up and end before or after the predicted times, or fail in between, without any node having
failed. `Passes` says when such a link is worth having outside its contact, reports how it deviates
from the plan, and judges a pass only when it is over.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS, PASS_TOLERANCE_NS, PROMPT
from meshd.core import Effect, PassMissed, Publish, StatementAccepted
from meshd.network.forwarding.dialing import DIAL_TIMEOUT_NS, SETUP_LIGHT_TIMES, light_allowance_ns
from meshd.orbits.contacts.plan import Contact
from meshd.routing.router import Router
from protocols.bounds import STANDING_MAX
from protocols.record import PassDeviation, PassReport
from protocols.tag import tag_of
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant, NodeId

REPORT_TTL_NS = 24 * HOUR
"""Time to live of a `PassReport`. Each of its deviations states its own end."""

LATE_NS = SECOND
"""Time after its predicted start, on top of the light times of a handshake, that a pass is late."""

EVIDENCE_NS = 30 * SECOND
"""Predicted length below which a pass that does not happen is no evidence against the peer.

Such a pass grazes the horizon, or may lie between two dials.
"""

CLASSIFIED_NS = MINUTE
"""Time for which the answer to whether passes connect this node and a peer is reused."""


class Margin(NamedTuple):
    """An interval [begin, finish) next to a predicted contact, in which its link is tolerated."""

    begin: Instant
    finish: Instant
    is_early: bool
    """Whether the interval precedes the contact. Otherwise it follows the contact."""


class Passes:
    """Watches the passes of one node. A node in a lattice has none.

    Args:
        tolerance_ns: The length of the margins before and after each predicted contact.
    """

    def __init__(
        self, me: NodeId, router: Router, cluster: Cluster, tolerance_ns: Duration
    ) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._tolerance_ns = tolerance_ns
        self._started_at: Instant | None = None
        self._is_pass: dict[NodeId, tuple[Instant, bool]] = {}
        """Whether passes connect this node and each peer, and until when that answer is reused."""
        self._is_gap: dict[tuple[NodeId, Margin], bool] = {}
        self._gaps_mesh: object = None
        """The absent sites and the standing links for which `_is_gap` was computed."""
        self._over_until: dict[NodeId, Instant] = {}
        """The end of the margin after each pass whose link stopped working as predicted."""
        self._late_from: dict[NodeId, Instant] = {}
        """The time from which each link that an open contact lacks counts as missing."""
        self._heard_at: dict[str, Instant] = {}
        """The time at which this node last heard from the node at each site, by the site's name."""
        self._unheard: dict[NodeId, Instant] = {}
        """The predicted end of each pass whose peer has not been heard in it so far."""
        self._report = PassReport(())
        self._deadline: Instant | None = None

    def is_pass(self, node: NodeId, now: Instant) -> bool:
        """Return whether the contact with a neighbour is a pass, whose silence proves nothing."""
        if self._is_pass.get(node, (now, False))[0] <= now:
            self._is_pass = {peer: known for peer, known in self._is_pass.items() if known[0] > now}
            self._is_pass[node] = now + CLASSIFIED_NS, self._router.is_intermittent(node, now)
        return self._is_pass[node][1]

    def on_new_sky(self) -> None:
        """Forget what was concluded from another sky, whose passes may no longer be due."""
        self._is_pass = {}
        self._is_gap = {}
        self._over_until = {}
        self._unheard = {}

    def light_allowance_ns(self, node: NodeId, at: Instant) -> Duration:
        """Return the extra time for a dial or a handshake in an open contact that is very long."""
        if self._router.contact(node, at) is None:
            return 0
        return light_allowance_ns(self._router.light_time_ns(self._me, node, at) or 0)

    def expected_until(self, node: NodeId, now: Instant) -> Instant:
        """Return until when the plan explains a link to a node, which is `now` if it does not.

        A peer with another sky may open its margin earlier, by as much as the tolerance.
        """
        if self._router.contacts_with(node).open_at(now):
            return self._pass_at(node, now)[1]
        margin = self.margin(node, now) or self.margin(node, now + self._tolerance_ns)
        if margin is None:
            return self._router.contact_end(node, now) or now  # A lattice lists no contacts.
        return self._pass_at(node, margin.finish)[1] if margin.is_early else margin.finish

    # --- links outside their contacts -------------------------------------------------------------

    def margin(self, node: NodeId, now: Instant) -> Margin | None:
        """Return the margin of a contact with a node in which `now` lies, or None if there is none.

        There is none during a contact, or while an outage rules out the link.
        """
        contacts = self._router.contacts_with(node)
        if contacts.open_at(now) or self._cluster.outages.excused_until(node, now):
            return None
        begun = contacts.count_begun(now)
        before = contacts[begun - 1] if begun else None
        after = contacts[begun] if begun < len(contacts) else None
        if before and now < (until := self._tolerated(before)[1]):
            return Margin(before.finish, min(until, after.begin) if after else until, False)
        if after and now >= (since := self._tolerated(after)[0]):
            return Margin(max(since, before.finish) if before else since, after.begin, True)
        return None

    def _tolerated(self, contact: Contact) -> tuple[Instant, Instant]:
        """Return the start and end of a contact with its margins, which never leave a booking."""
        since = contact.begin - self._tolerance_ns
        until = contact.finish + self._tolerance_ns
        for begin, finish in self._router.booked_spans(contact.peer):
            if begin <= contact.begin < finish:
                return max(since, begin), min(until, finish)
        return since, until

    def is_near(self, node: NodeId, now: Instant) -> bool:
        """Return whether `now` lies in a margin in which the link to a node is worth having."""
        margin = self.margin(node, now)
        return margin is not None and self.bridges_gap(node, margin)

    def bridges_gap(self, node: NodeId, margin: Margin) -> bool:
        """Return whether the plan has no other prompt route to a node where a margin meets it.

        Only then is the link worth having. In a connected mesh, links keep to their contacts.
        """
        mesh = self._router.node_index.absent, self._router.overlay.standing
        if mesh != self._gaps_mesh:
            self._is_gap = {}
        self._gaps_mesh = mesh
        if (node, margin) not in self._is_gap:
            at = margin.finish - 2 * PROMPT.limit_ns if margin.is_early else margin.begin
            self._is_gap[node, margin] = self._router.predicts_gap(node, at)
        return self._is_gap[node, margin]

    def to_dial(self, now: Instant, until: Instant | None) -> tuple[list[NodeId], Instant | None]:
        """Return the nodes to dial outside their contacts, and when to ask again.

        Args:
            until: The next start or end of a contact, at which the caller asks again anyway.
        """
        recent = now - CLASSIFIED_NS
        self._is_gap = {key: gap for key, gap in self._is_gap.items() if key[1].finish > recent}
        self._over_until = {node: at for node, at in self._over_until.items() if at > now}
        nodes = []
        changes = [] if until is None else [until]
        for node, since in dict.fromkeys(self._margins_until(now, until or now)):
            margin = self.margin(node, since)
            if margin is None or not self.bridges_gap(node, margin):
                continue
            if since > now:
                changes.append(since)
            elif node not in self._over_until and not self._delays_contact(node, now):
                nodes.append(node)
                changes.append(margin.finish)
        return nodes, min(changes, default=None)

    def has_margin(self, node: NodeId, now: Instant, until: Instant) -> bool:
        """Return whether a contact with a node lies within the tolerance of a span of time."""
        first = next(self._router.contacts_with(node).ending_after(now - self._tolerance_ns), None)
        return first is not None and first.begin - self._tolerance_ns <= until

    def _margins_until(self, now: Instant, until: Instant) -> Iterable[tuple[NodeId, Instant]]:
        """Yield each peer with a margin between two times, and the first such time in it."""
        router = self._router
        contacts = router.own_contacts().ending_after(now - self._tolerance_ns)
        for contact in contacts if self._tolerance_ns else ():
            if contact.begin - self._tolerance_ns > until:
                return
            is_near = now < contact.begin or 0 <= now - contact.finish < self._tolerance_ns
            if is_near and (node := self._cluster.directory.node_at(contact.peer)) is not None:
                yield node, max(now, self._tolerated(contact)[0])

    def _delays_contact(self, node: NodeId, now: Instant) -> bool:
        """Return whether a dial that fails might still be pending when the next contact begins."""
        for contact in self._router.contacts_with(node).ending_after(now):
            if now < contact.begin:
                light_ns = light_allowance_ns(self._light_ns(node, now))
                return contact.begin < now + DIAL_TIMEOUT_NS + light_ns
        return False

    def on_over(self, node: NodeId, now: Instant) -> None:
        """Stop dialling a node whose link has not outlasted its contact."""
        if (margin := self.margin(node, now)) is not None:
            self._over_until[node] = margin.finish

    # --- deviations and missed passes -------------------------------------------------------------

    def on_link_lost(self, node: NodeId, now: Instant, *, was_unforeseen: bool = False) -> None:
        if was_unforeseen:  # Routes took it for a standing link, which hides that it is a pass.
            self._is_pass[node] = now + CLASSIFIED_NS, True
        self.on_heard(node, now)
        self._late_from[node] = now

    def on_link_ready(self, node: NodeId, now: Instant) -> bool:
        """Record a new link, and return whether any pass is watched or late, so needs a review."""
        self.on_heard(node, now)
        self._late_from.pop(node, None)
        return self._deadline is not None or min(self._late_from.values(), default=now + 1) <= now

    def on_statement(self, event: StatementAccepted, now: Instant) -> list[Effect]:
        """Count news of a peer as a sign of life, and replace an own report from an earlier run."""
        since = self._late_from.get(event.author) or self._unheard.get(event.author)
        if since is not None and event.issued_at >= since - CLOCK_TOLERANCE_NS:
            self.on_heard(event.author, now)
        is_own = event.author == self._me and isinstance(event.body, PassReport)
        is_stale = is_own and event.body != self._report
        return [Publish(self._report, REPORT_TTL_NS)] if is_stale else []

    def on_heard(self, node: NodeId, now: Instant) -> None:
        """Record a sign of life, with which a node has not missed its current pass."""
        self._unheard.pop(node, None)
        if (site := self._cluster.directory.site(node)) is not None:
            self._heard_at[self._cluster.geometry.names[site]] = now

    def next_deadline(self) -> Instant | None:
        return self._deadline

    def review(
        self, missing: Collection[NodeId], extra: Mapping[NodeId, Margin], now: Instant
    ) -> list[Effect]:
        """Publish how the passes deviate from the plan, and judge those that are over.

        Args:
            missing: The nodes with which this one has an open contact but no link.
            extra: The nodes to which it has a working link outside any contact, with its margin.
        """
        self._started_at = now if self._started_at is None else self._started_at
        self._late_from = {
            node: self._late_from.get(node) or now + self._grace_ns(node, now) for node in missing
        }
        effects: list[Effect] = []
        deviations = [
            PassDeviation(tag_of(node), margin.begin, margin.finish, True)
            for node, margin in extra.items()
            if self.bridges_gap(node, margin)
        ]
        awaited = ((node, at) for node, at in self._late_from.items() if at > now)
        times = [at for node, at in awaited if self._follows_gap(node, now)]
        times += [margin.finish for margin in extra.values()]
        for node, since in self._late_from.items():
            if since <= now and self.is_pass(node, now):
                begin, finish = self._pass_at(node, now)
                effects += self._expect(node, begin, finish)
                back_at = since + PASS_TOLERANCE_NS
                until = min(back_at, finish) if now < back_at else finish
                deviations.append(PassDeviation(tag_of(node), begin, until, False))
                times.append(until)
        for node, finish in list(self._unheard.items()):
            if now < finish + self._tolerance_ns:
                times.append(finish + self._tolerance_ns)
            else:
                del self._unheard[node]
                effects.append(PassMissed(node))
        self._deadline = min(times, default=None)
        return [*self._publish(deviations), *effects]

    def _follows_gap(self, node: NodeId, now: Instant) -> bool:
        """Return whether an open contact has ended a gap. Any other is missed when a dial fails."""
        begin, _ = self._pass_at(node, now)
        return self.bridges_gap(node, Margin(begin - self._tolerance_ns, begin, True))

    def _expect(self, node: NodeId, begin: Instant, finish: Instant) -> list[Effect]:
        """Await a peer that is missing from a pass, unless it was heard in that pass already.

        Returns:
            The judgement of the previous pass, if that ended only a moment ago.
        """
        assert self._started_at is not None
        heard_at = self._heard_at.get(self._cluster.directory.members[node].presence.site)
        is_heard = heard_at is not None and heard_at >= begin - self._tolerance_ns
        if is_heard or finish - max(begin, self._started_at) < EVIDENCE_NS:
            return []
        previous = self._unheard.get(node, finish)
        self._unheard[node] = finish
        return [PassMissed(node)] if previous < begin else []

    def _publish(self, deviations: list[PassDeviation]) -> list[Effect]:
        report = PassReport(tuple(sorted(deviations)[:STANDING_MAX]))
        if report == self._report:
            return []
        self._report = report
        return [Publish(report, REPORT_TTL_NS)]

    def _grace_ns(self, node: NodeId, now: Instant) -> Duration:
        handshake_ns = SETUP_LIGHT_TIMES * self._light_ns(node, now)
        return self._cluster.pace.stretch(LATE_NS) + handshake_ns

    def _light_ns(self, node: NodeId, now: Instant) -> Duration:
        """Return the light time of the present or next contact with a node, or 0 if it has none."""
        for contact in self._router.contacts_with(node).ending_after(now):
            return self._router.light_time_ns(self._me, node, max(now, contact.begin)) or 0
        return 0

    def _pass_at(self, node: NodeId, now: Instant) -> tuple[Instant, Instant]:
        """Return the start and end of the open pass, which has a contact for each of its rates."""
        contacts = self._router.contacts_with(node)
        first = max(0, contacts.count_begun(now) - 1)
        while first and contacts[first - 1].finish == contacts[first].begin:
            first -= 1
        begin = finish = 0
        for contact in (contacts[place] for place in range(first, len(contacts))):
            if contact.begin != finish:
                if contact.begin > now:
                    break
                begin = contact.begin
            finish = contact.finish
        return begin, finish
