"""The problems of other nodes, as known from their reports and from this node's observations."""

from collections.abc import Callable, Iterable, Iterator

import msgspec
from msgspec.structs import replace

from meshd.cluster.steady_clock import SteadyClock
from meshd.core import Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.core.trust.trust import Trust
from meshd.node.health.own_problems import clipped, date_of
from protocols.certificate import Certificate
from protocols.health import HEALTH_TTL_NS, HealthReport, ReportedProblem
from protocols.types import HOUR, Instant, NodeId

DOSSIERS_MAX = 65_536
"""Maximum number of other nodes whose problems a node keeps. The least recent is dropped."""


class KnownProblem(msgspec.Struct, frozen=True):
    """A problem of some node, as this node knows it. Times are dates."""

    code: str
    detail: str
    since: Instant
    count: int
    """Number of times that a one-off event has occurred, or 0 for a lasting condition."""
    last_at: Instant
    """Time of the latest occurrence of a one-off event, or 0."""
    reported_at: Instant
    """The latest time at which the problem is known to have held."""
    witness: NodeId | None = None
    """The node that has observed the problem, or None if the affected node reports it itself."""


class HeardReport(msgspec.Struct, frozen=True, array_like=True):
    """The latest report of another node."""

    report: HealthReport
    sequence: int
    issued_at: Instant
    expires_at: Instant
    """The steady time at which the report is forgotten."""


class Sighting(msgspec.Struct, frozen=True, array_like=True):
    """A problem that this node has observed in another. Times are on the steady clock."""

    detail: str
    first_at: Instant
    last_at: Instant


class Dossier(msgspec.Struct, frozen=True, array_like=True):
    """Everything that this node has heard or seen of the problems of one other node."""

    name: str = ""
    """The node's name, which the directory loses with the node's presence."""
    heard: HeardReport | None = None
    sightings: dict[str, Sighting] = {}
    """The observations of this node, by the code of the problem."""
    certificate: Certificate | None = None
    """The node's certificate, by which a revocation is recognised after its presence has gone."""


DOSSIER_ROW = RowKind("health/", packed(Dossier), RowPolicy.SOFT_STATE)
"""The stored rows that hold a `Dossier`. The id of its node follows."""


_EMPTY = Dossier()
"""The dossier of a node without known problems, which is never kept."""


