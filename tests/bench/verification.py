"""Measures the CPU time that verifying stored blobs takes, with their files in the page cache."""

import os
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from rich.console import Console
from rich.table import Table

from meshd.core import RunShard
from meshd.core.blob_ledger import SEGMENT_BYTES
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.workers.run_blobs import RunBlobs
from protocols.types import Cid

LARGE_BYTES = 100_000_000
"""Size of the large blob, which also serves as a model."""

ROUNDS = 2_000
"""Number of tiny shards whose verification is averaged."""


def _seconds(work: Callable[[], object], rounds: int = 1) -> float:
    begun = time.process_time()
    for _ in range(rounds):
        work()
    return (time.process_time() - begun) / rounds


def _shard_us(store: BlobStore, model: Cid | None, source: Cid) -> str:
    """Return the time that verification adds to a shard whose worker has its model loaded."""
    shard = RunShard("run", "onnx" if model else "command", model, (source,), (), 0, 0, 0, 0)
    return f"{_seconds(lambda: store.check(RunBlobs(store, shard).direct), ROUNDS) * 1e6:.0f} µs"


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        store = BlobStore(Path(folder), 2 * LARGE_BYTES)
        large = store.put(os.urandom(LARGE_BYTES))
        tiny = store.put(os.urandom(1_000))
        store = BlobStore(store.folder, store.bytes_max)
        store.open()
        offsets = range(SEGMENT_BYTES, LARGE_BYTES, SEGMENT_BYTES)
        passes = {
            "first use after a restart (SHA-256)": lambda: store.verify(large),
            "any other use (CRC-32)": lambda: store.verify(large),
            "pieces for a peer": lambda: all(
                store.read(large, at, SEGMENT_BYTES) for at in offsets
            ),
        }
        table = Table("verification", "cost")
        for name, work in passes.items():
            table.add_row(name, f"{LARGE_BYTES / 1e6 / _seconds(work):,.0f} MB/s")
        table.add_row("a shard with an input of 1 kB", _shard_us(store, None, tiny))
        table.add_row("the same with a loaded model of 100 MB", _shard_us(store, large, tiny))
    Console().print(table)


if __name__ == "__main__":
    main()
