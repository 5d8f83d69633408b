"""Tests that tables with times respect a zone in their title or in a heading."""

from collections import Counter

import pytest

from meshd.orbits.sky import parse_time
from meshd.orbits.sky.formats.detect import parse_catalog
from protocols.errors import InputError
from sim.research.measured_tables import table_probes
from sim.research.telemetry_tables import read_telemetry
from sim.research.track_files import read_tracks

NOON = parse_time("2026-06-28T12:00:00Z")
HEADS = ["Times in UTC+2\ntime", "# zone: Europe/Oslo\ntime", "time (UTC+02:00)", "timestamp_cest"]
ROWS = "2026-06-28 14:00:00,30,1\n2026-06-28 14:00:01,30,1\n"


@pytest.mark.parametrize("head", HEADS)
def test_a_track_is_read_in_its_zone(tmp_path, head):
    (tmp_path / "t.csv").write_text(f"{head},lat,lon\n{ROWS}")
    assert read_tracks(tmp_path / "t.csv")[0].instants[0] == NOON


@pytest.mark.parametrize("head", HEADS)
@pytest.mark.parametrize("column", ["rtt_ms", "pop_ping_latency_ms"])
def test_round_trips_are_read_in_their_zone(head, column):
    _, probes = table_probes(f"{head},{column},other\n{ROWS}", None, Counter())
    assert probes[0].sent_at == NOON


def test_a_track_in_an_unclear_zone_is_refused(tmp_path):
    (tmp_path / "t.csv").write_text(f"Times are local\ntime,lat,lon\n{ROWS}")
    with pytest.raises(InputError, match="zone 'local' is not known"):
        read_tracks(tmp_path / "t.csv")


def test_round_trips_and_telemetry_in_an_unclear_zone_are_refused(tmp_path):
    with pytest.raises((InputError, ValueError), match="zone 'IST' is not known"):
        table_probes(f"time (IST),rtt_ms,other\n{ROWS}", None, Counter())
    (tmp_path / "t.csv").write_text(f"time (IST),load_w,temp_c\n{ROWS}")
    with pytest.raises(InputError, match="zone 'IST' is not known"):
        read_telemetry(tmp_path / "t.csv", None, None)


def test_times_with_their_own_offset_need_no_clear_zone(tmp_path):
    rows = ROWS.replace(",30", "+02:00,30")
    (tmp_path / "t.csv").write_text(f"Times are local\ntime,lat,lon\n{rows}")
    assert read_tracks(tmp_path / "t.csv")[0].instants[0] == NOON


def test_telemetry_has_no_gap_where_summer_time_begins(tmp_path):
    times = [f"01:5{n}" for n in range(10)] + ["03:00"]
    rows = "".join(f"2026-03-29 {time}:00,5,30\n" for time in times)
    (tmp_path / "t.csv").write_text(f"time (Europe/Oslo),load_w,temp_c\n{rows}")
    assert read_telemetry(tmp_path / "t.csv", None, None).seconds[-1] == 600


def element_table(title: str, epoch: str, column: str = "NOTE", cell: str = "") -> str:
    return (
        f"{title}\nOBJECT_NAME,EPOCH,MEAN_MOTION,ECCENTRICITY,INCLINATION,RA_OF_ASC_NODE,"
        f"ARG_OF_PERICENTER,MEAN_ANOMALY,{column}\nA,2026-06-28T{epoch},15,0.001,53,0,0,0,{cell}\n"
    )


@pytest.mark.parametrize(
    "table",
    [
        ("Epochs in UTC+2", "14:00:00"),
        ("Times are in Asia/Tokyo", "21:00:00.000"),
        ("Times are local", "12:00:00Z"),
        ("Times are in Asia/Tokyo", "14:00:00", "Time zone", "Europe/Oslo"),
        ("Times are in Asia/Tokyo", "12:00:00", "TIME_SYSTEM", "UTC"),
    ],
)
def test_orbital_elements_are_read_in_their_zone(table):
    assert parse_catalog(element_table(*table)).elements[0].epoch == NOON


def test_orbital_elements_in_an_unclear_zone_are_refused():
    with pytest.raises(InputError, match="zone 'local' is not known"):
        parse_catalog(element_table("Times are local", "12:00:00"))
