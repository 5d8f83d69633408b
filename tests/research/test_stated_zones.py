"""Tests that tables with times respect a zone in their title or in a heading."""

from __future__ import annotations

from collections import Counter

import pytest

from meshd.orbits.sky import parse_time
from meshd.orbits.sky.formats.omm import parse_omm_csv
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


def test_a_track_in_an_unclear_zone_gets_a_warning(tmp_path, capsys):
    (tmp_path / "t.csv").write_text(f"Times are local\ntime,lat,lon\n{ROWS}")
    read_tracks(tmp_path / "t.csv")
    assert "'local'" in capsys.readouterr().err


def test_telemetry_has_no_gap_where_summer_time_begins(tmp_path):
    times = [f"01:5{n}" for n in range(10)] + ["03:00"]
    rows = "".join(f"2026-03-29 {time}:00,5,30\n" for time in times)
    (tmp_path / "t.csv").write_text(f"time (Europe/Oslo),load_w,temp_c\n{rows}")
    assert read_telemetry(tmp_path / "t.csv", None, None).seconds[-1] == 600


def test_orbital_elements_stay_in_utc_with_a_warning():
    catalog = parse_omm_csv(
        "Epochs in UTC+2\nOBJECT_NAME,EPOCH,MEAN_MOTION,ECCENTRICITY,INCLINATION,RA_OF_ASC_NODE,"
        "ARG_OF_PERICENTER,MEAN_ANOMALY\nA,2026-06-28T12:00:00,15,0.001,53,0,0,0\n"
    )
    assert catalog.elements[0].epoch == NOON
    assert "'UTC+2'" in catalog.cautions[0]
