"""The counts of data, signalling and loops, against the trace and against counts by hand."""

from collections import Counter
from math import isnan
from pathlib import Path

import msgspec
import pytest

import protocols
from meshd.core import SendFrame
from protocols.forward import Accepted, Packet
from protocols.link import Heartbeat
from sim.engine.frame_tally import kind_of
from sim.engine.trace import Trace
from sim.outcomes.metrics import compute_metrics
from tests.sim.metrics.small_runs import FRAME_METRICS, LINE, PAIR, run

PACKETS = 'packets = [{ pairs = [["a", "d"]], count = 5, at = "2s", size_bytes = 100 }]\n'

SHORT_LINE = LINE.replace("20s", "4s")

SKY = """constellation = "iridium"
stations = ["London", "Tokyo"]
duration = "8s"
packets = [{ pairs = [["London", "Tokyo"]], count = 10, at = "4s" }]
"""

ZIGZAG = """
class Zigzag:
    def __init__(self, rng):
        self.returns = 2

    def __call__(self, view, here, destination):
        path = view.shortest_path(here, destination)
        if not path:
            return None
        ahead = path[1]
        behind = [peer for peer in view.neighbours(here) if peer != ahead]
        if ahead == destination and behind and self.returns:
            self.returns -= 1
            return behind[0]
        return ahead
"""
"""A rule whose last relay sends the first two packets that it sees back."""


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def absent(metrics):
    return {name for name in FRAME_METRICS if isnan(metrics[name])}


def test_every_frame_of_the_trace_is_counted_once_by_its_purpose(monkeypatch):
    counted = Counter()
    add_effects = Trace.add_effects

    def count(trace, at, node, effects):
        for frame in (each.frame for each in effects if isinstance(each, SendFrame)):
            message = protocols.LINK.decode(frame)
            kind = {Accepted: "ack", Heartbeat: "heartbeat"}.get(type(message), "signalling")
            if isinstance(message, Packet) and message.port not in ("job", "guard", "parcel"):
                kind = "data"
            counted.update({f"{kind}_messages": 1, f"{kind}_bytes": len(frame) + 4})
        add_effects(trace, at, node, effects)

    monkeypatch.setattr(Trace, "add_effects", count)
    job = 'jobs = [{ from = "a", to = "d", shards = 2, estimate_s = 0.1, at = "2s" }]\n'
    result, _ = run(SHORT_LINE + PACKETS + job + '[node]\nbeats = "frames"\n')
    assert result.metrics["jobs_completed"] == 1
    assert {name: result.metrics[name] for name in FRAME_METRICS} == dict(counted)


@pytest.mark.parametrize("mode", ["full", "packets", "paths"])
def test_five_packets_over_three_hops_are_fifteen_messages(mode):
    expect = "[expect]\ndata_messages = 15\nack_messages = 15\nsignalling_bytes_min = 1\n"
    result, _ = run(SHORT_LINE.replace("full", mode) + PACKETS + expect)
    assert [each.met for each in result.expectations] == [True] * 3
    assert absent(result.metrics) == {"heartbeat_messages", "heartbeat_bytes"}
    assert result.metrics["packets_looped"] == 0


@pytest.mark.long
def test_computed_packets_count_and_gossip_that_is_left_out_does_not():
    quick, outcome = run(SKY)
    exact, _ = run(SKY + 'mode = "packets"\n')
    assert quick.metrics["data_messages"] == sum(len(each.path) - 1 for each in outcome.packets)
    for name in ("data_messages", "data_bytes", "ack_messages", "ack_bytes"):
        assert quick.metrics[name] == exact.metrics[name] > 0
    assert absent(quick.metrics) - absent(exact.metrics) == {
        "signalling_messages",
        "signalling_bytes",
    }


def test_flows_have_bytes_but_no_messages():
    """Either the input or the output crosses the cable."""
    job = """
    [[jobs]]
    from = "a"
    to = "b"
    at = "2s"
    shards = 1
    estimate_s = 1
    input_bytes = 5_000_000
    output_bytes = 5_000_000
    """
    result, _ = run(PAIR.replace("full", "flows") + job)
    assert result.metrics["data_bytes"] == pytest.approx(5e6, rel=0.001)
    assert {"data_messages", "ack_messages", "ack_bytes"} < absent(result.metrics)


@pytest.mark.parametrize(("lifetime", "delivered"), [("15s", 1), ("27ms", 0)])
def test_a_packet_that_loops_twice_counts_once_even_if_it_is_lost(lifetime, delivered):
    Path("zigzag.py").write_text(ZIGZAG)
    packet = PACKETS.replace("count = 5", f'count = 1, lifetime = "{lifetime}"')
    line = LINE.replace("cables", "contacts").replace(', light = "10ms"', "")
    result, _ = run(line + packet + '[link]\nrouting = "zigzag.py:Zigzag"\n')
    assert result.metrics["packets_delivered"] == delivered
    assert (result.metrics["packets_looped"], result.metrics["broken"]) == (1, 0)


def test_the_reply_to_a_ping_is_no_loop():
    ping = 'timeline = [{ at = "2s", do = "ping", from = "a", to = "d" }]\n'
    result, _ = run(SHORT_LINE + ping)
    assert (result.metrics["data_messages"], result.metrics["packets_looped"]) == (6, 0)


def test_a_run_that_has_not_counted_has_no_values():
    """That is the case under the drivers of daemons, and for the runs of earlier releases."""
    _, outcome = run(SHORT_LINE + PACKETS)
    metrics = compute_metrics(msgspec.structs.replace(outcome, counters={}))
    assert absent(metrics) == set(FRAME_METRICS) and isnan(metrics["packets_looped"])


@pytest.mark.parametrize("frame", [b"", b"\xc1", b"\x91\xa6packet", b"\x91\xa1\xff", b"\x91\x01"])
def test_a_malformed_frame_is_signalling(frame):
    assert kind_of(frame, 0) == "signalling"
