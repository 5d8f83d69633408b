"""Writes the events and effects of a run to `trace.gz`, and reads them back as text.

A frame occurs twice at every hop, often megabytes apart, which is beyond gzip's window of 32 kB.
The trace is therefore compressed with Zstandard, and gzip only wraps the result, so that the file
keeps its name and gets a checksum. Up to release 0.4.0, gzip held the trace itself.
"""

import gzip
import shutil
import struct
import tempfile
import zlib
from collections.abc import Iterator
from compression import zstd
from pathlib import Path
from typing import NamedTuple

import msgspec

import protocols
from protocols.errors import InputError, ProtocolError
from protocols.types import HOUR, SECOND, Instant
from sim.engine.trace import ENTRY_FORMAT, NAME_ENTRY, SUMMARY

TRACE_FILE = "trace.gz"
"""Name of the compressed trace in a run's folder."""

LONG_RUN_NS = HOUR
"""Simulated time above which a run counts as long."""

LONG_TRACE_BYTES_MAX = 16_000_000
"""Compressed size above which the trace of a long run under the heap driver is not saved.

The driver is deterministic, so `meshsim trace` can repeat such a run to get its trace.
"""

BODY_CHARS_MAX = 300
"""Maximum number of characters printed for the body of one trace entry."""

_GZIP = 16 + zlib.MAX_WBITS
"""The zlib `wbits` value that selects the gzip format."""

_ZSTD_OPTIONS: dict[int, int] = {
    zstd.CompressionParameter.compression_level: 3,
    zstd.CompressionParameter.window_log: 25,
    zstd.CompressionParameter.enable_long_distance_matching: 1,
}
"""Zstandard's settings, with which it finds repetitions up to 32 MiB apart."""

_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
"""The first bytes of a Zstandard frame (RFC 8878). A bare trace begins with zeros."""

_FRAMES = ("<FrameReceived", ">SendFrame")
"""Kinds of trace entries whose body is an encoded link frame."""


class TraceFile:
    """Compresses a run's trace into a temporary file until `save_to` copies it to the run's folder.

    If the disk fills up, the trace is dropped and the run continues.

    Args:
        near: A path on the disk that should hold the temporary file. By default the system's
            temporary directory is used.
        bytes_max: The compressed size above which the trace is dropped; None for no limit.
    """

    def __init__(self, near: Path | None = None, bytes_max: int | None = None) -> None:
        self._bytes_max = bytes_max
        self.trouble = ""
        """The reason why the trace was dropped, or "" if it was not."""
        places = (near, *near.absolute().parents) if near else ()
        folder = next((place for place in places if place.is_dir()), None)
        self._file = tempfile.TemporaryFile(dir=folder, buffering=0)  # noqa: SIM115 - closed later
        self._packer = zstd.ZstdCompressor(options=_ZSTD_OPTIONS)
        self._wrapper = zlib.compressobj(zlib.Z_NO_COMPRESSION, wbits=_GZIP)

    def add(self, data: bytes) -> None:
        """Append trace bytes, which are the same bytes that go into the run's trace hash."""
        if not self.trouble:
            self._write(self._wrapper.compress(self._packer.compress(data)))
        if not self.trouble and self._bytes_max and self._file.tell() > self._bytes_max:
            size = f"it exceeds {self._bytes_max / 1e6:g} MB"
            self._give_up(OSError(f"{size}; `meshsim trace` repeats the run to record it"))

    def _write(self, packed: bytes) -> None:
        try:
            while packed:
                packed = packed[self._file.write(packed) :]
        except OSError as error:
            self._give_up(error)

    def _give_up(self, error: OSError) -> None:
        self.trouble = error.strerror or str(error)
        self._file.close()

    def save_to(self, folder: Path) -> None:
        """Finish the trace and write it to `trace.gz` in `folder`. Nothing can be added later.

        A write error sets `trouble` instead of raising.
        """
        if not self.trouble:
            self._write(self._wrapper.compress(self._packer.flush()) + self._wrapper.flush())
        if self.trouble:
            return
        try:
            self._file.seek(0)
            with self._file, (folder / TRACE_FILE).open("wb") as target:
                shutil.copyfileobj(self._file, target)
        except OSError as error:
            self._give_up(error)
            (folder / TRACE_FILE).unlink(missing_ok=True)


class TraceEntry(NamedTuple):
    """One entry of a trace: an event that a node received, or an effect that it produced."""

    at: Instant
    node: int
    """Index of the node in the run's list of nodes."""
    what: str
    """The type name, prefixed with "<" for an event ("<Woke") or ">" for an effect."""
    number: int
    """The number of the link, if the entry concerns a link."""
    body: bytes


def read_trace(path: Path) -> Iterator[TraceEntry]:
    """Yield the entries of a trace file in order.

    Raises:
        InputError: "no-trace" if the file does not exist; "bad-trace" if it is damaged.
    """
    if not path.is_file():
        raise InputError("no-trace", f"{path} does not exist: runs in real time have no trace")
    head = struct.Struct(ENTRY_FORMAT)
    names = {0: ""}
    damage = (OSError, EOFError, KeyError, ValueError, struct.error, zlib.error, zstd.ZstdError)
    try:
        with gzip.open(path) as wrapped, _unpacked(wrapped) as file:
            while packed := file.read(head.size):
                at, node, code, number, size = head.unpack(packed)
                body = file.read(size)
                if code == NAME_ENTRY:
                    names[number] = body.decode()
                else:
                    yield TraceEntry(at, node, names[code], number, body)
    except damage as error:
        raise InputError("bad-trace", f"{path} is damaged: {error}; run it again") from None


def _unpacked(wrapped: gzip.GzipFile) -> gzip.GzipFile | zstd.ZstdFile:
    """Return a reader of the bytes that were hashed, given the contents of a trace file."""
    is_packed = wrapped.read(len(_ZSTD_MAGIC)) == _ZSTD_MAGIC
    wrapped.seek(0)
    return zstd.ZstdFile(wrapped) if is_packed else wrapped


def format_entry(entry: TraceEntry, start: Instant, nodes: tuple[str, ...]) -> str:
    """Format a trace entry as one line: seconds since `start`, node name, type and body."""
    after_s = (entry.at - start) / SECOND
    return f"{after_s:.9f} {nodes[entry.node]} {entry.what} {_body_text(entry)}".rstrip()


def _body_text(entry: TraceEntry) -> str:
    if entry.body.startswith(SUMMARY):
        return entry.body.decode("ascii", "replace")[:BODY_CHARS_MAX]
    if entry.what in _FRAMES:
        try:
            return f"link {entry.number}: {protocols.LINK.decode(entry.body)!r}"[:BODY_CHARS_MAX]
        except ProtocolError as error:
            return f"link {entry.number}: {len(entry.body)} bytes, {error.code}"
    try:
        return str(msgspec.msgpack.decode(entry.body))[:BODY_CHARS_MAX] if entry.body else ""
    except msgspec.DecodeError, UnicodeDecodeError:
        return entry.body.decode("ascii", "replace")[:BODY_CHARS_MAX]  # the body is a hash
