"""The states of resident programs, as other releases and API clients see them."""

import pytest
from msgspec import json, msgpack

from protocols.resident import ResidentReport, ResidentState

RELEASED = [
    "held",
    "ordered",
    "fetching",
    "proving",
    "running",
    "backoff",
    "rolled-back",
    "stopping",
    "stopped",
    "stopped-locally",
    "removing",
    "removed",
    "missing",
]


@pytest.mark.parametrize("name", RELEASED)
def test_a_state_is_encoded_and_shown_as_its_released_string(name):
    state = ResidentState(name)
    assert msgpack.encode(state) == msgpack.encode(name)
    assert json.encode(state) == json.encode(name)
    assert f"{state}" == name


@pytest.mark.parametrize("text", ["resident-full", "stopped-for-eclipse"])
def test_an_error_code_or_a_later_state_is_kept_and_has_no_known_meaning(text):
    sent = msgpack.encode(ResidentReport("fire", 1, 2, text, 3))
    report = msgpack.decode(sent, type=ResidentReport)
    state = ResidentState.parse(report.state)
    assert report.state == text
    assert state is ResidentState.OTHER
    assert not (state.is_stopped or state.is_rolling_out or state.runs_proven_version)
