"""The `meshd forward`, `proxy` and `expose` commands, which tunnel TCP and UDP over the mesh."""

from __future__ import annotations

import statistics
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Any
from urllib.parse import urlencode

import typer

from meshd.adapters.terminal import print_json, print_line, print_status, print_warning
from meshd.cli.output import Home, Json, format_bytes, print_table, split_names
from meshd.client.connection import Client
from protocols.errors import InputError, MeshError

PINGS = 5
"""Number of pings sent when a tunnel opens, to measure the latency that software adds."""

PING_S = 3.0
"""Timeout, in seconds, for the pings that measure the latency of a new tunnel."""

Verbose = Annotated[
    bool, typer.Option("--verbose", "-v", help="Print a line for each connection when it closes.")
]


def forward(
    forwards: Annotated[
        list[str],
        typer.Argument(
            metavar="FORWARD...",
            help="Ports to forward, each as [BIND:]PORT:NODE[:HOST]:PORT[/udp]. The first PORT "
            "is local (0 picks a free one) and listens on BIND; the second is on HOST, as seen "
            "from NODE. BIND and HOST are localhost unless given.",
        ),
    ],
    verbose: Verbose = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Forward a local port to a port on another node.

    The other node must first allow access with `meshd expose PORT`. The command runs until Ctrl-C.

    Example: meshd forward 8080:Tokyo:80 5353:Tokyo:53/udp
    """
    _follow(home, "forward", {"forwards": "\n".join(forwards)}, verbose, json)


def proxy(
    port: Annotated[
        int,
        typer.Option(
            "--port", min=0, max=65_535, help="Local port to listen on; 0 picks a free port."
        ),
    ] = 1080,
    via: Annotated[
        str,
        typer.Option(
            "--via", help="Exit node through which hosts other than NODE.mesh are reached."
        ),
    ] = "",
    bind: Annotated[str, typer.Option("--bind", help="Local address to listen on.")] = "127.0.0.1",
    verbose: Verbose = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a SOCKS5 proxy into the mesh.

    The host name NODE.mesh reaches the ports that NODE has exposed with `meshd expose`, as in `curl
    --proxy socks5h://localhost:1080 http://tokyo.mesh/`. The command runs until Ctrl-C.

    Example: meshd proxy --via Tokyo
    """
    _follow(home, "proxy", {"bind": bind, "port": port, "via": via}, verbose, json)


def _follow(home: Any, kind: str, query: Mapping[str, object], verbose: bool, json: bool) -> None:
    """Ask the daemon to open a "forward" or "proxy" tunnel, and print its events until Ctrl-C."""
    client = _local_client(home)
    measured = dict[str, dict[str, float]]()
    with suppress(KeyboardInterrupt):
        for row in client.lines_of(f"/v1/tunnels/{kind}?{urlencode(query)}"):
            if row["event"] == "listening" and row["node"] is not None:
                if row["node"] not in measured:
                    measured[row["node"]] = _round_trip(Client(home, PING_S), row["node"])
                row |= measured[row["node"]]
            if json:
                print_json(row)
            elif row["event"] == "listening":
                _print_listening(row)
            elif row["event"] == "failed":
                print_warning(f"{row['address']}: {row['message']} [{row['code']}]")
            elif verbose:
                sent, received = map(format_bytes, (row["sent_bytes"], row["received_bytes"]))
                ends = f"{row['address']} > {row['node_name']} {row['target']}"
                print_line(f"{ends}: {sent} sent, {received} received")
        raise MeshError("daemon-gone", "the daemon has stopped, which closed its tunnels")


def _local_client(home: Any) -> Client:
    """Return a client for the local daemon, raising InputError "usage" if it is remote."""
    client = Client(home)
    if client.remote:
        message = "tunnels open sockets as the daemon's user, so they are not available over --api"
        raise InputError("usage", message)
    return client


def _round_trip(client: Client, node: str) -> dict[str, float]:
    """Ping a node, and return the predicted round-trip time and the median software overhead.

    If the node is unreachable, the result is empty. That is not an error, because the tunnel starts
    to work once the node can be reached.
    """
    with suppress(MeshError):
        pings = client.post("/v1/ping", node=node, count=PINGS, interval_s=0.05)["pings"]
        pairs = [(p["predicted_rtt_ms"], p["measured_rtt_ms"]) for p in pings if p["ok"]]
        if pairs := [pair for pair in pairs if None not in pair]:
            software_ms = statistics.median(taken - light for light, taken in pairs)
            return {"predicted_rtt_ms": pairs[-1][0], "software_ms": round(software_ms, 3)}
    return {}


def _print_listening(row: dict[str, Any]) -> None:
    """Print where a new tunnel leads and its latency, and warn if other machines can use it."""
    if row["target"] is not None:
        print_line(f"{row['address']} leads to {row['target']} at {row['node_name']}")
    else:
        others = f"; other hosts via {row['node_name']}" if row["node"] else ""
        print_line(f"socks5h://{row['address']} leads to NODE.mesh{others}")
    if row.get("software_ms", -1) >= 0:
        light = row["predicted_rtt_ms"]
        software = row["software_ms"]
        print_status(f"  round trip: {light:.1f} ms predicted + {software:.1f} ms of software")
    elif "software_ms" in row:
        light = row["predicted_rtt_ms"]
        print_status(f"  round trip: {light:.1f} ms predicted, and less here (--emulate-light)")
    if not row["address"].startswith(("127.", "[::1]")):
        print_warning(f"{row['address']} is open to other machines, without a password")


def expose(
    targets: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[TARGET...]",
            help="Ports to expose, each as [HOST:]PORT[-PORT][/udp]. Without targets, list the "
            "exposed ports.",
        ),
    ] = None,
    to: Annotated[
        str,
        typer.Option(
            "--to",
            help="Allow only these nodes to connect, comma-separated. Default: every node of the "
            "mesh.",
        ),
    ] = "",
    remove: Annotated[
        bool,
        typer.Option(
            "--remove", help="Stop exposing the targets. Open connections are not closed."
        ),
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Allow other nodes to connect to a port via this node.

    `meshd forward` and `meshd proxy` can only reach ports that have been exposed. HOST defaults to
    localhost. It can be a host name, an IP address, a network such as 10.0.0.0/8, or `public` for
    any address on the Internet.

    Example: meshd expose 80 5201 5201/udp --to London
    """
    client = _local_client(home)
    path = "/v1/tunnels/exposed"
    if targets:
        rows = client.post(path, targets=targets, nodes=split_names(to), remove=remove)
    elif to or remove:
        raise InputError("usage", "--to and --remove need a target, as in: meshd expose 8080")
    else:
        rows = client.get(path)
    if json:
        return print_json(rows)
    shown = [(row["target"], ", ".join(row["nodes"]) or "every node of the mesh") for row in rows]
    print_table(("TARGET", "TO"), shown, "nothing is exposed")
