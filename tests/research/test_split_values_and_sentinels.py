"""Readers use every part of a value that is split over columns, and leave out a few sentinels."""

import json
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from meshd.base.intake.places import parse_station_table
from meshd.orbits.sky.formats.hypatia import _station
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND
from sim.emulator.measured import read_link_trace
from sim.research.cross_validation import read_trace_list
from sim.research.demand import read_demand
from sim.research.measurements import read_measurements
from sim.research.telemetry_tables import read_telemetry
from sim.research.track_files import read_tracks

NOON = 1_767_355_200
"""The Unix time of 2026-01-02T12:00:00Z."""

PLACES = [
    (
        "LAT_DEG,LAT_MIN,LAT_SEC,LAT_HEMIS,LONG_DEG,LONG_MIN,LONG_SEC,LONG_HEMIS",
        "35,25,30,S,116,53,24,W",
    ),
    ("Latitude,N/S,Longitude,E/W", "35.425,S,116.89,W"),
    ("N/S,Latitude,E/W,Longitude", "South,35.425,west,116.89"),
    ("lat,lat_dir,lon,lon_dir", "-35.425,S,-116.89,W"),
    ("lat,min,sec,dir,lon,min,sec,dir", "35,25,30,S,116,53,24,W"),
    ("lat_deg,lat_min,dir,lon_deg,lon_min,dir", "35,25.5,S,116,53.4,W"),
    ("Longitude,,,,Latitude,,,", "116,53,24,W,35,25,30,S"),
    ("lat_d,lat_m,lat_s,lon_d,lon_m,lon_s", "-35,25,3.0E+01,-116,53,24"),
    ("lat,lat_min,lon,lon_min", "-35.425,25,-116.89,53"),
    ("Latitude (deg S),Longitude (deg W)", "35.425,116.89"),
    ("lat,lon", "35°25'30\"S,W 116 53.4"),
    ("lat,lon,hemisphere", "35.425,-116.89,Southern"),
]
"""Headings and cells for 35°25'30" S, 116°53'24" W, which is -35.425, -116.89."""


@pytest.fixture
def saved(tmp_path: Path) -> Callable[..., Path]:
    def save(*lines: str, name: str = "f.csv") -> Path:
        (tmp_path / name).write_text("\n".join(lines) + "\n", "utf-8")
        return tmp_path / name

    return save


@pytest.mark.parametrize(("header", "row"), PLACES)
def test_stations_and_tracks_use_every_part_of_a_coordinate(saved, capsys, header, row) -> None:
    warnings: list[str] = []
    (point,) = parse_station_table(f",name,{header},remarks\n0,A,{row},dry", warnings.append)
    assert point[1:3] == pytest.approx((-35.425, -116.89))
    (track,) = read_tracks(saved(f"time,{header}", f"{NOON},{row}"))
    x, y, z = track.up[0]
    assert np.degrees([np.arcsin(z), np.arctan2(y, x)]) == pytest.approx([-35.425, -116.89])
    assert (warnings, capsys.readouterr().err) == ([], "")


def test_the_sign_of_zero_degrees_applies_to_the_minutes() -> None:
    (point,) = parse_station_table("lat,lat_min,lon,lon_min\n51,30,-0,7.5", pytest.fail)
    assert point[1:3] == (51.5, -0.125)


@pytest.mark.parametrize(
    ("header", "row", "cause"),
    [
        ("lat,lat_min,lon,lon_min", "35,75,116,0", "below 60"),
        ("lat,lat_min,lon,lon_min", "35.1,25,116,0", "whole degrees"),
        ("lat,N/S,lon,E/W", "35,W,116,N", "N or S"),
        ("lat,lon", "35,116.89-", "not a longitude"),
        ("lat,lon_w", "35,-116", "direction twice"),
        ("lat,lon,alt,alt_unit", "35,116,9,fathoms", "not m, km or ft"),
    ],
)
def test_parts_that_make_no_place_are_refused(header: str, row: str, cause: str) -> None:
    with pytest.raises(InputError, match=f"line 2: .*{cause}"):
        parse_station_table(f"{header}\n{row}", pytest.fail)


def test_a_station_of_hypatia_in_degrees_and_minutes_is_refused() -> None:
    with pytest.raises(InputError, match="decimal degrees"):
        _station("0,Desert,35,25,36,N,116,53,24,W")


def test_columns_that_may_matter_and_doubtful_heights_are_named() -> None:
    warnings: list[str] = []
    text = "name,lat,lon,Direction,lat_min,lat_max,alt,Mast,empty\nA,35,116,W,30,40,-999,12,"
    assert parse_station_table(text, warnings.append)[0][1:3] == (35, 116)
    assert warnings[0] == "columns that are not used: Direction, lat_min, lat_max, Mast"
    assert "A is taken as -999 m" in warnings[1]


