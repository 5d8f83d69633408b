"""The `meshd local` commands, which start, disturb and remove a mesh on this machine."""

import os
import re
import shlex
import shutil
import signal
import sysconfig
import time
from pathlib import Path
from typing import Annotated, Any

from meshd.base.options import Argument, Option
from meshd.base.units import format_rate, parse_duration, parse_rate
from meshd.cli.config import check_shares
from meshd.cli.local_launch import launch
from meshd.cli.output import Json, format_count, print_outcome, print_result, print_table
from meshd.cli.sandbox_report import warn_of_sandbox
from meshd.cli.up import SETTINGS
from meshd.client.connection import CAPABILITY_VARIABLE, DAEMON_VARIABLE, Client
from meshd.client.local_mesh import local_folder, node_home
from meshd.host.adapters.home_folder import HOME_VARIABLE, home_folder
from meshd.host.adapters.terminal import (
    print_json,
    print_line,
    print_status,
    print_warning,
    working,
)
from meshd.host.config import check_settings, load_config
from meshd.host.workers.sandbox.shares import Share
from meshd.local.layout import LOCAL_NODES_MAX, LOCAL_SPEED_MAX, TopologyName, read_layout
from meshd.local.links import LocalLink
from meshd.local.logs import merged_logs
from meshd.local.mesh import LocalMesh, changing, creating, remove_mesh
from meshd.local.process import LocalDaemon, ProcessState
from protocols.errors import InputError

ParentHome = Annotated[
    Path | None,
    Option(
        "--home",
        help="Folder whose subfolder local-mesh contains the daemons' homes. Default: "
        "$MESHD_HOME, or ~/.local/share/meshd.",
    ),
]
Slots = Annotated[
    int | None,
    Option(
        "--slots",
        min=1,
        max=4_096,
        help="Number of shards that each daemon runs at once. Default: 1.",
    ),
]
CountOrFile = Annotated[
    str | None,
    Argument(
        metavar="COUNT|FILE",
        help=f"Number of daemons, from 1 to {LOCAL_NODES_MAX}, or a scenario file with members "
        "and cables, or with orbits. Default: 3, or the mesh that exists.",
    ),
]
TopologyFlag = Annotated[
    TopologyName | None,
    Option(
        "--topology",
        help="Links between the daemons. The centre of a star is node-1, and a grid is filled row "
        "by row. Default: each daemon links to the four before it.",
    ),
]
Speed = Annotated[
    float | None,
    Option(
        "--speed",
        help="Mission seconds per real second for a scenario with orbits, at most "
        f"{LOCAL_SPEED_MAX}. Default: 1, or the speed of the mesh that exists.",
    ),
]
SandboxFlag = Annotated[str | None, Option("--sandbox", help=SETTINGS["sandbox"])]
ShareFlag = Annotated[list[str] | None, Option("--share", help=SETTINGS["share"])]
OneEnd = Annotated[str, Argument(metavar="NODE", help="Name of one end of the link.")]
OtherEnd = Annotated[str, Argument(metavar="PEER", help="Name of the other end.")]
Nodes = Annotated[
    list[str], Argument(metavar="NODE...", help="Names of nodes, or patterns such as '*'.")
]


def _folder(home: Path | None) -> Path:
    return local_folder(home_folder(home))


def up(
    size: CountOrFile = None,
    topology: TopologyFlag = None,
    slots: Slots = None,
    home: ParentHome = None,
    json: Json = False,
    speed: Speed = None,
    sandbox: SandboxFlag = None,
    share: ShareFlag = None,
) -> None:
    """Start linked daemons on this machine that accept commands.

    The daemons run in the background and listen on loopback only. Other commands, and Mesh() in
    Python, use the first of them unless a daemon runs in the default home. Running this command
    again starts the daemons that have stopped, and adds any new daemons and links.

    Of a scenario file, the mesh uses members, cables, hardware, and the hardware keys in [node].
    With a constellation or a catalog, each satellite and station gets a daemon, links follow the
    contact plan, and the clock starts at the scenario's epoch. Commands then use the first station.
    Every unused key gets a warning, or an error if it looks like a misspelling.

    Example: meshd local up 4 --topology ring
    """
    count = None
    layout = None
    if size is not None and re.fullmatch(r"\s*[+-]?[0-9]{1,20}\s*", size):
        count = int(size)
        if not 1 <= count <= LOCAL_NODES_MAX:
            raise InputError("usage", f"COUNT must be from 1 to {LOCAL_NODES_MAX}, not {count}")
    elif size is not None:
        if topology or slots:
            message = f"--topology and --slots need a COUNT, but {size!r} is taken for a file"
            raise InputError("usage", f"{message}; in a file, write cables and hardware instead")
        layout = read_layout(Path(size), print_warning)
    settings = _sandbox_settings(_folder(home), sandbox, share or [])
    with creating(_folder(home)) as existing:
        layout = layout or existing.layout.resized(count, topology)
        layout = layout.with_clock(existing.layout.clock, speed, time.time_ns())
        mesh = existing.grow(layout, slots, launch, settings)
        nodes = [daemon.client.get("/v1/id") for daemon in mesh.daemons]
    warn_of_sandbox(mesh.daemons[0].home, load_config(mesh.daemons[0].home, {}))
    if json:
        print_json({"folder": str(mesh.folder), "nodes": nodes, "clock": _clock(mesh)})
    else:
        rows = [(node["name"], node["pid"], node["id"], node["home"]) for node in nodes]
        print_table(("NAME", "PROCESS", "ID", "HOME"), rows, "")
        _print_clock(mesh)
        print_status("", *_instructions(mesh.folder, len(nodes), home))


