"""Tests that a neighbour detects a daemon frozen by SIGSTOP, and reconnects after SIGCONT."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cli.conftest import meshd, up
from tests.patience import until

pytestmark = pytest.mark.long


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[dict[str, Any]]:
    """Start two linked daemons, yield their identities and homes, and unfreeze them afterwards."""
    facts: dict[str, Any] = {}
    for name in ("ann", "ben"):
        home = tmp_path / name
        facts[name] = {**up(home, "--name", name), "folder": home}
    try:
        address = facts["ben"]["addresses"][0]
        assert meshd("connect", address, home=tmp_path / "ann").code == 0
        yield facts
    finally:
        for daemon in facts.values():
            os.kill(daemon["pid"], signal.SIGCONT)
            meshd("down", home=daemon["folder"])


def peers(daemon: dict[str, Any]) -> list[dict[str, Any]]:
    return [row for row in meshd("peers", "--json", home=daemon["folder"]).json if row["ready"]]


def state(daemon: dict[str, Any], name: str) -> str:
    """Return the membership state of the node `name` as `daemon` sees it."""
    rows = meshd("nodes", "--json", home=daemon["folder"]).json
    return next((str(row["state"]) for row in rows if row["name"] == name), "unknown")


def test_a_stopped_process_is_noticed_and_linked_again(pair: dict[str, Any]) -> None:
    ann = pair["ann"]
    ben = pair["ben"]
    until(lambda: len(peers(ann)) == 1 and state(ann, "ben") == "alive", 10)
    os.kill(ben["pid"], signal.SIGSTOP)
    # Allow for two heartbeats, plus the time that a command takes on a busy machine.
    until(lambda: peers(ann) == [], 10)
    until(lambda: state(ann, "ben") == "gone", 10)
    os.kill(ben["pid"], signal.SIGCONT)
    until(lambda: len(peers(ann)) == 1 and len(peers(ben)) == 1, 30)
    until(lambda: state(ann, "ben") == state(ben, "ann") == "alive", 10)
