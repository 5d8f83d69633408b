"""Readers of measured round trips: LENS (irtt, `ping -D`, and their CSV), RIPE Atlas, WetLinks.

`read_measurements` tells the format by the content, and returns a `RoundTrips`.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import msgspec
import numpy as np

from meshd.adapters.user_files import read_user_text
from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.intake.tables import read_table
from meshd.intake.text import describe
from protocols.errors import InputError
from protocols.types import MILLISECOND, Instant
from sim.research.inputs import cells_of, column_like, parse_instant, parse_number, reading

_FORMATS = "irtt's JSON, `ping -D`, CSV of LENS or WetLinks, or ping results of RIPE Atlas"


class Probe(NamedTuple):
    """One packet, or a row that sums up several. Its round trips are NaN if all were lost."""

    sent_at: Instant
    rtt_ms: float
    least_ms: float
    loss: float
    series: str = ""


def _packet(sent_at: Instant, rtt_ms: float | None, series: str = "") -> Probe:
    rtt = math.nan if rtt_ms is None else rtt_ms
    return Probe(sent_at, rtt, rtt, float(rtt_ms is None), series)


@dataclass(frozen=True, slots=True, eq=False)
class RoundTrips:
    """The probes of one series as columns, in order of time."""

    format: str
    sent_at: IntArray
    rtt_ms: FloatArray
    least_ms: FloatArray
    loss: FloatArray
    notes: tuple[str, ...] = ()
    """What the file held beside them, or cannot tell."""

    def during(self, start: Instant, end: Instant) -> RoundTrips:
        rows = slice(*np.searchsorted(self.sent_at, (start, end)))
        columns = self.sent_at[rows], self.rtt_ms[rows], self.least_ms[rows], self.loss[rows]
        return RoundTrips(self.format, *columns, self.notes)


def read_measurements(path: Path, series: str | None = None) -> RoundTrips:
    """`series` names one of a file's probes, targets or hops. Raises "bad-measurements"."""
    with reading("bad-measurements", path):
        text = read_user_text(path).lstrip()
        notes = Counter[str]()
        if "icmp_seq=" in text[:10_000] and not text.startswith("{"):
            name = "ping"
            probes = _ping(text, notes)
        elif text.startswith(("{", "[")):
            name, probes = _json(text, notes)
        else:
            name, probes = _table(text, notes)
        chosen = sorted(_one_series(list(probes), series), key=lambda probe: probe.sent_at)
        if all(probe.rtt_ms != probe.rtt_ms for probe in chosen):
            raise ValueError(f"it has no round trip that was measured; known are {_FORMATS}")
    sent_at = np.array([probe.sent_at for probe in chosen], dtype=np.int64)
    rtt_ms, least_ms, loss = np.array([probe[1:4] for probe in chosen]).T
    told = tuple(note.format(f"{count:,}") for note, count in notes.items())
    return RoundTrips(name, sent_at, rtt_ms, least_ms, loss, told)


def _one_series(probes: list[Probe], wanted: str | None) -> list[Probe]:
    counts = Counter(probe.series for probe in probes)
    if wanted in counts or (wanted is None and len(counts) < 2):
        return [probe for probe in probes if wanted in (None, probe.series)]
    if not any(counts):
        raise ValueError("it holds one series, without a name: leave --series out")
    known = ", ".join(f"{name} ({count:,})" for name, count in counts.most_common(12))
    more = f" and {len(counts) - 12:,} more" if len(counts) > 12 else ""
    raise ValueError(f"name one of its series with --series: {known}{more}")


# --- ping -D --------------------------------------------------------------------------------------

_REPLY = re.compile(r"\[([\d.]+)\] \d+ bytes from .*icmp_seq=(\d+) .*time=([\d.]+) ms(.*)")
_NO_REPLY = re.compile(r"PING |--- |\d+ packets transmitted|rtt min|.*no answer yet|\s*$")
_SEQUENCE = 1 << 16


