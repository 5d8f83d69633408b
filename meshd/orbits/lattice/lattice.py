"""Defines `Lattice`, which computes the positions, links and contacts of any site on demand."""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from math import sqrt
from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

from meshd.orbits.contacts.link_policy import LinkPolicy, check_lattice
from meshd.orbits.contacts.plan import Contact
from meshd.orbits.lattice.ground import Horizon, access_shells, satellites_in_view
from meshd.orbits.lattice.kernels.links import seconds_unbroken, terminal_peers
from meshd.orbits.lattice.kernels.orbits import LatticeTables, satellite_positions
from meshd.orbits.lattice.wiring import make_tables
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import GroundStation, ecef_km, to_inertial
from meshd.orbits.sky.timescale import FloatArray, IntArray
from meshd.orbits.sky.walker import WALKER_EPOCH, Shell
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant

STATION_STEP_S = 60
"""Number of seconds for which a station's contacts are computed in one step."""

SATELLITE_STEP_S = 3_600
"""Number of seconds for which a satellite's contacts are computed in one step."""

POSITIONS_MAX = 16_384
"""Number of positions of single sites that are cached, in about 6 MB."""


class Address(NamedTuple):
    """The place of a satellite in its constellation. All three numbers count from 0."""

    shell: int
    plane: int
    slot: int


def second_of(at: Instant) -> int:
    """Return the whole second after `WALKER_EPOCH` that contains an instant."""
    return int(at - WALKER_EPOCH) // SECOND


