"""Tests of the readers of round-trip times and of `meshsim validate`, on synthetic files."""

import json
import math
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from protocols.errors import InputError
from protocols.types import SECOND
from sim.research.measurements import read_measurements
from tests.research.conftest import IRIDIUM

AT = 1_767_268_800
"""Unix time of the first probe in every sample file (2026-01-01T12:00:00Z)."""


def irtt(second: int, rtt_ms: int | None) -> dict[str, Any]:
    client = {"receive": {}, "send": {"wall": (AT + second) * SECOND, "monotonic": 1}}
    delay = {"receive": -5, "rtt": rtt_ms * 10**6, "send": 9} if rtt_ms else {}
    lost = "false" if rtt_ms else "true_down"
    return {"seqno": second, "lost": lost, "timestamps": {"client": client}, "delay": delay}


def atlas(second: int, *replies: dict[str, Any], probe: int = 7) -> dict[str, Any]:
    ends = {"prb_id": probe, "dst_addr": "192.0.2.1"}
    return {"type": "ping", "timestamp": AT + second, "result": replies, **ends}


ATLAS = [
    atlas(2, {"rtt": 40}, {"dup": 1, "rtt": 900}),
    atlas(0, {"rtt": 30, "ttl": 54}),
    atlas(1, {"x": "*"}),
]
"""RIPE Atlas results for three probes, out of order, with one loss and one duplicate reply."""

PING = f"""PING 100.64.0.1 (100.64.0.1) 56(84) bytes of data.
[{AT}.030000] 64 bytes from 100.64.0.1: icmp_seq=65535 ttl=63 time=30.0 ms
[{AT + 2}.040000] 64 bytes from 100.64.0.1: icmp_seq=1 ttl=63 time=40.0 ms
[{AT + 2}.900000] 64 bytes from 100.64.0.1: icmp_seq=1 ttl=63 time=900 ms (DUP!)
"""
"""Output of `ping -D` with a sequence number wraparound, one loss and one duplicate reply."""

WETLINKS = """\
site_name,timestamp_start,timestamp_end,target,ip_protocol,packet_loss,packets_send,ping_avg,\
ping_worst,ping_best,ping_stddev
uos,2026-01-01 12:00:00,2026-01-01 12:00:25,192.0.2.1,ipv4,0.0,250,30,90,21.5,3
uos,2026-01-01 12:00:01.000000,2026-01-01 12:00:26,192.0.2.1,ipv4,100.0,250,,,,
uos,2026-01-01 12:00:02,2026-01-01 12:00:27,192.0.2.1,ipv4,0.0,250,40,90,22.5,3
"""
"""A WetLinks ping table with three rows, of which the second has 100% loss."""

FILES = {
    "irtt": json.dumps({"round_trips": [irtt(0, 30), irtt(1, None), irtt(2, 40)]}, indent=4),
    "ping": PING,
    "LENS": "timestamp,rtt,uplink,downlink\n"
    + f"{AT}000000000,30,20,10\n{AT + 1}000000000,0,0,-1\n{AT + 2}000000000,40,30,10\n",
    "RIPE Atlas": json.dumps(ATLAS),
    "RIPE Atlas, a result a line": "\n".join(map(json.dumps, ATLAS)),
    "WetLinks": WETLINKS,
}
"""The same three probes (30 ms, lost, 40 ms) in each supported format."""


def read(text: str, folder: Path, series: str | None = None, columns: str | None = None) -> Any:
    (folder / "file").write_text(text)
    return read_measurements(folder / "file", series, columns)


@pytest.mark.parametrize("name", FILES)
def test_each_format_gives_the_same_three_probes(name: str, tmp_path: Path) -> None:
    measured = read(FILES[name], tmp_path)
    assert measured.format == name.partition(",")[0]
    assert measured.sent_at.tolist() == [(AT + second) * SECOND for second in range(3)]
    assert measured.rtt_ms == pytest.approx([30, math.nan, 40], nan_ok=True)
    assert measured.loss.tolist() == [0, 1, 0]
    assert len(measured.notes) == ("Atlas" in name or name == "ping")


