"""The epoch and the sequence numbers that a sender gives to its letters.

The epoch is a random identity of the sender's disk, like the producer id in Kafka. Numbers are
comparable only within one epoch, so a sender that has lost its disk starts its streams anew.

A disk that is rolled back unnoticed keeps its epoch, and a receiver refuses a number that is not
above the last one of its stream. Numbers therefore also start from the clock, as TCP's do.
"""

from random import Random

from msgspec import json

from meshd.cluster.steady_clock import SteadyClock
from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy, decode_count
from protocols.letter import DISK_EPOCH_LIMIT, DiskEpoch
from protocols.types import MILLISECOND, Instant

EPOCH_ROW = RowKind("letter-epoch", json.Decoder(DiskEpoch).decode, RowPolicy.REWRITTEN)
"""The stored row that holds this disk's epoch, from its first letter on."""

COUNT_ROW = RowKind("letter-count", decode_count, RowPolicy.REWRITTEN)
"""The stored row that holds the highest reserved sequence number for letters."""

RESTORED_COUNT_ROW = RowKind("letter-count-restored", decode_count, RowPolicy.REWRITTEN)
"""A row that releases up to 0.11.0 stored after a restore. Nothing reads it."""

NUMBERING_ROWS = (EPOCH_ROW.prefix, COUNT_ROW.prefix, RESTORED_COUNT_ROW.prefix)
"""The keys of all rows of the numbering."""

COUNT_BLOCK = 100
"""Number of letter sequence numbers reserved per disk write, so that a crash never reuses one."""

COUNT_TICK_NS = 4 * MILLISECOND
"""Period of the clock from which sequence numbers start."""

COUNT_START_MAX = (1 << 40) - (1 << 34)
"""Highest number that the clock may give. The protocol allows numbers up to 2^40."""


class StreamNumbering:
    """One counter for all letters of a sender, so a stream's numbers increase but may have gaps.

    Attributes:
        epoch: The epoch of the latest letter, or 0 if the next letter begins a new one.
        count: The number after which the next letter's comes.
        used: The highest number that a letter may have. Not even a restart repeats one up to it.
    """

    def __init__(self, steady: SteadyClock, rng: Random) -> None:
        self._steady = steady
        self._rng = rng
        self.epoch = 0
        self.count = 0
        self.used = 0
        self._reserved = 0
        self._ahead_ns = 0
        """The steady clock's offset when the count was last raised to the clock."""

    def restore(self, rows: dict[str, bytes], now: Instant) -> None:
        """Continue from the stored `NUMBERING_ROWS`, or from the clock if that is further."""
        self.epoch = EPOCH_ROW.read_one(rows.items()) or 0
        self.count = self.used = COUNT_ROW.read_one(rows.items()) or 0
        self._catch_up(now)

    def advance(self, now: Instant) -> list[Effect]:
        """Set `epoch` and `count` for a new letter, and return the rows to store with it."""
        rows: list[Effect] = []
        if not self.epoch:
            self.epoch = self._rng.randrange(1, DISK_EPOCH_LIMIT)
            rows.append(Persist(EPOCH_ROW.prefix, str(self.epoch).encode()))
        if self._steady.ahead_ns != self._ahead_ns and not self._steady.unconfirmed_ns:
            self._catch_up(now)  # The node started with a wrong date, which has been corrected.
        self.count = self.used = self.count + 1
        if self.count > self._reserved:
            self._reserved = self.count + COUNT_BLOCK - 1
            rows.append(Persist(COUNT_ROW.prefix, str(self._reserved).encode()))
        return rows

    def retire(self, epoch: int) -> list[Effect]:
        """Give no further letter an epoch in which a receiver has already seen higher numbers."""
        if epoch != self.epoch:
            return []
        self.epoch = 0
        return [Persist(EPOCH_ROW.prefix, None)]

    def _catch_up(self, now: Instant) -> None:
        self.count = max(self.count, _clock_count(now))
        self._ahead_ns = self._steady.ahead_ns


def _clock_count(now: Instant) -> int:
    return min(now // COUNT_TICK_NS, COUNT_START_MAX)
