"""The `meshd local` commands, which start and remove a mesh of daemons on this machine."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from meshd.base.child_python import python_command
from meshd.cli.output import Json, format_count, print_table
from meshd.cli.up import await_exit
from meshd.client.connection import DAEMON_VARIABLE, Client
from meshd.client.local_mesh import (
    MARKER,
    is_listening,
    is_local_mesh,
    local_folder,
    node_home,
    node_homes,
)
from meshd.host.adapters.home_folder import home_folder
from meshd.host.adapters.home_lock import HomeLock
from meshd.host.adapters.processes import usable_cores
from meshd.host.adapters.terminal import print_json, print_status, print_warning, working
from meshd.host.config import JOIN_VARIABLE, PREFIX, Config
from protocols.errors import InputError, MeshError

LOCAL_NODES_MAX = 32
"""Maximum number of daemons in a local mesh. Each is a process that uses about 100 MB."""

LINKS = 4
"""Number of earlier nodes that each node dials, so that five nodes form a full mesh."""

GOSSIP_S = 60.0
"""Maximum time for which `meshd local up` waits until every node knows all the others."""

POLL_S = 0.05
"""Seconds between checks of which nodes a daemon knows."""

INHERITED = (
    "slots",
    "memory",
    "compute_speed",
    "sandbox",
    "label",
    "accelerator",
    "blobs_max_mb",
    "log_json",
)
"""Settings that the local daemons take from `MESHD_*` variables.

The others could make the daemons share a port or a name, or expose them to other machines.
"""

ParentHome = Annotated[
    Path | None,
    typer.Option(
        "--home",
        help="Folder whose subfolder local-mesh contains the daemons' homes. Default: "
        "$MESHD_HOME, or ~/.local/share/meshd.",
    ),
]
Count = Annotated[
    int, typer.Argument(metavar="COUNT", min=1, max=LOCAL_NODES_MAX, help="Number of daemons.")
]
Slots = Annotated[
    int | None,
    typer.Option(
        "--slots",
        min=1,
        max=4_096,
        help="Number of shards that each daemon runs at once. Default: 1.",
        show_default=False,
    ),
]


def up(count: Count = 3, slots: Slots = None, home: ParentHome = None, json: Json = False) -> None:
    """Start linked daemons on this machine that accept commands.

    The daemons run in the background and listen on loopback only. Other commands, and Mesh() in
    Python, use the first of them unless a daemon runs in the default home. Running this command
    again starts the daemons that have stopped, and adds more if COUNT is larger.

    Example: meshd local up 5
    """
    folder = local_folder(home_folder(home))
    homes = [node_home(folder, number) for number in range(1, count + 1)]
    is_new = _create(folder)
    with _exclusive(folder):
        _check_existing(folder, count, slots)
        try:
            with working(f"starting {format_count(count, 'daemon')}"):
                _start([each for each in homes if not is_listening(each)], slots)
                nodes = _link(homes)
        except (KeyboardInterrupt, MeshError):
            if is_new:
                _remove(folder)
            raise
    if json:
        print_json({"folder": str(folder), "nodes": nodes})
    else:
        rows = [(node["name"], node["pid"], node["id"], node["home"]) for node in nodes]
        print_table(("NAME", "PROCESS", "ID", "HOME"), rows, "")
        print_status("", *_instructions(folder, count, home))
    print_warning("every user of this machine can join this mesh and run commands as your user")


def down(home: ParentHome = None, json: Json = False) -> None:
    """Stop the daemons of `meshd local up` and delete their data.

    Their jobs, results and letters are deleted. No other daemon or home is affected.

    Example: meshd local down
    """
    folder = local_folder(home_folder(home))
    names: list[str] = []
    if is_local_mesh(folder):
        with _exclusive(folder):
            names = _remove(folder)
    if json:
        print_json({"folder": str(folder), "removed": names})
    elif names:
        print_status(f"stopped {format_count(len(names), 'daemon')} and deleted {folder}")
    else:
        print_status(f"there is no local mesh at {folder}")


def _create(folder: Path) -> bool:
    """Create and mark the folder of the local mesh, and return False if it already exists."""
    if is_local_mesh(folder):
        return False
    try:
        folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        folder.mkdir(mode=0o700, exist_ok=True)
        if any(folder.iterdir()):
            message = f"{folder} contains files that are not a local mesh; move them, or use --home"
            raise MeshError("bad-home", message)
        (folder / MARKER).touch()
    except OSError as error:
        message = f"cannot create {folder}: {error.strerror}; choose another folder with --home"
        raise MeshError("bad-home", message) from None
    return True


@contextmanager
def _exclusive(folder: Path) -> Iterator[None]:
    """Keep other `meshd local` commands from changing this mesh at the same time."""
    lock = HomeLock(folder)
    try:
        lock.acquire()
    except MeshError as error:
        if error.code != "home-in-use":
            raise
        message = f"another `meshd local` command is changing {folder}; wait until it has finished"
        raise MeshError(error.code, message) from None
    try:
        yield
    finally:
        lock.release()


def _check_existing(folder: Path, count: int, slots: int | None) -> None:
    """Refuse a request that the daemons which already exist cannot meet."""
    homes = node_homes(folder)
    advice = "remove it first with: meshd local down"
    if len(homes) > count:
        raise InputError("usage", f"the local mesh already has {len(homes)} daemons; {advice}")
    for home in filter(is_listening, homes if slots else ()):
        if Client(home).get("/v1/status")["slots"] != slots:
            raise InputError("usage", f"the local mesh runs with other --slots; {advice}")


def _environment() -> dict[str, str]:
    """Return the daemons' environment, and warn of each variable that is left out."""
    settings = {PREFIX + key.upper() for key in Config.__struct_fields__ if key not in INHERITED}
    settings.add(JOIN_VARIABLE)
    for name in sorted(settings & os.environ.keys()):
        print_warning(f"{name} does not apply to the daemons of a local mesh")
    return {name: value for name, value in os.environ.items() if name not in settings}


