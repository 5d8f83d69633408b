"""The log output of a job's shards, which its coordinator keeps in memory."""

from collections import deque
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Literal, TypeAlias

from protocols.job import LogOutput
from protocols.types import Instant, NodeId

LOG_CHARS_MAX = 65_536
"""Maximum number of characters that are kept from each end of a job's standard error.

Live standard output is counted apart, because a reader can print none of it without its start.
"""

LogLoss: TypeAlias = Literal["restart", "takeover", "archive", "recovery"]
"""An event after which a job is rebuilt from its rows, which do not include its log."""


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
    is_tail: bool = False
    """Whether the text has a heading and the end of a stream."""


@dataclass(slots=True)
class JobLog:
    """A bounded buffer of the first and the most recent log output of a job's shards.

    It holds standard error and, for a job with live output, standard output as well.
    """

    head: list[LogLine] = field(default_factory=list)
    """The first chunks of standard error. They stay, so no burst can outrun their reader."""
    head_room: int = LOG_CHARS_MAX
    """Number of characters that still fit in `head`. It is negative once a chunk has not fitted."""
    recent: deque[LogLine] = field(default_factory=deque)
    """The latest of all other chunks."""
    chars: int = 0
    """Number of characters of standard error in `recent`."""
    stdout_chars: int = 0
    """Number of characters of live standard output in `recent`."""
    count: int = 0
    """Number of chunks ever added, which is also the sequence number of the next chunk."""
    complete_from: int = 0
    """The lowest sequence number from which no standard error is missing."""
    lost_in: LogLoss | None = None
    """The event that has erased whatever the job had logged before this buffer began, if any."""

    @property
    def lines(self) -> tuple[LogLine, ...]:
        """All retained chunks, in the order of their arrival."""
        return self.since(0)

    def add_output(self, at: Instant, node: NodeId, log: LogOutput, failures: int) -> None:
        """Append the chunk that a holder has sent."""
        self.add(at, log.shard, node, log.text, log.stdout_offset, failures, bool(log.is_tail))

    def add(
        self,
        at: Instant,
        shard: int,
        node: NodeId,
        text: str,
        stdout_offset: int | None = None,
        failures: int = 0,
        is_tail: bool = False,
    ) -> None:
        """Append a chunk of output, and drop the oldest of `recent` beyond `LOG_CHARS_MAX`."""
        line = LogLine(self.count, at, shard, node, text, stdout_offset, failures, is_tail)
        self.count += 1
        if stdout_offset is not None:
            self.recent.append(line)
            self.stdout_chars = self._trim(self.stdout_chars + len(text), is_stdout=True)
        elif len(text) <= self.head_room:
            self.head.append(line)
            self.head_room -= len(text)
        else:
            self.head_room = -1
            self.recent.append(line)
            self.chars = self._trim(self.chars + len(text), is_stdout=False)

    def mark_gap(self) -> None:
        """Record that standard error was lost before it reached this log. The gap gets a number."""
        self.count += 1
        self.complete_from = self.count

    def _trim(self, chars: int, *, is_stdout: bool) -> int:
        """Drop the oldest chunks of a stream with `chars` characters, and return how many stay."""
        while chars > LOG_CHARS_MAX:
            oldest = next(x for x in self.recent if (x.stdout_offset is not None) == is_stdout)
            self.recent.remove(oldest)
            chars -= len(oldest.text)
            if not is_stdout:
                self.complete_from = max(self.complete_from, oldest.number + 1)
        return chars

    def since(self, number: int) -> tuple[LogLine, ...]:
        """Return the retained chunks whose sequence number is `number` or higher."""
        lines: list[LogLine] = []
        for part in (self.recent, self.head):
            lines += takewhile(lambda line: line.number >= number, reversed(part))
        return tuple(sorted(lines, key=lambda line: line.number))
