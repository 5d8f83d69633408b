"""The invariant that a node retries a blob request that was lost."""

from meshd.core import PayloadLost
from protocols.blob import BLOB_PORT
from protocols.types import SECOND, Instant
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require

SOON_NS = 30 * SECOND
"""Maximum time between the reported loss of a request for a piece of a blob and its retry."""


class FetchRetries(Invariant):
    """Checks that a blob request which is reported lost is retried within `SOON_NS`.

    A fetch may normally wait as long as the path to the source is down. A lost request will never
    be answered, so the fetch must not wait out that timeout.
    """

    triggers = (PayloadLost,)

    def after_event(self, host: Host, step: Step) -> None:
        for effect in step.effects:
            if isinstance(effect, PayloadLost) and effect.port == BLOB_PORT:
                self._lost(host, effect, step.local_time)

    def _lost(self, host: Host, lost: PayloadLost, local_time: Instant) -> None:
        for fetch in host.running.blobs.fetches():
            again = [
                piece.again_at for piece in fetch.asked.values() if piece.packet == lost.packet
            ]
            self.reached["a question for a blob was lost"] += bool(again)
            soon = max(again, default=local_time) <= local_time + SOON_NS
            require(soon, "a lost blob request is retried soon", host.name, lost)
