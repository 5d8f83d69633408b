"""Check of the flow-level traffic model against a packet-level simulation of meshd nodes.

Filling 100 Gb/s links would take millions of packets per second. All link and sending rates are
therefore divided by a common factor, chosen so that a few thousand packets fill the links. This
scaling does not change any pair's share of the capacity.
"""

from dataclasses import replace
from typing import Any

import numpy as np

from meshd.orbits.contacts.plan import plan_with_rows
from meshd.orbits.contacts.trajectory import FloatArray
from protocols.errors import InputError
from protocols.types import SECOND
from sim.report.paper_figures import GREY, Axes, PaperFigure, add_legend, line_style
from sim.report.study_folder import Findings
from sim.research.harness_runs import WARM_UP_NS, as_text, run_packets
from sim.research.study import Advance, Study, ignore_progress, part_of
from sim.research.traffic import GBPS, Shares
from sim.scenario.schema import PacketFlow

PACKETS_MAX = 200_000
"""Maximum number of packets in one packet-level run of `meshsim traffic --packets`."""

PACKET_BYTES = 16_384
"""Payload size of each packet. At this size, headers and ACKs use about 3% of a link."""

SENDING_NS = 2 * SECOND
"""Length of the window in which goodput is measured, short enough that few paths change."""

FILLING_NS = SECOND // 2
"""Time for which pairs send before goodput is measured, so that links and queues fill up."""


def compare_with_packets(
    study: Study, shares: Shares, packets: int, advance: Advance = ignore_progress
) -> Findings:
    """Compare the max-min fair rates of the flow model with the goodput of simulated packets.

    Two simulations run around the instant of `shares`. In the paced run each pair sends at its fair
    rate, and in the greedy run each pair sends its full demand.

    Args:
        shares: The flows of one instant, computed with a single path per pair.
        packets: The number of packets in the greedy run. The paced run sends at most as many.

    Raises:
        InputError: "bad-count" if `packets` is below the number of pairs or above `PACKETS_MAX`.
    """
    wanted = shares.demand.rate_bps
    fair = shares.fair_bps
    if not wanted.size <= packets <= PACKETS_MAX:
        message = f"give {wanted.size:,} to {PACKETS_MAX:,} packets: at least one for each pair"
        raise InputError("bad-count", message)
    slower = wanted.sum() * (SENDING_NS + FILLING_NS) / SECOND / (packets * 8 * PACKET_BYTES)
    paced = _goodput(study, shares, fair, slower, part_of(advance, 0, 2))
    greedy = _goodput(study, shares, wanted, slower, part_of(advance, 1, 2))
    names = np.array(study.plan.names, dtype=object)
    table = {
        "source": names[shares.sources],
        "target": names[shares.targets],
        "demand_mbps": wanted / 1e6,
        "fair_mbps": fair / 1e6,
        "paced_mbps": paced / 1e6,
        "greedy_mbps": greedy / 1e6,
    }
    runs = {"paced": _deviation_summary(paced, fair), "greedy": _deviation_summary(greedy, fair)}
    figure = PaperFigure(lambda axes: _scatter(axes, fair, paced, greedy), height_in=2.6)
    summary = {"packets": {"slower": float(slower), **runs}}
    return Findings(summary, {"packets": table}, {"packets": figure})


def _goodput(
    study: Study, shares: Shares, rate_bps: FloatArray, slower: float, advance: Advance
) -> FloatArray:
    """Simulate packets and return each pair's goodput in bit/s, scaled back to real link rates.

    Args:
        rate_bps: The rate at which each pair sends, before scaling.
        slower: The factor by which all link and sending rates are divided.
    """
    counted = shares.at - SENDING_NS // 2
    start = counted - FILLING_NS - WARM_UP_NS
    end = counted + SENDING_NS
    plan = study.plan_over(start, end + SECOND)
    plan = plan_with_rows(replace(plan, rate_bps=plan.rate_bps / slower), np.arange(plan.a.size))
    ends = zip(shares.sources.tolist(), shares.targets.tolist(), strict=True)
    pairs = {(plan.names[a], plan.names[b]): number for number, (a, b) in enumerate(ends)}
    rates_hz = rate_bps / slower / (8 * PACKET_BYTES)
    phases = np.random.default_rng(1).random(len(pairs))  # keeps pairs from sending in lockstep
    flows = [
        PacketFlow(count, hz, (pair,), PACKET_BYTES, as_text(WARM_UP_NS + int(phase / hz * SECOND)))
        for pair, hz, phase in zip(pairs, rates_hz.tolist(), phases.tolist(), strict=True)
        if (count := int(np.ceil(hz * (SENDING_NS + FILLING_NS) / SECOND - phase))) > 0
    ]
    arrived = np.zeros(len(pairs))
    for packet in run_packets(plan, flows, (start, end), advance):
        if packet.arrived_at is not None and counted <= packet.arrived_at < end:
            arrived[pairs[packet.source, packet.destination]] += 1
    return arrived * 8 * PACKET_BYTES * slower / (SENDING_NS / SECOND)


def _deviation_summary(goodput: FloatArray, fair: FloatArray) -> dict[str, Any]:
    """Return the total goodput and its summed absolute deviation relative to the fair total."""
    return {
        "goodput_gbps": float(goodput.sum()) / GBPS,
        "deviation": float(np.abs(goodput - fair).sum() / max(fair.sum(), 1.0)),
    }


def _scatter(axes: Axes, fair: FloatArray, paced: FloatArray, greedy: FloatArray) -> None:
    axes.axline((0, 0), slope=1, color=GREY, lw=0.6)
    runs = (("Sent at the fair rate", paced, "+"), ("Sent at the demand", greedy, "x"))
    for number, (name, goodput, marker) in enumerate(runs):
        style = {"color": line_style(number)["color"], "linewidths": 0.7, "zorder": 3 - number}
        axes.scatter(fair / GBPS, goodput / GBPS, 14, marker=marker, label=name, **style)
    axes.set(xlabel="Max-min fair rate of a pair (Gb/s)", ylabel="Goodput as packets (Gb/s)")
    add_legend(axes)
