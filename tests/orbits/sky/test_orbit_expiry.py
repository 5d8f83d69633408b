"""The times at which elements and ephemerides run out, with and without pending versions."""

import numpy as np
import pytest

from meshd.daemon.planner import PlanSource
from meshd.daemon.sky_health import expiring_orbits
from meshd.orbits.contacts import LinkPolicy
from meshd.orbits.sky import Elements, Sky, parse_time, sky_from_preset
from meshd.orbits.sky.changes import NewElements, NewEphemeris, Retirement, SkyChange
from meshd.orbits.sky.expiry import Expiry, describe_expiries
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.sky import sky_from_parts
from meshd.orbits.sky.tables import Segment, Tables
from meshd.orbits.sky.timescale import DAY
from meshd.orbits.sky.versions import SkyVersion
from protocols.types import HOUR, MINUTE, Instant

T0 = parse_time("2026-07-24T00:00:00Z")
"""The present, unless a test says otherwise."""


def elements(epoch: Instant) -> Elements:
    return Elements("dove", 1, epoch, 97.0, 0.0, 1e-4, 0.0, 0.0, 15.1)


def segment(begin: Instant, finish: Instant) -> Segment:
    states = np.array([[7000.0, 0, 0, 0, 7.5, 0]] * 2)
    return Segment("skysat", np.array([begin, finish]), states, begin, finish, "hermite", 3, "")


def tabulated(*spans: tuple[Instant, Instant]) -> Sky:
    return sky_from_parts(None, Tables.of(segment(*span) for span in spans))


def expiring(sky: Sky, *pending: tuple[Instant, SkyChange], now: Instant = T0) -> list[Expiry]:
    source = PlanSource(sky, LinkPolicy(isl="none"))
    source.updates.take_versions(tuple(SkyVersion(at, T0, "a", 1, (new,)) for at, new in pending))
    return expiring_orbits(source, now)


def test_an_ephemeris_is_reported_from_a_day_before_its_end_and_for_ever_after() -> None:
    sky = tabulated((T0 - 3 * DAY, T0))
    assert expiring(sky, now=T0 - DAY) == []
    for now, verb in ((T0 - DAY + 1, "ends"), (T0, "ended"), (T0 + 99 * DAY, "ended")):
        ((is_over, text),) = describe_expiries(expiring(sky, now=now), now)
        assert is_over == (verb == "ended")
        assert text.startswith(f"the ephemeris of skysat {verb} at 2026-07-24T00:00:00")


def test_a_long_gap_ends_an_ephemeris_until_it_is_over_but_a_short_one_does_not() -> None:
    sky = tabulated((T0 - DAY, T0), (T0 + MINUTE, T0 + HOUR), (T0 + 5 * HOUR, T0 + 3 * DAY))
    for now in (T0 - HOUR, T0 + 2 * HOUR):
        assert expiring(sky, now=now) == [Expiry(T0 + HOUR, "skysat", True)]
    assert expiring(sky, now=T0 + 5 * HOUR) == []


@pytest.mark.parametrize(
    "change",
    [NewEphemeris.of("skysat", [segment(T0, T0 + 3 * DAY)], ()), Retirement("skysat")],
)
def test_a_pending_version_silences_the_warning_only_if_it_comes_in_time(change: SkyChange) -> None:
    sky = sky_from_parts(Sgp4.of([elements(T0)]), Tables.of([segment(T0 - DAY, T0 + HOUR)]))
    assert expiring(sky, (T0 + HOUR, change)) == []
    assert expiring(sky, (T0 + 2 * HOUR, change)) == [Expiry(T0 + HOUR, "skysat", True)]
    assert expiring(sky, (T0 + 2 * HOUR, change), now=T0 + 2 * HOUR) == []


def test_a_pending_ephemeris_that_ends_soon_is_reported_before_it_takes_effect() -> None:
    short = NewEphemeris.of("skysat", [segment(T0, T0 + 3 * HOUR)], ())
    found = expiring(tabulated((T0, T0 + 3 * DAY)), (T0 + HOUR, short))
    assert found == [Expiry(T0 + 3 * HOUR, "skysat", True)]


def test_elements_run_out_after_two_weeks_unless_a_file_or_a_version_has_newer_ones() -> None:
    old = elements(T0 - 14 * DAY + 2 * HOUR)
    new = elements(T0 + HOUR)
    sky = sky_from_parts(Sgp4.of([old]), None)
    assert expiring(sky) == [Expiry(T0 + 2 * HOUR, "dove", False)]
    assert expiring(sky, (T0 + HOUR, NewElements(new))) == []
    assert expiring(sky_from_parts(Sgp4.of_histories([(old, new)]), None)) == []


@pytest.mark.parametrize("name", ["iridium", "hypatia:telesat_1015"])
def test_presets_never_run_out(name: str) -> None:
    assert expiring(sky_from_preset(name)) == []


def test_a_warning_names_eleven_satellites_and_counts_the_rest() -> None:
    found = [Expiry(T0 + n, f"s{n}", False) for n in range(15)]
    ((_, text),) = describe_expiries(found, T0 - HOUR)
    assert "the elements of s0 become 14 days old" in text and "s9, s10 and 4 more" in text
