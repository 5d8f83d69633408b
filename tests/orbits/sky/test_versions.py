"""Tests of proposing, encoding and applying versions of the sky."""

import itertools
from compression import zstd
from dataclasses import replace

import numpy as np
import pytest

from meshd.orbits.sky import Sky, sky_from_preset
from meshd.orbits.sky.booked_passes import BookedPass
from meshd.orbits.sky.changes import (
    BookingChange,
    BookingRule,
    KeptLasers,
    NewElements,
    NewStation,
    Retirement,
    decode_changes,
    encode_changes,
)
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.proposal import Proposer
from meshd.orbits.sky.sky import sky_from_parts
from meshd.orbits.sky.sources import LoadedSky
from meshd.orbits.sky.tables import Segment, Tables
from meshd.orbits.sky.versions import sky_with_versions
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND
from tests.orbits.sky.sample_versions import LIMA, OSLO, T0, orbit, sky_of, version


def ephemeris(number, first_hour, last_hour) -> Sky:
    instants = np.arange(T0 + first_hour * HOUR, T0 + last_hour * HOUR + 1, MINUTE)
    states = np.hstack([each[:, 0] for each in sky_of([number]).states_at(instants)])
    span = int(instants[0]), int(instants[-1])
    segment = Segment(f"sat-{number}", instants, states, *span, "hermite", 7, f"{span}")
    return sky_from_parts(None, Tables.of([segment]))


def propose(sky, files, hour=2, refused=(), **options):
    proposer = Proposer(sky, T0 + hour * HOUR)
    proposer.take_orbits(LoadedSky(files, refused), **options)
    return proposer.proposal


def applied(sky, *versions, hour=100):
    return sky_with_versions(sky, versions, T0 + hour * HOUR)


def test_complete_catalogue_gives_the_sky_of_a_node_started_with_it():
    old = sky_of([1, 3, 4], stations=[OSLO])
    proposer = Proposer(old, T0 + 2 * HOUR)
    proposer.take_orbits(LoadedSky(sky_of([2, 3, 4], hour=1)), complete=True)
    proposer.take_stations([OSLO, LIMA])
    found = proposer.proposal
    assert (found.added, found.changed) == (["sat-2", "Lima"], ["sat-3", "sat-4"])
    assert (found.unchanged, found.retired) == (["Oslo"], ["sat-1"])
    published = version(2, *found.changes)
    assert applied(old, published, hour=1) is old
    assert applied(old, published, hour=2).digest == sky_of([2, 3, 4], 1, [LIMA, OSLO]).digest
    newcomer = sky_of([2, 3, 4], 1, [OSLO, LIMA])
    assert applied(newcomer, published).digest == applied(old, published).digest


def test_partial_catalogue_neither_adds_nor_retires():
    found = propose(sky_of([1, 2]), sky_of([2, 3], hour=1))
    assert (found.added, found.changed, found.retired) == ([], ["sat-2"], [])
    assert [(each.name, each.code) for each in found.refused] == [("sat-3", "unknown-satellite")]
    found = propose(sky_of([1, 2]), sky_of([2, 3], hour=1), add=True)
    assert (found.added, found.retired) == (["sat-3"], [])


@pytest.mark.parametrize(("total", "allowed"), [(30, 10), (400, 20)])
def test_retiring_over_ten_and_over_five_percent_needs_force(total, allowed):
    sky = sky_of(range(1, total + 1))
    rest = [sky.elements[count:] for count in (allowed, allowed + 1)]
    fewer, fewest = (sky_from_parts(Sgp4.of(each), None) for each in rest)
    assert len(propose(sky, fewer, complete=True).retired) == allowed
    with pytest.raises(InputError, match="truncated download"):
        propose(sky, fewest, complete=True)
    assert len(propose(sky, fewest, complete=True, force=True).retired) == allowed + 1


def test_damaged_entry_does_not_retire_its_satellite():
    named = (RejectedEntry(4, "sat-1", "bad-checksum", "wrong checksum", "new.tle"),)
    assert propose(sky_of([1, 2]), sky_of([2]), refused=named, complete=True).retired == []
    unnamed = (RejectedEntry(4, "", "bad-line", "the line is cut short", "new.tle"),)
    with pytest.raises(InputError, match=r"new\.tle line 4"):
        propose(sky_of([1, 2]), sky_of([2]), refused=unnamed, complete=True)


def test_renamed_satellite_keeps_its_site_also_on_a_node_that_knows_the_new_name():
    renamed = sky_from_parts(Sgp4.of([replace(orbit(1, 1), name="Eagle")]), None)
    found = propose(sky_of([1]), renamed, complete=True)
    assert (found.changed, found.retired, found.renamed) == (["sat-1"], [], {"sat-1": "Eagle"})
    assert applied(renamed, version(2, *found.changes)).names == ("sat-1",)


