"""A fork server that runs `meshd` commands without two seconds of imports for each.

One server process imports the modules that commands use, and then forks once per command. Tests
that need a fresh interpreter or send signals run `python -m meshd.cli` instead.
"""

import atexit
import ctypes
import gc
import json
import os
import pkgutil
import shutil
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path
from select import select
from tempfile import mkdtemp
from typing import Any

NETWORK = "NETNS"
"""Environment variable that names the network namespace in which a command is to run."""

CLONE_NEWNET = 0x40000000
"""Flag of setns(2) that selects a network namespace."""


def run(
    arguments: Sequence[str], environment: Mapping[str, str], within_s: int
) -> tuple[int, str, str]:
    """Run `meshd` in a forked process, and return its exit code, stdout and stderr.

    Raises:
        TimeoutError: If the command does not finish within `within_s` seconds.
    """
    socket_path = _server()
    folder = Path(mkdtemp(dir=socket_path.parent))
    request = {
        "arguments": list(arguments),
        "environment": dict(environment),
        "folder": str(folder),
        "cwd": str(Path.cwd()),
        "within_s": within_s,
    }
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(within_s + 5)
        connection.connect(str(socket_path))
        connection.sendall(json.dumps(request).encode() + b"\n")
        code = connection.makefile().readline()
    out, err = ((folder / name).read_text("utf-8") for name in ("out", "err"))
    if not code:
        raise TimeoutError(f"meshd {' '.join(arguments)} did not end in {within_s} s: {out}{err}")
    return int(code), out, err


@cache
def _server() -> Path:
    """Start the fork server, and return its socket path. It stops when its input is closed.

    The server detaches from this process, because some tests count their child processes.
    """
    socket_path = Path(mkdtemp(prefix="forks-")) / "socket"
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.cli.forks", str(socket_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert process.stdin is not None and process.stdout is not None
    atexit.register(process.stdin.close)
    with process.stdout:
        assert process.stdout.readline() == b"ready\n"
    assert process.wait() == 0
    return socket_path


# --- in the process that forks ----------------------------------------------------------------


def _serve(socket_path: str) -> None:
    import meshd.cli
    from meshd.host.adapters.libp2p.slim_import import import_libp2p

    import_libp2p()  # Background daemons need this import, as in `meshd up`.
    import meshd.daemon.up
    from meshd.queries.warm_up import load_compiled

    for module in pkgutil.iter_modules(meshd.cli.__path__, "meshd.cli."):
        if not module.name.endswith("__main__"):
            import_module(module.name)
    load_compiled()
    _load_offline_kernels()
    gc.freeze()  # Keep the garbage collector of each fork from scanning these objects.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(socket_path)
        listener.listen()
        sys.stdout.write("ready\n")
        sys.stdout.flush()
        if os.fork():
            os._exit(0)
        while sys.stdin not in select([listener, sys.stdin], [], [])[0]:
            connection, _ = listener.accept()
            if os.fork() == 0:
                listener.close()
                _run_request(connection)
            connection.close()
    shutil.rmtree(Path(socket_path).parent, ignore_errors=True)


def _load_offline_kernels() -> None:
    """Answer two questions without a daemon, so that no fork has to load their kernels again."""
    from meshd.host.offline import OfflineSource, offline_routes
    from meshd.queries.query import RouteQuery

    iridium = OfflineSource("iridium", link=["min_elevation_deg=8.2"])
    for timeline in (None, "1m"):
        query = RouteQuery(at="2026-01-01T00:00:00Z", timeline=timeline)
        offline_routes([("London", "Sydney")], (), [iridium], query)


def _run_request(connection: socket.socket) -> None:
    """Run the requested command, as a new process would."""
    request: dict[str, Any] = json.loads(connection.makefile().readline())
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.alarm(request["within_s"])
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["environment"])
    if network := os.environ.pop(NETWORK, ""):
        enter_network(network)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    for number, name in ((1, "out"), (2, "err")):
        os.dup2(os.open(Path(request["folder"], name), os.O_WRONLY | os.O_CREAT), number)
    sys.argv = ["meshd", *request["arguments"]]
    code = 1
    command_pid = os.getpid()
    try:
        from meshd.cli import main

        main()
    except SystemExit as ended:
        code = int(ended.code or 0)
    except BaseException:  # noqa: BLE001 - print a traceback, as the interpreter would
        traceback.print_exc()
    for stream in (sys.stdout, sys.stderr):
        if not stream.closed:
            stream.flush()
    if os.getpid() == command_pid:  # A daemon forked by the command must not reply too.
        connection.sendall(f"{code}\n".encode())
    os._exit(code)


def enter_network(network: str) -> None:
    """Move the calling thread into a network namespace, as `ip netns exec` does."""
    with Path("/run/netns", network).open("rb") as file:
        if ctypes.CDLL(None).setns(file.fileno(), CLONE_NEWNET):
            raise OSError(f"cannot enter {network}")


if __name__ == "__main__":
    _serve(sys.argv[1])
