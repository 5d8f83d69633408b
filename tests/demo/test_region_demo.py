"""Tests the region demo with real daemons, at 60 times real time, through one handover."""

import pytest
import trio

from meshd.demo import region
from protocols.errors import MeshError, NotFound

pytestmark = pytest.mark.long


@pytest.mark.extended
def test_a_service_is_handed_over_with_its_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(region, "HANDOVERS", 1)
    lines: list[str] = []
    facts = trio.run(region.region_demo, "London", lines.append)
    assert len(set(facts.satellites)) == len(facts.gaps_ms) + 1 >= 2
    assert facts.turns == int(facts.state) >= 1  # No state was lost in the handover.
    assert any(facts.satellites[1] in line for line in lines)


@pytest.mark.extended
def test_each_failure_is_one_error(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(NotFound):
        trio.run(region.region_demo, "Londn", lambda line: None)
    monkeypatch.setattr(region, "STALL_S", 0.0)
    with pytest.raises(MeshError) as missed:
        trio.run(region.region_demo, "London", lambda line: None)
    assert missed.value.code == "too-few-hand-overs"
