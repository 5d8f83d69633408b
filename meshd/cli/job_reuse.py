"""The phrases that say what a job has reused, and when reuse works where a retry would not."""

from typing import Any

from meshd.cli.output import format_count

_LIMIT_REMEDIES = {
    "memory-limit": "raise --memory (limits.memory_mb in a job file)",
    "wall-limit": "raise limits.wall_s (--deadline without a job file)",
    "output-limit": "raise --output-size (limits.output_mb in a job file)",
    "scratch-limit": "write fewer files, free the disk or raise limits.scratch_mb in a job file",
    "fuel-limit": "raise limits.fuel",
    "out-files-limit": "leave less in out/",
    "task-limit": "make the program start fewer processes and threads, and wait for its children",
    "open-files-limit": "make the program close its files sooner",
}
"""The change that a job needs after exceeding each limit, which a retry would keep."""


def may_reuse(job: dict[str, Any]) -> bool:
    """Return whether a job's number of reused shards is worth showing, even if it is zero."""
    return bool(job.get("reuse") or job.get("reused"))


def describe_reuse(job: dict[str, Any]) -> list[str]:
    """Return a line that says how many shards a job has reused, or none for an ordinary job."""
    if not may_reuse(job):
        return []
    return [f"{job['job']} reused {job['reused']:,} of {format_count(job['shards'], 'shard')}"]


def advise_rerun(job: dict[str, Any]) -> list[str]:
    """Return the lines that say how to finish a failed job without repeating its finished work."""
    retry = f"to run the rest again: meshd job retry {job['job']}"
    resubmit = f"and submit a new job with --reuse {job['job']}"
    if remedy := _LIMIT_REMEDIES.get(job["code"]):
        return [f"to run the rest: {remedy}, {resubmit}"]
    if job["code"] == "deadline":
        return [retry, f"if the rest needs more time: raise --deadline, {resubmit}"]
    return [retry]
