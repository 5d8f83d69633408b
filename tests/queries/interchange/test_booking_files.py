"""Tests of reading booked passes from tables, and from the plans of ION and HDTN."""

import json

import pytest

from meshd.base.intake.text import Document
from meshd.host.offline import OfflineSource, offline_links, offline_routes
from meshd.orbits.contacts import LinkPolicy, build_plan
from meshd.orbits.contacts.booking_check import BookingRow, with_bookings
from meshd.orbits.sky import parse_time, sky_from_preset
from meshd.orbits.sky.stations import GroundStation
from meshd.queries.interchange.bookings import read_bookings
from meshd.queries.interchange.hdtn import write_hdtn
from meshd.queries.interchange.ion import write_ion
from meshd.queries.query import RouteQuery
from protocols.errors import InputError, MeshError
from protocols.types import HOUR, MINUTE, SECOND

NOON = parse_time("2026-06-28T12:00:00Z")
CODE = "S:550:97.6:4/1/0"
HEAD = "station,satellite,start,end\n"


def read(text, reference=None):
    return read_bookings([Document("f", text)], reference)


@pytest.mark.parametrize(
    "text",
    [
        HEAD + "Oslo,sat 1,2026-06-28T12:00:00Z,2026-06-28T12:10:00.000Z",
        HEAD + "Oslo,sat 1,2026-06-28 12:00,2026/06/28 12:10:00",
        HEAD + "Oslo,sat 1,2026-06-28T14:00:00+02:00,2026-179T12:10:00",
        "LOS (UTC);AOS;Spacecraft;Ground station\n2026-06-28 12:10;2026-06-28 12:00;sat 1;Oslo",
    ],
)
def test_a_table_gives_its_times_in_utc(text):
    row = BookingRow("Oslo", "sat 1", NOON, NOON + 10 * MINUTE, "f", 2, 0, False)
    assert read(text) == ((row,), (), ())


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        ("Oslo,a,06/07/2026 12:00,2026-07-06 12:10,,", "not a date and time"),
        ("Oslo,a,+1h,+2h,,", "not a date and time"),
        ("Oslo,,2026-07-06 12:00,2026-07-06 12:10,,", "has no satellite"),
        ("Oslo,a,2026-07-06 12:00", "3 columns"),
        ("Oslo,a,2026-07-06 12:00,2026-07-06 12:10,CET,", "must be in UTC"),
        ("Oslo,a,2026-07-06 12:00,2026-07-06 12:10,UTC,MAYBE", "its status is 'MAYBE'"),
    ],
)
def test_a_doubtful_row_is_refused_with_its_line(row, reason):
    found = read(f"Week 28\nstation,satellite,start,end,time zone,status\n\n{row}\n")
    assert [(each.line, reason in each.reason) for each in found.refused] == [(4, True)]
    assert not found.rows


@pytest.mark.parametrize("word", ["Rejected", "ABORTED", "deleted", "Expired", "Unavailable"])
def test_a_further_status_can_refuse_a_scheduled_pass(word):
    row = "Oslo,a,2026-07-06 12:00,2026-07-06 12:10,SCHEDULED"
    found = read(f"station,satellite,start,end,status,order status\n{row},{word}\n{row},pending\n")
    assert [each.reason for each in found.refused] == [f"its order status is {word!r}"]
    assert [each.line for each in found.rows] == [3]


def test_unused_columns_are_named():
    text = "station,satellite,start,end,band\nOslo,a,2026-07-06 12:00,2026-07-06 12:10,X"
    assert read(text).warnings == ("f: columns that are not used: band",)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (HEAD, "lists no booking"),
        ("station,satellite,start,length\n", "not a table with the columns"),
        ("a contact +0 +60 1 2 100", "no date"),
        ('{"contacts": [{"source": 1, "dest": 2, "startTime": 0, "endTime": 9}]}', "no date"),
    ],
)
def test_a_file_without_dated_bookings_is_refused(text, reason):
    with pytest.raises(InputError, match=f"^f: .*{reason}"):
        read(text)


def test_both_directions_of_an_ion_contact_are_one_booking_and_need_no_range():
    found = read(
        "# node 7: Oslo\n"
        "a contact +0 +60 7 39418 100\n"
        "a contact +10 +90 39418 7 100\n"
        "a contact +600 +660 39418 7 100\n"
        "a contact -1 0 7 7 100\n"
        "a contact +9 +3 7 8 100\n",
        NOON,
    )
    assert [row[:6] for row in found.rows] == [
        ("Oslo", "39418", NOON, NOON + 90 * SECOND, "f", 2),
        ("Oslo", "39418", NOON + 600 * SECOND, NOON + 660 * SECOND, "f", 4),
    ]
    assert [each.line for each in found.refused] == [6]
    assert found.warnings[0] == "f: contacts that are not scheduled are left out: lines 5"


def test_an_hdtn_contact_is_refused_with_its_position():
    contacts = [{"source": 1, "dest": dest, "startTime": 0, "endTime": 9} for dest in (2, 3)]
    names = {1: "s-1-1", 2: "s-1-2"}
    text = json.dumps({"epoch": "2026-06-28T12:00:00Z", "names": names, "contacts": contacts})
    with pytest.raises(InputError, match="f: entry 2 of the contacts: no site is called '3'"):
        with_bookings(sky_from_preset(CODE), LinkPolicy(), read(text))


@pytest.mark.parametrize("write", [write_ion, write_hdtn])
def test_an_exported_plan_books_its_passes_to_the_second(write):
    stations = GroundStation("Svalbard", 78.2, 15.4), GroundStation("Troll", -72.0, 2.5)
    sky = sky_from_preset(CODE, stations)
    policy = LinkPolicy(isl="none", terrestrial_rate_bps=1e9)
    plan = build_plan(sky, policy, NOON, NOON + 2 * HOUR)
    booked, warnings = with_bookings(sky, policy, read("\n".join(write(plan))))
    expected = [
        (sky.names[b], sky.names[a], -(-begin // SECOND) * SECOND, finish // SECOND * SECOND)
        for a, b, begin, finish, _ in plan.all_contacts()
        if a < 4
    ]
    assert list(booked.booked.passes) == sorted(expected) != []
    assert [each for each in warnings if "are not passes" in each]
    assert not [each for each in warnings if "only in part" in each]


def test_an_offline_query_uses_only_the_booked_passes(tmp_path):
    (tmp_path / "b.csv").write_text(HEAD + "Svalbard,s-1-3,2026-06-28 12:36,2026-06-28 12:38")
    source = OfflineSource(CODE, link=["isl=none"], bookings=[str(tmp_path / "b.csv")])
    answer = offline_links(["Svalbard=78.2,15.4"], source, "2026-06-28T12:00:00Z", "4h")
    rows = [(row["peer"], row["begin"][11:], row["finish"][11:]) for row in answer["links"]]
    assert rows == [("s-1-3", "12:36:00.000Z", "12:38:00.000Z")]
    query = RouteQuery(at="2026-06-28T12:35:30Z")
    with pytest.raises(MeshError, match=r"no booked satellite is above .* until 2026-06-28T12:36"):
        offline_routes([("Svalbard=78.2,15.4", "s-1-3")], (), [source], query)
