"""Tests of the statuses, zones and layouts with which providers list their passes."""

import json

import pytest

from meshd.base.intake.text import Document
from meshd.orbits.contacts import LinkPolicy
from meshd.orbits.contacts.booking_check import BookingList, RowUse, check_bookings, with_bookings
from meshd.orbits.sky import parse_time, sky_from_preset
from meshd.orbits.sky.stations import GroundStation
from meshd.queries.interchange.bookings import read_bookings
from protocols.errors import InputError
from protocols.types import MINUTE

BEGIN = parse_time("2026-06-28T12:33:00Z")
PASS = ("Oslo", "25544", BEGIN, BEGIN + 8 * MINUTE)
LOCAL = "2026-06-28 14:33,2026-06-28 14:41"
IN_UTC = "2026-06-28 12:33,2026-06-28 12:41"
FIRST = f"Svalbard,s-1-3,{IN_UTC},"
SECOND = "Svalbard,s-1-4,2026-06-28 13:44,2026-06-28 13:52,"
POLICY = LinkPolicy(isl="none")
ARN = "arn:aws:groundstation:{}:123456789012:satellite/11111111-2222-3333-4444-555555555555"
SATELLITES = json.dumps(
    {"satellites": [{"satelliteArn": ARN.format(""), "noradSatelliteID": 25544}]}
)


def read(*texts):
    return read_bookings(Document("f", text) for text in texts)


def table(title, headings, cells):
    return read(f"{title}\nstation,norad_cat_id,{headings}\nOslo,25544,{cells}\n")


@pytest.mark.parametrize(
    ("title", "headings", "cells"),
    [
        ("All times are local (UTC+2)", "start,end", LOCAL),
        ("Time zone:,Europe/Oslo", "start (local),end (local)", LOCAL),
        ("Support schedule, week 26 CEST", "start,end", LOCAL),
        ("Schedule (real time)", "start,end", IN_UTC),
        ("", "start (local),end (local),Local Time Zone", f"{LOCAL},Europe/Oslo"),
        ("UTC offset: +2", "start,end", LOCAL),
        ("Schedule (+02:00)", "start,end", LOCAL),
        ("# call Bob at 09:00 PDT if this fails", "start,end", IN_UTC),
        ("# support hours 9-17 CET", "start,end", IN_UTC),
        ("Times in UTC for the local team", "start,end", IN_UTC),
        ("", "date,start,end", "2026-06-28,14:33,14:41 CEST"),
        ("# times in CEST", "start,end", LOCAL),
        ("Times are UTC, not local time", "start,end", IN_UTC),
        ("Times in UTC - 28 June", "start,end", IN_UTC),
        ("Exported 2026-06-27 09:00 CEST", "start,end", IN_UTC),
        ("Local passes of WEST, Europe/Asia", "start,end", IN_UTC),
        ("Times are local", "start,end", "2026-06-28T12:33Z,1782650460"),
        ("", "start (UTC+02:00),end", LOCAL),
        ("", "start (UTC-3:30),duration", "2026-06-28 9:03 AM,8m"),
        ("", "AOS [Europe/Oslo],LOS [Europe/Oslo]", LOCAL),
        ("", "start,end,tz", f"{LOCAL},+02:00"),
        ("", "start local,end local,start utc,end utc", f"{LOCAL},{IN_UTC}"),
        ("", "Start Time (UTCG),Duration (sec)", "28 Jun 2026 12:33:00.000,480.000"),
        ("", "start,duration_min", '"June 28, 2026 12:33 PM",8'),
        ("", "start,duration", "1782649980,00:08:00"),
        ("Sorted by start time, then end time", "start,duration_s", "1782649980,4.8E+02"),
        ("", "date,start,end", "28.06.2026,12:33,12:41"),
        ("", "start date,start time,end date,end time", "6/28/2026,12:33,6/28/2026,12:41"),
        ("Times in UTC+11:25", "date,start,end", "2026-06-28,23:58,00:06"),
    ],
)
def test_each_layout_gives_the_same_pass(title, headings, cells):
    assert [row[:4] for row in table(title, headings, cells).rows] == [PASS]


