"""Damages the file of a stored blob, as a faulty disk would."""

import os
from typing import Any

from protocols.types import Cid
from sim.engine.blob_store import MemoryBlobStore


def flip(store: Any, cid: Cid, offset: int) -> None:
    """Flip a bit of a blob's file, and keep the file's size and date."""
    if isinstance(store, MemoryBlobStore):
        store.flip(cid, 8 * offset, spares_copy=True)
        return
    path = store.folder / cid
    before = path.stat()
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
