"""Checks that importing py-libp2p skips the dependencies that a daemon never uses."""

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


WITH_A_SECP256K1_KEY = """
import sys
import sim.drivers.daemons.simulated_transport
from libp2p.crypto.serialization import deserialize_public_key
from libp2p.peer.id import ID
public, signature = map(bytes.fromhex, sys.argv[1:])
key = deserialize_public_key(public)
print(ID.from_pubkey(key), key.verify(b"meshd", signature), key.verify(b"other", signature))
print([name for name in ("coincurve", "miniupnpc") if name in sys.modules])
"""
"""A script that checks a signature with the key in its arguments, and lists leaked stubs."""

SIGNED_BY_JS_LIBP2P = (
    "16Uiu2HAky1peTfEQbuXN51RNBcxpbdMP8wRuwVWaZeCzffpYHFwR",
    "080212210235529b93cfd080b260bd26de42a2a071ecfbf9acae9c92e9b6dda2f924cc2b9c",
    "3044022030e2668eb60fe3bab7bb2e4368d78b41c578b16b9a73c8ac8502de0956d03057"
    "0220505945d866719c490b69a1b5efe5690e30eb1d4c7629f801ef59fbc4315a6ab4",
)
"""A peer id and a key that @libp2p/crypto has made, and that key's signature of `meshd`."""


def test_a_secp256k1_key_of_js_libp2p_is_read_and_verifies_without_coincurve() -> None:
    peer, *arguments = SIGNED_BY_JS_LIBP2P
    command = [sys.executable, "-c", WITH_A_SECP256K1_KEY, *arguments]
    process = subprocess.run(command, capture_output=True, text=True, check=True)
    assert process.stdout.splitlines() == [f"{peer} True False", "[]"]
