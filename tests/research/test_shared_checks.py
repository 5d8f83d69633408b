"""Tests the checks of numbers, units and ids that all research readers share."""

import pytest

from meshd.base.intake.tables import TableRow, read_table
from sim.scenario.cells import (
    IN_KM,
    IN_MS,
    only_column_like,
    parse_id,
    parse_number,
    parse_quantity,
    rate_unit_bps,
)


def first_row(text: str) -> TableRow:
    return next(read_table(text, lambda header: True))


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('a,b\n"8,000",0.5', 8000),
        ('a,b\n"8,000",1\n2,"0,5"', 8),
        ("a;b\n8,000;1", 8),
        ("a,b\n8.000,1", 8),
        ("a;b\n8.000;0.5", 8),
        ('a,b\n"1,234,567",1', 1_234_567),
        ('a,b\n"1,234.5",1', 1234.5),
        ("a;b\n1.234,5;1", 1234.5),
        ("a;b\n8\u202f000;1", 8000),
        ("a;b\n8'000.5;1", 8000.5),
        ("a,b,a\n7,1,7", 7),
    ],
)
def test_other_numbers_of_a_table_decide_what_a_separator_means(text: str, value: float) -> None:
    assert parse_number(first_row(text).cells["A"], "a") == value


@pytest.mark.parametrize(
    "text", ['a,b\n"8,000",1', "a\tb\n8,000\t1", "a;b\n8.000;1", "a;b\n8.000;0,5"]
)
def test_ambiguous_number_is_refused_unless_its_bounds_decide(text: str) -> None:
    cell = first_row(text).cells["A"]
    with pytest.raises(ValueError, match="may be 8 or 8000"):
        parse_number(cell, "a")
    assert parse_number(cell, "a", -90, 90) == 8


def test_repeated_column_is_not_read_as_one_of_its_cells() -> None:
    with pytest.raises(ValueError, match="'7 and 8'"):
        parse_number(first_row("a,b,a\n7,1,8").cells["A"], "a")
    with pytest.raises(ValueError, match="mbps and gbps each give the rate"):
        only_column_like(["MBPS", "GBPS"], ".BPS", "the rate")


@pytest.mark.parametrize(
    ("heading", "cell", "ms"),
    [("rtt", "5", 5), ("RTT (µs)", "5000", 5), ("rttSec", "0.5", 500), ("rtt_s", "5 ms", 5)],
)
def test_unit_comes_from_the_cell_or_else_the_heading(heading: str, cell: str, ms: float) -> None:
    row = first_row(f"{heading},b\n{cell},1")
    assert parse_quantity(row, next(iter(row.cells)), IN_MS, "ms") == pytest.approx(ms)


def test_unknown_unit_is_refused() -> None:
    with pytest.raises(ValueError, match="is not m, km or ft"):
        parse_quantity(first_row("alt (FL),b\n350,1"), "ALT_FL", IN_KM, "m")


@pytest.mark.parametrize(
    ("heading", "bps"),
    [
        ("mbps", 1e6),
        ("GBPS", 1e9),
        ("Rate (Gb/s)", 1e9),
        ("Rate (GB/s)", 8e9),
        ("rate_MBps", 8e6),
        ("rateMbps", 1e6),
        ("MiB/s", 8 * 2**20),
        ("KBIT/S", 1e3),
        ("bytes_per_second", 8),
        ("rate", None),
    ],
)
def test_capital_b_means_bytes(heading: str, bps: float | None) -> None:
    assert rate_unit_bps(heading) == bps


def test_id_that_a_spreadsheet_has_rounded_is_refused() -> None:
    assert parse_id("235000001.0", "mmsi") == "235000001"
    assert parse_id("4e1234", "icao24") == "4e1234"
    with pytest.raises(ValueError, match="rounded by a spreadsheet"):
        parse_id("2.35E+08", "mmsi")