def test_what_differs_between_formats_is_kept(tmp_path: Path) -> None:
    assert read(WETLINKS, tmp_path).least_ms[0] == 21.5
    pings = read(f"timestamp,rtt\n{AT}.53,30.0\n", tmp_path)
    assert pings.sent_at[0] == AT * SECOND + SECOND // 2
    assert pings.notes == ("this format lists no lost packets",)
    two = json.dumps([*ATLAS, atlas(0, {"rtt": 5}, probe=8)])
    assert read(two, tmp_path, "8@192.0.2.1").rtt_ms.tolist() == [5]
    with pytest.raises(InputError, match=r"--series: 7@192.0.2.1 \(3\), 8@192.0.2.1 \(1\)"):
        read(two, tmp_path)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("64 bytes from 192.0.2.1: icmp_seq=1 ttl=63 time=30 ms", "ping -D"),
        (FILES["irtt"][:-20], "truncated"),
        (WETLINKS.replace(",40,", ",slow,"), "line 4: ping_avg is 'slow'"),
        ("timestamp,rtt\n1.76727E+18,30\n", "all digits"),
        ("", "supported formats"),
        ("[]", "no round trip"),
        (f"#DIV/0!,30\n{AT},30\n{AT + 1},30\n", "line 1: not a time"),
        (f"{AT} 30.5 12.5\n{AT + 1} 31.5 11.5\n", "column 2, column 3 may each be.*--columns"),
        (f"time,temperature\n{AT},30\n", "no column seems to be the round trip"),
        (f"time,rtt\n{AT},0.031\n", "--columns time,rtt:s"),
        ("time,rtt\n46023.5,30\n", "line 2: not a time"),
        (f"{AT} 30\n{AT + 1} 30\n{AT + 2} slow\n", "line 3: column 2 is 'slow'"),
        (f"time,seq,rtt\n{AT},1,30\n{AT + 1},2,30\n{AT + 10**8},99999999,30\n", "in a row"),
    ],
)
def test_a_wrong_file_is_refused_with_its_cause(text: str, expected: str, tmp_path: Path) -> None:
    with pytest.raises(InputError, match=expected):
        read(text, tmp_path)


