"""A program's metrics reach its origin in reports, cost no writes, and end with their process."""

import math

import msgspec
import numpy as np
import pytest
from msgspec import msgpack

from meshd.cli.resident_metrics import format_metrics, parse_assignments
from meshd.cli.top import screen
from meshd.core import Persist, ResidentEnded, ResidentHeartbeat
from meshd.core.commits import WRITE_BARRIER
from meshd.core.residents import RemoveResident, ResidentNodeView, ResidentView, StopResident
from meshd.daemon.handlers.resident_gauges import resident_gauges
from protocols.codecs import RESIDENT
from protocols.errors import InputError, ProtocolError
from protocols.resident import ResidentReport
from protocols.resident_metrics import METRICS_MAX, parse_metrics
from protocols.types import SECOND
from tests.scheduler.residents.resident_fleet import running

TOO_MANY = {f"m{number}": 1.0 for number in range(METRICS_MAX + 1)}

BAD_METRICS = [
    {"queue": math.nan},
    {"queue": math.inf},
    {"queue": -math.inf},
    {"queue": "12"},
    {"queue": None},
    {"queue": [1]},
    {"": 1},
    {"2nd": 1},
    {"a b": 1},
    {"queue\n": 1},
    {"größe": 1},
    {"q" * 65: 1},
    {7: 1},
    TOO_MANY,
    [["queue", 1]],
]


def beat(fleet, **metrics):
    event = ResidentHeartbeat(fleet.run_at("b"), tuple(metrics.items()))
    fleet.world.inject(fleet.world.host("b"), event)


def effects_at(fleet, name):
    """Return a list that collects a node's effects from now on."""
    node = fleet.world.node(name)
    effects = []

    def handle(event, now):
        effects.extend(made := type(node).handle(node, event, now))
        return made

    node.handle = handle
    return effects


def test_each_metric_keeps_its_latest_value():
    fleet = running()
    beat(fleet, queue=12.0, errors=0.0)
    beat(fleet, queue=7.0)
    beat(fleet)
    fleet.wait(3)
    assert fleet.shown()["b"].metrics == {"errors": 0, "queue": 7}
    assert fleet.shown()["c"].metrics == {}


def test_changing_metrics_write_no_row_and_are_reported_ever_less_often():
    fleet = running()
    effects = effects_at(fleet, "b")
    ages_s = []
    for second in range(130):
        beat(fleet, second=float(second))
        fleet.wait(1)
        if (shown := fleet.shown()["b"]).metrics:
            ages_s.append(shown.age_ns / SECOND)
            assert 0 <= second + 1 - ages_s[-1] - shown.metrics["second"] <= 1.1
    writes = [each for each in effects if isinstance(each, Persist) and each != WRITE_BARRIER]
    assert [each.key for each in writes if each.key.startswith("resident")] == []
    assert 10 < max(ages_s) < 70


def test_heartbeats_without_news_cause_no_report():
    fleet = running()
    beat(fleet, queue=12.0)
    fleet.wait(3)
    for _ in range(30):
        beat(fleet, queue=12.0)
        beat(fleet)
        fleet.wait(1)
    assert fleet.shown()["b"].age_ns > 30 * SECOND


@pytest.mark.parametrize("change", ["failure", "update", "reboot", "stop"])
def test_metrics_end_with_their_process(change):
    fleet = running()
    beat(fleet, queue=12.0)
    fleet.wait(3)
    old_run = fleet.run_at("b")
    match change:
        case "failure":
            fleet.world.inject(fleet.world.host("b"), ResidentEnded(old_run, "it broke"))
        case "update":
            fleet.update("second", canary="b")
        case "reboot":
            fleet.reboot("b")
            fleet.world.connect("b", "a", 1_000_000)
        case "stop":
            fleet.ask(StopResident("fire"))
    fleet.wait(20)
    fleet.world.inject(fleet.world.host("b"), ResidentHeartbeat(old_run, (("late", 1.0),)))
    fleet.wait(20)
    assert fleet.shown()["b"].metrics == {}


def test_a_new_program_does_not_inherit_the_metrics_of_a_removed_namesake():
    fleet = running()
    beat(fleet, queue=12.0)
    fleet.wait(3)
    fleet.world.kill("b")
    fleet.ask(StopResident("fire"))
    assert fleet.shown()["b"].metrics == {"queue": 12}
    fleet.ask(RemoveResident("fire"))
    fleet.start()
    assert fleet.shown()["b"].metrics == {}


