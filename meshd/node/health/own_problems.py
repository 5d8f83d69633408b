"""The problems of this node: lasting conditions, and counts of one-off events."""

from collections.abc import Iterable, Sequence

import msgspec
from msgspec.structs import replace

from meshd.cluster.steady_clock import SteadyClock
from meshd.core import Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from protocols.bounds import NANOSECONDS_MAX, Code, Count
from protocols.health import DETAIL_BYTES_MAX, HEALTH_TTL_NS, ReportedProblem
from protocols.types import HOUR, MINUTE, Instant

INCIDENT_NS = 7 * 24 * HOUR
"""Time for which a one-off event stays in the reports, counted from the first that includes it."""

INCIDENTS_MAX = 8
"""Maximum number of kinds of one-off event that a node counts. The least recent is dropped."""

RESUME_NS = 10 * MINUTE
"""Time after a restart within which a condition that is found again keeps its beginning."""

RENEW_NS = 12 * HOUR
"""Interval at which a node with problems repeats its report, as it does its presence."""


class Incident(msgspec.Struct, frozen=True, array_like=True):
    """The occurrences of one kind of one-off event. All times are on the steady clock."""

    detail: str
    count: Count
    first_at: Instant
    last_at: Instant
    expires_at: Instant | None = None
    """The time at which the incident is forgotten, or None until it has been reported."""


class ProblemsRow(msgspec.Struct, frozen=True, array_like=True):
    """The state of a node's own problems that survives a restart. Times are on the steady clock."""

    since: dict[Code, Instant] = {}
    """The beginning of each lasting condition."""
    incidents: dict[Code, Incident] = {}
    shown_until: Instant | None = None
    """The time until which another node may still show a problem that this one has reported."""


PROBLEMS_ROW = RowKind("problems", packed(ProblemsRow), RowPolicy.SOFT_STATE)
"""The stored row that holds the `ProblemsRow`."""

STORE_DAMAGED = "store-damaged"
"""The code of a start at which the store was damaged, and was replaced by what could be read."""

DAMAGE_ROW = RowKind("damage", bytes.decode, RowPolicy.FACT)
"""The stored row that describes such damage, until it has been counted as an incident."""


