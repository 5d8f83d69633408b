"""The picture of a search for the smallest fleet."""

from pathlib import Path

import pytest

from sim.report.plotting import save_plot
from sim.sweep.sizing.picture import sizing_plot
from sim.sweep.sizing.verdicts import FleetResult, SizingResult


@pytest.mark.long
def test_long_keys_hide_no_value(tmp_path: Path) -> None:
    keys = ("satellites", "link.uplink_rate_bps", "node.slots", "node.speed")
    fleets = tuple(
        FleetResult(dict(zip(keys, (5, rate, 2, 1), strict=True)), "passes", 1.0)
        for rate in ("2Mb/s", "20Mb/s")
    )
    plot = sizing_plot(SizingResult(0.95, fleets[0].values, fleets[0], fleets, 0), "requests")
    drawn = save_plot(plot, tmp_path / "size.svg").read_text()
    assert "5, 2Mb/s, 2, 1" in drawn and "5, 20Mb/s, 2, 1" in drawn
    assert "share of requests" in drawn and "jobs" not in drawn.lower()
    assert ", ".join(keys) in plot.note
