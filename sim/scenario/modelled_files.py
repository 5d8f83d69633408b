"""The synthetic files of a scenario's jobs, which are stored as a client stores real ones."""

from collections.abc import Callable
from typing import TypeAlias

from protocols.bounds import BLOB_BYTES_MAX, FILE_PART_BYTES
from protocols.jobspec import Parts
from protocols.manifest import FilePart, encode_manifest
from protocols.types import Cid
from sim.engine.modelled_shards import TASK_HASHED_BYTES_MAX
from sim.engine.random_streams import random_stream
from sim.engine.repeated_bytes import HASHED_BYTES_MAX, PATTERN_BYTES, RepeatedBytes, modelled_bytes

StoreBlob: TypeAlias = Callable[[bytes | RepeatedBytes], Cid]
"""A function that stores a blob on the node that submits a job, and returns its CID."""

CHANGED_BYTES = 16
"""Number of bytes in which a version of a file differs from its family's original."""


class ModelledFiles:
    """Generates and stores the files of one job. A file above one blob is stored in parts."""

    def __init__(self, seed: int, store: StoreBlob, hashed_max: int = HASHED_BYTES_MAX) -> None:
        self._seed = seed
        self._store = store
        self._hashed_max = hashed_max
        self.parts: Parts = {}
        """The parts of each large file that has been stored, as the job's spec lists them."""

    def add(self, size: int, *key: int | str) -> Cid:
        """Store a file whose content depends on the seed and on `key`, and return its CID."""
        if size <= BLOB_BYTES_MAX:
            return self._store(modelled_bytes(pattern_of(self._seed, *key), size, self._hashed_max))
        sizes = [min(FILE_PART_BYTES, size - low) for low in range(0, size, FILE_PART_BYTES)]
        blobs = (
            modelled_bytes(pattern_of(self._seed, *key, index), each, TASK_HASHED_BYTES_MAX)
            for index, each in enumerate(sizes)
        )
        parts = [FilePart(self._store(blob), len(blob)) for blob in blobs]
        manifest = self._store(encode_manifest(parts))
        self.parts[manifest] = tuple(part.cid for part in parts)
        return manifest

    def add_version(self, size: int, family: str, key: int | str) -> Cid:
        """Store a family's file of real bytes, with a small change that depends on `key`."""
        data = bytearray(random_stream(self._seed, "family", family).randbytes(size))
        rng = random_stream(self._seed, "version", key)
        offset = rng.randrange(size - CHANGED_BYTES + 1)
        data[offset : offset + CHANGED_BYTES] = rng.randbytes(CHANGED_BYTES)
        return self._store(bytes(data))


def pattern_of(seed: int, *key: int | str) -> bytes:
    """Return the few random bytes that a file repeats, which are derived from seed and key."""
    return random_stream(seed, "file", *key).randbytes(PATTERN_BYTES)
