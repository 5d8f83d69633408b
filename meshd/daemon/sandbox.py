"""Connects a daemon to the sandbox of its workers, and reports what that sandbox enforces."""

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from meshd.base.distribution import has_runtime
from meshd.daemon.api.schema import SandboxStatus
from meshd.daemon.api.socket_path import outside_folders
from meshd.host.adapters.certificate_authority import KEY
from meshd.host.adapters.laboratory_folder import LaboratoryFolder
from meshd.host.config import Config
from meshd.host.workers.sandbox.policy import UNCONFINED_ADVICE, Sandbox
from meshd.node.node import Node
from meshd.scheduler.jobs.job_ids import IdKind, parse_id
from protocols.errors import MeshError
from protocols.types import NodeId


@contextmanager
def hidden_from_jobs(home: Path, sandbox: Sandbox, trust: Iterable[str] = ()) -> Iterator[None]:
    """Hide a locked home and its control socket from jobs while its daemon runs.

    Args:
        trust: The files of the trusted operators. A key that lies beside one is hidden too.

    Raises:
        MeshError: If the control socket has no private folder.
    """
    keys = (Path(path).expanduser().resolve().parent / KEY for path in trust)
    sandbox.hide(*outside_folders(home), *filter(os.path.exists, keys))
    with sandbox.hiding_home(home):
        yield


def runnable_kinds(config: Config, sandbox: Sandbox) -> tuple[str, ...]:
    """Return the kinds of shard that a daemon accepts.

    Each kind needs its runtime to be installed. Commands are refused if nothing can confine them.
    """
    is_refused = sandbox.enforcement.commands == "refused"
    installed = filter(has_runtime, config.kinds)
    return tuple(kind for kind in installed if not (is_refused and kind == "command"))


def origin_refusal(home: Path, sandbox: Sandbox, origins: Iterable[NodeId]) -> str:
    """Return why a command from some nodes is refused, or "" if it may run.

    On a machine that cannot confine commands, a local mesh runs only those of its own daemons.
    """
    laboratory = sandbox.enforcement.obstacle and LaboratoryFolder.of_home(home)
    if not laboratory:
        return ""
    try:
        return "" if laboratory.read().names.keys() >= set(origins) else _not_the_owners(sandbox)
    except MeshError as error:
        return error.message


def shard_refusal(home: Path, sandbox: Sandbox, node: Node, run: str) -> str:
    """Return why the command of a shard is refused, as in `origin_refusal`, or "" if it may run."""
    if not sandbox.enforcement.obstacle or LaboratoryFolder.of_home(home) is None:
        return ""
    held = next((each for _, each in node.scheduler.runner.view() if each.run == run), None)
    if held is None or not (held.offer.user or "resident-").startswith("resident-"):
        return _not_the_owners(sandbox)
    origins = [held.scheduler, *held.offer.guardians[:1]]
    if parse_id(held.offer.job).kind is not IdKind.USER:  # It may be on behalf of any member.
        origins += node.cluster.directory.members
    return origin_refusal(home, sandbox, origins)


def _not_the_owners(sandbox: Sandbox) -> str:
    cause = f"this node cannot confine commands, as {sandbox.enforcement.obstacle}"
    return f"{cause}, so it refuses those of tokens and of other nodes; {UNCONFINED_ADVICE}"


def sandbox_status(sandbox: Sandbox) -> SandboxStatus:
    """Return the level that was asked for, and the levels that are in force."""
    actual = sandbox.enforcement
    return SandboxStatus(
        sandbox.level, actual.commands, actual.runtimes, actual.obstacle, sandbox.image_obstacle
    )