@pytest.mark.parametrize(
    ("header", "row"),
    [
        ("date,time", "2026-01-02,12:{:02}:00"),
        ("date,time,timezone", "2026-01-02,04:{:02}:00,America/Los_Angeles"),
        ("timestamp,utc_offset", "2026/01/02 14:{:02}:00,2"),
        ("date,time,AM/PM,tz", "2026-01-02,1:{:02}:00,PM,+01:00"),
        ("time_utc,timezone", "2026-01-02T12:{:02}:00,Asia/Tokyo"),
        ("year,month,day,hour,minute,second", "2026,1,2,12,{},0"),
    ],
)
def test_every_reader_uses_every_part_of_a_time(saved, header: str, row: str) -> None:
    rows = (f"{row.format(minute)},25,-80,30,6,20" for minute in range(12))
    path = saved(f"{header},lat,lon,rtt,load_w,temp_c", *rows)
    expected = [(NOON + 60 * minute) * SECOND for minute in range(12)]
    assert read_tracks(path)[0].instants.tolist() == expected
    assert read_measurements(path).sent_at.tolist() == expected
    assert read_telemetry(path, None, None).seconds.tolist() == list(range(0, 720, 60))


def test_a_fraction_of_a_second_is_added_and_an_unclear_zone_is_refused(saved) -> None:
    measured = read_measurements(saved("time,usec,rtt", f"{NOON},5000,30"))
    assert measured.sent_at.tolist() == [NOON * SECOND + 5 * MILLISECOND]
    for zone, cause in ("IST", "is not known"), ("Europe/Berlin", "clocks of .* change"):
        with pytest.raises(InputError, match=cause):
            read_tracks(saved("time,tz,lat,lon", f"2026-10-25 02:30:00,{zone},25,-80"))


def test_every_reader_uses_a_column_of_units(saved) -> None:
    points = parse_station_table("lat,lon,alt_unit,alt\n1,2,ft,1000\n1,2,km,2", pytest.fail)
    assert [point.height_m for point in points] == [304.8, 2_000]
    (track,) = read_tracks(saved("time,lat,lon,altitude,unit", f"{NOON},25,-80,35000,ft"))
    assert track.altitude_km == pytest.approx([10.668])
    measured = read_measurements(saved("elapsed,unit,rtt,unit", "0,ms,30000,us", "500,ms,0.04,s"))
    assert (measured.rtt_ms.tolist(), measured.interval_ns) == ([30, 40], 500 * MILLISECOND)
    assert read_measurements(saved("elapsed,rtt,unit", "0,30,ms", "2,30,ms")).interval_ns == 2e9
    assert read_measurements(saved("elapsed,unit,rtt", "0,s,30")).rtt_ms.tolist() == [30]
    rows = (f"{minute},min,6000,mW,68,°F" for minute in range(12))
    run = read_telemetry(saved("time,time_unit,load,unit,temp,unit", *rows), None, None)
    assert [run.seconds[1], run.load_w[0], run.temperature_k[0]] == pytest.approx([60, 6, 293.15])
    assert "not used" not in run.notes[0]
    demand = read_demand(saved("source,target,rate,unit", "A,B,8,MB/s", "B,A,2,Gbps"))
    assert demand.rate_bps.tolist() == [64e6, 2e9]


def test_a_unit_that_is_not_known_is_not_ignored_in_silence(saved, capsys) -> None:
    rows = (f"{NOON},25,-80,100,ft", f"{NOON + 9},25,-80,100,yards")
    read_tracks(saved("time,lat,lon,alt,unit", *rows))
    assert "not used: unit (in some rows)" in capsys.readouterr().err
    measured = read_measurements(saved("time,rtt,unit", f"{NOON},30,ms", f"{NOON + 9},30,ticks"))
    assert "not used: unit" in measured.notes[0]


READERS = {
    "load": ("time_s,load_w,temp_c", "{n}0,{},20", "6", "-1 -9999 #DIV/0!"),
    "temperature": ("time_s,load_w,temp_c", "{n}0,6,{}", "20", "-999 9999 65535"),
    "latitude": ("time,lat,lon", "{at},{},-80", "25", "-999 9999 999.9"),
    "altitude": ("time,lat,lon,alt_m", "{at},25,-80,{}", "10", "-999 -9999 65535"),
    "round trip": ("time,rtt", "{at},{}", "30", "4294967295 #VALUE!"),
    "dish": ("time,pop_ping_latency_ms", "{at},{}", "30", "-999 -9999.0"),
    "WetLinks": ("timestamp,ping_avg,ping_packet_loss", "{at},30,{}", "0", "-999 255"),
    "demand": ("source,target,gbps", "A{n},B,{}", "1", "-999 NaN #N/A"),
}
"""The header, the form of a row, a valid value and impossible sentinels, for each kind of table."""


