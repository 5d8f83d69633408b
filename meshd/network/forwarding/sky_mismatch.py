"""Links between nodes that plan with different skies, as during the rollout of a new version.

Such a link is still a planned link. Each end says in its hello for how long its own plan expects
the link, and both keep it until both predictions have ended. A node that is behind thus accepts a
pass that it does not know of, and catches up over it. A pass that only one end predicts is
*unforeseen*: routes use its link as they would a standing one, for as long as it lasts.
"""

from typing import NamedTuple

from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.core import Effect, Note
from meshd.network.forwarding.handshake import Neighbour
from meshd.network.forwarding.passes import Passes
from meshd.orbits.contacts.plan import ContactPlan
from meshd.routing.router import Router
from protocols.link import Hello
from protocols.types import HOUR, Instant, LinkId, NodeId

REPORT_GAP_NS = HOUR
"""Minimum interval between two notes about the planned links to one and the same other sky."""

REPORTED_MAX = 64
"""Maximum number of other skies that are reported within `REPORT_GAP_NS`."""


class _PeerView(NamedTuple):
    """The latest hello of a peer that has another sky, and the end of the pass that it expects."""

    hello: Hello
    until: Instant


class SkyMismatches:
    """Compares this node's sky with those of its peers, and keeps what their plans predict."""

    def __init__(self, router: Router, cluster: Cluster, passes: Passes) -> None:
        self._router = router
        self._cluster = cluster
        self._passes = passes
        self.plan_ids = router.plan_ids
        """The constellation digest and policy string of this node's plan, as sent in its hello."""
        self._views: dict[LinkId, _PeerView] = {}
        self._reported_at: dict[tuple[str, str], Instant] = {}

    def follow(self, plan: ContactPlan) -> bool:
        """Take note of this node's new plan, and return whether its sky or policy is new too."""
        before = self.plan_ids
        self.plan_ids = (plan.sky_digest, plan.policy_code)
        return self.plan_ids != before

    def _differs(self, theirs: Hello) -> bool:
        is_known = (theirs.sky, theirs.policy) == self.plan_ids
        return "" not in (theirs.sky, self.plan_ids[0]) and not is_known

    def answer(self, ours: Hello, theirs: Hello, now: Instant) -> Hello:
        """Return this node's hello as the answer to that of a peer."""
        ours = replace(ours, answers=theirs.sent_at)
        if ours.standing or not self._differs(theirs):
            return ours
        return replace(ours, pass_left_ns=self._passes.expected_until(theirs.node, now) - now)

    def is_unbooked(self, theirs: Hello, now: Instant) -> bool:
        """Return whether this node's station must turn a peer away for lack of a booking.

        A peer whose presence is still unknown may be at any vacant site that has a contact now.
        """
        router = self._router
        if not (self._differs(theirs) and router.is_booked_only):
            return False
        if theirs.node not in self._cluster.directory.members:
            return all(map(self._cluster.directory.node_at, router.planned_peers(now).sites))
        is_booked = router.contact(theirs.node, now) or self._passes.margin(theirs.node, now)
        return self._needs_booking(theirs.node) and not is_booked

    def _needs_booking(self, node: NodeId) -> bool:
        """Return whether a known node may link to this one only during booked passes."""
        router = self._router
        cluster = self._cluster
        if not router.is_booked_only or node not in cluster.directory.members:
            return False
        return not cluster.geometry.is_ground(cluster.directory.site(node))

    def classify(self, link: Neighbour, theirs: Hello, now: Instant) -> Neighbour:
        """Return a link as standing, planned or unforeseen, given the peer's latest answer."""
        self.end(link.link)
        if link.standing or not self._differs(theirs):
            return replace(link, is_unforeseen=False)
        if theirs.pass_left_ns is None and not link.ready:
            return replace(link, standing=link.node not in self._cluster.directory.members)
        self._views[link.link] = _PeerView(theirs, now + (theirs.pass_left_ns or 0))
        return self._judged(link, now)

    def _judged(self, link: Neighbour, now: Instant) -> Neighbour:
        ends = self._views[link.link].until, self._passes.expected_until(link.node, now)
        return replace(link, is_unforeseen=min(ends) <= now)

    def on_new_sky(self, link: Neighbour, now: Instant) -> tuple[Neighbour, Hello | None]:
        """Judge a link by a new plan, and return it with the hello that must be answered anew."""
        view = self._views.get(link.link)
        if view is None:
            return link, None
        if self._differs(view.hello):
            return self._judged(link, now), view.hello
        self.end(link.link)
        return replace(link, is_unforeseen=False), view.hello

    def has_view(self, link: LinkId) -> bool:
        """Return whether the peer of a planned link has reported what another sky predicts."""
        return link in self._views

    def is_expected_there(self, link: LinkId, now: Instant) -> bool:
        """Return whether a link's pass goes on in the peer's sky, and stop its timer if not."""
        view = self._views.get(link)
        if view is not None and view.until <= now:
            self._views[link] = view._replace(until=0)
        return view is not None and now < view.until and not self._needs_booking(view.hello.node)

    def next_deadline(self) -> Instant | None:
        """Return the next time at which a pass ends that a peer with another sky predicts."""
        return min((view.until for view in self._views.values() if view.until), default=None)

    def end(self, link: LinkId) -> None:
        self._views.pop(link, None)

    def report(self, link: Neighbour, theirs: Hello, now: Instant) -> list[Effect]:
        """Return the note "sky-mismatch" for a standing link, or for a sky that is news."""
        if not self._differs(theirs):
            return []
        if not link.standing:
            reported = self._reported_at.items()
            self._reported_at = {ids: at for ids, at in reported if now < at + REPORT_GAP_NS}
            ids = theirs.sky, theirs.policy
            if ids in self._reported_at or len(self._reported_at) >= REPORTED_MAX:
                return []
            self._reported_at[ids] = now
        return [Note("sky-mismatch", {"node": theirs.node, "sky": theirs.sky[:16]})]
