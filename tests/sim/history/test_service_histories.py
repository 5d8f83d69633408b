"""Tests of the linearizability check of services, on histories that are good or bad in one way."""

from __future__ import annotations

import pytest

from sim.history.checker import check_history
from sim.history.entries import AppendToService, EndService, InjectFault, ReadService
from sim.history.log import HistoryLog


def ask(request, turn=0, entries="", outcome="ok"):
    return "a", AppendToService("s", request, turn, tuple(entries)), outcome


def read(turn, entries, outcome="ok"):
    return "a", ReadService("s", turn, tuple(entries), ("a", "b", "c")), outcome


def fault(kind, node):
    return node, InjectFault(kind), "ok"


X = ask("x", 1, "x")
STOP = ("a", EndService("s"), "ok")
LOST = read(0, "", "final")


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([X, ask("y", 2, "xy"), X, read(1, "x"), read(5, "xy", "final")], ""),
        ([ask("x", outcome="unknown"), ask("y", 1, "y"), read(2, "yx")], ""),
        ([ask("x", outcome="fail"), X, STOP, X], ""),
        ([X, ask("y", 2, "y")], "turn 2 of s contradicts turn 1"),
        ([X, ask("y", 1, "xy")], "turn 1 of s contradicts turn 1"),
        ([X, read(2, "xx")], "applied x twice"),
        ([ask("x", outcome="fail"), read(1, "x")], "refused or not yet sent"),
        ([ask("x", 2, "yx"), ask("y", 1, "y")], "refused or not yet sent"),
        ([ask("x", 1, "")], "answered x without it"),
        ([X, ask("x", 2, "x")], "two different turns"),
        ([STOP, X], "applied x after its stop"),
        ([STOP, LOST], "runs after its stop"),
        ([X, fault("wipe", "a"), fault("rollback", "d"), LOST], "has lost x"),
        ([X, fault("wipe", "a"), fault("destroy", "b"), LOST], ""),
        ([X, fault("rollback", "a"), LOST], ""),
    ],
)
def test_a_history_has_exactly_its_anomaly(steps, expected):
    log = HistoryLog(lambda: 0)
    for node, value, outcome in steps:
        if outcome == "final":
            log.instant(node, value, final=True)
        else:
            log.complete(log.invoke(node, value), outcome)
    found = [anomaly.what for anomaly in check_history(log.entries)]
    assert len(found) == bool(expected)
    assert all(expected in what for what in found)
