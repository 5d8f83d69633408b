"""Tests of checking booked passes, and of planning with them.

The expected contacts are those of the same constellation without bookings, cut by hand.
"""

import random
from dataclasses import replace

import numpy as np
import pytest

from meshd.base.intake.text import Document
from meshd.node.recording import plans as recorded
from meshd.orbits.contacts import LinkPolicy, booking_check, build_plan
from meshd.orbits.contacts.booking_check import check_bookings, with_bookings
from meshd.orbits.contacts.explain import LinkGeometry, why_ended, why_unlinked
from meshd.orbits.contacts.plan_builder import update_plan
from meshd.orbits.contacts.plan_file import decode_plan, encode_plan
from meshd.orbits.sky import Elements, format_time, parse_time
from meshd.orbits.sky.booked_passes import BookedPass, BookedPasses
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.sky import sky_from_parts
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.tables import Segment, Tables
from meshd.orbits.sky.versions import SkyVersion, sky_with_versions
from meshd.queries.interchange.bookings import read_bookings
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE

T0 = parse_time("2026-06-28T12:00:00Z")
"""The instant from which these tests count minutes."""

STATIONS = GroundStation("North", 90.0, 0.0), GroundStation("South", -90.0, 0.0)
POLICY = LinkPolicy(isl="none")


def orbit(name, number, anomaly_deg, epoch=T0):
    """Return a polar orbit of 96 minutes, which crosses the equator at `epoch` for an anomaly of 0.

    That one is over the North Pole in minutes 24 and 120, for about four minutes each time.
    """
    return Elements(name, number, epoch, 90.0, 0.0, 1e-4, 0.0, anomaly_deg, 15.0, object_id="")


def sky_of(epoch=T0):
    sets = orbit("one", 101, 0.0, epoch), orbit("two", 102, 358.0, epoch)
    return sky_from_parts(Sgp4.of_histories([(each,) for each in sets]), None, STATIONS)


SKY = sky_of()


def at(minute):
    return T0 + round(minute * MINUTE)


def booking(satellite, begin, finish, station="North"):
    return BookedPass(station, satellite, at(begin), at(finish))


def table(*passes):
    rows = (f"{a},{b},{format_time(begin)},{format_time(end)}\n" for a, b, begin, end in passes)
    text = "station,satellite,start,end\n" + "".join(rows)
    return read_bookings([Document("b.csv", text)] if passes else [])


def booked(*passes, sky=SKY):
    return sky.with_links(BookedPasses(("North",), tuple(sorted(passes))), ())


def check(book=(), cancel=(), sky=SKY, policy=POLICY, minute=0, **options):
    return check_bookings(sky, policy, table(*book), table(*cancel), at(minute), **options)


def after(sky, result):
    return sky_with_versions(sky, [SkyVersion(T0, T0, "a", 1, tuple(result.changes))], T0)


def refusals(result):
    return [(each.file, each.line, each.code) for each in result.refused]


def passes(plan, station="North"):
    contacts = plan.contacts_of(plan.index_of(station))
    return [(station, plan.names[c.peer], c.begin, c.finish) for c in contacts if c.peer < 2]


def test_each_bad_booking_is_refused_with_its_line_and_the_others_are_taken():
    good = booking("one", 20, 28)
    result = check(
        [
            good._replace(station="north", satellite="101"),
            booking("two", 27, 29),
            booking("three", 116, 124),
            booking("one", 60, 70),
            booking("one", 124, 116),
            booking("North", 116, 124, station="one"),
            booking("one", 68, 76, station="South"),
        ],
        may_change=lambda name: name != "South",
    )
    codes = "booking-overlaps unknown-site booking-not-visible bad-booking bad-booking not-entitled"
    assert refusals(result) == [("b.csv", *each) for each in enumerate(codes.split(), 3)]
    assert "b.csv line 2" in result.refused[0].reason
    assert after(SKY, result).booked == (("North",), (good,))
    assert result.restricted == ["North"] and "used only in part" in result.warnings[0]


