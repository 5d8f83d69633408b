"""Tests track and demand files as their providers and spreadsheets write them.

The samples are made up, under the providers' headings.
"""

import csv
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshd.orbits.sky import parse_time
from protocols.errors import InputError
from sim.research import track_files, traffic
from sim.research.demand import read_demand
from sim.research.track_files import read_tracks
from tests.research.conftest import IRIDIUM

NOON = parse_time("2026-01-02T12:00:00Z")
"""The time of the first position in the sample tracks."""

T = NOON // 10**9
"""`NOON` in Unix seconds."""

SHIPS = f"mmsi,time,lat,lon\n1,{T},25,-80\n2,{T + 60},47,-123\n1,{T + 300},25.01,-80\n"
"""An AIS file with one ship off Miami and one off Seattle."""


@pytest.fixture
def saved(tmp_path: Path) -> Callable[[str], Path]:
    def save(text: str) -> Path:
        (tmp_path / "f.csv").write_text(text)
        return tmp_path / "f.csv"

    return save


@pytest.mark.parametrize(
    ("text", "altitude_km"),
    [
        (f'Timestamp,UTC,Callsign,Position,Altitude\n{T},x,A,"30.0,10.0",35000', 10.668),
        ("MMSI,BaseDateTime,LAT,LON\n1,2026-01-02T12:00:00,30,10", 0),
        ("mmsi,base_date_time,longitude,latitude\n1,2026-01-02 12:00:00,10,30", 0),
        ("# Timestamp,Type of mobile,MMSI,Latitude,Longitude\n02/01/2026 12:00:00,A,1,30,10", 0),
        ("MMSI,TSTAMP,LATITUDE,LONGITUDE\n1,2026-01-02 12:00:00 GMT,30,10\n1,,91,181", 0),
        (
            f"time,icao24,lat,lon,baroaltitude,geoaltitude,lastposupdate\n{T + 9},a,30,10,900,,{T}",
            0.9,
        ),
        (f"timestamp,icao24,latitude,longitude,groundspeed,altitude\n{T},a,30,10,9,1000", 0.3048),
        (json.dumps({"icao24": "a", "path": [[T, 30, 10, 900, 0, False]]}), 0.9),
        (json.dumps({"states": [["a", "", "", T, T, 10, 30, 900, *[None] * 5, 950]]}), 0.95),
        ("date,time,lat,lon\n2026-01-02,12:00:00,30,10", 0),
        ("ID,ais_pos_timestamp,longitude,latitude\n1,02.01.2026 12:00,10,30", 0),
        (f"timestamp,lat,lon,alt,gspeed,track,callsign\n{T},30,10,35000,450,90,A", 10.668),
    ],
)
def test_downloaded_track_has_its_time_place_and_altitude(saved, text, altitude_km) -> None:
    (track,) = read_tracks(saved(text))
    assert track.instants.tolist() == [NOON]
    assert [track.up[0, 2], *track.altitude_km] == pytest.approx([0.5, altitude_km])


def test_times_without_seconds_do_not_make_a_ship_too_fast(saved) -> None:
    rows = "".join(f"1,2026-01-02 12:00,{latitude},-80\n" for latitude in (25, 25.02))
    assert read_tracks(saved(f"mmsi,time,lat,lon\n{rows}"))[0].instants.size == 2


def test_a_changing_course_does_not_split_a_track(saved) -> None:
    (track,) = read_tracks(saved(f"time,lat,lon,track\n{T},25,-80,90\n{T + 60},25,-79.9,92"))
    assert track.instants.size == 2


@pytest.mark.parametrize(
    "times",
    [
        ("02/01/2026 12:00", "13/01/2026 00:30"),
        ("1/2/2026 12:00:00 PM", "1/13/2026 12:30:00 AM"),
        ("2.1.2026 12:00:00", "13.1.2026 0:30:00"),
    ],
)
def test_one_date_shows_the_order_of_day_and_month_for_all(saved, times) -> None:
    (track,) = read_tracks(saved("time,lat,lon\n" + "".join(f"{at},25,-80\n" for at in times)))
    assert track.instants.tolist() == [NOON, parse_time("2026-01-13T00:30:00Z")]


@pytest.mark.parametrize("column", ["mmsi", "Vessel Name", "icao24", "trajectory_id", "track_id"])
def test_each_vehicle_is_a_track(saved, column: str) -> None:
    tracks = read_tracks(saved(SHIPS.replace("mmsi", column)))
    assert [(track.name, track.instants.size) for track in tracks] == [("f-1", 2), ("f-2", 1)]


