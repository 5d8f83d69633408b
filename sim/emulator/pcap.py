"""Packet captures in the pcap format, which tcpdump and Wireshark read."""

import struct
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from protocols.types import SECOND, Instant
from sim.emulator.packets import Packet

_FILE_HEADER = struct.pack("<IHH8xII", 0xA1B23C4D, 2, 4, 65_535, 101)
"""The header of pcap 2.4 with times in nanoseconds and raw IP packets (LINKTYPE_RAW)."""

_RECORD_HEADER = struct.Struct("<IIII")
"""A packet's time in seconds and nanoseconds, its stored length and its original length."""

_BUFFER_BYTES = 1 << 16
"""Size of the write buffer. It is small so that one write does not delay packets."""


class PcapWriter:
    """Writes the packets of one site. A failure ends the capture, but not the run."""

    def __init__(self, path: Path) -> None:
        self.error: str | None = None
        """A phrase that says why the file is incomplete, if it is."""
        self._path = path
        self._file: BinaryIO | None = None

    def open(self) -> None:
        """Create the file and its folder."""
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            self._file = self._path.open("wb", _BUFFER_BYTES)
            self._file.write(_FILE_HEADER)
        except OSError as error:
            self._fail(error)

    def write(self, packet: Packet, at: Instant) -> None:
        """Append a packet that was seen at a time of the wall clock."""
        if self._file is None:
            return
        header = _RECORD_HEADER.pack(*divmod(at, SECOND), len(packet), len(packet))
        try:
            self._file.write(header + packet)
        except OSError as error:
            self._fail(error)

    def close(self) -> None:
        """Flush and close the file."""
        try:
            if self._file is not None:
                self._file.close()
        except OSError as error:
            self._fail(error)

    def _fail(self, error: OSError) -> None:
        self.error = f"the capture {self._path.name} is incomplete ({error.strerror})"
        if self._file is not None:
            with suppress(OSError):
                self._file.close()
        self._file = None
