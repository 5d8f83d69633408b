"""The interfaces that handlers need of their host, which is a real machine or a simulated one."""

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Protocol

from meshd.core.blob_ledger import BlobLedger
from meshd.core.ports import BlobPort
from meshd.daemon.api.schema import Problem
from protocols.types import Cid


class AddressPort(Protocol):
    """The addresses at which other nodes reach this one."""

    @property
    def announced(self) -> tuple[str, ...]:
        """The addresses that the node announces."""

    @property
    def problems(self) -> Sequence[Problem]:
        """A problem for each configured address on which the node cannot listen."""


class HandlerBlobPort(BlobPort, Protocol):
    """A blob store, with the calls that handlers make besides those of a node's driver.

    A method that needs room raises `MeshError` "blob-too-large" or "store-full" if there is none.
    """

    ledger: BlobLedger
    """The store's accounts, which handlers only read."""

    @property
    def bytes_max(self) -> int:
        """The capacity in bytes of disk space, or 0 for no limit."""

    @property
    def bytes_used(self) -> int:
        """The disk space of all blobs, including cached and incomplete ones."""

    def has(self, cid: Cid) -> bool:
        """Return whether a complete blob is stored, without verifying it."""

    def get(self, cid: Cid) -> bytes | None:
        """Return the verified content of a blob, or None if it is missing or damaged."""

    def is_lost(self, cid: Cid) -> bool:
        """Return whether a blob is missing because of recent damage."""

    def view(self) -> tuple[tuple[Cid, int, bool], ...]:
        """Return (cid, size, pinned) for every complete blob, sorted."""

    def put(self, data: bytes) -> Cid:
        """Store a complete blob and return its content id."""

    def put_batch(self, contents: Sequence[bytes]) -> list[Cid]:
        """Store several small blobs or none, and return their content ids."""

    async def receive(
        self, chunks: AsyncIterator[bytes], expected: Cid | None = None
    ) -> tuple[Cid, int]:
        """Store a stream as a blob, unless the stream raises. Return its content id and size.

        Raises:
            InputError: "hash-mismatch" if `expected` is given and is not the stream's content id.
        """

    def prepare(self, sizes: Mapping[Cid, int]) -> list[Cid]:
        """Make room for a set of blobs, pin those that are intact, and return the rest."""
