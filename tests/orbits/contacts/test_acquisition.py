"""Tests of the time that lasers need to lock on, and that no contact depends on a plan's window."""

import random
from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from meshd.base.intake.functions import UserFunction
from meshd.orbits.contacts import ContactPlan, build_plan, policy_with
from meshd.orbits.contacts.intervals import Intervals, after_acquisition
from meshd.orbits.contacts.topology_metrics import topology_metrics
from meshd.orbits.lattice.lattice import Lattice
from meshd.orbits.sky import Sky, parse_time
from meshd.orbits.sky.formats.hypatia import FixedLinks
from meshd.orbits.sky.sources import sky_from_constellation
from meshd.orbits.sky.stations import GroundStation
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Instant
from tests.orbits.contacts.skies import NOON, irregular_elements, sky_of

RING = sky_from_constellation("D:1000:0:12/1/0", ()).sky
STATIONS = (GroundStation("north", 48.0, 11.0), GroundStation("south", -20.0, 130.0))
SHELL = sky_from_constellation("D:1000:53:72/6/1", STATIONS).sky

TURN = UserFunction(
    "turn.py", "turn", "def turn(sky, at): return [(0, 1 if at // (60 * 10**9) % 2 else 11)]"
)
"""A link policy that turns one terminal to the other neighbour every minute."""

SOME = UserFunction(
    "some.py",
    "some",
    "def some(sky, at):\n"
    " return [(a, a + 1) for a in range(0, 60, 2) if (at // (40 * 10**9) + a) % (3 + a)]",
)
"""A link policy that drops each of its pairs for 40 s, at an interval of the pair's own."""

SETTINGS: dict[str, tuple[Any, ...]] = {
    "acquisition_ns": (0, 4 * SECOND, 15 * SECOND, MINUTE, 3 * MINUTE, 10 * MINUTE),
    "sun_exclusion_deg": (None, 3.0, 10.0, 30.0),
    "slew_max_deg_s": (None, 0.08),
    "cross_plane_latitude_max_deg": (None, 52.9),
    "isl_range_max_km": (None, 4_800.0),
    "isl_full_rate_km": (None, 2_000.0),
    "grazing_altitude_km": (None, 200.0),
    "min_elevation_deg": (None, 5.0),
    "ground": ("all", "highest", "longest", "fair"),
    "terrestrial_rate_bps": (None, 1e9),
}
"""The values to sample for the settings that apply to every laser policy. None is the default."""


@pytest.mark.parametrize(("rules", "lock_s"), [(4, 5), (5, 40)])
def test_a_terminal_that_served_another_peer_acquires_in_full(rules: int, lock_s: int) -> None:
    settings = {"isl": TURN, "terminals": 1, "acquisition_ns": 40 * SECOND, "rules": rules}
    plan = build_plan(RING, policy_with(RING, settings), NOON, NOON + 10 * MINUTE)
    assert (plan.begin[2:] - plan.finish[1:-1]).tolist() == [lock_s * SECOND] * 8
    assert topology_metrics(plan, 12).acquisitions_per_satellite_hour == pytest.approx(2 * 60 / 12)


@pytest.mark.parametrize(
    "isl", ["plus-grid", UserFunction("one.py", "one", "def one(sky, at): return [(0, 1)]")]
)
def test_a_terminal_that_kept_its_peer_reacquires_quickly_in_any_window(isl: Any) -> None:
    def last_start(acquisition_ns: int, start: Instant, end: Instant) -> Instant:
        settings = {"isl": isl, "sun_exclusion_deg": 3.0, "acquisition_ns": acquisition_ns}
        plan = build_plan(RING, policy_with(RING, settings), start, end)
        return plan.intervals_by_pair()[0, 1][-1][0]

    equinox = parse_time("2026-03-20T12:00:00Z")
    clear = last_start(0, equinox, equinox + 2 * HOUR)
    for start in (equinox, clear - 5 * SECOND, clear + SECOND):
        assert last_start(MINUTE, start, clear + 2 * MINUTE) == clear + 5 * SECOND


def test_terminals_that_never_locked_on_acquire_in_full() -> None:
    linked = Intervals(np.array([0, 0]), np.array([0, 20]) * SECOND, np.array([10, 90]) * SECOND)
    assert after_acquisition(linked, 40 * SECOND).begin.tolist() == [60 * SECOND]


def test_a_change_of_rate_is_no_acquisition() -> None:
    sky = sky_from_constellation("D:1200:53:144/12/1", ()).sky
    plan = build_plan(sky, policy_with(sky, {"isl_full_rate_km": 500.0}), NOON, NOON + 20 * MINUTE)
    assert (plan.begin > NOON).any()
    assert topology_metrics(plan, 144).acquisitions_per_satellite_hour == 0


@pytest.mark.parametrize("rules", [4, 5])
def test_turns_count_once_even_if_they_are_too_quick_to_lock_on(rules: int) -> None:
    settings = {"isl": TURN, "terminals": 1, "acquisition_ns": 90 * SECOND, "rules": rules}
    start = NOON + 30 * SECOND
    plan = build_plan(RING, policy_with(RING, settings), start, start + HOUR)
    turns = topology_metrics(plan, 12).acquisitions_per_satellite_hour * 12 / 2
    assert round(turns) == (60 if rules == 4 else 59)  # The last attempt is still under way.


