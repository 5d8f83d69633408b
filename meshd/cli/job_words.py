"""The phrases in which the `meshd job` commands describe shards, waits and traffic."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from meshd.cli.job_reuse import may_reuse
from meshd.cli.output import Columns, format_bytes, format_count, format_duration, format_ms
from meshd.client.connection import Client, job_path
from protocols.errors import MeshError

REASSIGNMENTS = {
    "displaced": "gave its place in a queue to more urgent work",
    "preempted": "was stopped for more urgent work, and will resume from any checkpoint",
    "outage": "lost its place to a planned outage of its node",
}
"""Plain words for the codes with which a shard makes way for another, or for an outage."""

PHASES_WITH_RESULT = ("finished", "delivered")
"""Phases in which a shard has produced its result."""


def describe_counts(job: dict[str, Any]) -> str:
    """Say how many of a running job's shards run, wait and have failed, as far as that is known."""
    counts = job["counts"]
    unfinished = counts["waiting"] + counts["offered"] + counts["held"]
    if leader := job.get("led_by"):
        return f"{unfinished} unfinished; {leader} leads the job, and knows which of them run"
    running = job.get("running", counts["held"])
    failed = job.get("failed", 0)
    text = f"{running} running, {unfinished - running - failed} waiting"
    return f"{text}, {failed} failed" if failed else text


def describe_phase(shard: dict[str, Any], job: dict[str, Any]) -> str:
    """Return a shard's phase for display. The unfinished shards of an ended job have stopped."""
    if shard.get("failed"):
        return "failed"
    if shard.get("reused"):
        return "reused"
    if shard["phase"] in PHASES_WITH_RESULT:
        return str(shard["phase"])
    if job["status"] != "running":
        return "stopped"
    if shard.get("run"):
        return str(shard["run"]["state"])
    return "unfinished" if job.get("led_by") else str(shard["phase"])


def describe_run_time(shard: dict[str, Any]) -> str | None:
    """Return how long a shard has run, or None if it has not begun or that is unknown."""
    if shard["phase"] in PHASES_WITH_RESULT:
        return f"{shard['wall_ms'] / 1e3:.3f} s"
    wall_ms = (shard.get("run") or shard)["wall_ms"]
    return f"{wall_ms / 1e3:.3f} s" if wall_ms else None


def with_runs(client: Client, job: dict[str, Any]) -> dict[str, Any]:
    """Return a job's details, with the `run` that its node reports added to each held shard."""
    held = [row for row in job["shard_list"] if row["phase"] == "held" and not row.get("failed")]
    if not held:
        return job
    try:
        answer = client.get(job_path(job.get("identity", job["job"]), "/runs"))
    except MeshError as error:  # The job's status matters more than its runs.
        answer = {"runs": [], "warnings": [f"its nodes were not asked: {error.message}"]}
    runs = {_run_key(run, run["node"]): run for run in answer["runs"]}
    for row in held:
        row["run"] = runs.get(_run_key(row, row["holder"]))
    return job | {"warnings": [*job.get("warnings", ()), *answer["warnings"]]}


def _run_key(row: dict[str, Any], node: str) -> tuple[int, str | None]:
    """Identify a run. Only a copy needs its node, and the holder may be a child job's host."""
    return row["shard"], node if row["copy"] else None


def describe_pass(shard: dict[str, Any]) -> str | None:
    """Describe the pass that a shard waits for, or return None if it waits for none."""
    awaited = shard.get("next_pass")
    if awaited is None:
        return None
    link = f"{awaited['source_name']} -> {awaited['target_name']}"
    return f"{awaited['carries']}: {link} at {awaited['begins_at'][:19]}Z"


def describe_shard_wait(shard: dict[str, Any]) -> str | None:
    """Describe what a shard waits for now, or else the next pass that it needs."""
    wait = shard.get("wait")
    if not wait or wait["reason"] == "pass":
        return describe_pass(shard) or awaited_by(shard)
    until = f", until {wait['until'][:19]}Z" if wait["until"] else ""
    return "; ".join(filter(None, (f"{awaited_by(shard)}{until}", describe_pass(shard))))