def test_the_origin_keeps_metrics_across_its_restart():
    fleet = running()
    beat(fleet, queue=12.0)
    fleet.wait(3)
    fleet.world.kill("b")
    fleet.reboot("a")
    assert fleet.shown()["b"].metrics == {"queue": 12}


def test_a_name_too_many_that_passes_the_api_is_logged():
    fleet = running()
    beat(fleet, **dict(list(TOO_MANY.items())[:-1]))
    beat(fleet, extra=1.0)
    fleet.wait(3)
    assert len(fleet.shown()["b"].metrics) == METRICS_MAX
    assert "no room for extra" in fleet.shown()["b"].log


@pytest.mark.parametrize("metrics", [*BAD_METRICS, {"queue": 10**5_000}, {"queue": np.ones(2)}])
def test_bad_metrics_of_a_program_are_refused(metrics):
    with pytest.raises(InputError) as refusal:
        parse_metrics(metrics)
    assert refusal.value.code == "bad-request"


def test_numbers_of_other_types_are_accepted():
    metrics = {"a": np.float32(0.5), "b": np.int64(3), "c": True}
    assert msgspec.json.encode(parse_metrics(metrics)) == b'{"a":0.5,"b":3.0,"c":1.0}'


@pytest.mark.parametrize("metrics", BAD_METRICS)
def test_bad_metrics_of_a_peer_are_refused(metrics):
    with pytest.raises(ProtocolError):
        RESIDENT.decode(msgpack.encode(ResidentReport("fire", 1, 2, "running", 3, metrics=metrics)))


def test_the_report_of_the_previous_release_has_no_metrics():
    old = ["residing", "fire", 1, 2, "running", 3, "run", 1, 1, 0, "", "ready"]
    assert RESIDENT.decode(msgpack.encode(old)).metrics == {}


@pytest.mark.parametrize("words", [["queue"], ["queue="], ["queue=many"], ["a=1", "a=2"]])
def test_bad_words_of_the_command_are_refused(words):
    with pytest.raises(InputError):
        parse_assignments(words)


def test_whole_numbers_are_printed_exactly():
    metrics = parse_assignments(["bytes=123456789012", "load=0.123456789", "far=1e300", "t=-4"])
    assert format_metrics(metrics) == ["bytes=123456789012", "load=0.123457", "far=1e+300", "t=-4"]


def test_no_series_occurs_twice():
    def report(node, age_ns=3 * SECOND, **metrics):
        return ResidentNodeView(node, "running", 2, 0, "", "", "", age_ns, metrics=metrics)

    views = [
        ResidentView("fire", "A", 2, None, (), False, (report("B1", q=1), report("B2", q=2))),
        ResidentView("ice", "C", 2, None, (), False, (report("A", q=3), report("C", None))),
        ResidentView("ice", "D", 2, None, (), True, (report("A"),)),
    ]
    values, ages, _ = resident_gauges(views, lambda node: node[0].lower())
    nodes = ["b B1", "b B2", "a"]
    assert {each.labels["node"]: each.value for each in values.samples} == dict(
        zip(nodes, (1, 2, 3), strict=True)
    )
    assert sorted((each.labels["node"], each.value) for each in ages.samples) == [
        (node, 3) for node in sorted(nodes)
    ]


def test_top_lists_failing_nodes_first_and_never_cuts_a_number():
    def node(name, state, **metrics):
        fields = {"code": "", "version": 1, "age_s": 7_300, "metrics": metrics}
        return {"node_name": name, "state": state, **fields}

    status = {"name": "a", "membership": {}, "mission_time": "", "uptime_s": 1, "links_missing": []}
    nodes = [node("b", "running", queue=12, bytes=123_456_789), node("c", "backoff")]
    residents = [{"name": "fire", "nodes": nodes}]
    now = {"status": status, "nodes": [], "peers": [], "jobs": [], "residents": residents}
    assert screen(now, now, 24, 64)[-3:] == [
        "PROGRAM  NODE  STATE    VERSION  REPORTED  METRICS",
        "fire     c     backoff  1        2 h ago   -",
        "fire     b     running  1        2 h ago   queue=12 +1 more",
    ]
    assert screen(now, now, 24)[-1].endswith("queue=12 bytes=123456789")
