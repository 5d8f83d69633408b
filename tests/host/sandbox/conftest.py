"""Fixtures that provide accounts, each with its own installation of meshd."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest

from meshd.host.workers.sandbox.support import kernel_support
from tests.host.sandbox.account import Account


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
