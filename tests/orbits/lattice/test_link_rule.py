"""A lattice's links are mutual, physically possible, and the same in every kind of query."""

from itertools import pairwise

import numpy as np
import pytest
from scipy.sparse.csgraph import connected_components

from meshd.orbits.contacts import policy_for, policy_with
from meshd.orbits.lattice.metrics import laser_graph
from meshd.orbits.sky import GroundStation, shells_of, sky_from_preset
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.timescale import DAY
from protocols.errors import InputError, NotFound
from protocols.types import MILLISECOND, MINUTE, SECOND
from tests.orbits.lattice.whole_graph import PLACES, START, in_view, lattice_of

LONG = pytest.mark.long

SKIES = [
    "iridium",
    "D:550:53:360/18/1",
    "D:725:98.3:5565/1/0",
    "kuiper",
    *(pytest.param(name, marks=LONG) for name in ("starcloud", "sunrise", "odc-100k")),
    pytest.param("spacex-odc", marks=LONG),
    pytest.param("odc-1m", marks=[LONG, pytest.mark.extended]),
]
"""One constellation for each way in which a lattice is wired."""


@pytest.mark.parametrize("name", SKIES)
def test_links_are_mutual_and_join_all_satellites(name: str) -> None:
    lattice = lattice_of(name)
    at = START + 1_400 * DAY
    peers = lattice.laser_peers(np.arange(lattice.n_satellites), at)
    site, terminal = np.nonzero(peers >= 0)
    assert (peers[peers[site, terminal], terminal ^ 1] == site).all()
    assert (peers[site, terminal] != site).all()
    assert connected_components(laser_graph(lattice, at), directed=False)[0] == 1


@pytest.mark.parametrize(
    ("name", "rules"),
    [
        ("iridium", {}),
        ("telesat", {"isl_range_max_km": 9_000.0, "acquisition_ns": 30 * SECOND}),
        ("starlink-gen1", {"isl_range_max_km": 1_500.0, "slew_max_deg_s": 0.2}),
        pytest.param("spacex-odc", {}, marks=LONG),
    ],
)
def test_links_keep_their_limits_by_the_skys_own_propagator(name: str, rules: dict) -> None:
    lattice = lattice_of(name, **rules)
    policy = lattice.policy
    sites = np.random.default_rng(1).permutation(lattice.n_satellites)[:50_000]
    peers = lattice.laser_peers(sites, START)
    row, terminal = np.nonzero(peers >= 0)
    a = sites[row]
    b = peers[row, terminal]
    for at in (START - policy.acquisition_ns, START - 7 * SECOND, START + SECOND):
        positions, velocities = lattice.sky.states(at)
        assert np.abs(lattice.positions(a, at) - positions[a]).max() < 1e-3
        offset = positions[b] - positions[a]
        squares = (offset**2).sum(axis=1)
        turn = np.linalg.norm(np.cross(offset, velocities[b] - velocities[a]), axis=1) / squares
        share = np.clip(-(positions[a] * offset).sum(axis=1) / squares, 0, 1)
        lowest_km = np.linalg.norm(positions[a] + share[:, None] * offset, axis=1).min()
        assert squares.max() <= policy.isl_range_max_km**2
        assert np.degrees(turn.max()) <= policy.slew_max_deg_s
        assert lowest_km >= EARTH_RADIUS_KM + policy.grazing_altitude_km


@pytest.mark.long
def test_a_terminal_is_idle_during_acquisition_of_a_new_peer() -> None:
    lattice = lattice_of("kuiper")
    sites = np.arange(0, lattice.n_satellites, 9)
    held = np.array([lattice.laser_peers(sites, START + n * SECOND)[:, 2] for n in range(900)])
    gaps = []
    for peers in held.T:
        seconds = np.flatnonzero(peers >= 0)
        gaps += np.diff(seconds)[np.diff(peers[seconds]) != 0].tolist()
    assert gaps and min(gaps) > 15


@pytest.mark.parametrize("elevation_deg", [-5.0, 25.0, 80.0])
def test_a_station_uses_exactly_the_satellites_in_view(elevation_deg: float) -> None:
    places = [*PLACES[:3], GroundStation("pole", 90, 0), GroundStation("balloon", -45, 359, 50)]
    lattice = lattice_of("starlink-gen1", places, min_elevation_deg=elevation_deg)
    for station in range(lattice.n_satellites, lattice.n_sites):
        for at in (START, START - 9_000 * DAY):
            expected = in_view(lattice, station, at).tolist()
            assert lattice.access_satellites(station, at + SECOND - 1).tolist() == expected


