"""A short form of the soak trial `hosts`, and the proof that its verdict can be a failure."""

import subprocess
from dataclasses import replace

import pytest

from sim.history.entries import AwaitDelivery, ReadResults, ReceiveLetter, parse_history
from sim.history.promises import KEPT
from tests.namespaces.network import NEEDS_NAMESPACES, Network
from tests.soak.hosts import HostsReport, hosts

pytestmark = NEEDS_NAMESPACES


def test_a_trial_that_did_nothing_fails() -> None:
    broken = HostsReport(30.0, [], []).broken()
    assert "too little was done: 0 jobs completed, but at least 60 are needed" in broken
    assert "too little was done: 0 lost disk, but at least 1 are needed" in broken


@pytest.mark.extended
def test_a_mesh_under_faults_keeps_its_promises_and_a_loss_would_show(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    folder = tmp_path_factory.mktemp("soak")
    report = hosts(120.0, 1, folder)
    assert report.broken() == [], report.summary()
    assert parse_history((folder / "history.jsonl").read_text()) == report.history
    namespaces = subprocess.run(["ip", "netns"], check=True, capture_output=True, text=True).stdout
    assert Network(1).name(0) not in namespaces

    # The lost disk cannot excuse the loss of the last letter.
    delivered = (each.value for each in reversed(report.history))
    letter = next(value.letter for value in delivered if isinstance(value, AwaitDelivery))
    unread = [each for each in report.history if each.value != ReceiveLetter(letter)]
    (anomaly,) = replace(report, history=unread).broken()
    assert anomaly.startswith(f"{KEPT}: letter {letter} ")

    no_results = [each for each in report.history if not isinstance(each.value, ReadResults)]
    assert "has no result of shard" in replace(report, history=no_results).broken()[0]
