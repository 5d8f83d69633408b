"""Verifies the blobs of a run, each just before something reads it.

A run does not read the program that its worker has in memory, or the wheels and layers from which
its cached environment was built. Verifying them would cost a large model's size for every shard.
"""

from collections.abc import Hashable, Iterable

import trio

from meshd.core import RunShard
from meshd.host.adapters.blob_store import BlobStore
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.types import Cid


def program_of(shard: RunShard) -> Hashable | None:
    """Return the identity of the program that a worker keeps in memory, or None for a command."""
    match shard.kind:
        case "onnx":
            return shard.model, shard.files, shard.cores, shard.options.accelerator
        case "wasm":
            return shard.model, shard.fuel > 0
    return None


class RunBlobs:
    """The blobs of one run, each of which is verified at most once.

    The methods raise the errors of `BlobStore.check`.
    """

    def __init__(self, store: BlobStore, shard: RunShard) -> None:
        self._store = store
        self._shard = shard
        self._verified: set[Cid] = set()

    @property
    def direct(self) -> list[Cid]:
        """The blobs that the run reads even if its program or environment is cached."""
        shard = self._shard
        image = shard.options.own_image
        files = (*(() if shard.kind == "onnx" else shard.files), *(shard.passed_files or ()))
        model = shard.model if shard.kind == "command" else None
        others = (model, shard.state, image.config if image else None)
        wholes = [*shard.inputs, *(cid for _, cid in files), *filter(None, others)]
        parts = [part for cid in wholes for part in shard.options.parts.get(cid, ())]
        given = set(shard.cids)
        return [cid for cid in dict.fromkeys((*wholes, *parts)) if cid in given]

    async def verify_direct(self) -> None:
        await self.verify(self.direct)

    async def verify_all(self) -> None:
        await self.verify(self._shard.cids)

    async def verify(self, cids: Iterable[Cid]) -> None:
        names = [cid for cid in dict.fromkeys(cids) if cid not in self._verified]
        if sum(self._store.size(cid) or 0 for cid in names) <= PUSHED_BYTES_MAX:
            self._store.check(names)  # This costs less than a thread does.
        else:
            await trio.to_thread.run_sync(self._store.check, names)
        self._verified.update(names)
