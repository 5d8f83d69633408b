"""The sandbox is blamed for an unreachable server only when it may be the cause."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from meshd.apps.tunnels import hidden_servers
from meshd.apps.tunnels.exposure import parse_exposure

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the sandbox")

SERVER = """
import os, socket, sys
os.unshare(os.CLONE_NEWUSER | os.CLONE_NEWNET)
server = socket.create_server(("", int(sys.argv[1])))
print("listening", flush=True)
sys.stdin.read()
"""
"""A program that listens in a network namespace of its own until its stdin is closed."""


@pytest.fixture
def unused() -> Iterator[socket.socket]:
    """A socket that reserves a port without listening on it."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved


def warning(
    target: object, level: str = "strict", namespace: str | None = "user", residents: int = 1
) -> str:
    hidden_servers._survey.cache_clear()
    context: Any = SimpleNamespace(
        sandbox=SimpleNamespace(enforcement=SimpleNamespace(commands=level), namespace=namespace),
        node=SimpleNamespace(residents=SimpleNamespace(member=SimpleNamespace(copies=residents))),
    )
    return hidden_servers.hidden_server_warning(context, parse_exposure(str(target)))


def test_a_server_in_a_namespace_is_named_only_for_its_own_target(unused: socket.socket) -> None:
    port = unused.getsockname()[1]
    assert not warning(port)
    command = [sys.executable, "-S", "-c", SERVER, str(port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        if not server.stdout.readline():
            pytest.skip("this machine has no user namespaces")
        for target in (port, f"[::1]:{port}", f"127.0.0.0/8:{port - 1}-{port}"):
            assert f"listens on port {port}, but only inside its sandbox" in warning(target)
        assert "model serve --http-port" in warning(port) and "--sandbox basic" in warning(port)
        assert not any(map(warning, (port - 1, f"{port}/udp", f"db.internal:{port}")))
        unused.listen()
        assert not warning(port)


def test_without_namespaces_a_resident_program_is_suspected(unused: socket.socket) -> None:
    port = unused.getsockname()[1]
    assert "lets no resident program or job listen" in warning(port, namespace=None)
    assert not warning(port, namespace=None, residents=0)
    assert not warning(port, "basic", namespace=None)
    unused.listen()
    assert not warning(port, namespace=None)
