"""Finds the requests for stored values in the bytes that a caller sends to its worker."""

from meshd.apps.executor.worker.frames import HEADER, FrameKind
from protocols import cid as cids
from protocols.errors import ProtocolError
from protocols.types import Cid

_FETCH_BYTES = 128
"""A bound on the payload of a `FETCH` frame, which is more than the length of a CID."""


class FetchSplitter:
    """Cuts a stream of frames after each `FETCH`, without buffering the other frames."""

    def __init__(self) -> None:
        self._unsent = b""
        self._offset = 0
        """The start of the next frame in `_unsent`, which may lie beyond its end."""

    def feed(self, data: bytes) -> list[tuple[bytes, Cid | None]]:
        """Return the pieces that can be passed on, each with the CID of a `FETCH` that ends it.

        Raises:
            ProtocolError: "bad-cid" if a `FETCH` frame does not hold a CID.
        """
        unsent = self._unsent + data
        offset = self._offset
        pieces: list[tuple[bytes, Cid | None]] = []
        while offset + HEADER.size <= len(unsent):
            kind, length = HEADER.unpack_from(unsent, offset)
            end = offset + HEADER.size + length
            if kind != FrameKind.FETCH:
                offset = end
            elif length > _FETCH_BYTES:
                raise ProtocolError("bad-cid", "the CID of a stored value is too long")
            elif end > len(unsent):
                break
            else:
                cid = cids.check(unsent[end - length : end].decode("latin-1"))
                pieces.append((unsent[:end], cid))
                unsent = unsent[end:]
                offset = 0
        if passed := min(offset, len(unsent)):
            pieces.append((unsent[:passed], None))
        self._unsent = unsent[passed:]
        self._offset = offset - passed
        return pieces