def rows_and_notes(kind: str, path: Path) -> tuple[int, tuple[str, ...]]:
    if kind in ("load", "temperature"):
        run = read_telemetry(path, None, None)
        return run.seconds.size, run.notes
    if kind in ("latitude", "altitude"):
        return read_tracks(path)[0].instants.size, ()
    if kind == "demand":
        return read_demand(path).source.size, ()
    measured = read_measurements(path)
    return measured.sent_at.size, measured.notes


@pytest.mark.long
@pytest.mark.parametrize("kind", READERS)
def test_a_few_impossible_sentinels_are_left_out_and_more_are_refused(saved, capsys, kind) -> None:
    header, row, valid, sentinels = READERS[kind]

    def table(cell: str, count: int) -> Path:
        cells = [valid] * 7 + [cell] * count + [valid] * (93 - count)
        return saved(header, *(row.format(c, n=n, at=NOON + n) for n, c in enumerate(cells)))

    for sentinel in sentinels.split():
        count, notes = rows_and_notes(kind, table(sentinel, 5))
        assert count == 95
        assert "left out: 5 (first at line 9: " in "".join(notes) + capsys.readouterr().err
        with pytest.raises(InputError, match=r"line 9: .*6 of 100 rows have no reading"):
            rows_and_notes(kind, table(sentinel, 6))
    with pytest.raises(InputError, match="line 9: "):
        rows_and_notes(kind, table("-87654321", 1))


def test_a_possible_value_is_kept_though_it_looks_like_a_sentinel(saved) -> None:
    rows = (f"{60 * n},{9999 if n == 3 else 6},-1" for n in range(12))
    run = read_telemetry(saved("time_s,load_w,temp_c", *rows), None, None)
    assert (run.load_w[3], run.temperature_k[0]) == (9999, pytest.approx(272.15))
    assert "the load is 9999 or the like in 1 of 12 rows" in run.notes[-1]


@pytest.mark.parametrize(("start", "sentinel"), [(0, "-999"), (NOON, "9999"), (NOON, "-1")])
def test_a_sentinel_is_no_time_and_its_packet_is_not_lost(saved, start: int, sentinel: str) -> None:
    rows = (f"{sentinel if n == 5 else start + 60 * n},{n},30,6,20" for n in range(12))
    path = saved("time,seq,rtt,load_w,temp_c", *rows)
    assert read_telemetry(path, None, None).seconds[[4, 5, -1]].tolist() == [240, 360, 660]
    assert read_measurements(path).loss.tolist() == [0] * 11


def test_a_reply_of_ripe_atlas_without_a_reading_is_left_out(saved) -> None:
    replies = [{"rtt": rtt} for rtt in (30, -1, 31, 32)]
    result = {"type": "ping", "timestamp": NOON, "prb_id": 1, "result": replies}
    assert read_measurements(saved(json.dumps(result))).rtt_ms.tolist() == [30, 31, 32]


def test_a_list_of_traces_may_have_an_index_and_remarks(saved) -> None:
    saved("time,rtt", f"{NOON},30", f"{NOON + 86_400},30", name="a.csv")
    path = saved(",site,terminal,pop,file,remarks", "0,A,Madrid,London,a.csv,windy")
    assert [trace.site for trace in read_trace_list(path)] == ["A"]


def test_a_gpx_point_without_a_reading_is_left_out(saved) -> None:
    point = '<trkpt lat="1" lon="1"><ele>{}</ele><time>2026-01-01T0{}:00:00Z</time></trkpt>'.format
    points = (point(ele, hour) for hour, ele in enumerate((5, -9999, 5, 5)))
    assert read_tracks(saved("<gpx><trk>", *points, "</trk></gpx>"))[0].instants.size == 3


def test_a_step_of_a_trace_without_a_reading_keeps_its_time(saved, tmp_path, capsys) -> None:
    rows = (
        "0,-999,5,0",
        "1,20,5,0",
        "2,30,5,0",
        "3,40,5,9999",
        *(f"{n},50,5,0" for n in range(4, 8)),
    )
    trace = read_link_trace(saved("time_s,delay_ms,rate_mbps,loss", *rows))
    assert [delay // MILLISECOND for delay in trace.delays_ns[:5]] == [20, 20, 30, 30, 50]
    saved(*["1", "2", "65535", "3", "-1", "4", "5", "6"], name="bw_7.txt")
    saved("24", "65535", "18", "19", name="delay_7.txt")
    trace = read_link_trace(tmp_path)
    assert trace.rates_bps == (12e6,) * 6
    assert [delay // MILLISECOND for delay in trace.delays_ns] == [24, 24, 18, 19]
    assert capsys.readouterr().err.count("rows without a reading") == 3
