"""A run's summary names congestion and its links, and every mode measures the same queues."""

import pytest
from pytest import approx

from meshd.network.forwarding.custody import Custody
from protocols.forward import Hop, Packet
from protocols.types import HOUR, MILLISECOND, SECOND, NodeId, PacketId
from sim.outcomes.load import Congestion
from sim.outcomes.outcome import Outcome, PacketOutcome, Sample
from sim.outcomes.recorder import OutcomeRecorder
from sim.outcomes.result import result_rows
from tests.sim.metrics.small_runs import THIN, flow, run

RELAYED = """members = ["a", "r", "b"]
duration = "8s"
contacts = [
  { between = ["a", "r"], rate_bps = 100e6 },
  { between = ["b", "r"], rate_bps = 1e9, back_rate_bps = 10e6 },
]
"""
"""A path from a to b whose second link has 10 Mb/s in that direction only."""


@pytest.mark.long
def test_the_summary_names_the_cause_and_the_direction_that_was_full():
    """The second link is offered twice its rate from 5 s until the run ends at 8 s."""
    result, outcome = run(RELAYED + flow(120, 40, lifetime="1s"))
    rows = dict(result_rows(result, outcome))
    assert rows["congestion"].startswith(f"of 120 packets, {result.lost['congested']} were dropped")
    assert rows["load"].startswith("offered 20 Mb/s, goodput 9.")
    assert rows["fullest links"] == "r → b (full for 3 s)"


def test_a_run_without_load_has_neither_rows_nor_samples_about_it():
    result, outcome = run(THIN + flow(4, 1))
    assert not {"congestion", "load", "fullest links"} & dict(result_rows(result, outcome)).keys()
    assert not [each for each in outcome.samples if each.metric == "link_utilisation"]


def test_an_expectation_about_load_needs_no_whole_nodes():
    expect = "expect = { offered_mbps_min = 0.4, goodput_mbps_min = 0.4, queued_ms_mean = 0 }\n"
    result, _ = run(THIN + flow(4, 1) + expect)
    assert (result.mode, result.met) == ("paths", True)


@pytest.mark.long
def test_all_modes_measure_the_same_load_and_queues():
    def figures(mode: str) -> tuple[object, ...]:
        text = f'mode = "{mode}"\n' + RELAYED + flow(120, 40, lifetime="1s")
        result, outcome = run(text)
        names = ("packets_congested", "packets_held", "offered_mbps", "goodput_mbps")
        assert all(result.metrics[name] for name in names)
        queued = [each.queued_ns for each in outcome.packets]
        return [result.metrics[name] for name in names], queued, Congestion.of(outcome)

    assert figures("paths") == figures("packets") == figures("full")


def test_a_wait_that_has_not_ended_with_the_run_is_queueing():
    """After 2 s, the link has begun to send 40 packets. The others have only queued."""
    result, outcome = run(THIN.replace('"20s"', '"7s"') + flow(80, 40))
    ages = [outcome.finish - each.sent_at for each in outcome.packets[40:]]
    assert [each.queued_ns for each in outcome.packets[40:]] == ages
    assert result.metrics["waited_us_worst"] == 0


def test_a_wait_in_a_queue_ends_when_its_node_dies():
    kill = 'timeline = [{ at = "5500ms", do = "kill", nodes = "r" }]\n'
    _, outcome = run(RELAYED + flow(20, 100, durable=True) + kill)
    last = outcome.packets[-1]  # It reaches the relay at 5.2 s, and stays on its disk.
    assert (last.lost, last.arrived_at) == ("", None)
    assert last.queued_ns == approx(300 * MILLISECOND, rel=0.01)


@pytest.mark.parametrize(
    ("shares", "lost", "named"),
    [
        ({"a>b": (0.5, 0.8)}, 0, ""),
        ({"a>b": (0.5, 0.2), "b>a": (0.1, 0.8)}, 1, "b → a (up to 80%), a → b (up to 50%)"),
        (
            {"a>b": (1, 0.5), "b>c": (0.5, 0.9), "c>d": (0.9, 0.9), "d>e": (0.95, 0.2)},
            0,
            "c → d (full for 5 s), b → c (full for 4 s), a → b (full for 1 s) and 1 more",
        ),
    ],
)
def test_links_are_ranked_by_their_time_at_full_load_and_then_by_their_peak(shares, lost, named):
    ends = (SECOND, 5 * SECOND)
    samples = [Sample(at, "link_utilisation_worst", "", 1) for at in ends]
    for link, values in shares.items():
        samples += [Sample(at, "link_utilisation", link, values[n]) for n, at in enumerate(ends)]
    links = Congestion.of(Outcome("heap", 1, 0, ends[1], (), samples=tuple(samples))).links
    assert Congestion(10, lost, 0, links).bottlenecks == named


def test_a_wait_for_room_at_the_next_hop_is_queueing_and_a_wait_for_a_contact_is_not():
    recorder = OutcomeRecorder(str)
    hops = (Hop(NodeId("a"), 0),)
    packet = Packet(PacketId("p"), NodeId("a"), NodeId("c"), "app", b"", 0, HOUR, 64, hops)
    sent = recorder.sent[packet.id] = PacketOutcome("p", "a", "c", "app", 0, 0)
    flying = Custody(packet, NodeId("b"), HOUR)
    refused = Custody(packet, None, 3 * SECOND, busy_count=1)
    parked = Custody(packet, None, HOUR, busy_count=1)
    recorder.on_custody_changed("a", flying, refused, SECOND)
    recorder.on_custody_changed("a", refused, parked, 3 * SECOND)
    recorder.on_custody_changed("a", parked, None, HOUR)
    assert sent.queued_ns == 2 * SECOND
