"""`ProgramLog`, the bounded log of the programs that a simulation has spawned."""

from bisect import bisect_right
from collections import Counter
from collections.abc import Hashable, Sequence

import msgspec
from msgspec.structs import replace

from meshd.base.escaping import for_terminal
from protocols.types import Instant

RECORDS_MAX = 40_000
"""Maximum number of records in the log of a run's programs."""

TEXT_CHARS_MAX = 4_000
"""Maximum number of characters that are kept of a record's text, half of them from its end."""

NAME_CHARS_MAX = 200
"""Maximum number of characters that are kept of the name of a program or a level."""

_SEVERITIES = {"WARNING": 1, "ERROR": 2, "CRITICAL": 2}
"""The severity of each level of `logging` that reports a problem."""


class ProgramRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One log record of a spawned program."""

    at: Instant
    """The true mission time."""
    node: str
    program: str
    level: str
    text: str
    clock: Instant
    """The time that the node's clock showed."""
    dropped: int = 0
    """Number of earlier records that were dropped, and which no other record counts."""

    @property
    def severity(self) -> int:
        """The rank of the level: 2 for an error, 1 for a warning, and 0 for anything else."""
        return _SEVERITIES.get(self.level.upper(), 0)


class ProgramLog:
    """Collects the log records of spawned programs. Only one thread at a time may add one."""

    def __init__(self) -> None:
        self._records: list[ProgramRecord] = []

    def add(
        self, at: Instant, node: str, program: str, level: str, text: str, clock: Instant
    ) -> None:
        """Add a record. If the log is full, the noisiest programs lose some of their older ones.

        Args:
            at: The true mission time.
            level: The name of a level of `logging`, such as "WARNING".
            text: The message, which may have several lines. Control characters are escaped.
            clock: The time that the node's clock showed.
        """
        program = for_terminal(_shortened(program, NAME_CHARS_MAX))
        level = for_terminal(_shortened(level, NAME_CHARS_MAX))
        text = _shortened(for_terminal(text, lines=True).replace("\r\n", "\n"), TEXT_CHARS_MAX)
        self._records.append(ProgramRecord(at, node, program, level, text.rstrip("\n"), clock))
        if len(self._records) > RECORDS_MAX:
            self._records = thinned(self._records, RECORDS_MAX * 3 // 4)

    def records(self) -> tuple[ProgramRecord, ...]:
        """Return the records that have been kept, in the order of true time."""
        return tuple(sorted(self._records, key=lambda record: record.at))


def thinned(records: Sequence[ProgramRecord], count_max: int) -> list[ProgramRecord]:
    """Return at most `count_max` records, which are divided among sources by max-min fairness.

    A source is one severity of one program on one node, so chatter displaces neither errors nor
    other programs. A source above its share keeps its first and its last records, and the one after
    the gap counts the rest in `dropped`. With too many sources, each severity is one source.
    """
    sources: list[Hashable] = [(each.node, each.program, each.severity) for each in records]
    if len(set(sources)) > count_max:
        sources = [each.severity for each in records]
    sizes = Counter(sources)

    def total_with(share: int) -> int:
        return sum(min(size, share) for size in sizes.values())

    share = bisect_right(range(1, count_max + 1), count_max, key=total_with)
    head = share // 4
    seen = Counter[Hashable]()
    dropped = Counter[Hashable]()
    kept = []
    for source, record in zip(sources, records, strict=True):
        seen[source] += 1
        if head < seen[source] <= head + sizes[source] - share:
            dropped[source] += 1 + record.dropped
        elif source in dropped:
            kept.append(replace(record, dropped=record.dropped + dropped.pop(source)))
        else:
            kept.append(record)
    return kept


def _shortened(text: str, chars_max: int) -> str:
    """Drop the middle of a long text, because a traceback ends with its most useful lines."""
    if len(text) <= chars_max:
        return text
    half = chars_max // 2
    return f"{text[:half]} [{len(text) - 2 * half:,} characters dropped] {text[-half:]}"
