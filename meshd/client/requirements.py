"""Adds the wheels of a Python job's requirements to the job, for each platform that may run it."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from meshd.base.python_version import python_platform
from meshd.client.connection import Client
from meshd.host.adapters.terminal import working
from meshd.host.dependencies.resolve import check_requirements, resolve
from meshd.host.jobfiles.build import BuiltJob
from meshd.host.jobfiles.content import Content
from protocols.errors import InputError
from protocols.jobspec import PLATFORMS_MAX
from protocols.platforms import platform_in, pythons_in

_log = logging.getLogger("meshd")


def add_requirements(
    client: Client,
    job: BuiltJob,
    requirements: Iterable[str],
    *,
    may_wait: bool = False,
    warn: Callable[[str], None] = _log.warning,
) -> None:
    """Resolve requirements for the Python that a job names, and add their wheels to it.

    Args:
        client: The connection to the daemon, which knows the nodes' platforms.
        job: The job, whose specification and blobs are changed.
        requirements: The packages, as pip takes them.
        may_wait: Whether the job may wait for a node. If none qualifies yet, it then gets the
            wheels for this machine's platform.
        warn: Receives a message for each platform that is left out because it lacks a wheel.

    Raises:
        InputError: "bad-requirement" if the requirements can be met on none of the platforms.
        MeshError: "no-candidates" if no node can run the job, or "no-uv".
    """
    wanted = check_requirements(requirements)
    if not wanted:
        return
    python = job.spec["python"]
    nodes = eligible_nodes(client, job.spec["placement"])
    offered = {platform_in(node) for node in nodes if python in pythons_in(node)}
    platforms = sorted(filter(None, offered))
    if not platforms and not may_wait:
        client.post("/v1/jobs/check", spec=job.spec, id=None)  # Refuse before any download.
    environments = {}
    failures = [f"at most {PLATFORMS_MAX} platforms are served"] * (len(platforms) > PLATFORMS_MAX)
    for platform in platforms[:PLATFORMS_MAX] or [python_platform()]:
        try:
            with working(f"fetching the requirements for {platform}"):
                wheels = resolve(wanted, python, platform)
        except InputError as error:
            where = f"Python {python} on {platform}"
            failures.append(f"the requirements cannot be met for {where}: {error.message}")
            continue
        environments[platform] = [wheel.cid for wheel in wheels]
        job.blobs.blobs.update({wheel.cid: Content.of(Path(wheel.path)) for wheel in wheels})
    if not environments:
        raise InputError("bad-requirement", "\n".join(failures))
    for failure in failures:
        warn(f"some nodes are not used, because {failure}")
    job.spec["environments"] = environments


def eligible_nodes(client: Client, placement: Mapping[str, Any]) -> list[list[str]]:
    """Return the features of each node that may run a command with these labels and node names."""
    rows = [
        row
        for row in client.get("/v1/nodes")
        if row["state"] != "left"
        and set(placement["labels"]) <= set(row["labels"])
        and (row["me"] or row["kinds"] is None or "command" in row["kinds"])
    ]
    names = set(placement["nodes"])
    named = [row for row in rows if names & {row["node"], row["name"], row["site"]}]
    # Only the daemon can resolve an abbreviated name, so all nodes count if there may be one.
    chosen = named if names and len(named) >= len(names) else rows
    return [row.get("features", []) for row in chosen]
