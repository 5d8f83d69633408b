"""The cables and contacts of a scenario have a data rate for each direction."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshd.core import CloseLink, SendFrame
from protocols.types import SECOND
from sim.emulator.routes_search import search_of
from sim.engine.medium import Medium
from sim.experiment import run_experiment
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile, parse_scenario, to_toml
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from tests.network.blobs.fetch_worlds import world_of
from tests.sim.modes.drawn_traffic import scenario_with

UNEQUAL = {"between": ["b", "a"], "rate_bps": 400e3, "back_rate_bps": 800e3}
"""A link that takes 0.2 s for 10 kB from b to a, and 0.1 s for the way back."""


def pair_with(**keys: Any) -> Scenario:
    return scenario_with({"members": ["a", "b"], "duration": "8s", **keys})


@pytest.mark.parametrize("table", ["cables", "contacts"])
@pytest.mark.parametrize(
    ("driver", "mode"),
    [
        *(("heap", mode) for mode in ("full", "flows", "packets", "paths")),
        pytest.param("full", "auto", marks=pytest.mark.long),
    ],
)
def test_each_direction_takes_the_time_of_its_own_rate(table: str, driver: str, mode: str) -> None:
    flows = [
        {"count": 1, "pairs": [list(pair)], "size_bytes": 10_000, "at": at}
        for pair, at in (("ba", "5s"), ("ab", "6s"))
    ]
    scenario = pair_with(packets=flows, mode=mode, **{table: [UNEQUAL]})
    outcome = run_experiment(ScenarioFile(Path("rates.toml"), "-", scenario), driver, 1)
    # Headers add up to 5%, and the light takes 5 ms.
    slower, faster = (packet.latency_ns / 1e6 for packet in outcome.packets)
    assert 205 < slower < 216
    assert 105 < faster < 111


@pytest.mark.parametrize("table", ["cables", "contacts"])
def test_the_emulator_prefers_a_links_own_rates_to_the_common_one(table: str) -> None:
    links = {table: [UNEQUAL, {"between": ["b", "c"]}]}
    scenario = pair_with(members=["a", "b", "c"], link={"isl_rate_bps": 5e6}, **links)
    search = search_of(scenario, build_topology(scenario, Path()), times_handovers=False)
    span = scenario.start, scenario.end
    _, rates_bps, _ = search.links(np.array([1, 0, 1, 2]), np.array([0, 1, 2, 1]), span)
    assert rates_bps.tolist() == [400e3, 800e3, 5e6, 5e6]


def test_consecutive_contacts_change_the_rate_of_either_direction() -> None:
    scenario = pair_with(
        contacts=[
            {"between": ["a", "b"], "to": "2s", "rate_bps": 1e3},
            {
                "between": ["a", "b"],
                "from": "2s",
                "to": "4s",
                "rate_bps": 1e3,
                "back_rate_bps": 2e3,
            },
            {
                "between": ["b", "a"],
                "from": "4s",
                "to": "6s",
                "rate_bps": 3e3,
                "back_rate_bps": 4e3,
            },
        ]
    )
    medium = Medium(1, build_topology(scenario, Path()).plan, 0.0)
    medium.set_site(0, 0)
    medium.set_site(1, 1)
    channel = medium.channel_between(0, 1, scenario.start)
    assert channel is not None and channel.finish == scenario.start + 6 * SECOND
    times = [scenario.start + seconds * SECOND for seconds in (0, 2, 4)]
    assert [channel.rate_at(at, 0) for at in times] == [1e3, 1e3, 4e3]
    assert [channel.rate_at(at, 1) for at in times] == [1e3, 2e3, 3e3]


def test_rates_are_written_back() -> None:
    scenario = pair_with(cables=[UNEQUAL], contacts=[{"between": ["a", "b"], "rate_bps": 9600}])
    assert parse_scenario(to_toml(scenario)) == scenario


@pytest.mark.parametrize("rate", [0, -1, 0.5, float("inf"), float("nan"), "4kg", "0.5b/s"])
def test_a_rate_is_a_finite_number_of_at_least_one_bit_per_second(rate: object) -> None:
    with pytest.raises(ScenarioError, match=r"cables\[0\].back_rate_bps"):
        pair_with(cables=[UNEQUAL | {"back_rate_bps": rate}])


@pytest.mark.parametrize("table", ["cables", "contacts"])
def test_one_link_cannot_have_two_rates_at_once(table: str) -> None:
    with pytest.raises(ScenarioError, match="at other rates"):
        build_topology(pair_with(**{table: [UNEQUAL, UNEQUAL | {"between": ["a", "b"]}]}), Path())


def test_a_frame_for_a_closed_end_resets_a_link_that_has_a_long_backlog() -> None:
    world = world_of([("ground", "sat", 0, 3_600)], 8e3)
    world.run_for(10 * SECOND)
    ground = world.host("ground")
    sat = world.host("sat")
    (link,) = ground.links
    world.links.send(ground, SendFrame(link, bytes(100_000)))  # It takes 100 s.
    world.links.close(ground, CloseLink(link, "silent"))
    world.links.send(sat, SendFrame(link, bytes(10)))
    world.run_for(SECOND)
    assert link not in sat.links


@pytest.mark.long
def test_real_daemons_keep_to_the_rate_of_an_uplink() -> None:
    scenario = scenario_with(
        {
            "constellation": "D:8000:0:1/1/0",
            "stations": ["Under=0,79"],
            "duration": "8s",
            "link": {"isl": "none", "uplink_rate_bps": 400e3},
            "packets": [
                {"count": 1, "pairs": [["Under", "s-1-1"]], "size_bytes": 50_000, "at": "5s"}
            ],
        }
    )
    (packet,) = run_experiment(ScenarioFile(Path("rates.toml"), "-", scenario), "real", 1).packets
    assert packet.latency_ns > SECOND
