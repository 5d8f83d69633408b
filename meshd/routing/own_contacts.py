"""The contacts of one site of a lattice, computed a few minutes at a time."""

from meshd.orbits.contacts.plan import Contact
from meshd.orbits.lattice import Lattice
from meshd.routing.router import PlannedPeers
from protocols.types import MINUTE, SECOND, Instant

CONTACTS_STEP_NS = 5 * MINUTE
"""Interval at which a site's contacts are computed anew, each time for two intervals ahead."""


class OwnContacts:
    """Answers which sites one site has a link to, and until when.

    Every answer depends only on its arguments, so asking between events cannot change a replay. A
    contact is clipped to at least `CONTACTS_STEP_NS` after the time in question.

    A station under a million satellites starts several contacts in every second. Its contacts are
    therefore not listed ahead: it looks at its sky once a second.
    """

    def __init__(self, lattice: Lattice, site: int) -> None:
        self._lattice = lattice
        self._site = site
        self._is_station = lattice.is_station(site)
        self._start: Instant | None = None
        self._contacts: tuple[Contact, ...] = ()
        """The contacts of a satellite in the window that begins at `_start`."""
        self._passes: dict[int, Contact] = {}
        """The contacts of a station in that window that have been asked about, by satellite."""

    def peers(self, now: Instant) -> PlannedPeers:
        """Return the sites with an open contact, and the next time at which they may change."""
        if self._is_station:
            second = now - now % SECOND
            return PlannedPeers(self._lattice.peers_of(self._site, now), second + SECOND)
        start = self._advance(now)
        edges = (edge for c in self._contacts for edge in (c.begin, c.finish) if edge > now)
        peers = [c.peer for c in self._contacts if c.begin <= now < c.finish]
        return PlannedPeers(peers, min((start + CONTACTS_STEP_NS, *edges)))

    def contact(self, peer: int, now: Instant) -> Contact | None:
        """Return the contact with a site that is open at `now`, or None.

        The `begin` of a station's contact is only the start of the window.
        """
        start = self._advance(now)
        if not self._is_station:
            matches = (c for c in self._contacts if c.peer == peer and c.begin <= now < c.finish)
            return next(matches, None)
        known = self._passes.get(peer)
        if known is None or not known.begin <= now < known.finish:
            finish = self._lattice.path_until((self._site, peer), now, start + 2 * CONTACTS_STEP_NS)
            if finish <= now or peer == self._site:
                return None
            rate_bps = self._lattice.rate_bps(self._site, peer)
            known = self._passes[peer] = Contact(peer, now, finish, rate_bps)
        return known._replace(begin=start)

    def _advance(self, now: Instant) -> Instant:
        """Move to the window in whose first half `now` lies, and return the window's start."""
        start = now - now % CONTACTS_STEP_NS
        if start != self._start:
            self._start = start
            self._passes = {}
            if not self._is_station:
                end = start + 2 * CONTACTS_STEP_NS
                self._contacts = self._lattice.contacts_of(self._site, start, end)
        return start