@pytest.mark.long
def test_validation_finds_what_was_added_to_the_prediction(meshsim: Callable[..., Any]) -> None:
    places = ("--terminal", "Madrid", "--pop", "London", "--stations", "Paris", *IRIDIUM)
    Path("ends.csv").write_text(f"timestamp,rtt,uplink\n{AT},50,1\n{AT + 299},50,1\n")
    first = meshsim("validate", "ends.csv", *places, "--out", "v")
    assert first["scheduling"] is None
    assert first["fibre_ms"] == pytest.approx(2 * 342.8 * 1.47 / 299.79, abs=0.02)
    slots = np.genfromtxt("v/slots.csv", delimiter=",", names=True)
    after_s = np.arange(0, 300, 0.05).round(2)
    rtt_ms = slots["predicted_ms"][np.searchsorted(slots["after_s"], after_s, "right") - 1] + 12
    rtt_ms += 4 * (np.arange(after_s.size) % 5 > 0) + 40 * (after_s % 15 // 0.25 == 49)
    rtt_ms[after_s % 15 // 0.25 == 48] = -1
    rows = (f"{AT + at:.2f},{rtt},1\n" for at, rtt in zip(after_s, rtt_ms, strict=True))
    Path("made.csv").write_text("timestamp,rtt,uplink\n" + "".join(rows))
    found = meshsim("validate", "made.csv", *places)
    parts = [found[name] for name in ("unexplained_ms", "waiting_ms", "correlation", "loss")]
    assert parts == pytest.approx([12, 4, 1, 1 / 60], abs=1e-3)
    expected = "at second 12.25 round trips are 40.0 ms longer, and at second 12 100% are lost."
    assert f"Scheduling in 15 s slots: {expected}" in found["lacks"]


STATUS = (
    "{},ut01,rev3,abc.mr1,{},9000,,0.0,{},1e6,1e5,{},0,0.01,False,,,,1.5,65.2,True,True,True,9\n"
)
"""A row of `dish_grpc_text.py status`, with places for the time, state, drop rate and latency."""

TABLES = {
    "no header": (f"{AT}.0\t1\t30.0\n{AT + 1}.0\t2\t-1\n{AT + 2}.0\t3\t40.0\n", None),
    "spaces and decimal commas": (f"{AT},0  30,0\n{AT + 1},0  NaN\n{AT + 2},0  40,0\n", None),
    "NumPy": (f"# time rtt (s)\n{AT} 0.03\n{AT + 1} nan\n{AT + 2} 0.04\n", None),
    "exponents": (
        "Measured on the roof of the lab\n"
        + "".join(f"{AT + n:.18e} {n:.18e} {rtt:.18e}\n" for n, rtt in enumerate((30, -1, 40))),
        None,
    ),
    "spreadsheet": (
        "Ping log;Victoria;\n\nDate;Time;Latency (us)\n2026-01-01;12:00:00;30000\n"
        "2026-01-01;12:00:01;timeout\n2026-01-01;12:00:02;40000\n",
        None,
    ),
    "pandas": (f",ts,ping,jitter\n0,{AT},30,2\n1,{AT + 1},,\n2,{AT + 2},40,3\n", None),
    "skipped number": (f"ts,seq,time\n{AT},1,30 ms\n{AT + 2},3,40 ms\n{AT + 3},4,9 ms\n", None),
    "relative times": ("elapsed_s,rtt\n0.0,30\n1.0,-1\n2.0,40\n", None),
    "by number": (f"7 .03 {AT}\n9 0 {AT + 1}\n8 .04 {AT + 2}\n", "3,2:s"),
    "by name": (f"a,B c,d\n{AT},30,1\n{AT + 1},,1\n{AT + 2},40,1\n", "rtt=b c,time=a"),
    "dish history": (
        "2026-01-01T12:00:00,0.0,30.0,1e6,1e5,,,,41.2\n2026-01-01T12:00:01,1.0,,0,0,,,,40.0\n" * 2
        + "2026-01-01T12:00:02,0.0,40.0,1e6,1e5,,,,41.2\n",
        None,
    ),
    "dish status": (
        STATUS.format("2026-01-01T12:00:00", "CONNECTED", 0.0, 30.0)
        + STATUS.format("2026-01-01T12:00:01", "OBSTRUCTED", 1.0, 30.0)
        + STATUS.format("2026-01-01T12:00:02", "CONNECTED", 0.0, 40.0)
        + "2026-01-01T12:00:03,,,,DISH_UNREACHABLE\n",
        None,
    ),
    "LEOViz": (f"timestamp,popPingLatencyMs\n{AT},30\n{AT + 1},-1\n{AT + 2},40\n", None),
}
"""Tables that begin with the same three probes, each with the `--columns` that it needs."""


@pytest.mark.parametrize("name", TABLES)
def test_any_table_with_a_time_and_a_round_trip_opens(name: str, tmp_path: Path) -> None:
    text, columns = TABLES[name]
    measured = read(text, tmp_path, columns=columns).during(0, (AT + 3) * SECOND)
    assert measured.sent_at.tolist() == [(AT + second) * SECOND for second in range(3)]
    assert measured.rtt_ms == pytest.approx([30, math.nan, 40], nan_ok=True)


@pytest.mark.parametrize("stamp", ["[2026-01-01 12:00:0{}.03] ", "2026-01-01T13:00:0{}.03+01:00: "])
def test_ping_may_be_stamped_by_another_program(stamp: str, tmp_path: Path) -> None:
    reply = "46 bytes from 192.0.2.1: icmp_seq={} ttl=58 time=30.0 ms"
    lines = [
        "PING 192.0.2.1",
        reply.format(1),
        reply.format(2),
        "3 packets transmitted, 2 received",
    ]
    seconds = (0, 0, 1, 3)
    text = "\n".join(stamp.format(at) + line for at, line in zip(seconds, lines, strict=True))
    measured = read(text, tmp_path)
    assert measured.sent_at.tolist() == [(AT + second) * SECOND for second in range(3)]
    assert measured.loss.tolist() == [0, 0, 1]
    assert any("UTC" in note for note in measured.notes) == ("+" not in stamp)
    with pytest.raises(InputError, match="no Unix or ISO 8601 timestamps"):
        read(f"Jan 01 12:00:00 {reply.format(1)}", tmp_path)


def test_a_file_without_probes_is_refused_with_what_was_left_out(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="not pings, left out: 1"):
        read(json.dumps(atlas(0) | {"type": "traceroute"}), tmp_path)


def test_a_second_round_trip_beside_that_of_the_dish_is_named(tmp_path: Path) -> None:
    text = "timestamp,rtt,pop_ping_latency_ms\n13/01/2026 12:00:00,60,40"
    assert any("to use rtt instead" in note for note in read(text, tmp_path).notes)
    assert read(text, tmp_path, columns="timestamp,rtt").rtt_ms.tolist() == [60]
    with pytest.raises(InputError, match="raw history has no times"):
        read('{"dishGetHistory": {"popPingLatencyMs": [40]}}', tmp_path)


def test_the_database_of_a_dish_opens(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "dish.db")) as database, database:
        for table in ("history", "status"):
            columns = "time, id, pop_ping_drop_rate, pop_ping_latency_ms"
            database.execute(f"CREATE TABLE {table} ({columns})")
        rows = [(AT, "ut1", 0.25, 30.0), (AT + 1, "ut1", 1.0, None), (AT + 2, "ut1", 0.0, 40.0)]
        database.executemany("INSERT INTO history VALUES (?, ?, ?, ?)", rows)
    measured = read_measurements(tmp_path / "dish.db")
    assert measured.loss.tolist() == [0.25, 1, 0]
    assert np.concatenate(measured.outages()).tolist() == [(AT + 1) * SECOND, (AT + 2) * SECOND]


@pytest.mark.parametrize("on_arrival", [False, True])
def test_times_of_replies_are_told_from_times_of_requests(on_arrival: bool, tmp_path: Path) -> None:
    rtt_ms = np.random.default_rng(1).integers(20, 80, 50)
    sent_ms = AT * 1000 + 100 * np.arange(50)
    rows = zip(sent_ms + rtt_ms * on_arrival, rtt_ms, strict=True)
    measured = read("".join(f"{at} {rtt}\n" for at, rtt in rows), tmp_path)
    assert (measured.sent_at // 10**6).tolist() == sent_ms.tolist()


def ping_log(answered: list[int], sent: int, interval_s: float) -> str:
    """Return the output of a `ping -D` that got replies to the packets with these numbers."""
    replies = (
        f"[{AT + n * interval_s + 0.03:.6f}] 64 bytes from ::1: icmp_seq={n % 65536} time=30 ms\n"
        for n in answered
    )
    totals = f"{sent} packets transmitted, {len(answered)} received, time 1ms\n"
    return f"PING ::1 56 data bytes\n{''.join(replies)}{totals}"


def test_outages_at_both_ends_of_a_ping_log_are_found(tmp_path: Path) -> None:
    measured = read(ping_log([*range(11, 40), *range(41, 71)], 100, 1), tmp_path)
    assert (measured.loss.size, measured.loss.sum()) == (100, 41)
    assert (np.array(measured.outages()) // SECOND - AT).T.tolist() == [[1, 11], [71, 101]]


@pytest.mark.long
def test_an_outage_may_outlast_the_sequence_numbers(tmp_path: Path) -> None:
    measured = read(ping_log([*range(1, 31), 66_000], 66_000, 0.01), tmp_path)
    begin, end = measured.outages()
    assert (measured.loss.size, *((end - begin) / SECOND)) == pytest.approx([66_000, 659.69])


@pytest.mark.long
def test_percentiles_are_true_and_a_high_prediction_is_named(meshsim: Callable[..., Any]) -> None:
    rows = (f"{AT + 12 + n / 10} {110 if n >= 450 else 3}\n" for n in range(600))
    Path("made.txt").write_text("".join(rows))
    found = meshsim("validate", "made.txt", "--terminal", "Madrid", "--pop", "London", *IRIDIUM)
    median = found["percentiles"]["p50"]
    assert (found["median_ms"], median["measured_ms"]) == (3, 3)
    assert median["error"] == pytest.approx(median["predicted_ms"] / 3 - 1)
    assert "above the measured floor in 3 of 4 slots" in found["lacks"][0]
