"""Tests that tables drop optional columns to fit a width of 100 characters."""

import pytest

from meshd.cli.output import table_lines


@pytest.mark.parametrize(("width", "titles"), [(90, "A WAY SUM"), (91, "A SUM"), (96, "A")])
def test_spare_columns_go_one_by_one_until_a_table_fits(width: int, titles: str) -> None:
    head, row = table_lines(("A", "WAY", "SUM"), [("x" * width, "out", "123")], ("WAY", "SUM"))
    assert head.split() == titles.split() and len(row) <= 100
