"""Every reader of tables gives the same result if pandas has saved the numbers of the rows too."""

from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from meshd.base.intake.places import parse_station_table
from meshd.orbits.sky.formats.omm import parse_omm_csv
from meshd.queries.interchange.booking_tables import table_bookings
from sim.emulator.measured import read_link_trace
from sim.research.cross_validation import read_trace_list
from sim.research.demand import read_demand
from sim.research.measurements import read_measurements
from sim.research.telemetry_tables import read_telemetry
from sim.research.track_files import read_tracks
from sim.scenario.actions import Submit
from sim.scenario.job_tables import read_jobs

ELEMENTS = """OBJECT_NAME,EPOCH,MEAN_MOTION,ECCENTRICITY,INCLINATION,RA_OF_ASC_NODE,\
ARG_OF_PERICENTER,MEAN_ANOMALY,NORAD_CAT_ID,BSTAR
FIRST,2026-01-01 00:00:00,15.06,0.0001,53,10,0,0,90001,0
SECOND,2026-01-01 00:00:00,15.06,0.0001,53,10,0,8,90002,0
"""

ROUND_TRIPS = "time,rtt_ms\n1767225600,31.5\n1767225601,28.0\n1767225602,40.5\n"


def jobs(path: Path) -> object:
    return read_jobs(
        path.read_text(), Submit(at="0s", source="a", sink="b"), (), lambda job: job, print
    )


READERS: dict[str, tuple[Callable[[Path], object], str]] = {
    "elements": (lambda path: parse_omm_csv(path.read_text()), ELEMENTS),
    "elements in a zone": (lambda path: parse_omm_csv("# UTC+2\n" + path.read_text()), ELEMENTS),
    "stations": (
        lambda path: parse_station_table(path.read_text(), print),
        "name,lat,lon\nLima,-12.04,-77.03\nOslo,59.9,10.7\n",
    ),
    "unnamed stations": (
        lambda path: parse_station_table(path.read_text(), print),
        "lat,lon,height_m\n-12.04,-77.03,150\n59.9,10.7,20\n",
    ),
    "bookings": (
        lambda path: table_bookings("passes.csv", path.read_text(), None),
        "station,satellite,start,end\nLima,s-1,2026-01-01 00:00:00,2026-01-01 00:08:00\n"
        "Oslo,s-2,2026-01-01 01:00:00,2026-01-01 01:08:00\n",
    ),
    "pairs of demand": (read_demand, "source,target,gbps\nLima,Oslo,2\nOslo,Lima,3\n"),
    "matrix of demand": (read_demand, "gbps,Lima,Oslo\nLima,0,2\nOslo,3,0\n"),
    "path": (read_link_trace, "time_s,delay_ms,rate_mbps,loss\n0,20,100,0\n1,25,80,0.1\n"),
    "round trips": (read_measurements, ROUND_TRIPS),
    "round trips of a dish": (
        read_measurements,
        "datetimestamp_utc,pop_ping_drop_rate,pop_ping_latency_ms\n"
        "2026-01-01T00:00:00,0,31.5\n2026-01-01T00:00:01,0,28.0\n",
    ),
    "round trips of WetLinks": (
        read_measurements,
        "site_name,timestamp_start,ping_avg,ping_best,ping_packet_loss\n"
        "uos,2026-01-01 00:00:00,31.5,20,0\nuos,2026-01-01 00:03:00,28.0,21,0\n",
    ),
    "round trips of LENS": (
        read_measurements,
        "timestamp,rtt\n1767225600000000000,31.5\n1767225600010000000,28.0\n",
    ),
    "list of traces": (
        read_trace_list,
        "site,file,terminal,pop\none,1.csv,Lima,Quito\ntwo,2.csv,Oslo,London\n",
    ),
    "telemetry": (
        lambda path: read_telemetry(path, None, None),
        "time_s,power_w,temp_c\n" + "".join(f"{10 * n},5,{20 + n}\n" for n in range(30)),
    ),
    "tracks": (
        read_tracks,
        "time,lat,lon\n2026-01-01 00:00:00,50.0,8.0\n2026-01-01 00:10:00,50.1,8.1\n",
    ),
    "jobs": (jobs, "at,shards\n5,2\n60,3\n"),
    "jobs with dates": (jobs, "at,shards\n2026-01-01 00:00:00,2\n2026-01-01 00:01:00,3\n"),
}
"""A function that reads each kind of table from a file, and a sample."""

HEADINGS = ([""], ["Unnamed: 0"], ["", "Unnamed: 0"], ["Unnamed: 0.1", "Unnamed: 0"])
"""The headings of the numbers after one or two rounds of saving a table, and of reading it."""


@pytest.mark.parametrize("headings", HEADINGS, ids=str)
@pytest.mark.parametrize(("read", "sample"), READERS.values(), ids=READERS)
def test_the_numbers_of_the_rows_change_neither_result_nor_warnings(
    read, sample: str, headings: list[str], tmp_path: Path, capsys
) -> None:
    for name in ("1.csv", "2.csv"):
        (tmp_path / name).write_text(ROUND_TRIPS)
    header, *rows = sample.splitlines()
    numbered = [",".join([*headings, header])]
    numbered += (f"{number}," * len(headings) + row for number, row in enumerate(rows))
    results = []
    for text in (sample, "\n".join(numbered) + "\n"):
        (tmp_path / "table.csv").write_text(text)
        with np.printoptions(precision=17):
            results.append((repr(read(tmp_path / "table.csv")), capsys.readouterr()))
    assert results[1] == results[0]