@dataclass(frozen=True, slots=True, eq=False)
class Lattice:
    """The links of a constellation of Walker shells under the link policy `lattice`.

    Its size grows with the number of shells, not of satellites. It is immutable, so nodes and
    threads may share one. Every link is symmetric, and begins and ends at a whole second. A site
    number that does not exist raises IndexError.
    """

    sky: Sky
    policy: LinkPolicy
    first_sites: tuple[int, ...]
    """The site number of the first satellite of each shell."""
    access_shells: tuple[int, ...]
    """The shells whose satellites link to ground stations."""
    tables: LatticeTables = field(repr=False)
    _horizon: Horizon = field(repr=False)

    @classmethod
    def from_sky(cls, sky: Sky, policy: LinkPolicy) -> Lattice:
        """Return the lattice of a constellation with its ground stations.

        Raises:
            InputError: "bad-policy" if the constellation or a setting does not suit a lattice.
        """
        assert policy.isl == "lattice"
        check_lattice(sky, policy)
        tables = make_tables(sky.shells, policy)
        access = access_shells(sky.shells, policy)
        horizon = Horizon.of(tables, access, policy.min_elevation_deg)
        return cls(sky, policy, tuple(tables.shells["first"].tolist()), access, tables, horizon)

    # --- sites ------------------------------------------------------------------------------------

    @property
    def shells(self) -> tuple[Shell, ...]:
        return self.sky.shells

    @property
    def n_sites(self) -> int:
        return self.sky.n_sites

    @property
    def n_satellites(self) -> int:
        return self.sky.n_sites - len(self.sky.stations)

    def name_of(self, site: int) -> str:
        return self.sky.names[site]

    def index_of(self, name: str) -> int:
        """Return the number of the named site, or raise NotFound "unknown-site"."""
        return self.sky.index_of(name)

    def is_station(self, site: int) -> bool:
        return site >= self.n_satellites

    def is_relay(self, site: int) -> bool:
        """Return whether a site is a satellite that forwards packets but runs no jobs."""
        return not self.is_station(site) and self.shells[self.address_of(site).shell].relay

    def address_of(self, satellite: int) -> Address:
        if not 0 <= satellite < self.n_satellites:
            raise IndexError(f"site {satellite} is no satellite")
        shell = bisect_right(self.first_sites, satellite) - 1
        plane, slot = divmod(int(satellite) - self.first_sites[shell], self.shells[shell].slots)
        return Address(shell, plane, slot)

    def site_at(self, shell: int, plane: int, slot: int) -> int:
        """Return the site number of a satellite. The plane and the slot wrap around."""
        own = self.shells[shell]
        return self.first_sites[shell] + plane % own.planes * own.slots + slot % own.slots

    def station_at(self, site: int) -> GroundStation:
        if not self.is_station(site):
            raise IndexError(f"site {site} is no ground station")
        return self.sky.stations[site - self.n_satellites]

    # --- positions --------------------------------------------------------------------------------

    def positions(self, sites: ArrayLike, at: Instant | IntArray) -> FloatArray:
        """Return the inertial positions of some sites in km, of shape (sites, 3).

        `at` is one instant for all sites, or an array with an instant for each.
        """
        numbers = _checked(sites, self.n_sites)
        instants = np.full(numbers.size, at, np.int64)
        times = (instants - WALKER_EPOCH) / SECOND
        grounded = numbers >= self.n_satellites
        stations = sorted(set(numbers[grounded].tolist()))
        satellites = np.where(grounded, 0, numbers) if stations else numbers
        positions = satellite_positions(self.tables, satellites, times)
        for station in stations:
            rows = numbers == station
            if isinstance(at, int):
                positions[rows] = _position(self, station, at)
            else:
                fixed = ecef_km([self.station_at(station)])
                positions[rows] = to_inertial(fixed, instants[rows])[:, 0]
        return positions

    def hop_lengths_km(self, path: Sequence[int], at: Instant) -> FloatArray:
        """Return the distance between each site of a path and the next."""
        return np.asarray(np.linalg.norm(np.diff(self.positions(path, at), axis=0), axis=1))

    def light_time_ns(self, a: int, b: int, at: Instant) -> Duration:
        """Return the distance between two sites at an instant, divided by the speed of light."""
        ax, ay, az = _position(self, a, at)
        bx, by, bz = _position(self, b, at)
        # Unlike `math.dist`, this rounds as `hop_lengths_km` does.
        length_km = sqrt((ax - bx) * (ax - bx) + (ay - by) * (ay - by) + (az - bz) * (az - bz))
        return round(length_km / SPEED_OF_LIGHT_KM_S * SECOND)

    # --- links at an instant ----------------------------------------------------------------------

    def laser_peers(self, satellites: ArrayLike, at: Instant) -> IntArray:
        """Return the peer at each terminal of some satellites, or -1, of shape (satellites, 4).

        Terminals 0 and 1 hold the next and the previous satellite in the ring, and 2 and 3 are the
        outgoing and incoming ends of a link class. Terminal `k` faces the peer's terminal `k ^ 1`.
        In a small constellation, two terminals may hold the same peer.
        """
        numbers = _checked(satellites, self.n_satellites)
        return terminal_peers(self.tables, numbers, second_of(at), 1)[:, 0]

    def access_satellites(self, station: int, at: Instant) -> IntArray:
        """Return the sorted site numbers of the satellites that a station has a link to."""
        return satellites_in_view(self._horizon, self.station_at(station), second_of(at)).copy()

    def peers_of(self, site: int, at: Instant) -> tuple[int, ...]:
        """Return the sorted numbers of all sites that a site has a link to, stations included."""
        if self.is_station(site):
            return tuple(self.access_satellites(site, at).tolist())
        peers, linked = self._links(site, second_of(at), 1)
        return tuple(peers[linked[:, 0]].tolist())

    # --- links over time --------------------------------------------------------------------------

    def contacts_of(self, site: int, start: Instant, end: Instant) -> tuple[Contact, ...]:
        """Return a site's contacts, clipped to [start, end) and sorted by start and then by peer.

        An hour takes milliseconds for a satellite. A station under `spacex-odc` has about ten
        thousand contacts in an hour, which take a few tenths of a second.
        """
        runs: dict[int, list[list[int]]] = {}
        for peer, begin, finish in self._runs(site, second_of(start), second_of(end - 1) + 1):
            own = runs.setdefault(peer, [])
            if own and own[-1][1] == begin:
                own[-1][1] = finish
            else:
                own.append([begin, finish])
        contacts = [
            Contact(
                peer,
                max(start, WALKER_EPOCH + begin * SECOND),
                min(end, WALKER_EPOCH + finish * SECOND),
                self.rate_bps(site, peer),
            )
            for peer, own in runs.items()
            for begin, finish in own
            if start < end
        ]
        return tuple(sorted(contacts, key=lambda contact: (contact.begin, contact.peer)))

    def rate_bps(self, a: int, b: int) -> float:
        """Return the data rate of a link from site `a` to site `b`."""
        if self.is_station(a):
            return self.policy.up_bps
        return self.policy.down_bps if self.is_station(b) else self.policy.isl_rate_bps

    def path_until(self, path: Sequence[int], at: Instant, end: Instant) -> Instant:
        """Return the first instant from `at` at which a link of a path is down, or at most `end`.

        The result is `at` if the path is broken already. Only its two ends may be stations.
        """
        sites = _checked(path, self.n_sites)
        first = second_of(at)
        seconds = max(0, second_of(end - 1) + 1 - first)
        if len(sites) < 2:
            return end
        grounded = sites >= self.n_satellites
        if grounded.all() or grounded[1:-1].any():
            return at
        for station, satellite in (sites[:2].tolist(), sites[:-3:-1].tolist()):
            if self.is_station(station):
                linked = self._ground_link(satellite, self.station_at(station), first, seconds)
                seconds = seconds if linked.all() else int(linked.argmin())
        seconds = seconds_unbroken(self.tables, sites[~grounded], first, seconds)
        return min(end, max(at, WALKER_EPOCH + (first + seconds) * SECOND))

    def _runs(self, site: int, first: int, last: int) -> Iterator[tuple[int, int, int]]:
        """Yield (peer, begin, finish) for runs of linked seconds. A contact may come in pieces."""
        step = STATION_STEP_S if self.is_station(site) else SATELLITE_STEP_S
        for second in range(first, last, step):
            peers, linked = self._links(site, second, min(step, last - second))
            rows, edges = np.nonzero(np.diff(linked, axis=1, prepend=False, append=False))
            edges = edges + second
            columns = peers[rows[::2]].tolist(), edges[::2].tolist(), edges[1::2].tolist()
            yield from zip(*columns, strict=True)

    def _links(self, site: int, first: int, seconds: int) -> tuple[IntArray, NDArray[np.bool_]]:
        """Return a site's possible peers, sorted, and whether each is linked in each second."""
        if self.is_station(site):
            station = self.station_at(site)
            peers = self._horizon.candidates(station, first, seconds)
            return peers, self._horizon.linked(station, peers, first, seconds)
        held = terminal_peers(self.tables, _checked([site], self.n_satellites), first, seconds)[0]
        peers = np.unique(held[held >= 0])
        linked = (held == peers[:, None, None]).any(axis=2)
        if self.address_of(site).shell not in self.access_shells:
            return peers, linked
        ground = [self._ground_link(site, each, first, seconds) for each in self.sky.stations]
        stations = np.arange(self.n_satellites, self.n_sites)
        return np.concatenate([peers, stations]), np.vstack([linked, *ground])

    def _ground_link(
        self, satellite: int, station: GroundStation, first: int, seconds: int
    ) -> NDArray[np.bool_]:
        """Return whether a satellite and a station are linked in each of some seconds."""
        if self.address_of(satellite).shell not in self.access_shells:
            return np.zeros(seconds, np.bool_)
        sites = np.array([satellite], np.int64)
        return np.asarray(self._horizon.linked(station, sites, first, seconds)[0])


def light_times_ns(lengths_km: FloatArray) -> IntArray:
    """Return the time that light takes for each of some distances, rounded to nanoseconds."""
    return np.rint(lengths_km / SPEED_OF_LIGHT_KM_S * SECOND).astype(np.int64)


@lru_cache(POSITIONS_MAX)
def _position(lattice: Lattice, site: int, at: Instant) -> tuple[float, ...]:
    """Return the position of one site, which both ends of each of its links need."""
    if not 0 <= site < lattice.n_satellites:
        return tuple(lattice.positions([site], np.array([at], np.int64))[0].tolist())
    times = np.array([float(at - WALKER_EPOCH) / SECOND])
    return tuple(satellite_positions(lattice.tables, np.array([site], np.int64), times)[0].tolist())


def _checked(sites: ArrayLike, count: int) -> IntArray:
    """Return site numbers as a new array for the kernels, which check no bounds themselves."""
    numbers = np.array(sites, np.int64).reshape(-1)
    if numbers.size and numbers.view(np.uint64).max() >= count:  # Negative numbers wrap around.
        raise IndexError(f"site numbers must be from 0 to {count - 1}")
    return numbers
