"""Tests of the plan file format and of the comparison of two plans."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.host.adapters.sky_files import load_sky
from meshd.orbits.contacts import ContactPlan, build_plan, plan_from_contacts, policy_for
from meshd.orbits.contacts.plan_diff import diff_plans
from meshd.orbits.contacts.plan_file import decode_plan, encode_plan
from meshd.orbits.sky import Sky, find_city, parse_time, sky_from_preset
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE

T0 = parse_time("2026-06-28T12:00:00Z")
"""The start of the planning window in these tests."""


@pytest.fixture(scope="module")
def sky() -> Sky:
    return sky_from_preset("iridium", [find_city("London"), find_city("Sydney")])


@pytest.fixture(scope="module")
def plan(sky: Sky) -> ContactPlan:
    return build_plan(sky, policy_for(sky), T0, T0 + 2 * HOUR)


def test_a_plan_survives_encoding(sky: Sky, plan: ContactPlan) -> None:
    data = encode_plan(plan)
    decoded = decode_plan(data, sky)
    for column in ("a", "b", "begin", "finish", "rate_bps"):
        assert (getattr(decoded, column) == getattr(plan, column)).all()
    assert (decoded.digest, decoded.start, decoded.end) == (plan.digest, plan.start, plan.end)
    assert decoded.light_time_ns(1, 66, T0 + HOUR) == plan.light_time_ns(1, 66, T0 + HOUR)
    assert len(data) < 10 * plan.n_contacts
    assert encode_plan(decoded) == data


def test_a_plan_of_another_sky_is_refused(plan: ContactPlan, sky: Sky) -> None:
    with pytest.raises(InputError, match="other elements"):
        decode_plan(encode_plan(plan), sky.with_stations([find_city("London")]))


@pytest.mark.long
@given(st.data())
def test_damaged_files_are_refused(plan: ContactPlan, sky: Sky, data: st.DataObject) -> None:
    encoded = encode_plan(plan)
    at = data.draw(st.integers(0, len(encoded) - 1))
    damaged = (
        encoded[:at] + bytes([encoded[at] ^ data.draw(st.integers(1, 255))]) + encoded[at + 1 :]
    )
    with pytest.raises(InputError):
        decode_plan(damaged[: data.draw(st.integers(0, len(damaged)))], sky)


def test_a_change_of_any_byte_is_refused(plan: ContactPlan, sky: Sky) -> None:
    """The checksum covers every byte, including those of the header that identify the policy."""
    encoded = encode_plan(plan)
    for at in range(len(encoded)):
        with pytest.raises(InputError):
            decode_plan(encoded[:at] + bytes([encoded[at] ^ 1]) + encoded[at + 1 :], sky)


def test_changes_name_the_contacts_that_differ() -> None:
    kinds = ("satellite",) * 3
    old = plan_from_contacts(kinds, [(0, 1, 0, 50), (1, 2, 10, 20), (0, 2, 5, 9)], 1, (0, 100))
    new = plan_from_contacts(kinds, [(0, 1, 0, 60), (1, 2, 10, 20), (0, 2, 70, 80)], 1, (0, 100))
    changes = diff_plans(old, new)
    assert changes.gone == ((5, "n0", "n2", 9),)
    assert changes.fresh == ((70, "n0", "n2", 80),)
    assert changes.moved_ns == (10,)
    assert diff_plans(old, old) == ((), (), ())


def test_sites_are_compared_by_name_whatever_their_order() -> None:
    """Plans can be compared when one has a satellite that the other lacks, as with new
    catalogues.
    """
    kinds = ("satellite",) * 3
    old = plan_from_contacts(kinds, [(0, 1, 0, 50), (1, 2, 0, 9)], 1, (0, 100), ("a", "b", "c"))
    new = plan_from_contacts(kinds, [(0, 1, 0, 50), (0, 2, 0, 9)], 1, (0, 100), ("b", "a", "d"))
    assert diff_plans(old, new) == (((0, "b", "c", 9),), ((0, "b", "d", 9),), ())
    with pytest.raises(InputError, match="in common"):
        diff_plans(old, plan_from_contacts(kinds, [(0, 1, 0, 50)], 1, (0, 100)))


@pytest.mark.long
def test_a_plan_of_old_elements_survives_encoding() -> None:
    """The margin for old elements is whole milliseconds, because plan files store no fractions."""
    sky = load_sky(["sim/experiments/oneweb-2025-09-23.tle"]).sky
    start = parse_time("2025-09-23T07:00:00Z")
    plan = build_plan(sky, policy_for(sky), start, start + HOUR)
    assert diff_plans(decode_plan(encode_plan(plan), sky), plan) == ((), (), ())


def test_plans_are_compared_where_their_windows_overlap(sky: Sky, plan: ContactPlan) -> None:
    policy = policy_for(sky)
    part = build_plan(sky, policy, T0 + 30 * MINUTE, T0 + 3 * HOUR)
    assert diff_plans(plan, part) == ((), (), ())
    strict = replace(policy, min_elevation_deg=20.0)
    other = build_plan(sky, strict, T0 + 30 * MINUTE, T0 + 3 * HOUR)
    changes = diff_plans(plan, other)
    assert changes.moved_ns and changes.gone and not changes.fresh
    assert all({"London", "Sydney"} & {a, b} for _, a, b, _ in changes.gone)
    with pytest.raises(InputError, match="different times"):
        diff_plans(plan, build_plan(sky, policy, T0 + 3 * HOUR, T0 + 4 * HOUR))