def shard_name(row: dict[str, Any]) -> str:
    """Return a shard's index, marked "(copy)" for a run that verifies it, or "(backup)"."""
    mark = " (backup)" if row.get("backup") else " (copy)" if row["copy"] else ""
    return f"{row['shard']}{mark}"


def describe_trouble(shard: dict[str, Any]) -> str | None:
    """Return why a shard last failed, and why it had to make way."""
    failure = f"{shard['message']} [{shard['code']}]" if shard["code"] else ""
    return "; ".join(filter(None, (failure, shard.get("note")))) or None


def awaited_by(job: dict[str, Any]) -> str | None:
    """Return what a job or a shard waits for, as a phrase that follows "waits for", or None."""
    return str(job["wait"]["message"]).removeprefix("waits for ") if job.get("wait") else None


def describe_wait(client: Client, job: dict[str, Any]) -> str | None:
    """Return `awaited_by`, with the pass over the job's region if it waits for a satellite."""
    wait = job.get("wait")
    if wait and wait["reason"] == "node" and not (wait["expected_start"] or wait["node_name"]):
        with suppress(MeshError):  # The job's status matters more than the forecast.
            if forecast := client.get(job_path(job["identity"], "/start"))["message"]:
                return f"a node that may run it: {forecast}"
    return awaited_by(job)


def describe_traffic(traffic: dict[str, Any]) -> str:
    """Describe the bytes that go up, go down and cross lasers, and what the figures lack."""
    kinds = {"up": "up_bytes", "down": "down_bytes", "across lasers": "laser_bytes"}
    lacking = f"; unknown: {', '.join(traffic['unknown'])}" if traffic["unknown"] else ""
    if any(traffic[key] is not None for key in kinds.values()):
        sizes = {name: traffic[key] for name, key in kinds.items()}
        parts = (
            f"{'unknown' if size is None else format_bytes(size)} {name}"
            for name, size in sizes.items()
        )
        return ", ".join(parts) + lacking
    if traffic["byte_hops"] is None:
        return "nothing goes up or down, because the mesh has no constellation"
    if lacking and not traffic["byte_hops"]:
        return lacking.removeprefix("; ")
    return f"{format_bytes(traffic['byte_hops'])} between nodes, counted on every link{lacking}"


def followed_log(client: Client, job: str, *, live: bool) -> Iterator[dict[str, Any]]:
    """Yield the entries of a job's log until it ends, and those that say what it waits for.

    Args:
        live: Whether to include standard output.
    """
    return client.lines(job_path(job, "/logs?follow=yes&waits=yes" + "&stdout=yes" * live))


def describe_completion(job: dict[str, Any]) -> str:
    """Say how many shards a completed job has had, how long it took, and on how many nodes."""
    reused = f", {job['reused']} reused" if may_reuse(job) else ""
    reassigned = f", {job['replaced']} reassigned" if job["replaced"] else ""
    return (
        f"{job['job']} {job['name']}: {format_count(job['shards'], 'shard')} in "
        f"{format_duration(job['took_ms'] / 1e3)} on "
        f"{format_count(job['holders'], 'node')}{reused}{reassigned}"
    )


def candidate_columns(rows: list[dict[str, Any]]) -> Columns:
    """Return the columns in which `meshd job explain` lists the candidates for a shard."""
    return {
        "NODE": "name",
        "RESULT AFTER": lambda row: format_ms(row["arrives_ms"]),
        **speed_column(rows),
        "KNOWN BY": lambda row: "its offer" if row["answered"] else "its beacon",
        "WHY": lambda row: f"chosen: {row['why']}" if row["chosen"] else row["why"],
    }


def speed_column(nodes: list[dict[str, Any]]) -> Columns:
    """Return the column of the nodes' compute speeds, or no column if none differs from 1."""
    if all(node.get("speed") in (None, 1) for node in nodes):
        return {}
    return {"SPEED": lambda node: f"{round(node['speed'], 3):g}" if node["speed"] else None}
