"""Reading a link's measured capacity and delay, from Mahimahi's format or from a `trace.csv`.

Each line of a Mahimahi trace is a millisecond in which one full packet may leave, and the trace
repeats after its last line. LeoCC's recordings of Starlink add a file in which each line is the
one-way delay, in milliseconds, for 10 ms.
"""

import re
from pathlib import Path

import numpy as np

from meshd.base.intake.no_readings import NoReading, SkippedRows, doubtful_values, is_sentinel
from meshd.base.names import some_names
from meshd.host.adapters.user_files import read_user_text, warn_once
from meshd.orbits.contacts.trajectory import FloatArray
from protocols.errors import InputError
from protocols.types import MILLISECOND
from sim.emulator.schedule import LinkTrace
from sim.research.path_trace import TRACE_FILE, held_rows, read_trace
from sim.scenario.cells import parse_number, reading

PACKET_BYTES = 1_500
"""Size of the IP packet that one line of a Mahimahi trace lets through."""

DELAY_STEP_NS = 10 * MILLISECOND
"""Time for which each line of a file of delays holds."""

TRACE_MS_MAX = 3_600_000
"""Maximum length of a Mahimahi trace, which is held in memory with a rate for each millisecond."""

ONE_WAY_MS_MAX = 60_000
"""Largest value in a file of delays."""

_ENDING = r"(?:[_-]([^.]*)(?:\.txt)?(?:\.(?:gz|xz|zip))?|\..*)?"
"""Pattern for the end of a trace file's name. It captures a label, such as the 7 of `bw_7.txt`."""

_CAPACITY = f"(?:bw|capacity){_ENDING}"
"""Pattern for the name of a Mahimahi trace in a folder."""

_DELAY = f"delay{_ENDING}"
"""Pattern for the name of a file of delays in a folder."""

_NAMED_MAX = 8
"""Maximum number of a folder's files that one message names."""

_CODE = "bad-path-trace"
"""The error code of a measured trace that cannot be read."""


def read_link_trace(path: Path) -> LinkTrace:
    """Read a measured trace. Each of its files may be compressed.

    Args:
        path: A `trace.csv` of `meshsim path` or its folder, a Mahimahi trace, or a folder that
            holds a Mahimahi trace named `bw_N.*` or `capacity.*` and, optionally, delays named
            `delay_N.*` or `delay.*`. A warning names the folder's other files.

    Raises:
        InputError: "bad-path-trace" if a file is malformed, and "unreadable-file" if it cannot be
            read.
    """
    if path.is_dir():
        return _read_folder(path)
    if re.search(r"time[_ -]s", read_user_text(path).lower()):
        return _read_table(path)
    trace = _read_mahimahi(path, None)
    if re.fullmatch(_DELAY, path.name, re.IGNORECASE):
        warn_once("this file is read as capacity; for a file of delays, name its folder", path)
    elif re.fullmatch(_CAPACITY, path.name, re.IGNORECASE) and any(path.parent.glob("delay*")):
        warn_once("the delays beside this file are not used; to use them, name the folder", path)
    return trace


def _read_folder(folder: Path) -> LinkTrace:
    names = sorted(each.name for each in folder.glob("[!.]*"))
    # A plain name wins, so that `delay.txt` is chosen beside `delay_old.txt`.
    main = _only_file(folder, names, r"capacity(\..*)?", rf"{TRACE_FILE}(\..*)?", _CAPACITY)
    if not main:
        found = f"; name the folder of one trace (it holds {_listed(names)})" if names else ""
        message = f"{folder} holds neither bw_N.txt, capacity.txt nor {TRACE_FILE}{found}"
        raise InputError(_CODE, message)
    delay = ""
    if capacity := re.fullmatch(_CAPACITY, main, re.IGNORECASE):
        delay = _only_file(folder, names, r"delay(\..*)?", _DELAY)
        delays = re.fullmatch(_DELAY, delay, re.IGNORECASE)
        if delays and delays[1] and capacity[1] and delays[1] != capacity[1]:
            message = f"{folder} holds {main} and {delay}, whose names belong to different traces"
            raise InputError(_CODE, f"{message}: rename one if they are a pair")
        trace = _read_mahimahi(folder / main, folder / delay if delay else None)
    else:
        trace = _read_table(folder / main)
    others = [name for name in names if name not in (main, delay)]
    if not capacity and "CITATION.md" in names:  # `meshsim path` wrote the rest from this trace
        others = [name for name in others if re.fullmatch(f"{_CAPACITY}|{_DELAY}", name)]
    if others:
        warn_once(f"files that are not used: {_listed(others)}", folder)
    return trace


