"""The delays and gaps between guardians that the router predicts, for Raft's timeouts."""

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS, NO_WAIT
from meshd.routing.route_rates import RouteRates
from meshd.routing.router import Router
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.replication.gap_waits import GapForecast
from meshd.scheduler.replication.raft import ELECTION_TIMEOUT_NS
from protocols.types import SECOND, Duration, Instant, NodeId

LINK_SETUP_NS = 2 * SECOND
"""Real time allowed after a gap for the link to come up and the waiting messages to cross it."""


class GuardianRoutes:
    """Predicts how long this node's Raft messages travel, and how long they wait for contacts.

    It is also the `PeerWatch` on which sleeping groups rely.
    """

    def __init__(self, me: NodeId, router: Router, cluster: Cluster, gaps: Gaps) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._rates = RouteRates(me, router)
        self._gaps = gaps
        self._pace = cluster.pace
        self.forecast = GapForecast(self.gap_ns, router.is_gap_planned, self._grace_ns)

    def trip_ns(self, node: NodeId, at: Instant) -> Duration:
        """Return the time that a message sent to `node` at `at` travels, without its waits.

        Without a known route, only the allowance for processing delays is returned.
        """
        route = self._router.predict(self._me, node, at)
        allowance_ns = self._cluster.local_health.slack_ns + self._rates.blocking_ns(node, at)
        allowance_ns += self._pace.stretch(self._cluster.directory.commit_delay_ns(node)) // 2
        return allowance_ns + (0 if route is None else route.travel_ns)

    def gap_ns(self, node: NodeId, at: Instant) -> Duration:
        """Return how long a message sent to `node` at `at` and its reply wait for contacts, or 0.

        The lack of a route is a gap only while the plan gives this node no contact at all.
        """
        router = self._router
        there = router.predict(self._me, node, at)
        if there is None:
            until = self._gaps.isolated_until(at)
        elif NO_WAIT.is_gap(there.wait_ns):
            until = (router.predict(node, self._me, there.arrive) or there).arrive
        else:
            until = None
        return 0 if until is None else until - at + self._pace.stretch(LINK_SETUP_NS)

    def can_sleep(self, node: NodeId) -> bool:
        return self._cluster.directory.knows(node)

    def has_suspects(self) -> bool:
        return bool(self._cluster.directory.verdicts)

    def epochs(self, node: NodeId, now: Instant) -> object | None:
        return self._gaps.epochs(node, now)

    def route_ends_at(self, node: NodeId, now: Instant) -> Instant | None:
        return self._router.exchange_window(node, now).finish

    def _grace_ns(self, node: NodeId, at: Instant) -> Duration:
        """Return for how long the plan may claim a link to `node` that a pass lacks, or 0.

        A break takes seconds to be noticed, and a wrong clock shifts both ends of every pass.
        """
        if not self._router.awaits_pass(node, at):
            return 0
        return max(CLOCK_TOLERANCE_NS, self._pace.stretch(ELECTION_TIMEOUT_NS))
