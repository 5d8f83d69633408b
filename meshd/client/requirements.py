"""Adds the wheels of a Python job's requirements to the job, for each platform that may run it."""

import logging
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from math import inf
from pathlib import Path
from typing import Any

from meshd.base.names import fold
from meshd.base.python_version import python_platform, python_version
from meshd.client.connection import Client
from meshd.host.adapters.terminal import working
from meshd.host.dependencies.origins import HeaderTable, Origins, project_folder
from meshd.host.dependencies.portability import fit_every_python
from meshd.host.dependencies.resolve import ResolvedWheel, check_requirements, resolve
from meshd.host.jobfiles.build import BuiltJob
from meshd.host.jobfiles.content import Content
from protocols.errors import InputError
from protocols.jobspec import NAMED_NODES_MAX, PLATFORMS_MAX
from protocols.platforms import ANY_PYTHON, patch_in, platform_in, pythons_in, substitutes_python

_log = logging.getLogger("meshd")


def add_requirements(
    client: Client,
    job: BuiltJob,
    requirements: Iterable[str],
    *,
    folder: Path | None = None,
    header: HeaderTable | None = None,
    may_wait: bool = False,
    is_portable: bool = False,
    warn: Callable[[str], None] = _log.warning,
) -> None:
    """Resolve requirements for the Python that a job names, and add their wheels to it.

    Args:
        job: The job, whose specification and blobs are changed.
        requirements: The packages, as pip takes them.
        folder: A folder of the project whose sources apply. The default is `project_folder`.
        header: The script that the job runs, with its own sources.
        may_wait: Whether the job may wait for a node. If none qualifies yet, it then gets the
            wheels for this machine's platform.
        is_portable: Whether the program itself runs under any Python, unlike a pickled function.
            If its wheels do too, a node that lacks the job's Python uses its own.
        warn: Receives a message for each kind of node that is left out for lack of a wheel.

    Raises:
        InputError: "bad-requirement" if the requirements can be met on none of the platforms.
        MeshError: "no-candidates" if no node can run the job, or "no-uv".
    """
    wanted = check_requirements(requirements)
    if not wanted:
        return
    python = job.spec["python"]
    nodes = eligible_nodes(client, job.spec["placement"])
    own = (python_platform(), sys.version_info.micro if python == python_version() else 0)
    offered = _targets(nodes, python, own[1] if is_portable else None)
    if not offered and not may_wait:
        client.post("/v1/jobs/check", spec=job.spec, id=None)  # Refuse before any download.
    folder = folder or project_folder(wanted, header[0] if header else None)
    origins = Origins.from_folder(folder, wanted, header)
    served, failures = _resolve_each(wanted, origins, python, set(offered.values()) or {own})
    if not served:
        raise InputError("bad-requirement", "\n".join(failures))
    for failure in failures:
        warn(f"some nodes are not used, because {failure}")
    _add_environments(job, served, offered)
    paths = {wheel.path for _, wheels in served.values() for wheel in wheels}
    if is_portable and len(served) < PLATFORMS_MAX and fit_every_python(wanted, paths):
        job.spec["environments"][ANY_PYTHON] = []


def _targets(
    nodes: Mapping[str, Sequence[str]], python: str, default_patch: int | None
) -> dict[str, tuple[str, int]]:
    """Return the platform and the patch release of Python for which to resolve, for each node.

    Args:
        nodes: The features of each node.
        default_patch: The patch release for a node that would use another Python instead, or None
            to leave such nodes out.
    """
    targets = {}
    for node, features in nodes.items():
        if (platform := platform_in(features)) and python in pythons_in(features):
            targets[node] = (platform, patch_in(features, python))
        elif platform and default_patch is not None and substitutes_python(features):
            targets[node] = (platform, default_patch)
    return targets


def _add_environments(
    job: BuiltJob,
    served: Mapping[str, tuple[int, list[ResolvedWheel]]],
    offered: Mapping[str, tuple[str, int]],
) -> None:
    """Add the wheels of each platform to a job, and keep it from nodes whose Python is too old."""
    # The scheduler compares only platforms and minor versions, so it is told which nodes fit.
    oldest = {platform: patch for platform, (patch, _) in served.items()}
    fitting = [node for node, (name, patch) in offered.items() if patch >= oldest.get(name, inf)]
    if any(patch < oldest.get(name, 0) for name, patch in offered.values()):
        job.spec["placement"]["nodes"] = fitting[:NAMED_NODES_MAX]
    job.spec["environments"] = {}
    for platform, (_, wheels) in served.items():
        job.spec["environments"][platform] = [wheel.cid for wheel in wheels]
        job.blobs.blobs.update({wheel.cid: Content.of(Path(wheel.path)) for wheel in wheels})


def _resolve_each(
    wanted: Sequence[str], origins: Origins, python: str, targets: set[tuple[str, int]]
) -> tuple[dict[str, tuple[int, list[ResolvedWheel]]], list[str]]:
    """Resolve requirements for each platform, with the oldest patch release that can meet them.

    Args:
        wanted: The checked requirements.
        origins: Where the project takes its packages from.
        python: The minor version of Python.
        targets: The pairs of a platform and a patch release that the nodes offer.

    Returns:
        The patch release and the wheels for each platform that is served, and the failures.
    """
    platforms = sorted({platform for platform, _ in targets})
    failures = [f"at most {PLATFORMS_MAX} platforms are served"] * (len(platforms) > PLATFORMS_MAX)
    served: dict[str, tuple[int, list[ResolvedWheel]]] = {}
    for platform, patch in sorted(targets):
        if platform in served or platform not in platforms[:PLATFORMS_MAX]:
            continue
        try:
            with working(f"fetching the requirements for {platform}"):
                served[platform] = (patch, resolve(wanted, f"{python}.{patch}", platform, origins))
        except InputError as error:
            where = f"Python {python}.{patch} on {platform}"
            failures.append(f"the requirements cannot be met for {where}: {error.message}")
    return served, failures


def eligible_nodes(
    client: Client, placement: Mapping[str, Any], key: str = "node"
) -> dict[str, list[str]]:
    """Return the features of the nodes that may run a command with this placement.

    Args:
        key: The column of `meshd nodes` by which the result is keyed, by default the node's id.
    """
    known = client.get("/v1/nodes")
    rows = [
        row
        for row in known
        if row["state"] != "left"
        and set(placement["labels"]) <= set(row["labels"])
        and (row["me"] or row["kinds"] is None or "command" in row["kinds"])
    ]
    named = _nodes_meant(placement["nodes"], known)
    if named and all(named):  # Only the daemon can resolve an abbreviated id, so all nodes count.
        wanted = set().union(*named)
        rows = [row for row in rows if row["node"] in wanted]
    return {row[key]: row.get("features", []) for row in rows}


def _nodes_meant(texts: Iterable[str], rows: Sequence[Mapping[str, Any]]) -> list[set[str]]:
    """Return the ids of the nodes that each id, name, site or pattern of names means."""
    spelt = defaultdict(set)
    for row in rows:
        for spelling in (row["node"], row["name"], row["site"] or row["name"]):
            spelt[fold(spelling)].add(row["node"])
    return [
        {row["node"] for row in rows if fnmatchcase(row["name"], text)}
        if "*" in text
        else spelt[fold(text)]
        for text in texts
    ]
