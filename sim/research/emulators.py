"""Export of a `PathTrace` as a netem script, a Mahimahi trace or an ns-3 program.

The generated files come from `templates/`, where `@NAME@` is a placeholder for a value.
"""

import re
from collections.abc import Callable, Iterable
from pathlib import Path

import numpy as np

from meshd.base.names import not_found
from meshd.host.adapters.user_files import read_user_text
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Instant
from sim.report.study_folder import Findings
from sim.research.path_trace import PathTrace

OPPORTUNITY_BYTES = 1_504
"""Bytes that Mahimahi can deliver per line of its trace (one "delivery opportunity")."""
OPPORTUNITIES_MAX = 10_000_000
"""Maximum number of lines in an exported Mahimahi trace."""


def export_trace(trace: PathTrace, start: Instant, formats: Iterable[str], queue: int) -> Findings:
    """Generate the files that replay a path trace in each of the given emulators.

    Args:
        start: The time at which the trace begins, used for the timestamps that ns-3 prints.
        formats: Keys of `FORMATS`.
        queue: The queue length at each end of the emulated link, in packets.

    Raises:
        NotFound: "bad-format" for an unknown format.
        InputError: "study-too-large" if the Mahimahi trace would be empty or too long.
    """
    findings = Findings({})
    for name in formats:
        if name not in FORMATS:
            raise not_found("bad-format", "format", name, FORMATS)
        findings |= FORMATS[name](trace, start, queue)
    return findings


def _netem(trace: PathTrace, start: Instant, queue: int) -> Findings:
    # netem's limit includes packets in flight, so add the bandwidth-delay product to the queue.
    in_flight = trace.delay_ms * trace.rate_mbps * 1e3 / (8 * 1_500)
    limit = queue + int(np.ceil(in_flight.max()))
    return Findings({}, files={"netem.sh": _filled("netem.sh", LIMIT=limit)})


def _mahimahi(trace: PathTrace, start: Instant, queue: int) -> Findings:
    """Generate a Mahimahi rate trace and a script that applies the mean delay and loss.

    Raises:
        InputError: "study-too-large" if the trace would be empty or exceed `OPPORTUNITIES_MAX`
            lines.
    """
    is_up = trace.loss < 1
    length_ms = trace.length_ns // MILLISECOND
    step_bytes = is_up * trace.rate_mbps * 1e6 / 8 * trace.step_ns / SECOND
    reached = np.cumsum([0, *step_bytes]) / OPPORTUNITY_BYTES
    if not 1 <= reached[-1] <= OPPORTUNITIES_MAX:
        message = (
            f"a Mahimahi trace must have 1 to {OPPORTUNITIES_MAX:,} lines, not {reached[-1]:,.0f}"
        )
        raise InputError(
            "study-too-large", f"{message}: change --rate or --for, or name another --format"
        )
    packets = np.arange(1, int(reached[-1]) + 1)
    row = np.searchsorted(reached, packets) - 1
    steps = row + (packets - reached[row]) / np.diff(reached)[row]
    stamps_ms = np.ceil(steps * trace.step_ns / MILLISECOND).astype(np.int64)
    stamps_ms[-1] = length_ms  # Mahimahi loops the trace at its last timestamp
    delays = trace.delay_ms[is_up]
    loss = float(trace.loss[is_up].mean())
    delay_ms = round(float(delays.mean()))
    lost = (
        f"Mahimahi varies only the rate: a delay of {delays.min():.1f} to {delays.max():.1f} ms "
        f"becomes {delay_ms} ms, loss becomes {loss:.2%} throughout, and in "
        f"{(~is_up).sum() * trace.step_ns / SECOND:g} s without a path packets wait in the queue."
    )
    values = {"DELAY_MS": delay_ms, "LOSS": f"{loss:.6f}", "QUEUE": queue, "LOST": lost}
    files = {
        "mahimahi.trace": "".join(f"{stamp}\n" for stamp in stamps_ms.tolist()),
        "mahimahi.sh": _filled("mahimahi.sh", **values),
    }
    return Findings({"mahimahi": lost}, files=files)


def _ns3(trace: PathTrace, start: Instant, queue: int) -> Findings:
    rows = zip(trace.delay_ms, trace.rate_mbps, trace.loss, strict=True)
    steps = "\n".join(f"    {{{delay:.6f}, {rate:.6f}, {loss:.6g}}}," for delay, rate, loss in rows)
    values = {"START_S": f"{start / SECOND:.3f}", "STEP_MS": trace.step_ns // MILLISECOND}
    program = _filled("sky-path.cc", STEPS=steps, QUEUE=queue, **values)
    return Findings({}, files={"sky-path.cc": program})


FORMATS: dict[str, Callable[[PathTrace, Instant, int], Findings]] = {
    "netem": _netem,
    "mahimahi": _mahimahi,
    "ns3": _ns3,
}
"""The exporter for each value of `meshsim path --format`."""


def _filled(template: str, **values: object) -> str:
    """Return the text of a template with each `@NAME@` replaced by `values["NAME"]`."""
    text = read_user_text(Path(__file__).with_name("templates") / template)
    return re.sub(r"@([A-Z_]+)@", lambda found: str(values[found[1]]), text)
