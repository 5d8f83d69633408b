"""The contacts of a scenario may overlap or touch, and one without an end outlasts the run."""

from pathlib import Path
from typing import Any

import pytest

from protocols.types import SECOND
from sim.experiment import run_experiment
from sim.scenario.files import ScenarioFile
from sim.scenario.topology import build_topology
from tests.emulator.packet_flows import Flow, about, over_contacts
from tests.sim.modes.drawn_traffic import scenario_with

CONTACTS = [
    {"between": ["a", "b"], "from": "7s"},
    {"between": ["a", "b"], "to": "4s"},
    {"between": ["b", "a"], "from": "4s", "to": "8s"},
    {"between": ["a", "b"], "from": "5s", "to": "6s"},
]
"""Contacts out of order that touch, overlap and contain each other, and leave no gap."""


@pytest.mark.parametrize(
    ("driver", "mode"),
    [
        *(("heap", mode) for mode in ("full", "flows", "packets", "paths")),
        pytest.param("full", "auto", marks=pytest.mark.long),
        pytest.param("real", "auto", marks=[pytest.mark.long, pytest.mark.extended]),
    ],
)
def test_no_packet_is_lost_between_contacts_without_a_gap(driver: str, mode: str) -> None:
    flow = {"count": 24, "rate_hz": 4.0, "pairs": [["a", "b"]], "at": "3s"}
    keys = {"members": ["a", "b"], "duration": "10s", "contacts": CONTACTS, "packets": [flow]}
    scenario = scenario_with(keys | {"mode": mode})
    outcome = run_experiment(ScenarioFile(Path("joined.toml"), "-", scenario), driver, 1)
    assert [packet.latency_ns is not None for packet in outcome.packets] == [True] * 24


def test_the_plan_has_one_contact_that_outlasts_a_long_run() -> None:
    scenario = scenario_with({"members": ["a", "b"], "duration": "30d", "contacts": CONTACTS})
    plan = build_topology(scenario, Path()).plan
    assert plan is not None
    (contact,) = plan.contacts_of(0)
    assert contact.begin == scenario.start and contact.finish > plan.end


def test_only_contacts_with_equal_rates_in_each_direction_are_joined() -> None:
    rates = {"rate_bps": 1e3, "back_rate_bps": 2e3}
    contacts = [
        {"between": ["a", "b"], "to": "2s", **rates},
        {"between": ["b", "a"], "from": "1s", "to": "3s", "rate_bps": 2e3, "back_rate_bps": 1e3},
        {"between": ["b", "a"], "from": "3s", "to": "4s", **rates},
    ]
    scenario = scenario_with({"members": ["a", "b"], "duration": "8s", "contacts": contacts})
    plan = build_topology(scenario, Path()).plan
    assert plan is not None
    ends = [((c.finish - scenario.start) // SECOND, c.rate_bps) for c in plan.contacts_of(0)]
    assert ends == [(3, 1e3), (4, 2e3)]


@pytest.mark.parametrize(
    "contacts",
    [
        [{"to": "4505ms"}, {"from": "4505ms"}],
        [{"to": "4505ms"}, {"from": "2s"}],
        [{}, {"from": "2s", "to": "4505ms"}],
    ],
)
def test_an_emulated_link_keeps_its_queue_from_one_contact_to_the_next(contacts: Any) -> None:
    assert Flow(over_contacts(*contacts)).arrived_s == about(Flow(over_contacts({})).arrived_s)
