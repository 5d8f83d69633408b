"""Connects a daemon to the sandbox of its workers, and reports what that sandbox enforces."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshd.base.distribution import has_runtime
from meshd.daemon.api.schema import SandboxStatus
from meshd.daemon.api.socket_path import outside_folders
from meshd.host.adapters.home_age import mark_if_new
from meshd.host.config import Config
from meshd.host.workers.sandbox.policy import Sandbox


@contextmanager
def hidden_from_jobs(home: Path, sandbox: Sandbox) -> Iterator[None]:
    """Hide a locked home and its control socket from jobs while its daemon runs.

    Raises:
        MeshError: If the home cannot be written, or the control socket has no private folder.
    """
    mark_if_new(home)
    sandbox.hide(*outside_folders(home))
    with sandbox.hiding_home(home):
        yield


def runnable_kinds(config: Config, sandbox: Sandbox) -> tuple[str, ...]:
    """Return the kinds of shard that a daemon accepts.

    Each kind needs its runtime to be installed. Commands are refused if `strict` is unenforceable.
    """
    is_refused = sandbox.enforcement.commands == "refused"
    installed = filter(has_runtime, config.kinds)
    return tuple(kind for kind in installed if not (is_refused and kind == "command"))


def sandbox_status(sandbox: Sandbox) -> SandboxStatus:
    """Return the level that was asked for, and the levels that are in force."""
    actual = sandbox.enforcement
    return SandboxStatus(
        sandbox.level, actual.commands, actual.runtimes, actual.obstacle, sandbox.image_obstacle
    )
