"""Which elements count from which instant, the same on every node.

Two catalogues a day apart share 91% of a mesh's links, so nodes must change over together: new
elements count from an agreed instant. An `ElementSchedule` is a sky as it began with the updates
accepted since. What counts at an instant follows from these alone, not from their order: of each
satellite the last set of each author, and of those the newest epoch. So the author of a wrong set
replaces it.

Gossip carries each set as a signed record of its own, an `Orbit`: `orbit_of` and `elements_of`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import NamedTuple

from meshd.sky.elements import Elements, RejectedEntry, print_of
from meshd.sky.propagate import Sgp4
from meshd.sky.rules import NO_NUMBER
from meshd.sky.sky import Sky
from meshd.sky.timescale import format_time
from protocols.certificate import SignedCertificate
from protocols.errors import InputError
from protocols.record import Orbit
from protocols.types import HOUR, MINUTE, Instant

TICK_NS = 10 * MINUTE
"""New elements count from a multiple of this since the Unix epoch, where plans are cut."""

LEAD_NS = MINUTE
"""A set must be known so long before it counts, for plans: a large sky takes seconds."""

AHEAD_MAX_NS = 7 * 24 * HOUR
UPDATES_MAX = 64

EPOCH_AHEAD_MAX_NS = 24 * HOUR
"""Elements are measured, or predicted for a manoeuvre: at most a day ahead."""

AUTHORS_MAX = 4
"""Authors whose last sets of a satellite are kept once they are in effect."""

ORBIT_TTL_NS = 14 * 24 * HOUR
"""Gossip spreads elements for so long; SGP4 is off by tens of km by then."""


class Provenance(NamedTuple):
    """The author of an element set and the time of issue; "" is a person, at this daemon alone."""

    author: str = ""
    said_at: Instant = 0


class _ElementSet(NamedTuple):
    elements: Elements
    source: Provenance

    @property
    def order(self) -> tuple[Instant, Instant, bytes]:
        """Of one author's sets the last counts."""
        return self.source.said_at, self.elements.epoch, print_of(self.elements)

    @property
    def rank(self) -> tuple[Instant, bytes]:
        """Of several authors' sets the newest epoch counts, but no later than its issue."""
        epoch = self.elements.epoch
        issued_at = self.source.said_at
        return min(epoch, issued_at or epoch), print_of(self.elements)


@dataclass(frozen=True, slots=True)
class ElementUpdate:
    """Element sets and the instant from which they count; a daemon's home has them under these
    names.
    """

    at: Instant
    elements: tuple[Elements, ...]
    words: tuple[Provenance, ...] = ()
    """The source of each set in turn; without any, a person."""

    @property
    def sets(self) -> Iterable[_ElementSet]:
        sources = self.words or (Provenance(),) * len(self.elements)
        return map(_ElementSet, self.elements, sources)


@dataclass(frozen=True, slots=True)
class ElementSchedule:
    """A sky as it began, and the updates accepted since, in order of their instants."""

    sky: Sky
    updates: tuple[ElementUpdate, ...] = ()

    def accept(
        self, update: ElementUpdate, now: Instant
    ) -> tuple[ElementSchedule, tuple[RejectedEntry, ...]]:
        """The schedule with one more update by a person, and those of its sets that are refused.

        Updates already in effect are merged. Raises InputError "bad-time" (not on a tick, too soon,
        too late), "bad-elements" (a sky without elements), "nothing-new" or "updates-full".
        """
        check_time(update.at, now)
        sources = (Provenance("", now),) * len(update.elements)
        return self.accept_published(replace(update, words=sources), now)

    def accept_published(
        self, update: ElementUpdate, now: Instant, *, by_name: bool = False
    ) -> tuple[ElementSchedule, tuple[RejectedEntry, ...]]:
        """As `accept`, for an update from gossip: one that other nodes plan by counts at once.

        A satellite is known by its number alone: catalogues rename them. With `by_name` its name
        must be that of the sky too, since operators' certificates are for names.
        """
        if not isinstance(self.sky.satellites, Sgp4):
            raise InputError("bad-elements", "the satellites of this sky have no elements")
        current = self._last_sets(update.at)
        sites = self._sites()
        accepted = []
        refused = []
        for new in update.sets:
            e = new.elements
            site = sites.get(_key(e))
            if site is None or (by_name and e.name != self.sky.names[site]):
                refused.append(RejectedEntry(0, e.name, "unknown-satellite", "not in this sky"))
            elif fault := epoch_error(e, update.at):
                refused.append(RejectedEntry(0, e.name, "epoch-ahead", fault))
            elif not self._is_news(new, site, current.get(site, {})):
                refused.append(
                    RejectedEntry(0, e.name, "superseded", "a set as new counts by then")
                )
            else:
                accepted.append(new)
        if not accepted:
            why = f" ({refused[0].name}: {refused[0].reason})" if refused else ""
            all_ahead = all(item.code == "epoch-ahead" for item in refused)
            code = "epoch-ahead" if refused and all_ahead else "nothing-new"
            raise InputError(code, f"none of these element sets would count{why}")
        return replace(self, updates=self._with(update.at, accepted, now)), tuple(refused)

    def _with(self, at: Instant, new: list[_ElementSet], now: Instant) -> tuple[ElementUpdate, ...]:
        """The updates with more sets from an instant on. Raises InputError "updates-full"."""
        past = [
            last
            for by_author in self._last_sets(now).values()
            for last in sorted(by_author.values(), key=lambda last: last.rank)[-AUTHORS_MAX:]
        ]
        in_effect = [_update(max(u.at for u in self.updates if u.at <= now), past)] if past else []
        pending = {u.at: u for u in self.pending(now)}
        pending[at] = _update(at, [*(pending[at].sets if at in pending else ()), *new])
        if len(pending) > UPDATES_MAX:
            message = f"{UPDATES_MAX} updates wait for their time: let one come first"
            raise InputError("updates-full", message)
        return tuple(sorted([*in_effect, *pending.values()], key=lambda u: u.at))

    def sky_at(self, at: Instant) -> Sky:
        """The sky of an instant."""
        newest = {
            site: elements
            for site, by_author in self._last_sets(at).items()
            if (elements := self._newest(site, by_author)) is not self._first(site)
        }
        return self.sky.with_newer(newest) if newest else self.sky

    def pending(self, now: Instant) -> tuple[ElementUpdate, ...]:
        """The updates that do not count yet."""
        return tuple(u for u in self.updates if u.at > now)

    def _is_news(self, new: _ElementSet, site: int, current: Mapping[str, _ElementSet]) -> bool:
        """Whether a set is later than its author's last.

        A person's must also change what counts: otherwise it is refused. One from gossip is kept,
        since it may come to count when another author replaces a newer one.
        """
        author = new.source.author
        if author in current and new.order <= current[author].order:
            return False
        after = {**current, author: new}
        return bool(author) or self._newest(site, after) != self._newest(site, current)

    def _last_sets(self, at: Instant) -> dict[int, dict[str, _ElementSet]]:
        """By site and author, the last set in effect at an instant."""
        sites = self._sites() if self.updates else {}
        by_site: dict[int, dict[str, _ElementSet]] = {}
        for last in _last_by_author(new for u in self.updates if u.at <= at for new in u.sets):
            site = sites.get(_key(last.elements))
            if site is not None:
                by_site.setdefault(site, {})[last.source.author] = last
        return by_site

    def _newest(self, site: int, by_author: Mapping[str, _ElementSet]) -> Elements:
        """The elements that count: of the authors' last sets, or those that the sky began with."""
        first = _ElementSet(self._first(site), Provenance())
        return max((first, *by_author.values()), key=lambda last: last.rank).elements

    def _first(self, site: int) -> Elements:
        assert isinstance(self.sky.satellites, Sgp4)
        return self.sky.satellites.elements[site]

    def _sites(self) -> dict[tuple[int, str], int]:
        assert isinstance(self.sky.satellites, Sgp4)
        keys = list(map(_key, self.sky.satellites.elements))
        counts = Counter(keys)  # an update cannot tell two satellites of one number apart
        return {key: site for site, key in enumerate(keys) if counts[key] == 1}


