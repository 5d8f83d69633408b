"""Applies planned outages to the links of a lattice, for route and contact queries."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from meshd.orbits.contacts.interruptions import Interruption
from meshd.orbits.contacts.plan import Contact
from meshd.orbits.lattice import Avoid, Lattice, LatticePath, PathFinder
from meshd.orbits.sky.timescale import format_time
from protocols.types import Duration, Instant


@dataclass(frozen=True, slots=True)
class InterruptedLattice:
    """A lattice without the links that interruptions rule out, as `interrupted` gives for plans."""

    lattice: Lattice
    interruptions: tuple[Interruption, ...] = ()

    def contacts_of(self, site: int, start: Instant, end: Instant) -> list[Contact]:
        """Return a site's contacts in [start, end), sorted by start and then by peer."""
        contacts = []
        for contact in self.lattice.contacts_of(site, start, end):
            begin = contact.begin
            for each in self._of_link(site, contact.peer):
                finish = min(each.begin, contact.finish)
                contacts.append(contact._replace(begin=begin, finish=finish))
                begin = max(begin, each.finish)
            contacts.append(contact._replace(begin=begin))
        kept = (contact for contact in contacts if contact.begin < contact.finish)
        return sorted(kept, key=lambda contact: (contact.begin, contact.peer))

    def path_until(self, path: Sequence[int], at: Instant, end: Instant) -> Instant:
        """Return the first instant from `at` at which a link of a path is down, or else `end`."""
        return self.lattice.path_until(path, at, self.uninterrupted_until(path, at, end))

    def uninterrupted_until(self, path: Sequence[int], at: Instant, end: Instant) -> Instant:
        """Return the first instant from `at` at which an outage breaks a path, or else `end`."""
        found = (each for link in pairwise(path) for each in self._of_link(*link))
        return min([end, *(max(at, each.begin) for each in found if at < each.finish)])

    def next_change(self, at: Instant, end: Instant) -> Instant:
        """Return the first instant after `at` at which an outage begins or ends, or else `end`."""
        edges = (edge for each in self.interruptions for edge in (each.begin, each.finish))
        return min([end, *(edge for edge in edges if edge > at)])

    def find(
        self,
        finder: PathFinder,
        ends: tuple[int, int],
        at: Instant,
        lookahead_ns: Duration = 0,
        without: Sequence[tuple[int, int]] = (),
    ) -> LatticePath:
        """Return the cheapest path that uses no interrupted link, and none of `without`."""
        down = [
            (each.site, peer)
            for each in self.interruptions
            if each.begin <= at < each.finish
            for peer in self.lattice.peers_of(each.site, at)
            if self._rules_out(each, each.site, peer)
        ]
        path = finder.find(*ends, at, Avoid(links=[*down, *without]), lookahead_ns=lookahead_ns)
        return replace(path, until=self.uninterrupted_until(path.sites, at, path.until))

    def why_down(self, link: tuple[int, int], at: Instant) -> str:
        """Name the outage that rules out a link at an instant, or return "" if none does."""
        for each in self._of_link(*link):
            if each.begin <= at < each.finish:
                name = self.lattice.name_of(each.site)
                return f"{name} is avoided for a planned outage until {format_time(each.finish)}"
        return ""

    def _of_link(self, a: int, b: int) -> list[Interruption]:
        """Return the interruptions that rule out a link, in order of their start."""
        found = (each for each in self.interruptions if self._rules_out(each, a, b))
        return sorted(found, key=lambda each: each.begin)

    def _rules_out(self, interruption: Interruption, a: int, b: int) -> bool:
        is_spared = interruption.lasers_only and self.lattice.is_station(max(a, b))
        return interruption.site in (a, b) and not is_spared
