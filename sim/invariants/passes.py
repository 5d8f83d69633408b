"""The links of passes: when they may be open, and the record of the passes that nodes missed.

A late, short or broken pass is no fault. A node has missed a pass if it had no working link in the
whole tolerance. Each of the following is a violation:

- A live node is suspected, unless it has missed a pass.
- A live node is declared dead, unless it has missed two passes in a row, or passes of two different
  peers.
- A lease or an offer expires, or an election begins, unless some node has missed a pass.
- A holder whose lease has expired drops its work, unless the shard has a result, or the job has
  ended.

Two more checks apply to every scenario. A planned link must close within the tolerance after its
contact, and a run that is adopted after its lease has expired must have the shard's current inputs.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.core import Event, PlanLoaded, TimerFired
from meshd.network.forwarding.passes import EVIDENCE_NS
from meshd.orbits.contacts.plan import ContactPlan
from protocols.forward import Packet
from protocols.types import SECOND, Duration, Instant, NodeId
from sim.engine.host import Host
from sim.engine.links import DIAL_TIMEOUT_NS
from sim.invariants.invariant import Invariant, Step, require

CLOSING_NS = 5 * SECOND
"""Time that a node has to close a link, and the interval at which its links are checked."""


class PassLinks(Invariant):
    """Checks that a planned link is open only within the tolerance around one of its contacts.

    The contact may be one that only the peer predicts, if the two nodes have different skies.
    A node that has stood still closes its links when its timer fires, so they are checked then.
    """

    def __post_init__(self) -> None:
        self._checked_at: dict[NodeId, Instant] = {}
        self._plans: dict[NodeId, tuple[Host, ContactPlan]] = {}
        """The host of each node, and the plan that it was given last."""

    def concerns(self, host: Host) -> bool:
        return host.running.router.plan is not None

    def after_event(self, host: Host, step: Step) -> None:
        if type(step.event) is PlanLoaded:
            self._plans[host.id] = host, step.event.plan
        if step.message is None and type(step.event) is not TimerFired:
            return
        now = step.local_time
        router = host.running.router
        if router.plan is None:
            return
        if type(step.message) is Packet and step.message.hops:
            self._count_use(host, step.message.hops[-1].node, now)
        if type(step.event) is not TimerFired:
            return
        if abs(now - self._checked_at.get(host.id, 0)) < CLOSING_NS:
            return
        self._checked_at[host.id] = now
        for link in host.running.neighbours.view():
            if (
                not link.dialled
                and link.node in host.running.cluster.clocks.errors
                and host.running.cluster.steady.ahead_ns
            ):
                continue  # The node's date has jumped, so the peer's plan ends the link.
            if link.ready and not link.standing and router.contact(link.node, now) is None:
                is_near = _is_near_pass(host, link.node, now, CLOSING_NS)
                is_near = is_near or self._is_expected_by_peer(host, link.node, step.now)
                require(is_near, "no link outlasts its pass by over the tolerance", host.name, link)

    def _is_expected_by_peer(self, host: Host, peer: NodeId, true_now: Instant) -> bool:
        """Return whether a peer with another sky predicts a pass with a host, by its own clock.

        The peer's plan also decides while the host has yet to learn the peer's site, or knows that
        their clocks disagree.
        """
        if peer not in self._plans or host.id not in self._plans:
            return False
        other, plan = self._plans[peer]
        now = other.local_time(true_now)
        can_predict = (
            host.running.cluster.directory.site(peer) is not None
            and peer not in host.running.cluster.clocks.errors
        )
        if can_predict and plan.sky_digest == self._plans[host.id][1].sky_digest:
            return False
        margin_ns = host.config.pass_tolerance_ns + CLOSING_NS
        passes = predicted_passes(plan, other.config.site, host.config.site)
        return any(begin - margin_ns <= now < finish + margin_ns for begin, finish in passes)

    def _count_use(self, host: Host, peer: NodeId, now: Instant) -> None:
        node = host.running
        if node.router.contact(peer, now) or node.neighbours.wants_standing_link(peer):
            return
        for begin, finish in _predicted(host, peer):
            if begin - PASS_TOLERANCE_NS <= now < begin - CLOSING_NS:
                self.reached["a link was used before its predicted pass"] += 1
            if finish + CLOSING_NS <= now < finish + PASS_TOLERANCE_NS:
                self.reached["a link was used after its predicted pass"] += 1


class MissedPass(NamedTuple):
    """A predicted pass in whose whole window a node had no working link to its peer."""

    listener: NodeId
    peer: NodeId
    begin: Instant
    finish: Instant
    streak: int
    """Number of passes that the peer has missed in a row, without those too short to count."""

    @property
    def is_evidence(self) -> bool:
        """Whether the pass is long enough to count against the peer."""
        return self.finish - self.begin >= EVIDENCE_NS


class PassLog:
    """Records when each node had a working link to each peer, by its own clock."""

    def __init__(self) -> None:
        self._since: dict[NodeId, dict[NodeId, Instant]] = {}
        self._heard: dict[tuple[NodeId, NodeId], list[tuple[Instant, Instant]]] = {}
        self._starts: dict[NodeId, list[Instant]] = {}
        self._plans: dict[NodeId, tuple[Instant, ContactPlan]] = {}
        """The latest plan of each node, with the time at which the node got it."""
        self._digests: set[str] = set()
        self._former: dict[tuple[NodeId, str], list[tuple[Instant, Instant]]] = {}
        """The passes of each site that a node's earlier plans predicted while it had them.

        The plans themselves are not kept, because a long run has a new one every day.
        """
        self._cancelled: dict[NodeId, list[tuple[Instant, Instant]]] = {}
        """The coming passes of each node that a new version of the sky has removed."""

    def on_setup(self, host: Host, event: Event, now: Instant) -> None:
        """Record that a node has started, or has been given a plan."""
        if isinstance(event, PlanLoaded):
            self._digests.add(event.plan.digest)
            since, plan = self._plans.setdefault(host.id, (now, event.plan))
            if plan is not event.plan:
                self._plans[host.id] = now, event.plan
                self._keep_passes(host, plan, since, now)
                if plan.sky_digest != event.plan.sky_digest:
                    self._note_cancelled(host, plan, event.plan, now)
        else:
            self._since[host.id] = {}
            self._starts.setdefault(host.id, []).append(now)

    def _note_cancelled(self, host: Host, old: ContactPlan, new: ContactPlan, now: Instant) -> None:
        site = old.site_of(host.config.site)
        for peer in {each.peer for each in old.contacts_of(site)} if site is not None else ():
            kept = predicted_passes(new, host.config.site, old.names[peer])
            self._cancelled.setdefault(host.id, []).extend(
                (begin, finish)
                for begin, finish in _passes(old, site, peer)
                if now < begin and not any(start < finish and begin < end for start, end in kept)
            )

    def is_in_cancelled_pass(self, host: Host, now: Instant) -> bool:
        """Return whether a node would be in a pass now, had a version not removed it."""
        passes = self._cancelled.get(host.id, ())
        return any(begin <= now < finish + PASS_TOLERANCE_NS for begin, finish in passes)

    def _keep_passes(self, host: Host, plan: ContactPlan, since: Instant, until: Instant) -> None:
        site = plan.site_of(host.config.site)
        for peer in {each.peer for each in plan.contacts_of(site)} if site is not None else ():
            self._former.setdefault((host.id, plan.names[peer]), []).extend(
                (max(begin, since), min(finish, until))
                for begin, finish in _passes(plan, site, peer)
                if since < finish and begin < until
            )

    def on_links_changed(self, host: Host, now: Instant) -> None:
        since = self._since[host.id]
        ready = {link.node for link in host.running.neighbours.view() if link.ready}
        for peer in sorted(ready - since.keys()):
            since[peer] = now
        for peer in sorted(since.keys() - ready):
            self._heard.setdefault((host.id, peer), []).append((since.pop(peer), now))

    def missed(self, hosts: Mapping[NodeId, Host]) -> Iterator[MissedPass]:
        """Yield the missed passes of the whole plan, which include those still to come."""
        witness = next(host for host in hosts.values() if host.node is not None)
        is_shared = len(self._digests) <= 1
        for listener in hosts:
            for peer in hosts:
                streak = 0
                passes = (
                    _predicted(witness, peer, listener)
                    if is_shared
                    else self._expected(hosts[listener], hosts[peer])
                )
                for begin, finish in passes:
                    if self._was_heard(listener, peer, begin, finish):
                        streak = 0
                    else:
                        streak += finish - begin >= EVIDENCE_NS
                        yield MissedPass(listener, peer, begin, finish, streak)

    def _expected(self, listener: Host, peer: Host) -> Iterator[tuple[Instant, Instant]]:
        """Yield the passes of a peer, as far as a node had the plan that predicted them."""
        yield from self._former.get((listener.id, peer.config.site), ())
        if listener.id in self._plans:
            since, plan = self._plans[listener.id]
            for begin, finish in predicted_passes(plan, listener.config.site, peer.config.site):
                if since < finish:
                    yield max(begin, since), finish

    def _was_heard(self, listener: NodeId, peer: NodeId, begin: Instant, finish: Instant) -> bool:
        """Return whether a link worked in a pass's window, and no restart made a node forget it."""
        periods = list(self._heard.get((listener, peer), ()))
        if (open_since := self._since[listener].get(peer)) is not None:
            periods.append((open_since, max(open_since, finish)))
        return any(
            since < finish + PASS_TOLERANCE_NS
            and until >= begin - PASS_TOLERANCE_NS
            and not any(since < at < finish for at in self._starts[listener])
            for since, until in periods
        )