def _sandbox_settings(folder: Path, sandbox: str | None, share: list[str]) -> dict[str, Any]:
    """Check the options --sandbox and --share, and return those that were given as settings."""
    check_shares(folder, share, are_new=True)
    settings: dict[str, Any] = {} if sandbox is None else {"sandbox": sandbox}
    settings |= {"share": [str(Share.parse(each)) for each in share]} if share else {}
    check_settings(settings)
    return settings


def _clock(mesh: LocalMesh) -> dict[str, Any] | None:
    return mesh.layout.clock.view(time.time_ns()) if mesh.layout.clock else None


def _print_clock(mesh: LocalMesh) -> None:
    if clock := _clock(mesh):
        reading = f"The mission time is {clock['time']}, at speed {clock['speed']:g}."
        print_status("", f"{reading} To list the passes: meshd links")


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
        f"  meshd local ls{option}",
        "  meshd nodes",
        f"  meshd job run --shards {count} -- echo hello",
        "  meshd dashboard",
        f"To stop the daemons and delete their data: meshd local down{option}",
    ]


def down(home: ParentHome = None, json: Json = False) -> None:
    """Stop the daemons of `meshd local up` and delete their data.

    Their jobs, results and letters are deleted. No other daemon or home is affected.

    Example: meshd local down
    """
    folder = _folder(home)
    names = remove_mesh(folder)
    if json:
        print_json({"folder": str(folder), "removed": names})
    elif names:
        print_status(f"stopped {format_count(len(names), 'daemon')} and deleted {folder}")
    else:
        print_status(f"there is no local mesh at {folder}")


def ls(home: ParentHome = None, json: Json = False) -> None:
    """List the nodes, processes, addresses, links and faults.

    A daemon that you start yourself can join with `meshd connect ADDRESS`.

    Example: meshd local ls
    """
    mesh = LocalMesh.from_folder(_folder(home))
    nodes, links = mesh.view()
    if json:
        print_json(
            {"folder": str(mesh.folder), "nodes": nodes, "links": links, "clock": _clock(mesh)}
        )
        return
    rows = [(n["name"], n["state"], n["pid"], " ".join(n["addresses"]) or None) for n in nodes]
    print_table(("NAME", "STATE", "PROCESS", "ADDRESS"), rows, "no nodes")
    print_line("")
    print_table(("LINK", "STATE", "DELAY", "RATE", "FAULT"), list(map(_row, links)), "no links")
    _print_clock(mesh)


def _row(link: LocalLink) -> list[object]:
    rates = [format_rate(bps) if bps else "-" for bps in (link.rate_bps, link.back_rate_bps)]
    rate = ", back ".join(dict.fromkeys(rates))
    return [" - ".join(link.between), link.state, f"{link.delay_ms:g} ms", rate, link.fault]


def slow(
    node: OneEnd,
    peer: OtherEnd,
    delay: Annotated[
        str | None,
        Option("--delay", help="One-way delay, such as 100ms. Default: unchanged."),
    ] = None,
    rate: Annotated[
        str | None, Option("--rate", help="Data rate, such as 1Mb/s. Default: unchanged.")
    ] = None,
    home: ParentHome = None,
    json: Json = False,
) -> None:
    """Set the delay or the data rate of a link.

    The values replace those of the cable in both directions, until `meshd local heal`. A round
    trip takes twice the delay.

    Example: meshd local slow node-1 node-2 --delay 100ms --rate 1Mb/s
    """
    if delay is None and rate is None:
        raise InputError("usage", "give --delay, --rate or both, as in: --delay 100ms --rate 1Mb/s")
    delay_ns = None if delay is None else parse_duration(delay)
    rate_bps = None if rate is None else parse_rate(rate)
    link = LocalMesh.from_folder(_folder(home)).links.slow((node, peer), delay_ns, rate_bps)
    print_outcome(link, f"the link between {node} and {peer} is {link.fault}", json)


def cut(node: OneEnd, peer: OtherEnd, home: ParentHome = None, json: Json = False) -> None:
    """Cut a link silently, as when a laser loses pointing.

    The nodes notice after a few seconds without heartbeats. The cut lasts until
    `meshd local heal`, even if a node restarts.

    Example: meshd local cut node-1 node-2
    """
    link = LocalMesh.from_folder(_folder(home)).links.cut((node, peer))
    print_outcome(link, f"the link between {node} and {peer} is {link.fault}", json)


