"""Commands print a delay in a unit that fits it."""

import pytest

from meshd.cli.output import format_ms


@pytest.mark.parametrize(
    ("delay_ms", "text"),
    [
        (None, "-"),
        (4.2174, "4.217 ms"),
        (999.9996, "1.000 s"),
        (1_016.529, "1.017 s"),
        (12_355.797, "12.4 s"),
        (90_000, "1 min 30 s"),
        (19_452_597.911, "5 h 24 min"),
    ],
)
def test_a_delay_has_a_fitting_unit(delay_ms: float | None, text: str) -> None:
    assert format_ms(delay_ms) == text
