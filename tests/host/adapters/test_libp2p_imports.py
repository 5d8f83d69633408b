"""Checks that importing py-libp2p skips the dependencies that a daemon never uses."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

PROGRAM = """
import sys
from meshd.host.adapters.libp2p.slim_import import UNUSED, import_libp2p
import_libp2p()
import meshd.host.adapters.libp2p.links
print(sorted(set(UNUSED) & set(sys.modules)))
import requests
print(requests.get.__module__)
"""
"""A script that prints which unused packages were imported, then uses one of them."""


def test_unused_parts_are_imported_at_their_first_use() -> None:
    process = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True
    )
    assert process.stdout.splitlines() == ["[]", "requests.api"]
