"""The `meshd tunnel` commands, which carry TCP and UDP over the mesh."""

import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Annotated, Any
from urllib.parse import urlencode

from meshd.base.options import Argument, Option
from meshd.cli.output import Columns, Home, Json, format_bytes, print_records, split_names
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_json, print_line, print_status, print_warning
from protocols.errors import InputError, MeshError

PINGS = 5
"""Number of pings sent when a tunnel opens, to measure the latency that software adds."""

PING_S = 3.0
"""Timeout, in seconds, for the pings that measure the latency of a new tunnel."""

RESTART_S = 60.0
"""Time for which a forward or a proxy waits for its daemon to restart."""

RETRY_S = 0.25
"""Interval between attempts to reopen a tunnel after its daemon has stopped."""

Query = Callable[[list[int]], Mapping[str, object]]
"""Callback that builds a tunnel's query, given the local ports that it has had so far."""

Verbose = Annotated[
    bool, Option("--verbose", "-v", help="Print a line for each connection when it closes.")
]


Detach = Annotated[
    bool,
    Option(
        "--detach", "-d", help="Save the forwards in the daemon, which reopens them at every start."
    ),
]
ListSaved = Annotated[bool, Option("--list", help="List the saved forwards.")]
Remove = Annotated[
    bool,
    Option(
        "--remove",
        help="Remove saved forwards and close their connections. [BIND:]PORT[/udp] is enough to "
        "name one.",
    ),
]