def test_older_elements_replace_bad_ones_only_with_force():
    assert propose(sky_of([1], hour=1), sky_of([1])).refused[0].code == "superseded"
    found = propose(sky_of([1], hour=1), sky_of([1]), force=True)
    assert applied(sky_of([1], hour=1), version(2, *found.changes)).digest == sky_of([1]).digest


def test_author_changes_only_its_own_sites():
    proposer = Proposer(sky_of([1, 2, 3]), T0 + HOUR, lambda name: name in ("sat-1", "sat-4"))
    proposer.take_orbits(LoadedSky(sky_of([2, 4])), complete=True)
    found = proposer.proposal
    assert (found.added, found.retired) == (["sat-4"], ["sat-1"])
    assert [each.code for each in found.refused] == ["not-entitled"]
    with pytest.raises(InputError, match="no authority over Oslo"):
        proposer.take_stations([OSLO])


@pytest.mark.long
def test_old_ephemeris_covers_the_time_until_the_next_one_begins():
    old = ephemeris(1, 0, 4)
    new = applied(old, version(2, *propose(old, ephemeris(1, 3, 9)).changes))
    instants = T0 + np.array([2, 8]) * HOUR + 30 * SECOND
    assert np.allclose(new.states_at(instants)[0], sky_of([1]).states_at(instants)[0], atol=0.01)
    assert propose(old, sky_of([1], hour=1)).refused[0].code == "superseded"
    assert propose(old, sky_of([1], hour=1), hour=4).changed == ["sat-1"]
    assert propose(old, ephemeris(1, 0, 1)).refused[0].code == "ephemeris-ended"


def test_order_of_arrival_does_not_matter_and_a_retired_satellite_stays_away():
    versions = [
        version(9, NewElements(orbit(1, 8)), NewElements(orbit(2, 8)), issued=1),
        version(5, Retirement("sat-1"), NewElements(orbit(2, 4)), issued=2, author="b"),
        version(5, NewElements(orbit(2, 3)), issued=3),
    ]
    for order in itertools.permutations(versions):
        assert applied(sky_of([1, 2]), *order, hour=5).digest == sky_of([2], 3).digest
        assert applied(sky_of([1, 2]), *order, hour=9).digest == sky_of([2], 8).digest
    again = version(10, NewElements(orbit(1, 8)), issued=4)
    assert applied(sky_of([1, 2]), *versions, again).digest == sky_of([1, 2], 8).digest


def test_bookings_and_kept_pairs_follow_the_sites_that_remain():
    one, two = (BookedPass("Oslo", name, T0, T0 + MINUTE) for name in ("sat-1", "sat-2"))
    lasers = KeptLasers("sat-3", ("sat-1", "sat-2"))
    first = version(1, BookingRule("Oslo"), BookingChange(one), BookingChange(two), lasers)
    sky = applied(sky_of([1, 2, 3], stations=[OSLO]), first, version(2, Retirement("sat-1")))
    assert (sky.booked, sky.kept_pairs) == ((("Oslo",), (two,)), ((0, 1, T0 + HOUR),))
    assert sky.digest != sky_of([2, 3], stations=[OSLO]).digest


def test_hypatias_satellites_take_new_elements_and_keep_their_links():
    sky = sky_from_preset("hypatia:telesat_1015")
    newer = replace(sky.elements[5], epoch=T0, mean_anomaly_deg=1.0, line1="", line2="")
    files = sky_from_parts(Sgp4.of([newer]), None)
    after = applied(sky, version(2, *propose(sky, files).changes))
    assert after.elements == (*sky.elements[:5], newer, *sky.elements[6:])
    assert after.wiring is sky.wiring
    with pytest.raises(InputError, match="only new elements"):
        propose(sky, files, complete=True)


def test_impossible_changes_from_a_peer_leave_a_usable_sky():
    assert applied(sky_of([1]), version(1, Retirement("sat-1"))).names == ("sat-1",)
    shells = sky_from_preset("iridium")
    namesake = NewStation(replace(OSLO, name=shells.names[0]))
    sky = applied(shells, version(1, NewElements(orbit(1)), namesake, NewStation(LIMA)))
    assert tuple(sky.names) == (*shells.names, "Lima")


@pytest.mark.parametrize(
    "data",
    [
        b"",
        zstd.compress(b"\x91\x92\xa5later\x01"),
        encode_changes([Retirement("a")])[:-1],
        encode_changes([Retirement("a")]) + b"x",
        encode_changes([NewElements(replace(orbit(1), eccentricity=0.5))]),
        encode_changes([BookingChange(BookedPass("Oslo", "sat-1", T0, T0))]),
    ],
    ids=["empty", "unknown", "cut", "followed", "underground", "no-time"],
)
def test_malformed_blob_is_refused(data):
    with pytest.raises(InputError, match="a version of the sky cannot be used"):
        decode_changes(data)
