"""Tests that a command which only asks a daemon imports little, since imports are its main cost."""

import subprocess
import sys

import pytest

import meshd.client
import protocols

UNNEEDED = {"meshd.host.config", "meshd.client.mesh", "protocols.codecs", "numpy", "trio"}
"""Modules that take 20 ms or more to import, and that a simple request does not need."""


@pytest.mark.long
def test_simple_requests_import_neither_settings_nor_wire_messages() -> None:
    program = "import sys, meshd.cli.status, meshd.cli.connect; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert UNNEEDED.isdisjoint(loaded)


def test_every_lazy_export_exists() -> None:
    for package in (meshd.client, protocols):
        assert all(hasattr(package, name) for name in package.__all__)
        assert not hasattr(package, "missing")
