"""Measured traces are read as Mahimahi, LeoCC and `meshsim path` define them."""

import gzip
import lzma
from pathlib import Path

import numpy as np
import pytest

from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND
from sim.emulator.measured import ONE_WAY_MS_MAX, TRACE_MS_MAX, read_link_trace
from sim.emulator.schedule import LinkTrace
from tests import outside_data

LEOCC = outside_data.path("data/leocc")


def test_each_line_lets_one_packet_through_in_the_millisecond_that_it_ends(tmp_path: Path) -> None:
    (tmp_path / "capacity.txt.xz").write_bytes(lzma.compress(b"1\r\n1\r\n\r\n4\r\n"))
    (tmp_path / "delay.txt.gz").write_bytes(gzip.compress(b"12\n12.5\n"))
    rates = (24e6, 0, 0, 12e6)
    delays = (12_000_000, 12_500_000)
    assert read_link_trace(tmp_path) == LinkTrace(MILLISECOND, rates, 10 * MILLISECOND, delays)
    assert read_link_trace(tmp_path / "capacity.txt.xz").delays_ns == (0,)


@pytest.mark.parametrize("capacity", ["bw_7.txt", "capacity.txt"])
def test_a_folder_of_leocc_opens_and_unused_files_are_named(capacity, tmp_path, capsys) -> None:
    (tmp_path / capacity).write_text("1\n")
    (tmp_path / "delay_7.txt").write_text("24\n")
    for name in (".DS_Store", *(f"loss_{number}.txt" for number in range(9))):
        (tmp_path / name).touch()
    assert read_link_trace(tmp_path).delays_ns == (24 * MILLISECOND,)
    assert "loss_6.txt, loss_7.txt and 1 more" in " ".join(capsys.readouterr().err.split())
    for name in (capacity, "delay_7.txt"):
        assert read_link_trace(tmp_path / name).delays_ns == (0,)
        assert "folder" in capsys.readouterr().err.rpartition(name)[2]


@pytest.mark.parametrize("time", ["time_s", "Time S"])
def test_a_trace_of_meshsim_path_keeps_its_steps_and_losses(time: str, tmp_path: Path) -> None:
    (tmp_path / "trace.csv").write_text(
        f"My path,,,\n{time},delay_ms,rate_mbps,loss\n0,20,5,0\n1,30,6,1\n"
    )
    expected = LinkTrace(SECOND, (5e6, 6e6), SECOND, (20_000_000, 30_000_000), (0, 1))
    assert read_link_trace(tmp_path) == read_link_trace(tmp_path / "trace.csv") == expected


@pytest.mark.parametrize(
    ("files", "said"),
    [
        ({}, "holds neither"),
        ({"capacity.txt": "\n"}, "empty"),
        ({"capacity.txt": "1\nfast\n"}, "line 2: .*not a number"),
        ({"capacity.txt": "-1\n"}, "less than 0"),
        ({"capacity.txt": "0.5\n"}, "whole milliseconds"),
        ({"capacity.txt": "5\n4\n"}, "4 follows 5"),
        ({"capacity.txt": "0\n"}, "above 0"),
        ({"capacity.txt": f"{TRACE_MS_MAX + 1}\n"}, "more than"),
        ({"capacity.txt": "1\n", "delay.txt": f"{ONE_WAY_MS_MAX + 1}\n"}, "delay.txt.*more than"),
        ({"capacity.txt": "1\n", "capacity.old": "1\n"}, "remove all but one"),
        ({"bw_1.txt": "1\n", "bw_2.txt": "1\n"}, "bw_1.txt, bw_2.txt: remove"),
        ({"bw_1.txt": "1\n", "delay_2.txt": "1\n"}, "different traces"),
        ({"A_statistics.txt": ""}, "one trace .it holds A_statistics.txt"),
    ],
)
def test_a_malformed_trace_is_refused(files: dict[str, str], said: str, tmp_path: Path) -> None:
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    with pytest.raises(InputError, match=said):
        read_link_trace(tmp_path)


@pytest.mark.parametrize("ending", [b"", b"damaged" * 9])
def test_a_damaged_xz_file_is_refused(ending: bytes, tmp_path: Path) -> None:
    (tmp_path / "capacity.xz").write_bytes(lzma.compress(b"1\n" * 99)[:30] + ending)
    with pytest.raises(InputError, match="cannot unpack"):
        read_link_trace(tmp_path)


@pytest.mark.long
@outside_data.needs("data/leocc/capacity.txt*", "data/leocc/delay.txt*")
def test_the_recording_of_starlink_keeps_every_packet() -> None:
    trace = read_link_trace(LEOCC)
    assert len(trace.rates_bps) == 120_052
    assert np.sum(trace.rates_bps) / 12e6 == 487_652
    assert trace.delays_ns[0] == 12 * MILLISECOND
