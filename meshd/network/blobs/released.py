"""The expiry of what a node knows about blobs that it has released."""

from collections import OrderedDict
from collections.abc import Callable, Iterable

from meshd.core import Effect, ReleaseBlob
from meshd.network.context import NodeContext
from protocols.types import HOUR, Cid, Instant

REMEMBERED_NS = 24 * HOUR
"""Time for which the size, holders and traffic of a released blob are kept for further jobs."""

RELEASED_MAX = 65_536
"""Maximum number of released blobs that are remembered. The oldest is forgotten first."""


class ReleasedBlobs:
    """Removes blobs from the tables of hints, which would otherwise grow with the node's age.

    It has no timer: each release forgets the blobs that were released long enough before it.

    Attributes:
        listeners: The functions that each remove a blob from one further table.
    """

    def __init__(self, context: NodeContext) -> None:
        self._blob_holders = context.blob_holders
        self._blob_traffic = context.blob_traffic
        self.listeners: list[Callable[[Cid], None]] = []
        self._cluster = context.cluster
        self._pins = context.pins
        self._released: OrderedDict[Cid, Instant] = OrderedDict()
        """The steady time of each blob's latest release, oldest first."""

    def observe(self, effects: Iterable[Effect], now: Instant) -> None:
        """Take note of the releases among some effects."""
        for effect in effects:
            if type(effect) is ReleaseBlob:
                self._add(effect.cid, self._cluster.steady.read(now))

    def _add(self, cid: Cid, steady: Instant) -> None:
        released = self._released
        released.pop(cid, None)
        released[cid] = steady
        while (
            len(released) > RELEASED_MAX or next(iter(released.values())) < steady - REMEMBERED_NS
        ):
            oldest = released.popitem(last=False)[0]
            if oldest not in self._pins and oldest not in self._pins.lost:
                self._blob_holders.forget(oldest)
                self._blob_traffic.take([oldest])
                for listener in self.listeners:
                    listener(oldest)