@pytest.mark.parametrize(
    ("title", "headings", "cells", "reason"),
    [
        ("All times are local", "start,end", LOCAL, "'local'"),
        ("Times are in Oslo time", "start,end", LOCAL, "'Oslo time'"),
        ("Passes (Norwegian time)", "start,end", LOCAL, "'Norwegian time'"),
        ("Local time, not UTC", "start,end", LOCAL, "not clear"),
        ("Times below are local", "start,end", LOCAL, "'local'"),
        ("Local timezone", "start,end", LOCAL, "not clear"),
        ("Times are in the station's time zone", "start,end", LOCAL, "not clear"),
        ("All times Tokyo time", "start,end", LOCAL, "'Tokyo time'"),
        ("Times are NZT", "start,end", LOCAL, "'NZT'"),
        ("Pass schedule (AEST)", "start,end", LOCAL, "'AEST'"),
        ("", "start,end,zone", f"{IN_UTC},3", "UTC+3"),
        ("", "start,duration", "2026-06-28,8m", "no time of day"),
        ("", "date,start,end", "2026-06-28,1:00,1:10 PM", "AM or PM"),
        ("", "date (UTC),start (UTC+9),end (UTC+9)", "2026-06-28,1:00,1:10", "one zone for both"),
        ("", "start,end,status,state", f"{IN_UTC},ok,DECLINED", "'DECLINED'"),
        ("Week 26 (CET)", "start,end", LOCAL, "'CET'"),
        ("", "start,end", f"{LOCAL}\nAll times local", "'local'"),
        ("", "start,end", f"{LOCAL}\n# times in IST", "'IST'"),
        ("", "start_utc_2,end_utc_2", LOCAL, "without a sign"),
        ("", "start (LCLG),end (LCLG)", LOCAL, "'LCLG'"),
        ("", "start (Europe/Oslo),duration", "2026-10-25 02:30,8m", "clocks"),
        ("", "start,duration", "2026-06-28 12:33,8", "no clear unit"),
        ("", "start,duration", "2026-06-28 12:33,08:00", "no clear unit"),
        ("", "start,duration (s)", "2026-06-28 12:33,1.200", "decimals or thousands"),
        ("", "start date,hour,duration", "2026-06-28,12:33,8m", "no time of day"),
        ("", "start,end", "12:33,12:41", "no start date"),
    ],
)
def test_an_unclear_time_books_nothing(title, headings, cells, reason):
    found = table(title, headings, cells)
    assert not found.rows
    assert reason in found.refused[0].reason


def test_a_comment_that_shifts_the_times_is_pointed_out():
    comment = "# Station Kiruna, Europe/Stockholm"
    assert "read in Europe/Stockholm" in table(comment, "start,end", LOCAL).warnings[0]
    assert not table(comment, "start utc,end utc", IN_UTC).warnings


@pytest.mark.parametrize("title", ["Beijing Time", "Schedule - local", "# norsk tid"])
def test_a_title_that_is_not_understood_is_never_skipped_in_silence(title):
    assert "read as UTC" in table(title, "start,end", LOCAL).warnings[0]
    assert not table(title, "start utc,end utc", IN_UTC).warnings


def test_only_the_status_of_the_pass_decides_whether_it_is_rented():
    assert table("", "start,end,payment status", f"{IN_UTC},pending").rows[0].use is RowUse.EITHER
    assert table("", "start,end,status_name", f"{IN_UTC},DECLINED").rows[0].use is RowUse.CANCEL


def schedule(*rows):
    return read("\n".join(("station,satellite,start,end,status", *rows)))


def started(*rows):
    sky = sky_from_preset("S:550:97.6:4/1/0", [GroundStation("Svalbard", 78.2, 15.4)])
    return with_bookings(sky, POLICY, schedule(*rows))


def changed(book=None, cancel=None):
    sky, _ = started(FIRST + "Confirmed", SECOND + "SCHEDULED")
    return check_bookings(sky, POLICY, book or BookingList(), cancel or BookingList(), BEGIN)


@pytest.mark.parametrize("status", ["AVAILABLE", "Declined", "not booked"])
def test_a_station_with_no_rented_pass_uses_none(status):
    sky, warnings = started(FIRST + status, f"Elsewhere,other,{IN_UTC},{status}")
    assert sky.booked == (("Svalbard",), ())
    assert f"{status} are not rented, and are skipped: f line 2, f line 3" in warnings[0]