def test_contacts_agree_with_the_links_of_each_instant_and_with_the_peers_contacts() -> None:
    lattice = lattice_of("telesat")
    start = START + 250 * MILLISECOND
    end = start + 7 * MINUTE
    london = lattice.index_of("London")
    for site in (london, lattice.peers_of(london, start)[0]):
        contacts = lattice.contacts_of(site, start, end)
        edges = {edge for c in contacts for edge in (c.begin, c.finish - 1, c.finish)} - {end}
        assert len(edges) > 3
        for at in sorted(edges):
            expected = sorted(c.peer for c in contacts if c.begin <= at < c.finish)
            assert list(lattice.peers_of(site, at)) == expected
        for contact in contacts[:6]:
            assert contact._replace(peer=site) in lattice.contacts_of(contact.peer, start, end)
            assert lattice.path_until((site, contact.peer), contact.begin, end) == contact.finish
        for one, other in pairwise(sorted(contacts)):
            assert one.peer != other.peer or one.finish < other.begin


def test_the_preset_has_the_filed_groups_and_relays() -> None:
    *filed, relays = shells_of("spacex-odc")
    totals = [
        sum(shell.total for shell in filed if shell.name.startswith(f"spacex-odc-{group}-"))
        for group in range(1, 7)
    ]
    assert totals == [79_920, 79_984, 209_790, 211_470, 209_790, 207_720]
    assert (relays.name, relays.total, relays.relay) == ("starlink-1", 1_584, True)
    assert not any(shell.relay for shell in filed)


def test_names_of_a_million_follow_from_site_numbers() -> None:
    lattice = lattice_of("spacex-odc")
    assert policy_for(lattice.sky).isl == "lattice"
    assert not isinstance(lattice.sky.names, tuple)
    last = lattice.n_satellites - 1
    for site in (0, 332, 333, 79_920, 998_673, 998_674, last):
        assert lattice.index_of(lattice.name_of(site).upper()) == site
        assert lattice.site_at(*lattice.address_of(site)) == site
        assert lattice.is_relay(site) == (site >= 998_674)
    assert lattice.sky.names[last : last + 2] == ("starlink-1-72-22", "London")
    assert lattice.sky.kinds[last : last + 2] == ("satellite", "ground")
    assert [lattice.shells[n].name[-3:] for n in lattice.access_shells] == [
        *(f"{group}-1" for group in range(1, 7)),
        "k-1",
    ]
    with pytest.raises(NotFound, match="did you mean spacex-odc-6-18"):
        lattice.index_of("spacex-odc-6-18-2-5771")
    for wrong in (-1, last + 1):
        with pytest.raises(IndexError):
            lattice.laser_peers([wrong], START)


def test_other_policies_of_a_released_preset_keep_their_defaults() -> None:
    sky = sky_from_preset("odc-1m")
    for isl in ("fitted", "plus-grid"):
        policy = policy_with(sky, {"isl": isl})
        limits = policy.isl_range_max_km, policy.slew_max_deg_s, policy.acquisition_ns
        assert limits == (None, None, 0)


@pytest.mark.parametrize(
    ("name", "rules", "reason"),
    [
        ("iridium", {"terminals": 3}, "does not support terminals"),
        ("iridium", {"ground": "highest"}, "does not support ground=highest"),
        ("iridium", {"sun_exclusion_deg": 1.0}, "does not support sun_exclusion_deg"),
        ("iridium", {"ground": "relays"}, "needs a relay shell"),
        ("iridium", {"ground": "relays", "isl": "fitted"}, "needs the link policy lattice"),
        ("iridium", {"acquisition_ns": 31 * SECOND}, "at most 30 s"),
        ("iridium", {"slew_max_deg_s": -1.0}, "greater than 0"),
        ("D:550:53:8/4/1", {}, "at least 3 satellites"),
        ("D:900/600/0:53:40/4/1", {}, "circular orbits"),
        ("spacex-odc", {"isl": "fitted"}, "too large"),
    ],
)
def test_what_a_lattice_cannot_honour_is_refused(name: str, rules: dict, reason: str) -> None:
    with pytest.raises(InputError, match=reason):
        lattice_of(name, **rules)
