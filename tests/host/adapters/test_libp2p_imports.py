"""Checks that importing py-libp2p skips the dependencies that a daemon never uses."""

from __future__ import annotations

import subprocess
import sys

import pytest

from meshd.base.distribution import missing_packages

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


WITH_A_SECP256K1_KEY = """
import sys
sys.modules.update(dict.fromkeys(sys.argv[1:]))
import sim.drivers.daemons.simulated_transport
from libp2p.crypto.serialization import deserialize_public_key
from protocols.errors import MeshError
generator = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798"
for _ in range(2):
    try:
        print(deserialize_public_key(bytes.fromhex("08021221" + generator)).get_type().name)
    except MeshError as error:
        print(error.code)
print([name for name in sys.argv[1:] if sys.modules.get(name)])
"""
"""A script that hides the packages in its arguments, reads a key twice, and lists leaked stubs."""


@pytest.mark.parametrize("hidden", ["miniupnpc", "coincurve miniupnpc"])
def test_only_an_absent_package_gets_a_stub_which_refuses_keys(hidden: str) -> None:
    command = [sys.executable, "-c", WITH_A_SECP256K1_KEY, *hidden.split()]
    process = subprocess.run(command, capture_output=True, text=True, check=True)
    is_absent = "coincurve" in hidden or "coincurve" in missing_packages()
    outcome = "missing-package" if is_absent else "Secp256k1"
    assert process.stdout.splitlines() == [outcome, outcome, "[]"]
    assert process.stderr.count("Python 3.11 to 3.13") == int(is_absent)
