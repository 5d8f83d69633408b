"""Schedules updates of orbital elements so that every node switches at the same instant.

Two catalogues issued a day apart produce only 91% of the same links, so nodes that switched at
different times would plan different links. Each update therefore takes effect at an agreed instant.
An `ElementSchedule` holds the initial constellation and the updates accepted since.

The elements in effect do not depend on the order in which updates arrive. For each satellite, each
author's most recently issued set is a candidate, and the candidate with the newest epoch wins. An
author can therefore correct a wrong set by issuing another.

Gossip carries each element set as a separate signed `Orbit` record. `orbit_of` and `elements_of`
convert between the two forms.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import NamedTuple

from meshd.orbits.sky.elements import Elements, RejectedEntry, print_of
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.rules import NO_NUMBER
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import format_time
from protocols.certificate import SignedCertificate
from protocols.errors import InputError
from protocols.record import Orbit
from protocols.types import HOUR, MINUTE, Instant

TICK_NS = 10 * MINUTE
"""Granularity of the times at which new elements can take effect.

Such a time must be a multiple of this since the Unix epoch, because contact plans are split there.
"""

LEAD_NS = MINUTE
"""Minimum notice before new elements take effect, since replanning can take seconds."""

AHEAD_MAX_NS = 7 * 24 * HOUR
"""Maximum time by which an element update may be scheduled in advance."""

UPDATES_MAX = 64
"""Maximum number of pending element updates, that is, of distinct future instants."""

EPOCH_AHEAD_MAX_NS = 24 * HOUR
"""Maximum time by which an element set's epoch may follow the instant it takes effect.

Elements are either measured, or predicted for a manoeuvre at most a day ahead.
"""

AUTHORS_MAX = 4
"""Maximum number of authors per satellite whose element sets are kept once in effect."""

ORBIT_TTL_NS = 14 * 24 * HOUR
"""Time for which gossip spreads an element set. By then SGP4 is off by tens of km."""

_UNKNOWN_SATELLITE = "not in this constellation"
"""Reason for rejecting an element set whose satellite the constellation does not have."""

_SUPERSEDED = "an element set at least as new is in effect by then"
"""Reason for rejecting an element set that would not replace the set in effect."""


class Provenance(NamedTuple):
    """The author of an element set and the time at which the author issued it."""

    author: str = ""
    """The publisher of the set, or "" if a user loaded it into this daemon only."""
    said_at: Instant = 0
    """The instant at which the set was issued, or 0 if it is unknown."""


class _ElementSet(NamedTuple):
    """One satellite's orbital elements together with their author and time of issue."""

    elements: Elements
    source: Provenance

    @property
    def order(self) -> tuple[Instant, Instant, bytes]:
        """The sort key among one author's sets; the most recently issued set wins."""
        return self.source.said_at, self.elements.epoch, print_of(self.elements)

    @property
    def rank(self) -> tuple[Instant, bytes]:
        """The sort key among different authors' sets; the newest epoch wins.

        The epoch is capped at the time of issue, so a future epoch gives no advantage.
        """
        epoch = self.elements.epoch
        issued_at = self.source.said_at
        return min(epoch, issued_at or epoch), print_of(self.elements)


@dataclass(frozen=True, slots=True)
class ElementUpdate:
    """A group of element sets and the instant at which they take effect.

    Updates are saved as JSON in the daemon's home, so the field names must not change.
    """

    at: Instant
    elements: tuple[Elements, ...]
    words: tuple[Provenance, ...] = ()
    """The provenance of each entry of `elements`. Empty means that a local user loaded all."""

    @property
    def sets(self) -> Iterable[_ElementSet]:
        """The element sets of this update, each paired with its provenance."""
        sources = self.words or (Provenance(),) * len(self.elements)
        return map(_ElementSet, self.elements, sources)