def _key(e: Elements) -> tuple[int, str]:
    """What a satellite is known by: its number, or, without one, its name."""
    return (0, e.name) if e.norad_id in NO_NUMBER else (e.norad_id, "")


def _last_by_author(sets: Iterable[_ElementSet]) -> list[_ElementSet]:
    """Of each satellite the last set of each author."""
    last: dict[tuple[tuple[int, str], str], _ElementSet] = {}
    for new in sets:
        key = _key(new.elements), new.source.author
        if key not in last or new.order > last[key].order:
            last[key] = new
    return list(last.values())


def _update(at: Instant, sets: Iterable[_ElementSet]) -> ElementUpdate:
    last = _last_by_author(sets)
    return ElementUpdate(at, tuple(s.elements for s in last), tuple(s.source for s in last))


def epoch_error(e: Elements, at: Instant) -> str:
    """Why elements of this epoch cannot count from an instant; "" when they can."""
    if e.epoch <= at + EPOCH_AHEAD_MAX_NS:
        return ""
    return f"its epoch, {format_time(e.epoch)}, is more than a day after {format_time(at)}"


def check_time(at: Instant, now: Instant) -> None:
    """Raises InputError "bad-time" unless new elements may count from an instant."""
    first = -(-(now + LEAD_NS) // TICK_NS) * TICK_NS
    if at % TICK_NS:
        tick = format_time(max(first, at - at % TICK_NS))
        message = f"new elements count from a whole ten minutes of UTC, such as {tick}"
        raise InputError("bad-time", message)
    if at < first:
        message = f"{format_time(at)} is too soon for all to plan by: {format_time(first)} or later"
        raise InputError("bad-time", message)
    if at > now + AHEAD_MAX_NS:
        days = AHEAD_MAX_NS // (24 * HOUR)
        raise InputError("bad-time", f"{format_time(at)} is more than {days} days ahead")


_FIELDS = tuple(field.name for field in fields(Elements) if field.name != "object_id")


def orbit_of(
    elements: Elements, at: Instant, certificate: SignedCertificate | None = None
) -> Orbit:
    """The statement to sign for an element set that counts from an instant."""
    return Orbit(
        at=at, certificate=certificate, **{name: getattr(elements, name) for name in _FIELDS}
    )


def orbits_of(
    sets: Sequence[Elements], at: Instant, certificate: SignedCertificate | None = None
) -> tuple[Orbit, ...]:
    """Gossip keeps one statement for a number, so several sets of 99999 go by their names."""
    if sum(e.norad_id in NO_NUMBER for e in sets) > 1:
        sets = [replace(e, norad_id=0) if e.norad_id in NO_NUMBER else e for e in sets]
    return tuple(orbit_of(e, at, certificate) for e in sets)


def elements_of(orbit: Orbit) -> Elements:
    """The element set of a statement, not checked."""
    return Elements(**{name: getattr(orbit, name) for name in _FIELDS})
