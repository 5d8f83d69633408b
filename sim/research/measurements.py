"""Readers for files of measured round-trip times (RTTs).

`read_measurements` detects the format from the content and returns a `RoundTrips`. This module
parses the JSON of irtt and RIPE Atlas; `ping_logs.py` and `measured_tables.py` parse the others.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec
import numpy as np

from meshd.base.intake.no_readings import NoReading, SkippedRows, doubtful_values, is_sentinel
from meshd.base.intake.text import describe
from meshd.host.adapters.user_files import read_user_text
from protocols.types import MILLISECOND
from sim.research.measured_tables import database_probes, table_probes
from sim.research.ping_logs import ping_probes
from sim.research.round_trips import DISH, Notes, Probe, RoundTrips, packet_probe
from sim.scenario.cells import parse_instant, reading

_FORMATS = (
    "a table with a time and a round trip, `ping -D`, irtt's JSON, ping results of RIPE Atlas, or "
    "the history and status of starlink-grpc-tools"
)
"""List of the supported measurement formats, for error messages."""

_SQLITE = b"SQLite format 3\0"
"""The first bytes of every SQLite database."""


def read_measurements(
    path: Path, series: str | None = None, columns: str | None = None
) -> RoundTrips:
    """Read one series of RTT measurements from a file in any supported format.

    Args:
        series: The series to read, if the file has several probes, targets or hops.
        columns: The columns of a table that hold the time and the RTT, as in `1,3` or `t,ping:us`.

    Raises:
        InputError: "bad-measurements" if the file is invalid or has no successful measurement, or
            if `series` does not select exactly one series.
    """
    with reading("bad-measurements", path):
        notes = Notes()
        name, probes = _probes(path, columns, notes)
        if columns and name != "table":
            raise ValueError(f"--columns is for tables, but the format is {name}")
        chosen = sorted(_one_series(list(probes), series), key=lambda probe: probe.sent_at)
        answered = [probe.rtt_ms for probe in chosen if probe.rtt_ms > 0]
        notes.update(doubtful_values(answered, "the round trip"))
        warnings = tuple(note.replace("{}", f"{count:,}") for note, count in notes.items())
        if all(probe.rtt_ms != probe.rtt_ms for probe in chosen):
            unread = "; ".join((*warnings, f"supported formats: {_FORMATS}"))
            reason = f"all {len(chosen):,} were lost" if chosen else unread
            raise ValueError(f"the file has no round trip that succeeded; {reason}")
    sent_at = np.array([probe.sent_at for probe in chosen], dtype=np.int64)
    rtt_ms, least_ms, loss = np.array([probe[1:4] for probe in chosen]).T
    return RoundTrips(name, sent_at, rtt_ms, least_ms, loss, warnings)


def _probes(path: Path, columns: str | None, notes: Notes) -> tuple[str, Iterable[Probe]]:
    """Return the name of a file's format, and the probes of all its series."""
    if _is_database(path):
        return DISH, database_probes(path, notes)
    text = read_user_text(path)
    start = text.lstrip()
    if "icmp_seq=" in start[:100_000] and not start.startswith("{"):
        return "ping", ping_probes(text, notes)
    if re.match(r"\{|\[\s*[{\]]", start):
        return _json(start, notes)
    found = table_probes(text, columns, notes)
    if found is None:
        raise ValueError(f"{describe(start)}; supported formats: {_FORMATS}")
    return found


def _is_database(path: Path) -> bool:
    try:
        if not path.is_file():  # the start of a pipe could not be read a second time
            return False
        with path.open("rb") as file:
            return file.read(len(_SQLITE)) == _SQLITE
    except OSError:
        return False  # `read_user_text` reports the reason


def _one_series(probes: list[Probe], wanted: str | None) -> list[Probe]:
    counts = Counter(probe.series for probe in probes)
    if wanted in counts or (wanted is None and len(counts) < 2):
        return [probe for probe in probes if wanted in (None, probe.series)]
    if not any(counts):
        raise ValueError("the file has a single, unnamed series: omit --series")
    known = ", ".join(f"{name} ({count:,})" for name, count in counts.most_common(12))
    more = f" and {len(counts) - 12:,} more" if len(counts) > 12 else ""
    raise ValueError(f"choose one of the file's series with --series: {known}{more}")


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


def _json(text: str, notes: Notes) -> tuple[str, Iterable[Probe]]:
    if '"dishGetHistory"' in text:
        advice = "record it with `dish_grpc_text.py bulk_history` of starlink-grpc-tools"
        raise ValueError(f"the dish's raw history has no times: {advice}")
    try:
        if '"round_trips"' in text:
            trips = msgspec.json.decode(text, type=_Irtt).round_trips
            times = ((trip.timestamps.client.send.wall, trip.delay.get("rtt")) for trip in trips)
            return "irtt", [packet_probe(at, rtt and rtt / MILLISECOND) for at, rtt in times]
        if text.startswith("["):
            results = msgspec.json.decode(text, type=list[_AtlasResult])
        else:
            results = msgspec.json.Decoder(_AtlasResult).decode_lines(text)
        return "RIPE Atlas", list(_atlas(results, notes))
    except msgspec.DecodeError as error:
        raise ValueError(f"{error}; supported formats: {_FORMATS}") from None


def _atlas(results: Iterable[_AtlasResult], notes: Notes) -> Iterator[Probe]:
    """Convert RIPE Atlas ping results to probes.

    All packets of one result share its timestamp, which has a resolution of one second.
    """
    skipped = SkippedRows()
    kept = 0
    for number, result in enumerate(results, start=1):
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
                continue
            with skipped.row(f"result {number}"):
                if reply.rtt and reply.rtt < 0 and is_sentinel(str(reply.rtt)):
                    raise NoReading(f"the round trip is {reply.rtt:g}")
                kept += 1
                yield packet_probe(parse_instant(str(result.timestamp)), reply.rtt, series)
    notes.update(skipped.notes(kept))
