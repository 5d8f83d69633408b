"""Fixtures that provide accounts, each with its own installation of meshd, and sandboxed pools."""

import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest
import trio

from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.sandbox import policy
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.host.workers.sandbox.support import KernelSupport, kernel_support
from tests.host.sandbox.account import Account
from tests.host.sandbox.pools import Start
from tests.host.workers.worker_harness import WorkerHarness


@pytest.fixture(scope="session")
def accounts() -> Iterator[Callable[[int], Account]]:
    """Yield a function that returns the account with a given uid, and installs it at first use."""
    folders: list[Path] = []

    @cache
    def account_of(uid: int) -> Account:
        support = kernel_support()
        if obstacle := support.namespace_obstacle or support.landlock_obstacle:
            pytest.skip(obstacle)
        if uid == 0 and os.geteuid():
            pytest.skip("the tests do not run as root")
        # Only their owner can enter the temporary folders of pytest.
        folders.append(Path(tempfile.mkdtemp(prefix="account-", dir="/tmp")))
        account = Account(uid, folders[-1])
        account.install()
        return account

    yield account_of
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture(params=["both", "namespaces", "landlock"])
def support(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> KernelSupport:
    """Let the sandbox use both mechanisms, or only one."""
    real = kernel_support()
    if obstacle := real.namespace_obstacle or real.landlock_obstacle:
        pytest.skip(obstacle)
    chosen = {
        "both": real,
        "namespaces": replace(real, namespace="user", landlock_obstacle="absent"),
        "landlock": replace(real, namespace=None, namespace_obstacle="forbidden"),
    }[request.param]
    monkeypatch.setattr(policy, "kernel_support", lambda: chosen)
    return chosen


@pytest.fixture
async def start(
    support: KernelSupport, tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Start]:
    """Yield a function that starts a pool. The user's folder `me` holds both kinds of home."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "me/data"))
    home = tmp_path / "me/nodes/a"
    home.mkdir(parents=True)
    for name in ("nodes/a/identity.key", "notes"):
        (tmp_path / "me" / name).write_text(name)

    async def start_pool(*share: str, level: str = "strict", home: Path = home) -> WorkerHarness:
        pool = WorkerPool(2, sandbox=Sandbox(level, share))
        cleanup.enter_context(pool.sandbox.hiding_home(home))
        await nursery.start(pool.run)
        return WorkerHarness(pool, tmp_path / "blobs", allow_commands=True)

    with ExitStack() as cleanup:
        yield start_pool