def test_a_station_takes_as_many_bookings_at_once_as_it_has_antennas():
    sky = booked(booking("one", 20, 24))
    assert not check([booking("two", 24, 28)], sky=sky).refused
    assert "booked earlier" in check([booking("two", 23, 28)], sky=sky).refused[0].reason
    result = check(
        [booking("two", 23, 28), booking("one", 23, 25)], (), sky, replace(POLICY, antennas=2)
    )
    assert refusals(result) == [("b.csv", 3, "booking-overlaps")]


def test_repeating_a_booking_is_harmless():
    one = booking("one", 20, 28)
    result = check([one, one], sky=booked(one))
    assert (result.booked, result.repeated, result.refused) == ([], [one, one], [])
    assert after(booked(one), result).digest == booked(one).digest


def test_a_cancellation_needs_a_booking_that_is_not_over():
    first = booking("one", 20, 28)
    second = booking("one", 116, 124)
    result = check(cancel=[first, booking("one", 117, 124)], sky=booked(first, second), minute=30)
    assert refusals(result) == [("b.csv", 2, "bad-booking"), ("b.csv", 3, "unknown-booking")]
    assert "13:56:00" in result.refused[1].reason and not result.changes


def test_a_booking_is_moved_by_cancelling_and_booking_at_once():
    old = booking("one", 20, 28)
    for new in booking("one", 20, 25), booking("two", 21, 28):
        assert after(booked(old), check([new], [old], booked(old))).booked.passes == (new,)


def test_only_a_release_opens_the_passes_of_a_station():
    sky = booked(booking("one", 20, 28))
    cancelled = after(sky, check(cancel=sky.booked.passes, sky=sky))
    assert passes(build_plan(cancelled, POLICY, T0, at(180))) == []
    result = check(sky=sky, release=["north"])
    assert (result.released, result.cancelled) == (["North"], [*sky.booked.passes])
    assert len(passes(build_plan(after(sky, result), POLICY, T0, at(180)))) == 4
    with pytest.raises(InputError, match="South is not a station with bookings"):
        check(sky=sky, release=["South"])


def test_a_daemon_refuses_a_file_with_a_bad_line_unless_that_is_older_than_its_orbits():
    rows = table(booking("one", 20, 28), booking("one", 60, 70), booking("gone", 116, 124))
    with pytest.raises(InputError, match=r"b\.csv line 3: one at North: .*b\.csv line 4: "):
        with_bookings(SKY, POLICY, rows)
    sky, warnings = with_bookings(sky_of(T0 + 168 * HOUR), POLICY, rows)
    assert sky.booked.stations == ("North",) and "unknown sites" in warnings[0]


def test_a_pass_beyond_the_end_of_an_ephemeris_is_booked_with_a_warning():
    instants = np.arange(at(-10), at(90), MINUTE)
    states = np.hstack([each[:, 0] for each in SKY.states_at(instants)])
    segment = Segment("one", instants, states, at(-10), at(89), "hermite", 7, "digest")
    sky = sky_from_parts(None, Tables.of([segment]), STATIONS)
    result = check(
        [booking("one", 23, 25), booking("one", 60, 70), booking("one", 116, 124)], (), sky
    )
    assert refusals(result) == [("b.csv", 3, "booking-not-visible")]
    assert len(result.warnings) == 1 and result.warnings[0].endswith("newer ones: b.csv line 4")


def test_a_lattice_and_too_many_bookings_are_refused(monkeypatch):
    with pytest.raises(InputError, match="lattice"):
        check([booking("one", 20, 28)], policy=LinkPolicy(isl="lattice"))
    monkeypatch.setattr(booking_check, "BOOKINGS_MAX", 1)
    with pytest.raises(InputError, match="line 3: more than 1 passes"):
        check([booking("one", 20, 28), booking("one", 116, 124)])