def _only_file(folder: Path, names: list[str], *patterns: str) -> str:
    """Return the name that matches the first pattern which matches any, or "" if none does."""
    for pattern in patterns:
        found = [name for name in names if re.fullmatch(pattern, name, re.IGNORECASE)]
        if len(found) > 1:
            raise InputError(_CODE, f"{folder} holds {_listed(found)}: remove all but one")
        if found:
            return found[0]
    return ""


def _listed(names: list[str]) -> str:
    return some_names(names, _NAMED_MAX)


def _read_table(path: Path) -> LinkTrace:
    trace = read_trace(path)
    rates_bps = tuple((trace.rate_mbps * 1e6).tolist())
    losses = tuple(trace.loss.tolist())
    return LinkTrace(trace.step_ns, rates_bps, trace.step_ns, _whole_ns(trace.delay_ms), losses)


def _read_mahimahi(capacity: Path, delay: Path | None) -> LinkTrace:
    stamps_ms = _read_numbers(capacity, "the time in ms", TRACE_MS_MAX, is_rising=True)
    stamps_ms = stamps_ms[~np.isnan(stamps_ms)]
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
    delays_ms = _read_delays(delay) if delay else np.zeros(1)
    return LinkTrace(MILLISECOND, rates_bps, DELAY_STEP_NS, _whole_ns(delays_ms))


def _read_delays(path: Path) -> FloatArray:
    """Read a file of delays. A line without a reading keeps its 10 ms, at the delay before it."""
    delays_ms = _read_numbers(path, "the delay in ms", ONE_WAY_MS_MAX)
    steps = np.flatnonzero(~np.isnan(delays_ms))
    for note in doubtful_values(delays_ms[steps].tolist(), "the delay"):
        warn_once(note, path)
    return delays_ms[steps[held_rows(steps, delays_ms.size)]]


def _read_numbers(path: Path, what: str, most: float, *, is_rising: bool = False) -> FloatArray:
    """Read a number from 0 to `most` from each line that is not blank, or NaN for no reading.

    Args:
        is_rising: Whether the numbers never decrease, so that a sentinel may be out of order.
    """
    lines = [line.strip() for line in read_user_text(path).splitlines()]
    filled = np.flatnonzero(list(map(bool, lines)))
    values: dict[str, float] = {}
    skipped = SkippedRows()
    with reading(_CODE, path):
        if not filled.size:
            raise ValueError(f"the file is empty; each line must give {what}")
        for number, line in enumerate(lines, 1):
            if line and line not in values:
                with skipped.row(f"line {number}"):
                    values[line] = parse_number(line, what, 0, most)
        found = np.array([values.get(line, np.nan) for line in lines if line])
        for at in _out_of_order(found) if is_rising else ():
            if is_sentinel(line := lines[filled[at]]):
                found[at] = np.nan
                with skipped.row(f"line {filled[at] + 1}"):
                    raise NoReading(f"{what} is {line}, which is out of order")
        for note in skipped.notes(int(np.isfinite(found).sum())):
            warn_once(note, path)
    return found


def _out_of_order(values: FloatArray) -> list[int]:
    """Return the index of each value that does not lie between its neighbours, which do rise."""
    before = values[:-2]
    middle = values[1:-1]
    after = values[2:]
    is_astray = (before <= after) & ((middle < before) | (middle > after))
    return [int(at) + 1 for at in np.flatnonzero(is_astray)]


def _whole_ns(delays_ms: FloatArray) -> tuple[int, ...]:
    return tuple((delays_ms * MILLISECOND).round().astype(np.int64).tolist())
