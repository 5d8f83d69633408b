"""Tests that `disturb` with `between` sets the delay and the rate of one link under each driver."""

from pathlib import Path
from typing import Any

import pytest

from meshd.base.intake.documents import format_toml
from protocols.types import MILLISECOND
from sim import Simulation
from sim.experiment import DriverName
from sim.outcomes.outcome import Outcome
from sim.scenario.errors import ScenarioError
from sim.scenario.files import action_from_mapping
from tests.sim.script_files import outcome_of

FORK = {"members": list("abc"), "cables": [{"between": ["a", "b"]}, {"between": ["a", "c"]}]}
"""Two cables of 5 ms from a, so that no route avoids a slow one."""

SLOW = {"do": "disturb", "between": ["b", "a"], "delay": "100ms", "rate_bps": 1e6, "at": "2s"}
"""A fault under which a packet of `sends` takes 5 + 100 + 200 ms."""


def sends(at: str, *pairs: str) -> list[dict[str, Any]]:
    return [
        {"do": "send", "from": pair[0], "to": pair[1], "size_bytes": 25_000, "at": at}
        for pair in pairs
    ]


def run(folder: Path, driver: DriverName, **keys: Any) -> Outcome:
    path = folder / "fork.toml"
    path.write_text(format_toml(FORK | {"duration": "6s"} | keys), encoding="utf-8")
    return outcome_of(path, driver)


def latencies_ms(outcome: Outcome) -> list[float]:
    return [(packet.latency_ns or 0) / MILLISECOND for packet in outcome.packets]


@pytest.mark.parametrize(
    ("driver", "mode"),
    [
        *(("heap", mode) for mode in ("full", "flows", "packets", "paths")),
        pytest.param("full", "full", marks=pytest.mark.long),
    ],
)
def test_only_the_named_link_is_slow_in_both_directions_until_the_fault_ends(
    tmp_path: Path, driver: DriverName, mode: str
) -> None:
    timeline = [SLOW | {"for": "2s"}, *sends("3s", "ab", "ba", "ac"), *sends("5s", "ab")]
    outcome = run(tmp_path, driver, timeline=timeline, mode=mode)
    assert latencies_ms(outcome) == pytest.approx([305, 305, 5, 5], rel=0.03)
    events = [(each.what, each.nodes) for each in outcome.happened]
    assert events == [("disturb", ("b", "a")), ("calm", ("b", "a"))]


@pytest.mark.long
def test_a_stream_stays_in_order_when_a_delay_ends(tmp_path: Path) -> None:
    delay = {"do": "disturb", "between": ["a", "b"], "delay": "200ms", "at": "2s"}
    recover = {"do": "recover", "at": "3050ms"}
    packets = [each for at in ("3s", "3100ms", "5s") for each in sends(at, "ab")]
    outcome = run(tmp_path, "full", timeline=[delay, recover, *packets])
    assert latencies_ms(outcome) == pytest.approx([205, 105, 5], abs=1)


@pytest.mark.long
@pytest.mark.extended
def test_real_daemons_are_held_to_the_rates_of_faults_and_cables(tmp_path: Path) -> None:
    cables = [{"between": ["a", "b"]}, {"between": ["a", "c"], "back_rate_bps": 5e5}]
    timeline = [SLOW, *sends("4s", "ab", "ba", "ca")]
    there, back, thin = latencies_ms(run(tmp_path, "real", timeline=timeline, cables=cables))
    assert min(there, back) > 0.9 * 305  # A busy computer can only add to these times.
    assert thin > 0.9 * 405


def test_the_fault_of_a_link_overrides_and_outlasts_that_of_its_node(tmp_path: Path) -> None:
    of_node = {"do": "disturb", "nodes": "a", "delay": "20ms", "at": "2s", "for": "2s"}
    timeline = [SLOW, of_node, *sends("3s", "ab", "ac"), *sends("5s", "ab", "ac")]
    outcome = run(tmp_path, "heap", timeline=timeline)
    assert latencies_ms(outcome) == pytest.approx([305, 25, 305, 5], rel=0.03)


def test_a_flow_moves_at_the_rate_of_the_fault() -> None:
    with Simulation(FORK) as mesh:
        mesh.run_for(2)
        mesh.do("disturb", between=["a", "b"], rate_bps=80e6)
        assert mesh.next_arrival(of=mesh.transfer("a", "b", 100_000_000))
        assert mesh.now_s - 2 == pytest.approx(10, rel=0.03)


def test_a_script_is_warned_of_a_link_that_does_not_exist() -> None:
    with Simulation(FORK) as mesh:
        mesh.do("disturb", between=["b", "c"], delay="1s")
        assert "no cable or contact between b and c" in str(mesh.finish().warnings)


@pytest.mark.parametrize(
    ("action", "says"),
    [
        (SLOW | {"nodes": "a"}, "remove `nodes`"),
        (SLOW | {"over": "europe"}, "remove `nodes` and `over`"),
        (SLOW | {"between": ["a", "*"]}, "two names"),
        (SLOW | {"rate": 0.5}, "not both"),
        (SLOW | {"rate_bps": 0}, ">= 1"),
        *(({"do": "disturb", "nodes": "a", "rate": x}, "mean rate_bps") for x in ("1Mb/s", 1e6)),
        ({"do": "calm"}, "a link in `between`"),
    ],
)
def test_an_ambiguous_fault_is_refused(action: dict[str, Any], says: str) -> None:
    with pytest.raises(ScenarioError, match=says):
        action_from_mapping(action)


@pytest.mark.parametrize(
    ("disturbed", "calmed", "advice"),
    [
        ({"between": ["b", "a"]}, {"nodes": "*"}, ["between=['a', 'b']"]),
        ({"nodes": "a"}, {"between": ["a", "b"]}, ["nodes=['a']"]),
        ({"between": ["b", "a"]}, {"between": ["a", "b"]}, []),
        ({"between": ["a", "c"]}, {"between": ["a", "b"]}, ["between=['a', 'c']"]),
        ({"nodes": "a"}, {"nodes": "*"}, []),
    ],
)
def test_a_calm_of_the_wrong_kind_warns(
    disturbed: dict[str, Any], calmed: dict[str, Any], advice: list[str]
) -> None:
    with Simulation(FORK) as mesh:
        mesh.do("disturb", delay="1s", **disturbed)
        mesh.do("calm", **calmed)
        assert [each.partition("`disturb`, ")[2] for each in mesh.warnings] == advice
