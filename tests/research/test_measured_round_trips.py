"""Tests of the LENS, RIPE Atlas and WetLinks readers and `meshsim validate`, on synthetic files."""

from __future__ import annotations

import json
import math
from collections.abc import Callable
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


def read(text: str, folder: Path, series: str | None = None) -> Any:
    (folder / "file").write_text(text)
    return read_measurements(folder / "file", series)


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
