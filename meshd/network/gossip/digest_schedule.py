"""Decides when a node sends anti-entropy digests, and to which neighbours.

As in Trickle (RFC 6206), digests are frequent after a change and rare while tables agree. Trickle
backs off blindly, which would slow down the repair of a loss. Here a node backs off only once each
neighbour has shown a digest that equals its own.
"""

from collections.abc import Mapping
from random import Random

from meshd.cluster.local_health import LocalHealth
from meshd.network.gossip.peer import ADDED_NS, GossipPeer
from meshd.network.gossip.table import StatementTable
from protocols.types import MILLISECOND, MINUTE, SECOND, Instant, NodeId

ANTI_ENTROPY_NS = 10 * SECOND
"""Interval between the rounds in which a node may send a digest to one neighbour."""

EAGER_NS = 3 * ANTI_ENTROPY_NS
"""Time after a change or a mismatch during which every round has a digest."""

CALM_NS = 5 * MINUTE
"""Interval between digests while all tables agree, and the longest wait for their agreement."""

CHECK_NS = ADDED_NS + 500 * MILLISECOND
"""Delay after which a change that ends a calm period is checked with all neighbours at once.

A neighbour that has missed the change is still calm, and so would not ask. The delay lets even the
slowest announcement be answered first.
"""


class DigestSchedule:
    """The rounds of anti-entropy of one node. It sleeps through those that have nothing to do.

    Args:
        table: The node's statements.
        peers: A live view of the node's neighbours.
        rng: Chooses the phase of the rounds, and the neighbour in each.
        local_health: Spaces out the digests of an overloaded node, whose tables differ mostly by
            statements that are still on their way.
    """

    def __init__(
        self,
        table: StatementTable,
        peers: Mapping[NodeId, GossipPeer],
        rng: Random,
        local_health: LocalHealth | None = None,
    ) -> None:
        self._local_health = local_health or LocalHealth()
        self._table = table
        self._peers = peers
        self._rng = rng
        self._next_round: Instant | None = None
        """The earliest round that has not been held. Later ones follow at `ANTI_ENTROPY_NS`."""
        self._eager_until: Instant = 0
        self._doubted_at: Instant = 0
        """The last time at which a table changed or differed, or a link opened."""
        self._digest_at: Instant = 0
        """The time of the latest round that had a digest."""
        self._calm_digest_at: Instant = 0
        self.check_at: Instant | None = None
        """The time of the next check with all neighbours, if one is due."""

    def start(self, now: Instant) -> None:
        self._next_round = now + self._rng.randrange(ANTI_ENTROPY_NS)

    def on_link(self, now: Instant) -> None:
        """Wait for the digest of a neighbour that has just been added."""
        self._doubted_at = now
        if len(self._peers) == 1:
            self._calm_digest_at = now + CALM_NS

    def on_change(self, now: Instant) -> None:
        """Send digests in every round again, because the digested statements have changed."""
        if now >= self._eager_until and self._peers:
            self.check_at = now + CHECK_NS * self._local_health.multiplier
        self._stir(now)

    def on_roster(self) -> None:
        """Forget the changes from before a roster was loaded, if no neighbour can have missed any.

        A starting node publishes statements that its roster then turns out to hold. Any real
        difference shows in the digests with which each link opens.
        """
        if not self._peers:
            self._eager_until = 0

    def on_mismatch(self, peer: GossipPeer, now: Instant) -> None:
        """Send digests in every round again, because a neighbour's table differs."""
        peer.sent_checksum = peer.agreed_checksum = None
        self._stir(now)

    def _stir(self, now: Instant) -> None:
        self._doubted_at = now
        self._eager_until = now + EAGER_NS

    def is_before_round(self, at: Instant) -> bool:
        """Return whether no round can be due by this time, which is cheaper than `round_at`."""
        return self._next_round is None or at < self._next_round

    def round_at(self, *chores: Instant | None) -> Instant | None:
        """Return the time of the next round with a digest, or at which one of the chores is due."""
        if self._next_round is None:
            return None
        due = [at for at in chores if at is not None]
        if self._peers:
            is_hurried = self._is_hurried(self._round_from(self._doubted_at))
            due.append(self._doubted_at if is_hurried else self._calm_digest_at)
        return self._round_from(min(due)) if due else None

    def hold_round(self, now: Instant) -> list[GossipPeer]:
        """Return the neighbour that gets this round's digest as a list, which may be empty."""
        self._next_round = now + ANTI_ENTROPY_NS
        idle = self._idle_peers()
        if not idle or not (self._is_hurried(now) or self._calm_digest_at <= now):
            return []
        if now < self._digest_at + self._local_health.allowance_ns:
            return []
        self._digest_at = now
        self._calm_digest_at = now + CALM_NS
        doubtful = [peer for peer in idle if not self._is_settled(peer)]
        return [self._rng.choice(doubtful or idle)]

    def check(self, now: Instant) -> list[GossipPeer]:
        """Return the neighbours that get a digest because `check_at` has come."""
        if self.check_at is None or now < self.check_at:
            return []
        self.check_at = None
        return [peer for peer in self._idle_peers() if not self._is_settled(peer)]

    def _round_from(self, at: Instant) -> Instant:
        """Return the time of the first round that is not before `at`."""
        assert self._next_round is not None
        return max(self._next_round, at + (self._next_round - at) % ANTI_ENTROPY_NS)

    def _is_hurried(self, at: Instant) -> bool:
        """Return whether a round at this time has a digest because of a recent doubt."""
        if at < self._eager_until:
            return True
        is_recent = at < self._doubted_at + CALM_NS
        return is_recent and not all(map(self._is_settled, self._peers.values()))

    def _is_settled(self, peer: GossipPeer) -> bool:
        """Return whether this node and a neighbour have both sent a digest of the present table."""
        return peer.sent_checksum == peer.agreed_checksum == self._table.checksum

    def _idle_peers(self) -> list[GossipPeer]:
        return [peer for _, peer in sorted(self._peers.items()) if not peer.busy]
