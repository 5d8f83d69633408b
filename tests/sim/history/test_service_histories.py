"""Tests of the linearizability check of services, on histories that are good or bad in one way."""

import pytest

from sim.history.checker import check_history
from sim.history.entries import (
    AppendToService,
    EndService,
    InjectFault,
    ReadService,
    ReplaceProgram,
)
from sim.history.log import HistoryLog


def ask(request, turn=0, entries="", outcome="ok", **more):
    return "a", AppendToService("s", request, turn, tuple(entries), **more), outcome


def read(turn, entries, outcome="ok", **more):
    return "a", ReadService("s", turn, tuple(entries), ("a", "b", "c"), **more), outcome


def update(program, turn=0, outcome="ok", **more):
    return "a", ReplaceProgram("s", program, turn=turn, **more), outcome


def fault(kind, node):
    return node, InjectFault(kind), "ok"


X = ask("x", 1, "x")
ANSWERED = ask("x", 1, "x", writes_answers=True, answer="1")
FORGOTTEN = ask("x", 1, forgotten=True)
MANY = [ask(f"r{number}", outcome="unknown") for number in range(256)]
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
        ([ask("y", outcome="wall-limit", bad=True), ANSWERED, ANSWERED, *MANY, FORGOTTEN], ""),
        ([ANSWERED, *MANY[1:], FORGOTTEN], "without its recent answer"),
        ([ANSWERED, ask("x", 1, "x", writes_answers=True)], "answered x wrongly"),
        ([ANSWERED, ask("y", 2, "xy", writes_answers=True, answer="1")], "answered y wrongly"),
        ([X, STOP, ask("x", outcome="not-running")], "both applied and refused x"),
        ([FORGOTTEN, LOST], "has lost x"),
        ([ask("x", outcome="wall-limit")], "rejected the good x"),
        ([ask("x", outcome="unknown", bad=True), read(1, "x")], "accepted the bad x"),
        ([update("p", outcome="wall-limit")], "rejected the good p"),
        ([update("p", bad=True)], "accepted the bad p"),
        ([X, update("p", 1), X, read(1, "x"), ask("y", 2, "xy", program="p")], ""),
        ([update("p", outcome="unknown"), update("q"), read(1, "", program="p")], ""),
        ([update("p"), read(1, "")], "old program after the update p"),
        ([update("p", 1), X], "old program after the update p"),
        ([update("p"), update("q"), read(1, "", program="p")], "old program after the update q"),
        ([update("p", outcome="fail"), read(1, "", program="p")], "not in force"),
        ([read(1, "", program="p"), update("p", 1)], "not in force"),
        ([update("p", outcome="unknown"), read(1, "", program="p"), read(2, "")], "not in force"),
    ],
)
def test_a_history_has_exactly_its_anomaly(steps, expected):
    log = HistoryLog(lambda: 0)
    for node, value, outcome in steps:
        if outcome == "final":
            log.instant(node, value, final=True)
        elif outcome in ("wall-limit", "not-running"):
            log.complete(log.invoke(node, value), "fail", code=outcome)
        else:
            log.complete(log.invoke(node, value), outcome)
    found = [anomaly.what for anomaly in check_history(log.entries)]
    assert len(found) == bool(expected)
    assert all(expected in what for what in found)
