"""Any program's traffic across the mesh: `meshd forward`, `meshd proxy` and `meshd expose`."""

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
PING_S = 3.0
"""How long the pings may take that tell light and software apart."""

Verbose = Annotated[bool, typer.Option("--verbose", "-v", help="A line for each connection.")]


def forward(
    forwards: Annotated[
        list[str], typer.Argument(metavar="FORWARD...", help="[BIND:]PORT:NODE[:HOST]:PORT[/udp]")
    ],
    verbose: Verbose = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Lead a port here to a port at another node.

    It lasts until Ctrl-C. That node must allow it: meshd expose PORT. Port 0 takes a free one.

    Example: meshd forward 8080:Tokyo:80 5353:Tokyo:53/udp
    """
    _follow(home, "forward", {"forwards": "\n".join(forwards)}, verbose, json)


def proxy(
    port: Annotated[int, typer.Option("--port", min=0, max=65_535, help="0: a free one.")] = 1080,
    via: Annotated[
        str, typer.Option("--via", help="The node from which other hosts are reached.")
    ] = "",
    bind: Annotated[str, typer.Option("--bind", help="The address to listen on.")] = "127.0.0.1",
    verbose: Verbose = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Be a SOCKS5 proxy into the mesh.

    It lasts until Ctrl-C. The host NODE.mesh is the machine of that node, as in: curl --proxy
    socks5h://localhost:1080 http://tokyo.mesh/

    Example: meshd proxy --via Tokyo
    """
    _follow(home, "proxy", {"bind": bind, "port": port, "via": via}, verbose, json)


def _follow(home: Any, kind: str, query: Mapping[str, object], verbose: bool, json: bool) -> None:
    client = _owner(home)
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
                _introduce(row)
            elif row["event"] == "failed":
                print_warning(f"{row['address']}: {row['message']} [{row['code']}]")
            elif verbose:
                sent, received = map(format_bytes, (row["sent_bytes"], row["received_bytes"]))
                ends = f"{row['address']} > {row['node_name']} {row['target']}"
                print_line(f"{ends}: {sent} sent, {received} received")
        raise MeshError("daemon-gone", "the daemon has ended, and its tunnels with it")


def _owner(home: Any) -> Client:
    client = Client(home)
    if client.remote:
        message = "tunnels open sockets as the daemon's user: ask at its home, not over --api"
        raise InputError("usage", message)
    return client


def _round_trip(client: Client, node: str) -> dict[str, float]:
    """Empty while the node is out of reach: the tunnel is of use once it is not."""
    with suppress(MeshError):
        pings = client.post("/v1/ping", node=node, count=PINGS, interval_s=0.05)["pings"]
        pairs = [(p["predicted_rtt_ms"], p["measured_rtt_ms"]) for p in pings if p["ok"]]
        if pairs := [pair for pair in pairs if None not in pair]:
            software_ms = statistics.median(taken - light for light, taken in pairs)
            return {"predicted_rtt_ms": pairs[-1][0], "software_ms": round(software_ms, 3)}
    return {}


def _introduce(row: dict[str, Any]) -> None:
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
        typer.Argument(metavar="[TARGET...]", help="[HOST:]PORT[-PORT][/udp]; none: list them."),
    ] = None,
    to: Annotated[str, typer.Option("--to", help="To these nodes alone, as A,B [all].")] = "",
    remove: Annotated[bool, typer.Option("--remove", help="No longer.")] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Let other nodes reach a port through this one.

    Nothing is reached unless it was exposed. HOST is localhost unless it is given: a name, an
    address, a network as 10.0.0.0/8, or public for all of the Internet.

    Example: meshd expose 80 5201 5201/udp --to London
    """
    client = _owner(home)
    path = "/v1/tunnels/exposed"
    if targets:
        rows = client.post(path, targets=targets, nodes=split_names(to), remove=remove)
    elif to or remove:
        raise InputError("usage", "name a target, as: meshd expose 8080")
    else:
        rows = client.get(path)
    if json:
        return print_json(rows)
    shown = [(row["target"], ", ".join(row["nodes"]) or "every node of the mesh") for row in rows]
    print_table(("TARGET", "TO"), shown, "nothing is exposed")