@dataclass(frozen=True, slots=True)
class ElementSchedule:
    """An initial constellation and the element updates accepted since, in time order."""

    sky: Sky
    updates: tuple[ElementUpdate, ...] = ()

    def accept(
        self, update: ElementUpdate, now: Instant
    ) -> tuple[ElementSchedule, tuple[RejectedEntry, ...]]:
        """Add an update from a local user; return the new schedule and the rejected sets.

        Updates that are already in effect at `now` are merged into one.

        Raises:
            InputError: "bad-time" if `update.at` is not a multiple of `TICK_NS`, too soon or too
                far ahead; otherwise the errors of `accept_published`.
        """
        check_time(update.at, now)
        sources = (Provenance("", now),) * len(update.elements)
        return self.accept_published(replace(update, words=sources), now)

    def accept_published(
        self, update: ElementUpdate, now: Instant, *, by_name: bool = False
    ) -> tuple[ElementSchedule, tuple[RejectedEntry, ...]]:
        """Add an update received by gossip; return the new schedule and the rejected sets.

        Unlike `accept`, this allows any `update.at`. If that instant has passed, other nodes
        already plan with the update, so it takes effect at once.

        Args:
            update: The element sets, their provenance and the instant they take effect.
            now: The current time.
            by_name: Also require each set's name to match the constellation's, because operators'
                certificates cover names. By default only the catalogue number must match, because
                catalogues rename satellites.

        Raises:
            InputError: "bad-elements" if the constellation is not built from elements alone;
                "epoch-ahead" if every set's epoch is too far ahead; "nothing-new" if every set is
                rejected otherwise; "updates-full" if too many updates are pending.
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
                refused.append(RejectedEntry(0, e.name, "unknown-satellite", _UNKNOWN_SATELLITE))
            elif fault := epoch_error(e, update.at):
                refused.append(RejectedEntry(0, e.name, "epoch-ahead", fault))
            elif not self._is_newer(new, site, current.get(site, {})):
                refused.append(RejectedEntry(0, e.name, "superseded", _SUPERSEDED))
            else:
                accepted.append(new)
        if not accepted:
            why = f" ({refused[0].name}: {refused[0].reason})" if refused else ""
            all_ahead = all(item.code == "epoch-ahead" for item in refused)
            code = "epoch-ahead" if refused and all_ahead else "nothing-new"
            raise InputError(code, f"none of these element sets would take effect{why}")
        return replace(self, updates=self._merge_updates(update.at, accepted, now)), tuple(refused)

    def _merge_updates(
        self, at: Instant, new: list[_ElementSet], now: Instant
    ) -> tuple[ElementUpdate, ...]:
        """Return the updates with `new` added at `at`, and those in effect merged into one.

        Raises:
            InputError: "updates-full" if more than `UPDATES_MAX` updates would be pending.
        """
        past = [
            last
            for by_author in self._last_sets(now).values()
            for last in sorted(by_author.values(), key=lambda last: last.rank)[-AUTHORS_MAX:]
        ]
        in_effect = [_update(max(u.at for u in self.updates if u.at <= now), past)] if past else []
        pending = {u.at: u for u in self.pending(now)}
        pending[at] = _update(at, [*(pending[at].sets if at in pending else ()), *new])
        if len(pending) > UPDATES_MAX:
            message = f"{UPDATES_MAX} updates are already pending: wait until one takes effect"
            raise InputError("updates-full", message)
        return tuple(sorted([*in_effect, *pending.values()], key=lambda u: u.at))

    def sky_at(self, at: Instant) -> Sky:
        """Return the constellation with the elements that are in effect at `at`."""
        newest = {
            site: elements
            for site, by_author in self._last_sets(at).items()
            if (elements := self._newest(site, by_author)) is not self._initial(site)
        }
        return self.sky.with_newer(newest) if newest else self.sky

    def issued_after(self, others: Iterable[tuple[Elements, Instant]]) -> ElementSchedule:
        """Keep only the sets that were issued after another one of the same satellite.

        Args:
            others: Element sets from elsewhere, each with the instant at which it was issued.
        """
        issued = {_key(elements): at for elements, at in others}

        def is_later(new: _ElementSet) -> bool:
            return new.source.said_at > issued.get(_key(new.elements), new.source.said_at)

        later = (_update(update.at, filter(is_later, update.sets)) for update in self.updates)
        return replace(self, updates=tuple(update for update in later if update.elements))

    def pending(self, now: Instant) -> tuple[ElementUpdate, ...]:
        """Return the updates that take effect after `now`."""
        return tuple(u for u in self.updates if u.at > now)

    def _is_newer(self, new: _ElementSet, site: int, current: Mapping[str, _ElementSet]) -> bool:
        """Return whether `new` was issued after its author's current set and should be kept.

        A set from a local user must also change the elements in effect. A gossiped set is kept even
        if it does not, because it may win later, when another author replaces a newer set.
        """
        author = new.source.author
        if author in current and new.order <= current[author].order:
            return False
        after = {**current, author: new}
        return bool(author) or self._newest(site, after) != self._newest(site, current)

    def _last_sets(self, at: Instant) -> dict[int, dict[str, _ElementSet]]:
        """Return each author's latest set in effect at `at`, keyed by site and then author."""
        sites = self._sites() if self.updates else {}
        by_site: dict[int, dict[str, _ElementSet]] = {}
        for last in _last_by_author(new for u in self.updates if u.at <= at for new in u.sets):
            site = sites.get(_key(last.elements))
            if site is not None:
                by_site.setdefault(site, {})[last.source.author] = last
        return by_site

    def _newest(self, site: int, by_author: Mapping[str, _ElementSet]) -> Elements:
        """Return a satellite's winning elements, among its authors' sets and its initial set."""
        first = _ElementSet(self._initial(site), Provenance())
        return max((first, *by_author.values()), key=lambda last: last.rank).elements

    def _initial(self, site: int) -> Elements:
        """Return the elements that a satellite had before any update."""
        assert isinstance(self.sky.satellites, Sgp4)
        return self.sky.satellites.elements[site]

    def _sites(self) -> dict[tuple[int, str], int]:
        """Return the site index of each satellite whose `_key` is unique."""
        assert isinstance(self.sky.satellites, Sgp4)
        keys = list(map(_key, self.sky.satellites.elements))
        counts = Counter(keys)  # a shared key is ambiguous, so those satellites get no updates
        return {key: site for site, key in enumerate(keys) if counts[key] == 1}


