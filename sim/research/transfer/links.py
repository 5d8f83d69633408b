"""The links that a transfer may use, behind one interface for contact plans and lattices."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import NamedTuple, TypeAlias

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import dijkstra

from meshd.orbits.contacts import build_plan
from meshd.orbits.contacts.plan import Contact
from meshd.orbits.lattice import Avoid, PathFinder
from meshd.queries.answer import CHUNK_SITE_HOURS
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant
from sim.research.network import Network, network_at
from sim.research.study import Study

Link: TypeAlias = tuple[int, int]
"""The two sites of a link, with the lower number first."""

EndContacts: TypeAlias = tuple[Sequence[Contact], Sequence[Contact]]
"""The contacts of a transfer's source and those of its target, each sorted by start time."""

LOOKAHEAD_NS = 20 * MINUTE
"""Default time for which a path is followed. One that lasts longer is searched for again."""

RETRY_NS = 5 * SECOND
"""Minimum time after which a failed search is worth repeating."""

LATTICE_SOURCES_MAX = 3
"""Maximum number of alternative sources that one search of a lattice tries."""


class TimedPath(NamedTuple):
    """A path whose links are all up from the instant of its search to `until`."""

    sites: tuple[int, ...]
    rates_bps: Sequence[float]
    """The rate of each link."""
    delay_ns: Duration
    until: Instant


def links_along(sites: Sequence[int]) -> list[Link]:
    """Return the links of a path, in order."""
    return [(min(pair), max(pair)) for pair in pairwise(sites)]


class TransferLinks(ABC):
    """The contacts of a transfer's two ends, and a search for paths to its target."""

    def __init__(self, source: int, target: int, names: Sequence[str], window_ns: Duration) -> None:
        self.source = source
        self.target = target
        self.names = names
        self.window_ns = window_ns
        """The longest period for which to ask for `contacts` at once."""
        self.work_us = 0.0
        """A model of the CPU time used so far. Unlike a clock, it keeps results reproducible."""

    @abstractmethod
    def contacts(self, start: Instant, end: Instant) -> EndContacts:
        """Return the contacts of both ends in [start, end), except those with other stations."""

    @abstractmethod
    def find(
        self,
        sources: Sequence[int],
        at: Instant,
        avoid: Collection[Link],
        lookahead_ns: Duration = LOOKAHEAD_NS,
    ) -> TimedPath | None:
        """Return the shortest path to the target from the first of `sources` that has one."""

    def retry_at(self, at: Instant) -> Instant:
        """Return when a search that failed at `at` should be repeated."""
        return at + RETRY_NS


def links_of(study: Study) -> TransferLinks:
    """Return the links between the first two places of a study."""
    return _LatticeLinks(study) if study.context.is_lattice else _PlannedLinks(study)


class _LatticeLinks(TransferLinks):
    """The links of a lattice, which are computed on demand."""

    def __init__(self, study: Study) -> None:
        source, target = map(study.sky.index_of, study.places)
        super().__init__(source, target, study.sky.names, HOUR)
        self._lattice = study.context.lattice()
        self._finder = PathFinder(self._lattice)

    def contacts(self, start: Instant, end: Instant) -> EndContacts:
        leaving = self._lattice.contacts_of(self.source, start, end)
        arriving = self._lattice.contacts_of(self.target, start, end)
        self.work_us += 60_000 + 50 * (len(leaving) + len(arriving))
        return leaving, arriving

    def find(
        self,
        sources: Sequence[int],
        at: Instant,
        avoid: Collection[Link],
        lookahead_ns: Duration = LOOKAHEAD_NS,
    ) -> TimedPath | None:
        for source in sources[:LATTICE_SOURCES_MAX]:
            path = self._finder.find(
                source, self.target, at, Avoid(links=avoid), lookahead_ns=lookahead_ns
            )
            self.work_us += 3_000 + 1.5 * path.settled
            if path.sites and path.until > at:
                rates = [self._lattice.rate_bps(*link) for link in pairwise(path.sites)]
                return TimedPath(path.sites, rates, path.delay_ns, path.until)
        return None


class _PlannedLinks(TransferLinks):
    """The links of a contact plan.

    A constellation's plan is predicted piece by piece. Lasers cost the most, so those between two
    ground stations are predicted only for the times at which a path is needed.
    """

    def __init__(self, study: Study) -> None:
        sites = study.sky if study.has_orbits else study.plan
        hours = max(1, min(24, CHUNK_SITE_HOURS // sites.n_sites))
        source, target = map(sites.index_of, study.places)
        window_ns = hours * HOUR if study.has_orbits else study.end - study.start
        super().__init__(source, target, sites.names, window_ns)
        self._study = study
        self._searched = Study(study.context, 0, 0) if study.has_orbits else study
        """The period whose plan is searched."""
        self._network: tuple[Instant, Network] | None = None

    def contacts(self, start: Instant, end: Instant) -> EndContacts:
        study = self._study
        ends = (self.source, self.target)
        if study.has_orbits and min(ends) >= study.sky.n_satellites:
            plan = build_plan(study.sky, study.policy, start, end, lasers=False)
            self.work_us += 30 * plan.n_sites * (end - start) / HOUR
        else:
            plan = study.plan_over(start, end)
            self.work_us += 100 * plan.n_contacts + 30 * plan.n_sites * (end - start) / HOUR
        leaving, arriving = (
            [c for c in plan.contacts_of(site) if c.peer in ends or plan.kinds[c.peer] != "ground"]
            for site in ends
        )
        return leaving, arriving

    def find(
        self,
        sources: Sequence[int],
        at: Instant,
        avoid: Collection[Link],
        lookahead_ns: Duration = LOOKAHEAD_NS,
    ) -> TimedPath | None:
        network = self._network_at(at, lookahead_ns)
        count = network.ground.size
        self.work_us += 400 + 0.15 * network.tail.size
        keys = np.minimum(network.tail, network.head) * count
        keys += np.maximum(network.tail, network.head)
        is_unusable = np.isin(keys, [a * count + b for a, b in avoid])
        is_unusable |= network.ground[network.tail] & (network.tail != self.target)
        first = np.searchsorted(network.tail, np.arange(count + 1))
        arcs = np.where(is_unusable, np.inf, network.delay_ns), network.head, first
        delays, towards_target = dijkstra(
            csr_array(arcs, shape=(count, count)), indices=self.target, return_predecessors=True
        )
        sites = [source for source in sources if delays[source] < np.inf][:1]
        if not sites:
            return None
        while sites[-1] != self.target:
            sites.append(int(towards_target[sites[-1]]))
        opened = (self._searched.plan.open_contact(*link, at) for link in pairwise(sites))
        contacts = [contact for contact in opened if contact is not None]
        rates = [contact.rate_bps for contact in contacts]
        until = min(contact.finish for contact in contacts)
        return TimedPath(tuple(sites), rates, int(delays[sites[0]]), until)

    def retry_at(self, at: Instant) -> Instant:
        plan = self._searched.plan
        row = np.searchsorted(plan.begin, at, side="right")
        return max(at + RETRY_NS, int(plan.begin[row]) if row < plan.n_contacts else plan.end)

    def _network_at(self, at: Instant, lookahead_ns: Duration) -> Network:
        if not self._searched.start <= at < self._searched.end:
            self._searched = Study(self._study.context, at, at + lookahead_ns)
            self.work_us += 20_000 + 80 * self._searched.plan.n_contacts
        if self._network is None or self._network[0] != at:
            self._network = at, network_at(self._searched, at)
            self.work_us += 300 + 0.3 * self._network[1].tail.size
        return self._network[1]