class Dossiers:
    """The dossier of each other node that has problems.

    Args:
        name_of: Returns the name of a node in the directory, or "" if it is not there.
    """

    def __init__(
        self, me: NodeId, steady: SteadyClock, trust: Trust, name_of: Callable[[NodeId], str]
    ) -> None:
        self._me = me
        self._steady = steady
        self._trust = trust
        self._name_of = name_of
        self._all: dict[NodeId, Dossier] = {}
        self._witnesses: dict[NodeId, None] = {}
        """The nodes whose reports include observations of others."""
        self._sighted: dict[NodeId, None] = {}
        """The nodes in which this node has observed a problem."""
        self.unsaved: dict[NodeId, None] = {}
        """The nodes whose dossiers differ from their stored rows."""
        self._stored: set[NodeId] = set()

    def __len__(self) -> int:
        return len(self._all)

    def __contains__(self, node: NodeId) -> bool:
        return node in self._all

    def name(self, node: NodeId) -> str:
        """Return the name that a node had when its dossier last changed, or ""."""
        return self._all.get(node, _EMPTY).name

    def sequence(self, node: NodeId) -> int:
        """Return the sequence number of a node's report, or 0 if none is kept."""
        heard = self._all.get(node, _EMPTY).heard
        return heard.sequence if heard else 0

    def nodes(self) -> set[NodeId]:
        """Return the nodes for which `problems_of` may return something."""
        reports = (self._all[witness].heard for witness in self._witnesses)
        problems = (each for heard in reports if heard for each in heard.report.problems)
        return {*self._all, *(NodeId(each.about) for each in problems if each.about)}

    def problems_of(self, node: NodeId, now: Instant) -> Iterator[KnownProblem]:
        """Yield the problems that a node reports, and those that others have seen in it."""
        steady = self._steady.read(now)
        for author in (node, *self._witnesses):
            heard = self._all.get(author, _EMPTY).heard
            about, witness = ("", None) if author == node else (node, author)
            if heard is not None and steady < heard.expires_at:
                listed = (each for each in heard.report.problems if each.about == about)
                yield from (known(each, heard.issued_at, witness) for each in listed)
        for each in self.seen_in(node, now):
            yield known(each, now, self._me)

    def seen_in(self, node: NodeId, now: Instant) -> Iterator[ReportedProblem]:
        """Yield this node's observations of another node, with dates by the present clock."""
        for code, each in self._current_sightings(self._all.get(node, _EMPTY), now).items():
            first, last = (date_of(self._steady, at) for at in (each.first_at, each.last_at))
            yield ReportedProblem(code, each.detail, first, last_at=last, about=node)

    def sightings(self, code: str, now: Instant) -> list[ReportedProblem]:
        """Return this node's observations of one kind of problem, the latest first."""
        seen = (each for node in self._sighted for each in self.seen_in(node, now))
        return sorted((each for each in seen if each.code == code), key=lambda each: -each.last_at)

    def restore(self, rows: Iterable[tuple[str, bytes]]) -> None:
        for key, value in rows:
            if key.startswith(DOSSIER_ROW.prefix):
                node = NodeId(key.removeprefix(DOSSIER_ROW.prefix))
                self._put(node, DOSSIER_ROW.decode(value))
                self._stored.add(node)
                self.unsaved.pop(node, None)

    def hear(
        self, node: NodeId, report: HealthReport, sequence: int, issued_at: Instant, now: Instant
    ) -> None:
        """Replace the report of a node, unless the one that is known is newer.

        It is newer only by both measures, because a node that has lost its store counts from 1
        again, and one whose clock was wrong has dated its reports wrongly.
        """
        dossier = self._all.get(node, _EMPTY)
        before = dossier.heard
        if before and sequence < before.sequence and issued_at < before.issued_at:
            return
        age_ns = max(0, self._steady.earliest(now) - issued_at)
        expires_at = self._steady.read(now) + HEALTH_TTL_NS - age_ns
        heard = HeardReport(report, sequence, issued_at, expires_at) if report.problems else None
        was_saved = node not in self.unsaved
        self._put(node, replace(dossier, heard=heard))
        is_same_hour = before is not None and before.issued_at // HOUR == issued_at // HOUR
        if was_saved and before and is_same_hour and before.report == report:
            del self.unsaved[node]  # In a lattice, reports are repeated every few minutes.

    def see(self, node: NodeId, code: str, detail: str, now: Instant) -> None:
        """Record that this node observes a problem in another."""
        steady = self._steady.read(now)
        dossier = self._all.get(node, _EMPTY)
        before = self._current_sightings(dossier, now).get(code)
        sighting = Sighting(clipped(detail), before.first_at if before else steady, steady)
        was_saved = node not in self.unsaved
        self._put(node, replace(dossier, sightings={**dossier.sightings, code: sighting}))
        if was_saved and before and before.last_at // HOUR == steady // HOUR:
            del self.unsaved[node]  # A node whose link is refused dials every few seconds.

    def unsee(self, node: NodeId, *codes: str) -> bool:
        """End some observations of a node, and return whether there were any."""
        dossier = self._all.get(node, _EMPTY)
        rest = {code: each for code, each in dossier.sightings.items() if code not in codes}
        if len(rest) == len(dossier.sightings):
            return False
        self._put(node, replace(dossier, sightings=rest))
        return True

    def forget(self, node: NodeId) -> None:
        self._put(node, _EMPTY)

    def forget_revoked(self) -> bool:
        """Drop the dossiers of revoked nodes, and return whether there were any."""
        revoked = [node for node in self._all if self._is_revoked(node)]
        for node in revoked:
            self.forget(node)
        return bool(revoked)

    def _is_revoked(self, node: NodeId) -> bool:
        certificate = self._trust.certificates.get(node, self._all[node].certificate)
        return certificate is not None and self._trust.has_revoked(certificate)

    def forget_expired(self, now: Instant) -> None:
        steady = self._steady.read(now)
        for node, dossier in list(self._all.items()):
            heard = dossier.heard if dossier.heard and steady < dossier.heard.expires_at else None
            current = replace(dossier, heard=heard, sightings=self._current_sightings(dossier, now))
            if current != dossier:
                self._put(node, current)

    def save(self, *, is_kept: bool) -> list[Persist]:
        """Return the effects that bring the stored rows up to date.

        Args:
            is_kept: Whether dossiers are written. If not, only their earlier rows are deleted.
        """
        effects = []
        for node in self.unsaved:
            if is_kept and node in self._all:
                self._stored.add(node)
                effects.append(
                    Persist(DOSSIER_ROW.prefix + node, msgspec.msgpack.encode(self._all[node]))
                )
            elif node in self._stored:
                self._stored.remove(node)
                effects.append(Persist(DOSSIER_ROW.prefix + node, None))
        self.unsaved = {}
        return effects

    def _current_sightings(self, dossier: Dossier, now: Instant) -> dict[str, Sighting]:
        oldest = self._steady.read(now) - HEALTH_TTL_NS
        return {code: each for code, each in dossier.sightings.items() if each.last_at > oldest}

    def _put(self, node: NodeId, dossier: Dossier) -> None:
        """Replace the dossier of a node. An empty one is dropped."""
        was_known = self._all.pop(node, None) is not None
        self._witnesses.pop(node, None)
        self._sighted.pop(node, None)
        if dossier.heard or dossier.sightings:
            name = self._name_of(node) or dossier.name
            certificate = self._trust.certificate_seen(node) or dossier.certificate
            self._all[node] = replace(dossier, name=name, certificate=certificate)
        if dossier.heard and any(each.about for each in dossier.heard.report.problems):
            self._witnesses[node] = None
        if dossier.sightings:
            self._sighted[node] = None
        if node in self._all or (was_known and node in self._stored):
            self.unsaved[node] = None
        elif was_known:
            self.unsaved.pop(node, None)
        if len(self._all) > DOSSIERS_MAX:
            self.forget(next(iter(self._all)))


def known(problem: ReportedProblem, issued_at: Instant, witness: NodeId | None) -> KnownProblem:
    """Return a problem from a report that was issued at `issued_at`, with no later date in it."""
    last_at = min(problem.last_at, issued_at)
    reported_at = last_at if witness is not None and last_at else issued_at
    return KnownProblem(
        code=problem.code,
        detail=problem.detail,
        since=min(problem.since, reported_at),
        count=problem.count,
        last_at=last_at if problem.count else 0,
        reported_at=reported_at,
        witness=witness,
    )