class OwnProblems:
    """The present problems of this node, with at most one for each code."""

    def __init__(self, steady: SteadyClock) -> None:
        self._steady = steady
        self._found: dict[str, dict[str, str]] = {}
        """The description of each lasting condition, by its source and its code."""
        self._since: dict[str, Instant] = {}
        self._incidents: dict[str, Incident] = {}
        self._shown_until: Instant | None = None
        self._saved = ProblemsRow()
        self._before_restart: dict[str, Instant] = {}
        self._resume_until: Instant = 0
        self._has_damage_row = False

    def __bool__(self) -> bool:
        return bool(self._since or self._incidents)

    def has(self, code: str) -> bool:
        """Return whether a lasting condition with this code holds."""
        return code in self._since

    def found_by(self, source: str) -> set[str]:
        """Return the codes of the conditions that a source has last found."""
        return set(self._found.get(source, ()))

    def may_be_shown_for_ns(self, now: Instant) -> int:
        """Return how much longer another node may show a problem that this one has reported."""
        until = self._shown_until
        return 0 if until is None else max(0, until - self._steady.read(now))

    def listed(self, now: Instant) -> list[ReportedProblem]:
        """Return the problems with dates by the present clock, conditions first."""
        details = {code: text for found in self._found.values() for code, text in found.items()}
        problems = [
            ReportedProblem(code, details[code], date_of(self._steady, since))
            for code, since in sorted(self._since.items())
        ]
        for code, each in sorted(self._current_incidents(now).items()):
            if code not in details:
                first, last = (date_of(self._steady, at) for at in (each.first_at, each.last_at))
                problems.append(ReportedProblem(code, each.detail, first, each.count, last))
        return problems

    def next_expiry(self) -> Instant | None:
        """Return the mission time at which the next incident is forgotten, or None."""
        ends = [each.expires_at for each in self._incidents.values() if each.expires_at]
        return self._steady.mission_time(min(ends)) if ends else None

    def restore(self, rows: Sequence[tuple[str, bytes]], now: Instant) -> None:
        """Load the incidents. A condition holds again only once its source has found it again."""
        for key, value in rows:
            if key == PROBLEMS_ROW.prefix:
                self._saved = PROBLEMS_ROW.decode(value)
        self._incidents = dict(self._saved.incidents)
        self._shown_until = self._saved.shown_until
        self._before_restart = dict(self._saved.since)
        self._resume_until = self._steady.read(now) + RESUME_NS
        if damage := DAMAGE_ROW.read_one(rows):
            self.count(STORE_DAMAGED, damage, now)
            self._has_damage_row = True

    def set(self, source: str, problems: Iterable[tuple[str, str]], now: Instant) -> bool:
        """Replace the conditions that a source has found, and return whether they differ."""
        found = {code: clipped(detail) for code, detail in problems}
        if found == self._found.get(source, {}):
            return False
        self._found[source] = found
        steady = self._steady.read(now)
        if steady >= self._resume_until:
            self._before_restart.clear()
        codes = sorted({code for each in self._found.values() for code in each})
        earlier = {code: self._before_restart.pop(code, steady) for code in codes}
        self._since = {code: self._since.get(code, earlier[code]) for code in codes}
        return True

    def count(self, code: str, detail: str, now: Instant) -> None:
        """Count one occurrence of a one-off event."""
        self.forget_expired(now)
        steady = self._steady.read(now)
        before = self._incidents.pop(code, None) or Incident("", 0, steady, steady)
        self._incidents[code] = Incident(clipped(detail), before.count + 1, before.first_at, steady)
        if len(self._incidents) > INCIDENTS_MAX:
            del self._incidents[next(iter(self._incidents))]

    def forget_expired(self, now: Instant) -> None:
        self._incidents = self._current_incidents(now)

    def _current_incidents(self, now: Instant) -> dict[str, Incident]:
        steady = self._steady.read(now)
        return {
            code: each
            for code, each in self._incidents.items()
            if each.expires_at is None or steady < each.expires_at
        }

    def on_reported(self, now: Instant) -> None:
        """Record that a report with problems has been published."""
        steady = self._steady.read(now)
        if self.may_be_shown_for_ns(now) < HEALTH_TTL_NS:
            self._shown_until = steady + HEALTH_TTL_NS + RENEW_NS  # The margin saves commits.
        for code, each in self._incidents.items():
            if each.expires_at is None:
                self._incidents[code] = replace(each, expires_at=steady + INCIDENT_NS)

    def save(self) -> list[Persist]:
        """Return the effects that store the problems, unless the stored row is up to date."""
        since = {**self._before_restart, **self._since}
        row = ProblemsRow(since, dict(self._incidents), self._shown_until)
        if row == self._saved:
            return []
        self._saved = row
        effects = [Persist(PROBLEMS_ROW.prefix, msgspec.msgpack.encode(row))]
        if self._has_damage_row:
            effects.append(Persist(DAMAGE_ROW.prefix, None))
            self._has_damage_row = False
        return effects


def date_of(steady: SteadyClock, stamp: Instant) -> Instant:
    """Return the date of a steady stamp by the present clock, within the range of the protocol."""
    return min(max(1, steady.mission_time(stamp)), NANOSECONDS_MAX)


def clipped(detail: str) -> str:
    """Return a description as valid UTF-8 that fits in a report, with "..." where it was cut."""
    data = detail.encode(errors="backslashreplace")
    if len(data) > DETAIL_BYTES_MAX:
        data = data[: DETAIL_BYTES_MAX - 3] + b"..."
    return data.decode(errors="ignore")