def _start(homes: Sequence[Path], slots: int | None) -> None:
    """Run `meshd up --detach` for each home, in batches that keep all cores busy."""
    environment = _environment()
    flags = ["--detach", "--json", "--allow-command", "--listen", "127.0.0.1:0"]
    flags += ["--slots", str(slots)] if slots else []
    batch = max(usable_cores(), LINKS + 1)
    for first in range(0, len(homes), batch):
        starting: dict[Path, subprocess.Popen[bytes]] = {}
        try:
            for home in homes[first : first + batch]:
                command = python_command("-m", "meshd.cli", "up", *flags)
                starting[home] = subprocess.Popen(
                    [*command, "--name", home.name, "--home", home],
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.DEVNULL,
                    start_new_session=True,
                )
            for home, process in starting.items():
                _await_started(home, process)
        finally:
            for process in starting.values():
                process.send_signal(signal.SIGINT)  # An unfinished start then ends its daemon.
            for process in starting.values():
                process.wait()


def _await_started(home: Path, process: subprocess.Popen[bytes]) -> None:
    """Wait for a `meshd up --detach --json` command, and raise the error that it reports."""
    output, _ = process.communicate()
    if process.returncode == 0:
        return
    try:
        error = msgspec.json.decode(output)["error"]
    except (msgspec.DecodeError, KeyError):
        message = f"{home.name} did not start: `meshd up` exited with code {process.returncode}"
        raise MeshError("not-started", message) from None
    raise MeshError(error["code"], f"{home.name} did not start: {error['message']}")


def _link(homes: Sequence[Path]) -> list[dict[str, Any]]:
    """Link the daemons, wait until each knows all the others, and return their identities."""
    clients = [Client(home) for home in homes]
    nodes: list[dict[str, Any]] = [client.get("/v1/id") for client in clients]
    for index, client in enumerate(clients):
        for earlier in nodes[max(0, index - LINKS) : index]:
            client.post("/v1/connect", address=earlier["addresses"][0])
    deadline = time.monotonic() + GOSSIP_S
    for client in clients:
        while missing := _unknown_to(client, nodes):
            if time.monotonic() >= deadline:
                message = f"{client.home.name} has not heard from {missing[0]} in {GOSSIP_S:g} s"
                raise MeshError("time-out", message)
            time.sleep(POLL_S)
    return nodes


def _unknown_to(client: Client, nodes: Sequence[dict[str, Any]]) -> list[str]:
    """Return the names of the nodes that a daemon could not place a shard on yet."""
    ready = {
        row["node"]
        for row in client.get("/v1/nodes")
        if row["state"] == "alive" and row["slots"] is not None and row["delay_ms"] is not None
    }
    return [node["name"] for node in nodes if node["id"] not in ready]


def _instructions(folder: Path, count: int, home: Path | None) -> list[str]:
    """Return the lines that show how to use the mesh and how to remove it."""
    first = node_home(folder, 1)
    lines = [f"A mesh of {format_count(count, 'daemon')} is up and accepts commands. Try:"]
    client = Client(None)
    if client.remote:
        lines.append(f"  unset {DAEMON_VARIABLE}")
    if client.home != first:
        lines.append(f"  export MESHD_HOME={shlex.quote(str(first))}")
    option = "" if home is None else f" --home {shlex.quote(str(folder.parent))}"
    return [
        *lines,
        "  meshd nodes",
        f"  meshd job run --shards {count} -- echo hello",
        "  meshd dashboard",
        f"To stop the daemons and delete their data: meshd local down{option}",
    ]


def _remove(folder: Path) -> list[str]:
    """Stop all daemons of a local mesh, delete its folder, and return the daemons' names."""
    homes = node_homes(folder)
    for home in homes:
        with suppress(MeshError):  # The daemon has already stopped.
            Client(home).post("/v1/stop")
    for home in homes:
        with suppress(OSError, ValueError):  # No daemon has ever locked this home.
            await_exit(Client(home), home.name, int((home / "lock").read_bytes()))
    try:
        shutil.rmtree(folder)
    except OSError as error:
        message = f"cannot delete {error.filename}: {error.strerror}; remove {folder} yourself"
        raise MeshError("bad-home", message) from None
    return [home.name for home in homes]