def test_simultaneous_gpx_tracks_are_two_vehicles_and_successive_ones_a_voyage(saved) -> None:
    def gpx(*hours: tuple[int, int]) -> str:
        point = '<trkpt lat="1" lon="1"><time>2026-01-01T0{}:00:00Z</time></trkpt>'.format
        return f"<gpx>{''.join(f'<trk>{point(a)}{point(b)}</trk>' for a, b in hours)}</gpx>"

    assert len(read_tracks(saved(gpx((1, 3), (2, 4))))) == 2
    assert len(read_tracks(saved(gpx((1, 2), (3, 4))))) == 1


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        (SHIPS.replace("mmsi", "x"), "line 3: 4,4.. km from line 2 in 60 s"),
        (SHIPS.replace("\n2,", "\n2.35E+08,"), "rounded by a spreadsheet"),
        (SHIPS + f",{T},25,-80", "line 5: the file has several vehicles"),
        (f"mmsi,time,lat,lon\n1,{T},25,-80\n1,{T + 3600},30,-80", "faster than 200 km/h"),
        (f"icao24,time,lat,lon,alt\na,{T},25,-80,35000", "may be in feet"),
        ("time,lat,lon\n02/01/2026 12:00:00,25,-80", "the day or the month"),
        ("time,lat,lon\n13/01/2026 12:00:00,5,0\n01/13/2026 12:00:00,5,0", "the day or the month"),
        (f"start_time,end_time,lat,lon\n{T},{T},25,-80", "each give the time"),
    ],
)
def test_implausible_track_is_refused(saved, text: str, complaint: str) -> None:
    with pytest.raises(InputError, match=complaint):
        read_tracks(saved(text))


def test_what_is_left_out_of_a_track_is_counted(saved, capsys, monkeypatch) -> None:
    rows = [f"{T + 60 * n},{'' if n == 3 else 0 if n == 9 else 25},-80\n" for n in range(30)]
    path = saved("time,lat,lon\n" + "".join(rows))
    assert read_tracks(path)[0].instants.size == 28
    assert capsys.readouterr().err.count("left out: 1\n") == 2
    monkeypatch.setattr(track_files, "FIXES_MAX", 20)
    with pytest.raises(InputError, match="more than 20 positions"):
        read_tracks(path)


@pytest.mark.parametrize(
    ("text", "gbps"),
    [
        ("source,target,Rate (GB/s)\nA,B,8", 64),
        ("source,target,rate\nA,B,8 GB/s\nB,A,500Mbps", 64.5),
        ('source,target,mbps\nA,B,"8,000"\nB,A,0.5', 8.0005),
        ('MB/s,A,B\nA,-,"1,000.0"\nB,,0', 8),
    ],
)
def test_demand_is_read_in_its_unit(saved, text: str, gbps: float) -> None:
    assert read_demand(saved(text)).rate_bps.sum() == pytest.approx(gbps * 1e9)


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ('source,target,mbps\nA,B,"8,000"\nB,A,500', "line 2: the rate is ambiguous"),
        ("mbps;A;B\nA;0;8.000\nB;500;0", "the rate to B is ambiguous"),
        ("source,target,rate\nA,B,8", "without a unit"),
        ("source,target,up_mbps,down_mbps\nA,B,8,1", "each give the rate"),
    ],
)
def test_ambiguous_demand_is_refused(saved, text: str, complaint: str) -> None:
    with pytest.raises(InputError, match=complaint):
        read_demand(saved(text))


@pytest.mark.parametrize(
    "text",
    [
        "gbps,A,B,Total\nA,,3,3\nB,1,,1\nTotal,1,3,4",
        "gbps,A,B\nA,,3\nB,1,\nGrand Total:,1,3",
        "source,target,gbps\nA,B,3\nA Total,,3\nB,A,1\nB,Subtotal,1\n,SUM,4",
    ],
)
def test_totals_are_no_demand(saved, text: str, capsys) -> None:
    demand = read_demand(saved(text))
    assert demand.names == ("A", "B")
    assert demand.rate_bps.tolist() == [3e9, 1e9]
    assert "totals, left out" in capsys.readouterr().err


@pytest.mark.long
def test_traffic_reports_paths_and_usable_links(
    saved, meshsim: Callable[..., Any], monkeypatch
) -> None:
    demand = str(saved("source,target,gbps\nLondon,Tokyo,1"))
    words = "traffic", *IRIDIUM, "--demand", demand, "--paths", "2", "--optimum", "none"
    (instant,) = meshsim(*words, "--out", "o")["instants"]
    assert instant["lasers_usable"] < instant["lasers_requested"] == 66 + 55
    (row,) = csv.DictReader(Path("o/pairs.csv").read_text().splitlines())
    paths = [path.split(" > ") for path in row["path"].split(" | ")]
    assert [(path[0], path[-1]) for path in paths] == [("London", "Tokyo")] * 2
    assert float(row["hops"]) == len(paths[0]) - 1
    monkeypatch.setattr(traffic, "PATH_ROWS_MAX", 0)
    meshsim(*words, "--out", "p")
    assert " > " not in Path("p/pairs.csv").read_text()
