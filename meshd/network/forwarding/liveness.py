"""The heartbeat failure detector that links, model clients and model controllers share."""

from collections.abc import Container, Hashable


class Liveness[Peer: Hashable]:
    """A failure detector that counts each peer's consecutive unanswered heartbeats.

    The caller decides what a heartbeat is and when to send one. Because the detector counts
    heartbeats instead of elapsed time, a caller that was itself paused suspects nobody falsely.

    Args:
        unanswered_max: Number of unanswered heartbeats after which a peer is considered failed.
    """

    def __init__(self, unanswered_max: int) -> None:
        self.silent: set[Peer] = set()
        """The peers that are considered failed, until they are heard again."""
        self._unanswered_max = unanswered_max
        self._unanswered: dict[Peer, int] = {}

    def on_heartbeat_due(self, peer: Peer, grace: int = 0) -> bool:
        """Count the heartbeat that is due for a peer, and return whether the peer has failed.

        Args:
            peer: The peer that is monitored.
            grace: Number of further unanswered heartbeats to tolerate, such as those in flight.
        """
        unanswered = self.unanswered(peer)
        if unanswered >= self._unanswered_max + grace:
            self.silent.add(peer)
        else:
            self._unanswered[peer] = unanswered + 1
        return peer in self.silent

    def on_heard(self, peer: Peer) -> bool:
        """Reset the count of a peer, and return whether it had been considered failed."""
        if self._unanswered.pop(peer, None) is None or peer not in self.silent:
            return False
        self.silent.remove(peer)
        return True

    def unanswered(self, peer: Peer) -> int:
        """Return the number of heartbeats that a peer has left unanswered, up to its failure."""
        return self._unanswered.get(peer, 0)

    def is_suspected(self, peer: Peer) -> bool:
        """Return whether a peer has reached the limit, if no grace is allowed for."""
        return self.unanswered(peer) >= self._unanswered_max

    def retain(self, peers: Container[Peer]) -> None:
        """Forget all peers except the given ones."""
        self._unanswered = {peer: n for peer, n in self._unanswered.items() if peer in peers}
        self.silent = {peer for peer in self._unanswered if peer in self.silent}
