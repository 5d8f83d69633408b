"""Flows held against packets: the same pairs send through real nodes, over links slowed down.

Links of 100 Gb/s would take millions of packets a second. So all rates are divided by one factor,
which changes no share, until a few thousand packets fill the links.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np

from meshd.contacts.plan import plan_with_rows
from meshd.contacts.trajectory import FloatArray
from protocols.errors import InputError
from protocols.types import SECOND
from sim.report.paper_figures import GREY, Axes, PaperFigure, add_legend, line_style
from sim.report.study_folder import Findings
from sim.research.harness_runs import WARM_UP_NS, as_text, run_packets
from sim.research.study import Advance, Study, ignore_progress, part_of
from sim.research.traffic import GBPS, Shares
from sim.scenario.schema import PacketFlow

PACKETS_MAX = 200_000
PACKET_BYTES = 16_384
"""Beside these, headers and acknowledgements take some 3 % of a link."""

SENDING_NS = 2 * SECOND
FILLING_NS = SECOND // 2
"""How long arrivals are counted, and how long pairs send before that. Few paths change in it."""


def hold_against_packets(
    study: Study, shares: Shares, packets: int, advance: Advance = ignore_progress
) -> Findings:
    """Two runs around the instant of single-path flows, of `packets` at most.

    In one each pair sends at its fair rate, in the other all that it wants. Raises InputError
    "bad-count".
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
    runs = {"paced": _against(paced, fair), "greedy": _against(greedy, fair)}
    figure = PaperFigure(lambda axes: _scatter(axes, fair, paced, greedy), height_in=2.6)
    summary = {"packets": {"slower": float(slower), **runs}}
    return Findings(summary, {"packets": table}, {"packets": figure})


def _goodput(
    study: Study, shares: Shares, rate_bps: FloatArray, slower: float, advance: Advance
) -> FloatArray:
    """What arrives of each pair, at the scale of the real links."""
    counted = shares.at - SENDING_NS // 2
    start = counted - FILLING_NS - WARM_UP_NS
    end = counted + SENDING_NS
    plan = study.plan_over(start, end + SECOND)
    plan = plan_with_rows(replace(plan, rate_bps=plan.rate_bps / slower), np.arange(plan.a.size))
    ends = zip(shares.sources.tolist(), shares.targets.tolist(), strict=True)
    pairs = {(plan.names[a], plan.names[b]): number for number, (a, b) in enumerate(ends)}
    rates_hz = rate_bps / slower / (8 * PACKET_BYTES)
    phases = np.random.default_rng(1).random(len(pairs))  # or all pairs would send at once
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


def _against(goodput: FloatArray, fair: FloatArray) -> dict[str, Any]:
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
