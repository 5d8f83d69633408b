"""The recent log output of a job's shards, which its coordinator keeps in memory."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from itertools import takewhile

from protocols.types import Instant, NodeId

LOG_CHARS_MAX = 65_536
"""Maximum number of characters of log output kept per job. The oldest text is dropped first.

Live standard output is counted apart, because a reader can print none of it without its start.
"""


@dataclass(frozen=True, slots=True)
class LogLine:
    """A chunk of log output from one shard, as received. It may not end at a line boundary."""

    number: int
    at: Instant
    shard: int
    node: NodeId
    text: str
    stdout_offset: int | None = None
    """Byte offset of the text in standard output, or None if the text is standard error."""
    failures: int = 0
    """Number of runs of the shard that had failed before the one that wrote the text."""


@dataclass(slots=True)
class JobLog:
    """A bounded buffer of the most recent log output of a job's shards.

    It holds standard error and, for a job with live output, standard output as well.
    """

    lines: deque[LogLine] = field(default_factory=deque)
    chars: int = 0
    """Number of characters of standard error in `lines`."""
    stdout_chars: int = 0
    """Number of characters of live standard output in `lines`."""
    count: int = 0
    """Number of chunks ever added, which is also the sequence number of the next chunk."""
    complete_from: int = 0
    """The lowest sequence number from which no standard error is missing."""

    def add(
        self,
        at: Instant,
        shard: int,
        node: NodeId,
        text: str,
        stdout_offset: int | None = None,
        failures: int = 0,
    ) -> None:
        """Append a chunk of output, and drop the oldest chunks beyond `LOG_CHARS_MAX`."""
        self.lines.append(LogLine(self.count, at, shard, node, text, stdout_offset, failures))
        self.count += 1
        if stdout_offset is None:
            self.chars = self._trim(self.chars + len(text), is_stdout=False)
        else:
            self.stdout_chars = self._trim(self.stdout_chars + len(text), is_stdout=True)

    def mark_gap(self) -> None:
        """Record that standard error was lost before it reached this log. The gap gets a number."""
        self.count += 1
        self.complete_from = self.count

    def _trim(self, chars: int, *, is_stdout: bool) -> int:
        """Drop the oldest chunks of a stream with `chars` characters, and return how many stay."""
        while chars > LOG_CHARS_MAX:
            oldest = next(x for x in self.lines if (x.stdout_offset is not None) == is_stdout)
            self.lines.remove(oldest)
            chars -= len(oldest.text)
            if not is_stdout:
                self.complete_from = max(self.complete_from, oldest.number + 1)
        return chars

    def since(self, number: int) -> tuple[LogLine, ...]:
        """Return the retained chunks whose sequence number is `number` or higher."""
        return tuple(takewhile(lambda line: line.number >= number, reversed(self.lines)))[::-1]
