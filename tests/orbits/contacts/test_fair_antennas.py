"""The ground policy `fair`, compared second by second with an exactly equal sharing of antennas."""

import random
from dataclasses import replace

import numpy as np
import pytest

from meshd.orbits.contacts import ContactPlan, LinkPolicy, build_plan, policy_with
from meshd.orbits.contacts.policies.ground import HOLD_NS, SLOT_NS
from meshd.orbits.sky import (
    Elements,
    sky_from_preset,
)
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND
from tests.orbits.contacts.polar_trains import FAIR, T0, named, sky_with, train

SLOT_S = SLOT_NS // SECOND


def drawn(seed: int) -> tuple[list[Elements], LinkPolicy]:
    """Draw up to four trains at altitudes from 400 to 20,000 km, and a number of antennas."""
    rng = random.Random(seed)
    satellites = []
    for name in "abcd"[: rng.randint(1, 4)]:
        turns = rng.choice((15.5, 15.1, 13.2, 6.0, 2.0))
        apart_deg = rng.choice((0.0, 0.1, 0.5, 4.0))
        satellites += train(name, rng.randint(1, 8), apart_deg, turns, rng.uniform(0, 90))
    return satellites, replace(FAIR, antennas=rng.randint(1, 3), age_margin=rng.random() < 0.5)


def linked(plan: ContactPlan) -> np.ndarray:
    """Return whether each satellite has a link throughout each second."""
    seconds = np.arange(plan.start, plan.end, SECOND)
    is_linked = np.zeros((plan.n_sites - 1, seconds.size), dtype=bool)
    for satellite, _, begin, finish, _ in plan.all_contacts():
        is_linked[satellite] |= (begin <= seconds) & (seconds + SECOND <= finish)
    return is_linked


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(30), 40, 263, 292])  # The last three need augmenting.
def test_antennas_are_shared_equally_without_idling_or_needless_switches(seed: int) -> None:
    satellites, policy = drawn(seed)
    sky = sky_with(satellites)
    plan = build_plan(sky, policy, T0, T0 + 4 * HOUR)
    passes = build_plan(sky, replace(policy, ground="all"), T0, T0 + 4 * HOUR)
    held = linked(plan)
    in_view = linked(passes)
    assert in_view.any() and not (held & ~in_view).any()
    assert held.sum(axis=0).max() <= policy.antennas

    throughout = in_view.reshape(len(satellites), -1, SLOT_S).all(axis=2).repeat(SLOT_S, axis=1)
    rivals = throughout.sum(axis=0)
    assert (held.sum(axis=0) >= np.minimum(rivals, policy.antennas)).all()

    shares = throughout * np.minimum(1, policy.antennas / np.maximum(1, rivals))
    by_period = len(satellites), -1, HOLD_NS // SECOND
    lacking_s = (shares - held).reshape(by_period).sum(axis=2)
    assert lacking_s.max() < SLOT_S

    stretches = in_view.reshape(by_period).any(axis=2).sum()
    assert plan.n_contacts <= 2 * stretches


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_turns_depend_on_neither_the_window_nor_the_order_of_sites(seed: int) -> None:
    satellites, policy = drawn(seed)
    rng = random.Random(seed)
    later = T0 + rng.choice((0, 20)) * 24 * HOUR
    whole = build_plan(sky_with(satellites), policy, later, later + 4 * HOUR)
    shuffled = sky_with(rng.sample(satellites, len(satellites)))
    for _ in range(6):
        start = later + rng.randrange(3 * HOUR)
        end = start + rng.randrange(MINUTE, HOUR)
        part = build_plan(shuffled, policy, start, end)
        assert named(part, start, end) == named(whole, start, end)


def test_each_satellite_of_a_train_gets_one_turn_in_a_pass() -> None:
    """The six are in view for 480 s together, which is five slots or more for each."""
    plan = build_plan(sky_with(train("s", 6, 0.5, 15.1, 30.0)), FAIR, T0, T0 + HOLD_NS)
    assert plan.a.tolist() == [5, 4, 3, 2, 1, 0]
    assert (plan.finish - plan.begin).min() >= 4 * SLOT_NS
    assert (plan.begin[1:] == plan.finish[:-1]).all()


@pytest.mark.long
def test_a_train_with_more_satellites_than_slots_is_served_over_several_passes() -> None:
    """A pass has about 32 slots for 80 satellites, so a day has six for each."""
    plan = build_plan(sky_with(train("s", 80, 0.02, 15.1)), FAIR, T0, T0 + 24 * HOUR)
    assert linked(plan).sum(axis=1).min() >= SLOT_S


def test_a_lattice_refuses_the_policy() -> None:
    with pytest.raises(InputError, match="lattice does not support ground=fair"):
        policy_with(sky_from_preset("iridium"), {"isl": "lattice", "ground": "fair"})
