"""Readers for files of measured round-trip times (RTTs).

The supported data sets are LENS (irtt's JSON, `ping -D` output, and the CSV form of each), RIPE
Atlas and WetLinks. `read_measurements` detects the format from the content and returns a
`RoundTrips`.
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
"""List of the supported measurement formats, for error messages."""


class Probe(NamedTuple):
    """One RTT measurement: a single packet, or a table row that summarises several packets."""

    sent_at: Instant
    rtt_ms: float
    """RTT of the packet, or the mean RTT of several. It is NaN if all were lost."""
    least_ms: float
    """Minimum RTT among the probe's packets, or NaN if all were lost."""
    loss: float
    """Fraction of the probe's packets that were lost, or NaN if the file does not say."""
    series: str = ""
    """Name of the probe's series (source, target and hop), or "" if the format has none."""


def _packet(sent_at: Instant, rtt_ms: float | None, series: str = "") -> Probe:
    """Return the `Probe` for a single packet. An `rtt_ms` of None means that it was lost."""
    rtt = math.nan if rtt_ms is None else rtt_ms
    return Probe(sent_at, rtt, rtt, float(rtt_ms is None), series)


@dataclass(frozen=True, slots=True, eq=False)
class RoundTrips:
    """One series of RTT measurements, as arrays of the `Probe` fields sorted by send time."""

    format: str
    """Name of the detected file format, such as "irtt" or "RIPE Atlas"."""
    sent_at: IntArray
    rtt_ms: FloatArray
    least_ms: FloatArray
    loss: FloatArray
    notes: tuple[str, ...] = ()
    """Warnings for the user about skipped records and limitations of the file's format."""

    def during(self, start: Instant, end: Instant) -> RoundTrips:
        """Return the probes that were sent in the interval [start, end)."""
        rows = slice(*np.searchsorted(self.sent_at, (start, end)))
        columns = self.sent_at[rows], self.rtt_ms[rows], self.least_ms[rows], self.loss[rows]
        return RoundTrips(self.format, *columns, self.notes)


def read_measurements(path: Path, series: str | None = None) -> RoundTrips:
    """Read one series of RTT measurements from a file in any supported format.

    Args:
        series: The series to read, if the file has several probes, targets or hops.

    Raises:
        InputError: "bad-measurements" if the file is invalid or has no successful measurement, or
            if `series` does not select exactly one series.
    """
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
            raise ValueError(
                f"the file has no round trip that succeeded; supported formats: {_FORMATS}"
            )
    sent_at = np.array([probe.sent_at for probe in chosen], dtype=np.int64)
    rtt_ms, least_ms, loss = np.array([probe[1:4] for probe in chosen]).T
    warnings = tuple(note.format(f"{count:,}") for note, count in notes.items())
    return RoundTrips(name, sent_at, rtt_ms, least_ms, loss, warnings)


def _one_series(probes: list[Probe], wanted: str | None) -> list[Probe]:
    counts = Counter(probe.series for probe in probes)
    if wanted in counts or (wanted is None and len(counts) < 2):
        return [probe for probe in probes if wanted in (None, probe.series)]
    if not any(counts):
        raise ValueError("the file has a single, unnamed series: omit --series")
    known = ", ".join(f"{name} ({count:,})" for name, count in counts.most_common(12))
    more = f" and {len(counts) - 12:,} more" if len(counts) > 12 else ""
    raise ValueError(f"choose one of the file's series with --series: {known}{more}")


# --- ping -D --------------------------------------------------------------------------------------

_REPLY = re.compile(r"\[([\d.]+)\] \d+ bytes from .*icmp_seq=(\d+) .*time=([\d.]+) ms(.*)")
"""Pattern for a reply line of `ping -D`. It captures timestamp, sequence number and RTT."""

_NO_REPLY = re.compile(r"PING |--- |\d+ packets transmitted|rtt min|.*no answer yet|\s*$")
"""Pattern for the lines of ping output that are skipped silently, such as headers and totals."""

_SEQUENCE = 1 << 16
"""Modulus at which 16-bit ICMP sequence numbers wrap around."""


def _ping(text: str, notes: Counter[str]) -> Iterable[Probe]:
    """Parse the output of `ping -D` into probes.

    A line's timestamp is the arrival time of the reply, so the RTT is subtracted to get the send
    time. Gaps in the sequence numbers count as lost packets.
    """
    replies: dict[int, Probe] = {}
    number: int | None = None
    for line_number, line in enumerate(text.splitlines(), start=1):
        if line.startswith("PING "):  # concatenated outputs each start a new sequence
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
            raise ValueError(f"line {line_number} has no timestamp: measure with ping -D")
        elif not _NO_REPLY.match(line):
            notes["lines that are not replies: {}"] += 1
    yield from _with_losses(replies)


def _with_losses(replies: Mapping[int, Probe]) -> Iterator[Probe]:
    """Yield the replies and, for each missing sequence number, a loss at an interpolated time."""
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
    """Delays in ns by irtt's name for them, such as "rtt". Empty if the packet was lost."""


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
        raise ValueError(f"{error}; supported formats: {_FORMATS}") from None


def _atlas(results: Iterable[_AtlasResult], notes: Counter[str]) -> Iterator[Probe]:
    """Convert RIPE Atlas ping results to probes.

    All packets of one result share its timestamp, which has a resolution of one second.
    """
    for result in results:
        if result.type != "ping":
            notes["results that are not pings, left out: {}"] += 1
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
"""Pattern for the name of the timestamp column in LENS and WetLinks CSV files."""

_RTT = "RTT(_MS)?|PING_AVG|POP_PING_LATENCY"
"""Pattern for the name of the RTT column in LENS and WetLinks CSV files."""


def _table(text: str, notes: Counter[str]) -> tuple[str, Iterable[Probe]]:
    """Parse a LENS or WetLinks CSV file and return the format's name and the probes."""
    try:
        rows = read_table(text, lambda header: all(column_like(header, c) for c in (_TIME, _RTT)))
    except InputError:
        raise ValueError(f"{describe(text)}; supported formats: {_FORMATS}") from None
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
    """Convert one row of a LENS CSV file to a probe. An RTT of 0 or -1 marks a lost packet.

    Rows from irtt, which have an uplink column, are stamped with the send time. Rows from ping are
    stamped with the arrival time of the reply.
    """
    at = parse_instant(cells[column_like(cells, _TIME)])
    rtt_ms = parse_number(rtt, "rtt", -1)
    if rtt_ms <= 0:
        return _packet(at, None)
    return _packet(at if "UPLINK" in cells else at - round(rtt_ms * MILLISECOND), rtt_ms)


def _wetlinks_row(cells: Mapping[str, str]) -> Probe | None:
    """Convert one WetLinks row to a probe, or return None if it has no RTT and is not a total loss.

    This handles the files net_ping, net_traceroute, starlink and analysis_data, which give loss in
    percent.
    """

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