@pytest.mark.parametrize(
    ("rows", "cancelled", "refused"),
    [
        ([SECOND + "CANCELLED"], ["s-1-4"], []),
        ([SECOND + "SCHEDULED"], ["s-1-4"], []),
        ([FIRST + "SCHEDULED", SECOND + "CANCELLED"], ["s-1-4"], []),
        ([SECOND + "CANCELLED", SECOND + "SCHEDULED"], [], []),
        ([FIRST + "SCHEDULED", SECOND + "BUMPED"], [], ["bad-booking"]),
        ([FIRST + "SCHEDULED", SECOND], [], ["bad-booking"]),
        ([FIRST + "SCHEDULED", "Svalbard,s-1-4,?,?,CANCELLED"], [], ["bad-time"]),
        ([SECOND.replace(":52", ":53") + "CANCELLED"], [], ["unknown-booking"]),
    ],
)
def test_a_providers_list_cancels_only_what_it_means_to(rows, cancelled, refused):
    result = changed(cancel=schedule(*rows))
    assert [each.satellite for each in result.cancelled] == cancelled
    assert [each.code for each in result.refused] == refused


def test_a_schedule_given_to_both_options_keeps_its_rented_passes():
    rented = schedule(FIRST + "SCHEDULED")
    assert not changed(rented, rented).cancelled


def test_a_skipped_pass_that_is_still_booked_is_pointed_out():
    assert "--cancel-bookings: f line 2" in changed(schedule(SECOND + "CANCELLED")).warnings[-1]


def contacts(*statuses, **others):
    contact = {
        "satelliteArn": ARN.format("us-east-2"),
        "groundStation": "Oslo",
        "prePassStartTime": "2026-06-28T14:31:00+02:00",
        "startTime": "2026-06-28T14:33:00+02:00",
        "endTime": 1782650460.0,
    }
    return json.dumps({"contactList": [contact | {"contactStatus": s} for s in statuses], **others})


def test_every_status_in_botocores_model_is_known():
    rented = ["SCHEDULED", "PREPASS", "PASS", "POSTPASS", "COMPLETED"]
    others = ["SCHEDULING", "FAILED_TO_SCHEDULE", "CANCELLED", "AWS_CANCELLED", "FAILED"]
    others += ["AVAILABLE", "CANCELLING", "AWS_FAILED"]
    found = read(contacts(*rented, *others, "NEW", nextToken="abc"), SATELLITES)
    assert [row[:4] for row in found.rows] == [PASS] * 13
    assert [row.status for row in found.rows if row.use is RowUse.BOOK] == rented
    assert [each.name for each in found.refused] == ["entry 14 of the contacts"]
    assert "one page" in found.warnings[0]


def test_one_list_of_aws_alone_asks_for_the_other():
    with pytest.raises(InputError, match="list-satellites"):
        read(contacts("SCHEDULED"))
    with pytest.raises(InputError, match="list-contacts"):
        read(SATELLITES)


def test_an_empty_list_changes_nothing_and_cannot_start_a_daemon():
    empty = read(contacts(), SATELLITES)
    result = changed(empty, read(contacts()))
    assert (result.changes, result.refused) == ([], [])
    assert "lists no contact" in result.warnings[0]
    with pytest.raises(InputError, match="would use every pass"):
        with_bookings(sky_from_preset("iridium"), POLICY, empty)


@pytest.mark.parametrize("status", ["SCHEDULED", "CANCELLED"])
def test_a_contact_without_a_satellite_is_skipped_but_restricts_its_station(status):
    listing = json.loads(contacts(status))
    del listing["contactList"][0]["satelliteArn"]
    rows = read(json.dumps(listing))
    sky = sky_from_preset("iridium", [GroundStation("Oslo", 59.9, 10.7)])
    result = check_bookings(sky, POLICY, rows, rows, BEGIN)
    assert (result.booked, result.refused, result.restricted) == ([], [], ["Oslo"])
    assert "without a satellite" in result.warnings[0]
