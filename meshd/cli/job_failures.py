"""Keeps the commands that follow a job from printing one failure several times."""

from typing import Any

from meshd.cli.output import format_count

RECENT_CHARS = 8_192
"""Number of characters of printed output that an error message need not quote again."""

COMPARED_SHARDS = 256
"""Number of shards, those that wrote last, whose retries are compared with their earlier run."""


class RetryFilter:
    """Holds back the log of a retried shard for as long as it repeats that of the failed run."""

    def __init__(self) -> None:
        self.recent = ""
        """The end of the text that has been let through."""
        self._runs: dict[tuple[int, bool], tuple[int, str, str]] = {}
        """Each shard's number of failures, its previous run's log, and its current run's log."""

    def fresh(self, row: dict[str, Any]) -> str:
        """Return the text to print for an entry of the log."""
        key = (row["shard"], row["copy"])
        failures = row.get("failures", 0)
        known, previous, current = self._runs.pop(key, (failures, "", ""))
        if failures > known:
            previous = current
            current = ""
        text: str = row["text"]
        self._runs[key] = (max(failures, known), previous, current + text)
        if len(self._runs) > COMPARED_SHARDS:
            del self._runs[next(iter(self._runs))]
        if previous.startswith(current + text):
            return ""
        if previous.startswith(current):
            text = current + text
        self.recent = (self.recent + text)[-RECENT_CHARS:]
        return text


def with_failed_shard(job: dict[str, Any], printed: str) -> dict[str, Any]:
    """Return a job's details with a message that names the failed shard, its node and attempts.

    Args:
        printed: The text that the user has just seen, which the message does not repeat.
    """
    message = job["message"]
    shards = [row for row in job["shard_list"] if row.get("failed") and row["message"] == message]
    if not message or not shards:
        return job
    cause, _, quoted = message.partition(": ")
    if message in printed:
        message = "for the reason above"
    elif quoted and all(line.strip() in printed for line in quoted.splitlines()):
        message = cause.removesuffix(", and its output ends with") + "; its output is above"
    shard = shards[0]
    node = f" on {shard['holder_name']}" if shard["holder_name"] else ""
    attempts = format_count(shard["failures"], "attempt")
    return job | {"message": f"shard {shard['shard']}{node}, after {attempts}, {message}"}
