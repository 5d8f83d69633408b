"""Makes and unpacks the packs of simulated hosts, including those of modelled data that shrinks.

Nodes decide when to ask for a pack, and real bytes go through a daemon's code. The pack of a
modelled blob repeats the same pattern to a smaller size, so it takes constant time and memory.
"""

from collections import defaultdict
from collections.abc import Callable

from meshd.core import BlobPacked, BlobRejected, BlobStored, Event, PackBlob, UnpackBlob
from meshd.network.blobs.disk_effects import perform_disk_effects
from meshd.network.blobs.packs.work import PACKING_BPS, share_max_at
from protocols.errors import MeshError
from protocols.pack import Packing
from protocols.types import SECOND, Cid, Instant
from sim.engine.blob_store import MemoryBlobStore
from sim.engine.host import Host
from sim.engine.repeated_bytes import PATTERN_BYTES, RepeatedBytes, cid_of_compacted, modelled_bytes

HASHED_BYTES_MAX = 1 << 18
"""Maximum size of a modelled pack whose CID is the hash of its content."""


class SimulatedPacks:
    """The threads in which hosts make and unpack packs, which delay no other effect.

    Attributes:
        ratios: The compression ratio of each modelled blob that has one.
    """

    def __init__(
        self,
        now: Callable[[], Instant],
        call_after: Callable[..., None],
        post: Callable[[Host, Event], None],
    ) -> None:
        self._now = now
        self._call_after = call_after
        self._post = post
        self.ratios: dict[Cid, float] = {}
        self._free_at: defaultdict[int, Instant] = defaultdict(int)
        """The time at which each host will have finished its modelled packs."""

    def may_shrink(self, source: Host, cid: Cid) -> bool:
        """Return whether a blob has real bytes or a compression ratio."""
        return cid in self.ratios or not source.blobs.is_modelled(cid)

    def perform(self, host: Host, effect: PackBlob | UnpackBlob) -> None:
        """Answer an effect once its CPU time has passed and the disk takes its result."""
        node = host.node
        cid = effect.cid if isinstance(effect, PackBlob) else effect.packing.cid
        is_modelled = cid in self.ratios and self._is_repaid(effect)

        def finish() -> None:
            if host.node is not node:
                return
            sickness = host.disk.sickness
            may_write = is_modelled or not host.blobs.is_modelled(cid)
            if may_write and sickness and sickness.hangs:
                sickness.write_blob(finish)
                return
            if is_modelled:
                events = self._modelled(effect, host.blobs)
            else:
                events = perform_disk_effects([effect], host.blobs)
            for event in events:
                self._post(host, event)

        if not is_modelled:
            finish()
            return
        size = effect.size or host.blobs.size(cid) or 0
        work_ns = round(8 * size * SECOND / PACKING_BPS / 2)  # Each end has half of the work.
        self._free_at[host.index] = max(self._now(), self._free_at[host.index]) + work_ns
        self._call_after(self._free_at[host.index] - self._now(), finish)

    def _is_repaid(self, effect: PackBlob | UnpackBlob) -> bool:
        if isinstance(effect, UnpackBlob):
            return True
        return 1 / self.ratios[effect.cid] <= share_max_at(effect.rate_bps)

    def _modelled(self, effect: PackBlob | UnpackBlob, store: MemoryBlobStore) -> list[Event]:
        if isinstance(effect, UnpackBlob):
            try:
                return [_resize(store, effect.pack, effect.size, effect.packing.cid)]
            except MeshError as error:
                return [BlobRejected(effect.pack, error.code)]
        size = store.size(effect.cid) or 0
        try:
            pack = _resize(store, effect.cid, round(size / self.ratios[effect.cid]))
        except MeshError:
            return [BlobPacked(effect.cid)]
        return [pack, BlobPacked(effect.cid, pack.cid, Packing(effect.cid, size, ()))]


def _resize(store: MemoryBlobStore, source: Cid, size: int, cid: Cid | None = None) -> BlobStored:
    """Store a blob's pattern in another size, under `cid` if given, or raise `MeshError`."""
    pattern = store.read(source, 0, PATTERN_BYTES) if store.verify(source) else None
    if pattern is None:
        raise MeshError("blob-missing", f"the blob {source} is missing or damaged")
    data = RepeatedBytes(pattern, max(size, PATTERN_BYTES))
    cid = cid or cid_of_compacted(modelled_bytes(pattern, len(data), HASHED_BYTES_MAX))
    with store.using(source):
        store.close(cid, keep=False)
        code = store.write(cid, 0, data, len(data))
    if code != "stored":
        raise MeshError(code, f"the blob {cid} cannot be stored")
    return BlobStored(cid, len(data))
