"""Tests the search for retirements in the versions of the sky."""

from meshd.cluster.retirements import retirements_in
from meshd.core import RetiredSite
from meshd.orbits.sky.changes import MergedChange, NewStation, Retirement
from meshd.orbits.sky.sources import sky_from_constellation
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.versions import SkyVersion

SKY = sky_from_constellation("D:900:60:6/2/1", ()).sky
"""A Walker shell, whose satellites no version can retire."""

OPENED = NewStation(GroundStation("Lima", -12.0, -77.0))
"""The change that adds the station of these tests."""


def found(*versions):
    """Return the retirements in versions that are given as (instant, issue time, change)."""
    listed = [SkyVersion(at, issued, "op", 1, (change,)) for at, issued, change in versions]
    return retirements_in(SKY, listed)


def test_a_retirement_counts_from_its_first_instant_until_the_site_returns() -> None:
    closed = [(20, 2, Retirement("Lima")), (30, 3, Retirement("Lima"))]
    assert found((10, 1, OPENED)) == ()
    assert found((10, 1, OPENED), *closed) == (RetiredSite("Lima", 20),)
    assert found(*closed, (40, 4, OPENED)) == (RetiredSite("Lima", 20, 40),)


def test_a_retirement_that_never_takes_effect_is_none() -> None:
    assert found((20, 1, Retirement("Lima")), (20, 2, OPENED)) == ()
    assert found((20, 1, Retirement(SKY.names[0]))) == ()


def test_a_retirement_is_found_in_a_compacted_version() -> None:
    merged = MergedChange(Retirement("Lima"), 10, 1, 1)
    assert found((20, 2, merged)) == (RetiredSite("Lima", 20),)


def test_a_version_that_was_pending_already_does_not_end_a_retirement() -> None:
    assert found((40, 1, OPENED), (20, 2, Retirement("Lima"))) == (RetiredSite("Lima", 20),)