@pytest.mark.long
def test_a_tick_may_exceed_a_day() -> None:
    policy = policy_with(RING, {"isl": "nearest", "tick_ns": 25 * HOUR})
    assert build_plan(RING, policy, NOON, NOON + MINUTE).n_contacts == 12


def test_earlier_rules_still_plan_the_start_of_a_tick_of_any_length() -> None:
    policy = policy_with(RING, {"isl": "fitted", "tick_ns": 72 * HOUR, "rules": 4})
    start = NOON - NOON % policy.tick_ns + MINUTE
    assert len(build_plan(RING, policy, start, start + HOUR).a) == 12


@pytest.mark.parametrize("tick_ns", [4 * HOUR, 25 * HOUR])
def test_earlier_rules_refuse_a_tick_that_began_long_before_the_window(tick_ns: int) -> None:
    policy = policy_with(RING, {"isl": "nearest", "tick_ns": tick_ns, "rules": 4})
    start = NOON - NOON % tick_ns + 3 * HOUR
    with pytest.raises(InputError, match="use tick=30m or less, or rules=5"):
        build_plan(RING, policy, start, start + MINUTE)


def random_case(isl: str, rng: random.Random) -> tuple[Sky, dict[str, Any]]:
    """Sample a constellation that suits a laser policy, and the settings that apply to both."""
    settings = {name: rng.choice(values) for name, values in SETTINGS.items()}
    if isl == "none":
        settings = {name: settings[name] for name in ("ground", "min_elevation_deg")}
    settings["isl"] = SOME if isl == "own" else isl
    if settings["ground"] != "all":
        settings["antennas"] = rng.choice((1, 2))
    if settings["min_elevation_deg"] is None:
        settings["ground_range_max_km"] = rng.choice((None, 2_500.0))
    if isl == "own":
        settings["step_ns"] = rng.choice((7, 40, 420)) * SECOND
    if isl in ("fitted", "nearest"):
        settings["tick_ns"] = rng.choice((1, 5, 7, 30, 50, 120)) * MINUTE
        settings["terminals"] = rng.randint(1, 5)
        settings["isl_range_min_km"] = rng.choice((None, 1_000.0))
    if isl == "listed":
        pairs = tuple((a, a + step) for a in range(60) for step in (1, 12))
        return replace(SHELL, wiring=FixedLinks(6, 12, pairs)), settings
    if isl == "plus-grid" or rng.random() < 0.5:
        return SHELL, settings
    settings["age_margin"] = rng.random() < 0.5
    return sky_of(irregular_elements()[:90], STATIONS), settings


def contacts_within(plan: ContactPlan, start: Instant, end: Instant) -> set[tuple[Any, ...]]:
    return {
        (a, b, max(begin, start), min(finish, end), rate_bps)
        for a, b, begin, finish, rate_bps in plan.all_contacts()
        if begin < end and start < finish
    }


@pytest.mark.long
@pytest.mark.parametrize("isl", ["plus-grid", "listed", "fitted", "nearest", "own", "none"])
@pytest.mark.parametrize(
    "seeds", [range(3), pytest.param(range(3, 16), marks=pytest.mark.extended)], ids=["few", "many"]
)
def test_plans_agree_where_their_windows_overlap(isl: str, seeds: range) -> None:
    for seed in seeds:
        rng = random.Random(f"{isl} {seed}")
        sky, settings = random_case(isl, rng)
        policy = policy_with(sky, settings)
        middle = NOON + rng.choice((0, 27, 150)) * HOUR  # a block of `fitted` begins here
        whole = build_plan(sky, policy, middle - HOUR, middle + HOUR)
        assert whole.n_contacts
        for _ in range(6):
            # History matters most to a window that starts near the start of a contact.
            near = int(rng.choice(whole.begin)) + rng.randrange(-20_000, 20_000) * MILLISECOND
            start = min(max(near, whole.start), whole.end - SECOND)
            end = min(start + rng.choice((SECOND, MINUTE, 11 * MINUTE)), whole.end)
            part = build_plan(sky, policy, start, end)
            assert set(part.all_contacts()) == contacts_within(whole, start, end), (seed, settings)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_contacts_of_a_lattice_agree_where_their_windows_overlap(seed: int) -> None:
    rng = random.Random(seed)
    sky = sky_from_constellation("telesat", STATIONS).sky
    settings = {
        "isl": "lattice",
        "acquisition_ns": rng.randrange(31) * SECOND,
        "slew_max_deg_s": rng.choice((0.1, 1.0)),
        "isl_range_max_km": rng.choice((3_000.0, 6_000.0)),
    }
    lattice = Lattice.from_sky(sky, policy_with(sky, settings))
    for site in (*rng.sample(range(sky.n_satellites), 5), sky.n_satellites):
        start = NOON + rng.randrange(1_200_000) * MILLISECOND
        end = start + 10 * MINUTE
        whole = lattice.contacts_of(site, NOON, NOON + 30 * MINUTE)
        assert {(c.peer, c.begin, c.finish) for c in lattice.contacts_of(site, start, end)} == {
            (c.peer, max(c.begin, start), min(c.finish, end))
            for c in whole
            if c.begin < end and start < c.finish
        }