def _key(e: Elements) -> tuple[int, str]:
    """Return a satellite's identity: its catalogue number, or its name if it has no number."""
    return (0, e.name) if e.norad_id in NO_NUMBER else (e.norad_id, "")


def _last_by_author(sets: Iterable[_ElementSet]) -> list[_ElementSet]:
    """Return the most recently issued set for each pair of satellite and author."""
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
    """Return an error text if the epoch of `e` is over a day after `at`, and otherwise ""."""
    if e.epoch <= at + EPOCH_AHEAD_MAX_NS:
        return ""
    return f"its epoch, {format_time(e.epoch)}, is more than a day after {format_time(at)}"


def merge_horizon(instants: Iterable[Instant], earliest: Instant, now: Instant) -> Instant:
    """Return the time up to which updates may be merged while the clock may be ahead.

    That is `earliest`, unless it would leave no room for another pending update.

    Args:
        instants: The times at which the known updates take effect.
        earliest: The time that has surely been reached when the clock shows `now`.
    """
    return min(now, max([earliest, *sorted(instants, reverse=True)[UPDATES_MAX - 1 :]]))


def first_tick(now: Instant) -> Instant:
    """Return the earliest instant at which an update that is submitted at `now` can take effect."""
    return -(-(now + LEAD_NS) // TICK_NS) * TICK_NS


def check_time(at: Instant, now: Instant) -> None:
    """Check that an element update submitted at `now` may take effect at `at`.

    Raises:
        InputError: "bad-time" if `at` is not a multiple of `TICK_NS`, is less than `LEAD_NS` away,
            or is more than `AHEAD_MAX_NS` away.
    """
    first = first_tick(now)
    if at % TICK_NS:
        tick = format_time(max(first, at - at % TICK_NS))
        message = f"new elements must take effect at a multiple of ten minutes UTC, such as {tick}"
        raise InputError("bad-time", message)
    if at < first:
        message = (
            f"{format_time(at)} is too soon for every node to update its contact plan: "
            f"use {format_time(first)} or later"
        )
        raise InputError("bad-time", message)
    if at > now + AHEAD_MAX_NS:
        days = AHEAD_MAX_NS // (24 * HOUR)
        raise InputError("bad-time", f"{format_time(at)} is more than {days} days ahead")


_FIELDS = tuple(field.name for field in fields(Elements) if field.name != "object_id")
"""Names of the fields that are copied between `Elements` and a gossiped `Orbit` record."""


def orbit_of(
    elements: Elements, at: Instant, certificate: SignedCertificate | None = None
) -> Orbit:
    """Return the unsigned gossip record for an element set that takes effect at `at`."""
    return Orbit(
        at=at, certificate=certificate, **{name: getattr(elements, name) for name in _FIELDS}
    )


def orbits_of(
    sets: Sequence[Elements], at: Instant, certificate: SignedCertificate | None = None
) -> tuple[Orbit, ...]:
    """Return the unsigned gossip records for element sets that take effect at `at`.

    Gossip keeps one record per catalogue number. If several sets have a placeholder number (0 or
    99999), they are all given number 0, which makes gossip identify them by name.
    """
    if sum(e.norad_id in NO_NUMBER for e in sets) > 1:
        sets = [replace(e, norad_id=0) if e.norad_id in NO_NUMBER else e for e in sets]
    return tuple(orbit_of(e, at, certificate) for e in sets)


def elements_of(orbit: Orbit) -> Elements:
    """Return the element set in a gossiped `Orbit` record, without validating it."""
    return Elements(**{name: getattr(orbit, name) for name in _FIELDS})