def is_optional_dial(host: Host, peer: NodeId, now: Instant) -> bool:
    """Return whether a dial that has just failed was a try in a margin of a pass."""
    router = host.running.router
    return (
        not host.running.neighbours.wants_standing_link(peer)
        and router.contact(peer, now - DIAL_TIMEOUT_NS) is None
        and _is_near_pass(host, peer, now, DIAL_TIMEOUT_NS)
    )


def _is_near_pass(host: Host, peer: NodeId, now: Instant, slack_ns: Duration) -> bool:
    margin_ns = host.config.pass_tolerance_ns + slack_ns
    first = next(host.running.router.contacts_with(peer).ending_after(now - margin_ns), None)
    return first is not None and first.begin - margin_ns <= now


def _predicted(
    host: Host, peer: NodeId, node: NodeId | None = None
) -> list[tuple[Instant, Instant]]:
    """Return the start and end of each pass in a host's plan between a peer and a node.

    By default that node is the host's own.
    """
    router = host.running.router
    a = host.running.cluster.directory.site(node or host.id)
    b = host.running.cluster.directory.site(peer)
    return _passes(router.plan, a, b) if router.plan else []


def predicted_passes(plan: ContactPlan, site: str, peer: str) -> list[tuple[Instant, Instant]]:
    """Return the start and end of each pass between two named sites, which a plan may lack."""
    return _passes(plan, plan.site_of(site), plan.site_of(peer))


def _passes(plan: ContactPlan, a: int | None, b: int | None) -> list[tuple[Instant, Instant]]:
    """List two sites' passes. Contacts that follow each other without a gap are one pass."""
    passes: list[tuple[Instant, Instant]] = []
    for contact in () if a is None or b is None else plan.contacts_between(a, b):
        goes_on = passes and passes[-1][1] == contact.begin
        passes.append((passes.pop()[0] if goes_on else contact.begin, contact.finish))
    return passes