def forward(
    forwards: Annotated[
        list[str] | None,
        Argument(
            metavar="[FORWARD...]",
            help="Ports to forward, each as [BIND:]PORT:NODE[:HOST]:PORT[/udp]. The first PORT "
            "is local (0 picks a free one) and listens on BIND; the second is on HOST, as seen "
            "from NODE. BIND and HOST are localhost unless given.",
        ),
    ] = None,
    detach: Detach = False,
    list_saved: ListSaved = False,
    remove: Remove = False,
    verbose: Verbose = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Forward a local port to a port on another node.

    The other node must first allow access with `meshd tunnel expose PORT`. The command runs until
    Ctrl-C, and reopens its ports if the daemon restarts. With --detach, the daemon keeps the
    forward.

    Example: meshd tunnel forward 8080:Tokyo:80 5353:Tokyo:53/udp
    """
    from msgspec.structs import replace

    from meshd.apps.tunnels.exposure import parse_forward

    if detach + list_saved + remove + verbose > 1:
        raise InputError("usage", "give only one of --detach, --list, --remove and --verbose")
    if list_saved == bool(forwards):
        raise InputError("usage", "give either a forward, such as 8080:Tokyo:80, or --list")
    if not forwards or detach or remove:
        return _change_saved(_local_client(home), forwards, remove, json)

    def query(ports: list[int]) -> dict[str, str]:
        rules = [parse_forward(line) for text in forwards for line in text.splitlines() or [text]]
        rules[: len(ports)] = (
            replace(rule, local_port=port) for rule, port in zip(rules, ports, strict=False)
        )
        return {"forwards": "\n".join(map(str, rules) if ports else forwards)}

    _follow(home, "forward", query, verbose, json)


def _change_saved(client: Client, forwards: list[str] | None, remove: bool, json: bool) -> None:
    """Add or remove the given saved forwards, if any, and print all that the daemon now has."""
    path = "/v1/tunnels/saved"
    rows = client.post(path, forwards=forwards, remove=remove) if forwards else client.get(path)
    for row in rows:
        _warn_if_public(row["address"])
    columns: Columns = {
        "ADDRESS": "address",
        "NODE": "node_name",
        "TARGET": "target",
        "STATE": lambda row: row["error"] or "listening",
    }
    print_records(rows, columns, "no forward is saved", json=json)


def proxy(
    port: Annotated[
        int,
        Option("--port", min=0, max=65_535, help="Local port to listen on; 0 picks a free port."),
    ] = 1080,
    via: Annotated[
        str,
        Option("--via", help="Exit node through which hosts other than NODE.mesh are reached."),
    ] = "",
    bind: Annotated[str, Option("--bind", help="Local address to listen on.")] = "127.0.0.1",
    verbose: Verbose = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a SOCKS5 proxy into the mesh.

    The host name NODE.mesh reaches the ports that NODE has exposed with `meshd tunnel expose`, as
    in `curl --proxy socks5h://localhost:1080 http://tokyo.mesh/`. The command runs until Ctrl-C.

    Example: meshd tunnel proxy --via Tokyo
    """

    def query(ports: list[int]) -> dict[str, object]:
        return {"bind": bind, "port": ports[0] if ports else port, "via": via}

    _follow(home, "proxy", query, verbose, json)


def _follow(home: Any, kind: str, query: Query, verbose: bool, json: bool) -> None:
    """Ask the daemon to open a "forward" or "proxy" tunnel, and print its events until Ctrl-C."""
    client = _local_client(home)
    measured = dict[str, dict[str, float]]()
    with suppress(KeyboardInterrupt):
        for row in _reports(client, kind, query):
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


def _reports(client: Client, kind: str, query: Query) -> Iterator[dict[str, Any]]:
    """Open a tunnel and yield its reports, reopening it on the same ports if the daemon restarts.

    Raises:
        MeshError: The tunnel cannot be opened, or cannot be reopened within `RESTART_S`.
    """
    ports: list[int] = []
    deadline = 0.0
    while True:
        bound: list[int] = []
        failure = None
        try:
            for row in client.lines_of(f"/v1/tunnels/{kind}?{urlencode(query(ports))}"):
                if row["event"] == "listening":
                    bound.append(int(row["address"].rpartition(":")[2]))
                yield row
        except MeshError as error:
            if not (ports or bound):
                raise
            failure = error
        if bound:
            ports[: len(bound)] = bound
            deadline = time.monotonic() + RESTART_S
            print_warning(f"the daemon has stopped; waiting {RESTART_S:g} s for it to restart")
        elif time.monotonic() >= deadline:
            if failure is not None and failure.code != "no-daemon":
                raise failure
            raise MeshError("daemon-gone", "the daemon has stopped, which closed its tunnels")
        time.sleep(RETRY_S)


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
    _warn_if_public(row["address"])


def _warn_if_public(address: str) -> None:
    if not address.startswith(("127.", "[::1]", "localhost:")):
        print_warning(f"{address} is open to other machines, without a password")


def expose(
    targets: Annotated[
        list[str] | None,
        Argument(
            metavar="[TARGET...]",
            help="Ports to expose, each as [HOST:]PORT[-PORT][/udp]. Without targets, list the "
            "exposed ports.",
        ),
    ] = None,
    to: Annotated[
        str | None,
        Option(
            "--to",
            help="Allow only these nodes to connect, comma-separated. Default: every node of the "
            "mesh.",
        ),
    ] = None,
    remove: Annotated[
        bool,
        Option(
            "--remove",
            help="Stop exposing the targets, or with --to only to those nodes. Open connections "
            "are not closed.",
        ),
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Allow other nodes to connect to a port via this node.

    `meshd tunnel forward` and `meshd tunnel proxy` can only reach ports that have been exposed.
    HOST defaults to localhost. It can be a host name, an IP address, a network such as 10.0.0.0/8,
    or `public` for any address on the Internet.

    Example: meshd tunnel expose 80 5201 5201/udp --to London
    """
    client = _local_client(home)
    if targets:
        rows = _change_exposed(client, targets, to, remove)
    elif to or remove:
        raise InputError(
            "usage", "--to and --remove need a target, as in: meshd tunnel expose 8080"
        )
    else:
        rows = client.get("/v1/tunnels/exposed")
    _print_exposed(rows, json)


def _print_exposed(rows: list[dict[str, Any]], json: bool) -> None:
    for row in rows:
        if "warning" in row:
            print_warning(f"{row['target']}: {row['warning']}")
    columns: Columns = {
        "TARGET": "target",
        "TO": lambda row: ", ".join(row["nodes"]) or "every node of the mesh",
    }
    print_records(rows, columns, "nothing is exposed", json=json)


def _change_exposed(client: Client, targets: list[str], to: str | None, remove: bool) -> Any:
    """Change the allowlist and return it, warning if a new rule replaces one for other nodes."""
    path = "/v1/tunnels/exposed"
    nodes = split_names(to or "")
    if remove and to is not None and not nodes:
        raise InputError("usage", "--to names no node; leave it out to remove access for all nodes")
    before = [] if remove else client.get(path)
    rows = client.post(path, targets=targets, nodes=nodes, remove=remove)
    for old in before:
        after = [row["nodes"] for row in rows if row["target"] == old["target"]]
        lost = [node for node in old["nodes"] if all(each and node not in each for each in after)]
        if lost:
            names = ", ".join(lost)
            print_warning(f"the rule for {old['target']} no longer names {names}: --to replaces it")
    return rows
