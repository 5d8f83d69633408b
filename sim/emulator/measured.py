"""Reading a link's measured capacity and delay, from Mahimahi's format or from a `trace.csv`.

Each line of a Mahimahi trace is a millisecond in which one full packet may leave, and the trace
repeats after its last line. LeoCC's recordings of Starlink add a file in which each line is the
one-way delay, in milliseconds, for 10 ms.
"""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np

from meshd.host.adapters.user_files import read_user_text
from meshd.orbits.contacts.trajectory import FloatArray
from protocols.errors import InputError
from protocols.types import MILLISECOND
from sim.emulator.schedule import LinkTrace
from sim.research.inputs import parse_number, reading
from sim.research.path_trace import TRACE_FILE, read_trace

PACKET_BYTES = 1_500
"""Size of the IP packet that one line of a Mahimahi trace lets through."""

DELAY_STEP_NS = 10 * MILLISECOND
"""Time for which each line of a file of delays holds."""

TRACE_MS_MAX = 3_600_000
"""Maximum length of a Mahimahi trace, which is held in memory with a rate for each millisecond."""

ONE_WAY_MS_MAX = 60_000
"""Largest value in a file of delays."""

_CODE = "bad-path-trace"
"""The error code of a measured trace that cannot be read."""


def read_link_trace(path: Path) -> LinkTrace:
    """Read a measured trace. Each of its files may be compressed.

    Args:
        path: A `trace.csv` of `meshsim path` or its folder, a Mahimahi trace, or a folder that
            holds a Mahimahi trace named `capacity.*` and, optionally, delays named `delay.*`.

    Raises:
        InputError: "bad-path-trace" if a file is malformed, and "unreadable-file" if it cannot be
            read.
    """
    if not path.is_dir():
        is_table = re.search(r"time[_ -]s", read_user_text(path).lower())
        return _read_table(path) if is_table else _read_mahimahi(path, None)
    if capacity := _only_file(path, "capacity"):
        return _read_mahimahi(capacity, _only_file(path, "delay"))
    if table := _only_file(path, TRACE_FILE):
        return _read_table(table)
    raise InputError(_CODE, f"{path} holds neither capacity.txt nor {TRACE_FILE}")


def _only_file(folder: Path, stem: str) -> Path | None:
    """Return the file in a folder that has this name, with or without further suffixes."""
    found = sorted([*folder.glob(stem), *folder.glob(f"{stem}.*")])
    if len(found) > 1:
        names = " and ".join(each.name for each in found)
        raise InputError(_CODE, f"{folder} holds {names}: remove all but one")
    return found[0] if found else None


def _read_table(path: Path) -> LinkTrace:
    trace = read_trace(path)
    rates_bps = tuple((trace.rate_mbps * 1e6).tolist())
    losses = tuple(trace.loss.tolist())
    return LinkTrace(trace.step_ns, rates_bps, trace.step_ns, _whole_ns(trace.delay_ms), losses)


def _read_mahimahi(capacity: Path, delay: Path | None) -> LinkTrace:
    stamps_ms = _read_numbers(capacity, "the time in ms", TRACE_MS_MAX)
    with reading(_CODE, capacity):
        if (fractions := stamps_ms[stamps_ms % 1 > 0]).size:
            raise ValueError(f"times must be whole milliseconds, not {fractions[0]:g}")
        if (falls := np.flatnonzero(np.diff(stamps_ms) < 0)).size:
            before, after = stamps_ms[falls[0] : falls[0] + 2]
            message = f"times must not decrease, but {after:.0f} follows {before:.0f}"
            raise ValueError(f"{message}; for a file of delays, name its folder")
        if not stamps_ms[-1]:
            raise ValueError("the last time, after which the trace repeats, must be above 0")
    length_ms = int(stamps_ms[-1])
    # A packet that leaves at time t is sent in the millisecond that ends at t.
    packets = np.bincount((stamps_ms.astype(np.int64) - 1) % length_ms, minlength=length_ms)
    rates_bps = tuple((packets * PACKET_BYTES * 8e3).tolist())
    delays_ms = _read_numbers(delay, "the delay in ms", ONE_WAY_MS_MAX) if delay else np.zeros(1)
    return LinkTrace(MILLISECOND, rates_bps, DELAY_STEP_NS, _whole_ns(delays_ms))


def _read_numbers(path: Path, what: str, most: float) -> FloatArray:
    """Read a file with one number from 0 to `most` on each line, ignoring blank lines."""
    lines = [line.strip() for line in read_user_text(path).splitlines()]
    values: dict[str, float] = {}
    with reading(_CODE, path):
        for number, line in enumerate(lines, 1):
            if line and line not in values:
                try:
                    values[line] = parse_number(line, what, 0, most)
                except ValueError as error:
                    raise ValueError(f"line {number}: {error}") from None
        if not values:
            raise ValueError(f"the file is empty; each line must give {what}")
    return np.array([values[line] for line in lines if line])


def _whole_ns(delays_ms: FloatArray) -> tuple[int, ...]:
    return tuple((delays_ms * MILLISECOND).round().astype(np.int64).tolist())