def _ping(text: str, notes: Counter[str]) -> Iterable[Probe]:
    """The stamp is of the reply. A number that no reply has was lost, between its neighbours."""
    replies: dict[int, Probe] = {}
    number: int | None = None
    for line_number, line in enumerate(text.splitlines(), start=1):
        if line.startswith("PING "):  # of the next of several joined files
            yield from _with_losses(replies)
            replies = {}
            number = None
        if found := _REPLY.match(line):
            with reading("bad-measurements", f"line {line_number}"):
                rtt_ms = parse_number(found[3], "the time")
                answered_at = parse_instant(found[1])
            ahead = (int(found[2]) - (number or 0) + _SEQUENCE // 2) % _SEQUENCE - _SEQUENCE // 2
            number = int(found[2]) if number is None else number + ahead
            if number in replies:
                notes["duplicate replies, left out: {}"] += 1
            replies.setdefault(number, _packet(answered_at - round(rtt_ms * MILLISECOND), rtt_ms))
        elif re.match(r"\d+ bytes from ", line):
            raise ValueError(f"line {line_number} has no time stamp: measure with ping -D")
        elif not _NO_REPLY.match(line):
            notes["lines that are no replies: {}"] += 1
    yield from _with_losses(replies)


def _with_losses(replies: Mapping[int, Probe]) -> Iterator[Probe]:
    numbers = sorted(replies)
    for before, after in pairwise(numbers):
        begin = replies[before].sent_at
        length = replies[after].sent_at - replies[before].sent_at
        for lost in range(1, after - before):
            yield _packet(begin + length * lost // (after - before), None)
    yield from replies.values()


# --- JSON -----------------------------------------------------------------------------------------


class _IrttStamp(msgspec.Struct):
    wall: int


class _IrttClient(msgspec.Struct):
    send: _IrttStamp


class _IrttStamps(msgspec.Struct):
    client: _IrttClient


class _IrttTrip(msgspec.Struct):
    timestamps: _IrttStamps
    delay: dict[str, int] = {}
    """In ns; empty for a packet that was lost."""


class _Irtt(msgspec.Struct):
    round_trips: list[_IrttTrip]


class _AtlasReply(msgspec.Struct):
    rtt: float | None = None
    dup: int = 0
    error: str | None = None


class _AtlasResult(msgspec.Struct):
    type: str
    timestamp: int
    prb_id: int
    dst_addr: str | None = None
    dst_name: str | None = None
    result: msgspec.Raw = msgspec.Raw(b"[]")


def _json(text: str, notes: Counter[str]) -> tuple[str, Iterable[Probe]]:
    try:
        if '"round_trips"' in text:
            trips = msgspec.json.decode(text, type=_Irtt).round_trips
            times = ((trip.timestamps.client.send.wall, trip.delay.get("rtt")) for trip in trips)
            return "irtt", [_packet(at, rtt and rtt / MILLISECOND) for at, rtt in times]
        if text.startswith("["):
            results = msgspec.json.decode(text, type=list[_AtlasResult])
        else:
            results = msgspec.json.Decoder(_AtlasResult).decode_lines(text)
        return "RIPE Atlas", list(_atlas(results, notes))
    except msgspec.DecodeError as error:
        raise ValueError(f"{error}; known are {_FORMATS}") from None


def _atlas(results: Iterable[_AtlasResult], notes: Counter[str]) -> Iterator[Probe]:
    """All packets of a result have its time stamp, in whole seconds."""
    for result in results:
        if result.type != "ping":
            notes["results of no ping, left out: {}"] += 1
            continue
        series = f"{result.prb_id}@{result.dst_addr or result.dst_name}"
        replies = msgspec.json.decode(result.result, type=list[_AtlasReply])
        if not replies:
            notes["results without packets: {}"] += 1
        for reply in replies:
            if reply.dup or reply.error is not None:
                notes["duplicates and errors of the probe, left out: {}"] += 1
            else:
                yield _packet(parse_instant(str(result.timestamp)), reply.rtt, series)


# --- CSV ------------------------------------------------------------------------------------------

_TIME = "TIMESTAMP(_START)?"
_RTT = "RTT(_MS)?|PING_AVG|POP_PING_LATENCY"


def _table(text: str, notes: Counter[str]) -> tuple[str, Iterable[Probe]]:
    try:
        rows = read_table(text, lambda header: all(column_like(header, c) for c in (_TIME, _RTT)))
    except InputError:
        raise ValueError(f"{describe(text)}; known are {_FORMATS}") from None
    name = "LENS"
    probes = []
    for row in rows:
        try:
            cells = cells_of(row)
            if rtt := cells.get("RTT", cells.get("RTT_MS")):
                probes.append(_lens_row(cells, rtt))
            elif probe := _wetlinks_row(cells):
                name = "WetLinks"
                probes.append(probe)
            else:
                notes["rows without a round trip or a loss: {}"] += 1
        except ValueError as error:
            raise ValueError(f"line {row.line}: {error}") from None
    if name == "LENS" and probes and "UPLINK" not in cells:
        notes["this format lists no lost packets"] += 1
    return name, probes


def _lens_row(cells: Mapping[str, str], rtt: str) -> Probe:
    """In irtt's rows -1 is a loss, and the time is of sending; in ping's it is of the reply."""
    at = parse_instant(cells[column_like(cells, _TIME)])
    rtt_ms = parse_number(rtt, "rtt", -1)
    if rtt_ms <= 0:
        return _packet(at, None)
    return _packet(at if "UPLINK" in cells else at - round(rtt_ms * MILLISECOND), rtt_ms)


def _wetlinks_row(cells: Mapping[str, str]) -> Probe | None:
    """Of net_ping, net_traceroute, starlink and analysis_data. Losses are in percent."""

    def number(pattern: str, most: float = math.inf) -> float:
        column = column_like(cells, pattern)
        is_known = cells.get(column, "").lower() not in ("", "nan") and column
        return parse_number(cells[column], column.lower(), -1, most) if is_known else math.nan

    mean_ms = number(_RTT)
    loss = number("(PING_)?PACKET_LOSS|PING_DROP", 100) / 100
    if not (mean_ms > 0 or loss == 1):
        return None
    at = parse_instant(cells[column_like(cells, _TIME)])
    best_ms = number("PING_BEST")
    target = cells.get("TARGET") or cells.get("PING_TARGET")
    series = "@".join(filter(None, (cells.get("SITE_NAME"), target, cells.get("HOP"))))
    if loss == 1:
        return _packet(at, None, series)
    return Probe(at, mean_ms, best_ms if best_ms > 0 else mean_ms, loss, series)
