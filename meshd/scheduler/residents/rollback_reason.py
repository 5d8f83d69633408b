"""Keeps the reason for a rollback, which the output of the older version would soon displace."""

from __future__ import annotations

import re

from protocols.resident import LOG_CHARS_MAX, ResidentReport, ResidentState

_FAILURE = re.compile(r"\[version \d+ failed: .*\]\n")
"""The note with which a supervisor ends the output of a failed run, also in release 0.9.0."""

_ROLLBACK = re.compile(r"\[version \d+ was rolled back .*\]\n")
"""The note with which it ends the output of a rejected version."""


def last_failed_run(log: str, error: str = "") -> str:
    """Return the part of a log from the start of the last rejected run up to its rollback.

    The whole log is returned if it no longer shows where these are.

    Args:
        error: The run's failure, which is added if later output has displaced it.
    """
    end = max((note.end() for note in _ROLLBACK.finditer(log)), default=len(log))
    starts = [0, 0, *(note.end() for note in _FAILURE.finditer(log, 0, end))]
    output = log[starts[-2] : end]
    return (output if error in output else f"{output}[{error}]\n")[-LOG_CHARS_MAX:]


def reason_in(report: ResidentReport, last: ResidentReport | None) -> str:
    """Return the reason for the rollback that a report shows, or "" if it shows none.

    A node of release 0.9.0 reports no reason. It is then taken from the log of the first report
    after the rollback, and passed on to each later report until the node gets another version.
    """
    is_behind = 0 < report.version < report.ordered
    if report.rollback or not is_behind:
        return report.rollback
    if last and last.rollback and (last.ordered, last.version) == (report.ordered, report.version):
        return last.rollback
    has_rolled_back = ResidentState.parse(report.state).shows_rollback(is_behind=True)
    is_noted = f"[version {report.ordered} was rolled back " in report.log
    if is_noted and has_rolled_back:
        return last_failed_run(report.log)
    return report.error if report.state == ResidentState.ROLLED_BACK else ""