def heal(
    ends: Annotated[
        list[str] | None,
        Argument(metavar="NODE PEER", help="The two ends of a link. Default: all links."),
    ] = None,
    home: ParentHome = None,
    json: Json = False,
) -> None:
    """Restore one link, or every cut and slowed one.

    Nodes that are killed or paused stay so.

    Example: meshd local heal node-1 node-2
    """
    if ends and len(ends) != 2:
        raise InputError("usage", "name the two ends of one link, or no node to heal all links")
    mesh = LocalMesh.from_folder(_folder(home))
    with working("healing"):
        links = mesh.links.heal((ends[0], ends[1]) if ends else None)
    names = ", ".join(" - ".join(link.between) for link in links)
    nothing = "the link is neither cut nor slowed" if ends else "no link is cut or slowed"
    answer = {"healed": [link.between for link in links]}
    print_outcome(answer, f"healed {names}" if links else nothing, json)
    for obstacle in filter(None, (daemon.obstacle() for daemon in mesh.daemons)):
        print_status(obstacle)


def kill(nodes: Nodes, home: ParentHome = None, json: Json = False) -> None:
    """Kill daemons and their shards with SIGKILL, as in a crash.

    Their data stays, for `meshd local start`.

    Example: meshd local kill node-3
    """
    _put_in("stopped", nodes, home, json)


def start(nodes: Nodes, home: ParentHome = None, json: Json = False) -> None:
    """Start stopped daemons with their data, links and faults.

    Example: meshd local start node-3
    """
    with changing(_folder(home)) as mesh:
        daemons = mesh.select(nodes)
        _print_change(daemons, mesh.start(daemons, launch), "running", json)


def pause(nodes: Nodes, home: ParentHome = None, json: Json = False) -> None:
    """Freeze daemons and their shards with SIGSTOP.

    Their connections stay open, but nothing answers until `meshd local resume`. While the first
    node is paused, send commands to another with `meshd local exec`.

    Example: meshd local pause node-2
    """
    _put_in("paused", nodes, home, json)


def resume(nodes: Nodes, home: ParentHome = None, json: Json = False) -> None:
    """Let paused daemons and their shards continue.

    Example: meshd local resume node-2
    """
    _put_in("running", nodes, home, json)


def _put_in(state: ProcessState, nodes: list[str], home: Path | None, json: bool) -> None:
    with changing(_folder(home)) as mesh:
        daemons = mesh.select(nodes)
        _print_change(daemons, mesh.put_in(state, daemons), state, json)


def _print_change(
    daemons: list[LocalDaemon], changed: list[str], state: ProcessState, json: bool
) -> None:
    names = [daemon.name for daemon in daemons]
    if json:
        print_json({"nodes": names, "state": state, "changed": changed})
        return
    for name in names:
        print_status(f"{name} is {state}" if name in changed else f"{name} was already {state}")


def exec_(
    node: Annotated[str, Argument(metavar="NODE", help="Name of the node.")],
    command: Annotated[
        list[str], Argument(metavar="COMMAND...", help="Program and arguments, after --.")
    ],
    home: ParentHome = None,
) -> None:
    """Run a program that uses one node as its daemon.

    The program runs in the current folder, with MESHD_HOME set to the node's home. Its output and
    its exit code are those of this command.

    Example: meshd local exec node-2 -- meshd ping node-1
    """
    daemon, *others = LocalMesh.from_folder(_folder(home)).select([node])
    if others:
        raise InputError("usage", f"{node!r} matches {len(others) + 1} nodes; name one")
    if obstacle := daemon.obstacle():
        print_warning(obstacle)
    remote = (DAEMON_VARIABLE, CAPABILITY_VARIABLE)
    environment = {name: value for name, value in os.environ.items() if name not in remote}
    environment[HOME_VARIABLE] = str(daemon.home)
    if shutil.which("meshd") is None:
        environment["PATH"] = os.pathsep.join([*os.get_exec_path(), sysconfig.get_path("scripts")])
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Python ignores it, which a program inherits.
    try:
        os.execvpe(command[0], command, environment)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else "its name is empty"
        advice = "name an executable file, or a program on the PATH"
        raise InputError("usage", f"cannot run {command[0]!r}: {reason}; {advice}") from None


def logs(
    nodes: Annotated[
        list[str] | None,
        Argument(metavar="NODE...", help="Names of nodes, or patterns. Default: all nodes."),
    ] = None,
    follow: Annotated[
        bool, Option("--follow", "-f", help="Keep printing new lines until Ctrl-C.")
    ] = False,
    home: ParentHome = None,
    json: Json = False,
) -> None:
    """Print the logs of the daemons, merged by time.

    Example: meshd local logs --follow
    """
    daemons = LocalMesh.from_folder(_folder(home)).select(nodes or ["*"])
    width = max(len(daemon.name) for daemon in daemons)
    for line in merged_logs(daemons, follow=follow):
        print_result(line, f"{line.node:{width}}  {line.text}", json)