@pytest.mark.parametrize("ground", ["all", "highest", "longest"])
def test_a_station_links_in_the_visible_parts_of_its_bookings_whatever_the_policy(ground):
    aged = sky_of(T0 - 48 * HOUR)
    policy = replace(POLICY, ground=ground, age_margin=True, terrestrial_rate_bps=1e9)
    _, second, third, _ = passes(build_plan(aged, POLICY, T0, at(180)))
    whole = BookedPass("North", "two", second[2] - 3 * MINUTE, second[3] + 3 * MINUTE)
    part = BookedPass("North", "one", third[2] + MINUTE, third[2] + 2 * MINUTE)
    plan = build_plan(booked(whole, part, sky=aged), policy, T0, at(180))
    assert passes(plan) == [second, part]
    free = build_plan(aged, policy, T0, at(180))
    assert passes(plan, "South") == passes(free, "South") != []
    assert plan.contacts_between(2, 3) == free.contacts_between(2, 3) != []


def test_booked_contacts_do_not_depend_on_the_window_and_survive_being_stored():
    sky = booked(booking("one", 20, 24), booking("two", 23, 25), booking("two", 25, 25.5))
    plan = build_plan(sky, POLICY, T0, at(60))
    assert passes(plan)[1:] == [booking("two", 24, 25.5)]
    assert passes(build_plan(sky, POLICY, at(24.5), at(25))) == [booking("two", 24.5, 25)]
    assert passes(build_plan(sky, POLICY, at(23.2), at(23.8))) == [booking("one", 23.2, 23.8)]
    assert passes(decode_plan(encode_plan(plan), sky)) == passes(plan)
    replayed = recorded.decode_plan(recorded.encode_plan(plan))
    assert passes(replayed) == passes(plan)
    for each in plan, replayed:
        assert each.booked_spans(1, 2) == each.booked_spans(2, 1) == [(at(24), at(25.5))]
        assert each.booked_spans(1, 3) is each.booked_spans(2, 3) is None


@pytest.mark.parametrize("ground", ["all", "highest"])
def test_a_patched_plan_equals_a_new_one(ground):
    policy = replace(POLICY, ground=ground)
    sky = booked(booking("one", 20, 24), booking("two", 24, 28))
    moved = orbit("one", 101, 1.0)
    plan = build_plan(sky, policy, T0, at(100))
    fresh = list(build_plan(sky.with_elements(0, moved), policy, T0, at(100)).all_contacts())
    assert list(update_plan(plan, 0, moved).all_contacts()) == fresh != list(plan.all_contacts())


@pytest.mark.parametrize("antennas", [1, 2, 3])
def test_overlapping_bookings_are_served_within_the_antennas(antennas):
    rng = random.Random(antennas)
    for _ in range(200):
        begins = [rng.randrange(12) for _ in range(6)]
        own = [BookedPass("A", rng.choice("wxyz"), t, t + rng.randrange(1, 6)) for t in begins]
        served = BookedPasses(("A",), tuple(sorted(own))).served(antennas)
        for t in range(18):
            wanted = {each.satellite for each in own if each.begin <= t < each.finish}
            linked = [each.satellite for each in served if each.begin <= t < each.finish]
            assert len(set(linked)) == len(linked) == min(antennas, len(wanted))
            assert wanted.issuperset(linked)


def test_explanations_name_the_booking():
    sky = booked(booking("one", 20, 24), booking("two", 23, 28), booking("one", 116, 124))
    plan = build_plan(sky, POLICY, T0, at(180))

    def why(satellite, minute):
        geometry = LinkGeometry.of(sky, POLICY, at(minute))
        return why_unlinked(plan, geometry, satellite, 2, at(minute))

    assert why(0, 25) == "not booked at North; the next booking begins at 2026-06-28T13:56:00.000Z"
    assert why(1, 121) == "not booked at North; there is no later booking"
    assert why(1, 23.5) == "booked, but an earlier booking holds the antenna of North"
    assert "below the horizon" in why(0, 60)
    assert why_ended(LinkGeometry.of(sky, POLICY, at(24)), 0, 2) == why(0, 25)


def test_the_operator_is_warned_a_day_before_the_bookings_run_out():
    bookings = booked(booking("one", 20, 28)).booked
    assert bookings.warnings(at(28) - 24 * HOUR) == []
    assert "North ends at 2026-06-28T12:28" in bookings.warnings(at(29) - 24 * HOUR)[0]
    assert "North has no booked pass left" in bookings.warnings(at(28))[0]
