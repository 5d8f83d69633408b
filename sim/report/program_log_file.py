"""Writes `programs.log`, the text file with the log records of a run's spawned programs."""

from pathlib import Path

from meshd.base.escaping import for_terminal
from meshd.orbits.sky import format_time
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration
from sim.outcomes.outcome import Outcome
from sim.outcomes.program_log import ProgramRecord

PROGRAM_LOG_FILE = "programs.log"
"""Name of the programs' log in a run's folder."""


def write_program_log(folder: Path, outcome: Outcome) -> None:
    """Write the log, if there are records. Every line names its time and source, for `grep`."""
    if not outcome.program_log:
        return
    with (folder / PROGRAM_LOG_FILE).open("w", encoding="utf-8") as file:
        for record in outcome.program_log:
            time = f"{format_time(record.at)} +{elapsed_text(record.at - outcome.start)}"
            prefix = f"{time} {for_terminal(record.node)} {record.program} {record.level}"
            text = remarks_on(record) + record.text
            file.write(f"{prefix} " + text.replace("\n", f"\n{prefix} | ") + "\n")


def remarks_on(record: ProgramRecord) -> str:
    """Return the remarks that precede a record's text: a gap before it, and a wrong clock."""
    remarks = f"[earlier records omitted: {record.dropped:,}] " if record.dropped else ""
    if abs(record.clock - record.at) >= MILLISECOND:
        remarks += f"[clock {(record.clock - record.at) / SECOND:+,.3f} s] "
    return remarks


def elapsed_text(elapsed_ns: Duration) -> str:
    """Format a duration as hours, minutes and seconds, such as `26:05:09.250`."""
    hours, rest = divmod(max(0, elapsed_ns), HOUR)
    minutes, rest = divmod(rest, MINUTE)
    return f"{hours:02}:{minutes:02}:{rest // SECOND:02}.{rest % SECOND // MILLISECOND:03}"
