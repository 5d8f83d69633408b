"""Commands that create and measure links: connect, disconnect, ping, trace and bootstrap.

`meshd bootstrap` manages the addresses that a daemon dials whenever it is cut off.
"""

import time
from typing import Annotated, Any

import click

from meshd.base.options import Argument, Option
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    exit_code,
    format_count,
    format_ms,
    print_outcome,
    print_records,
    print_result,
    seconds_between,
)
from meshd.client.connection import Client
from meshd.client.options.completion import complete_node
from meshd.host.adapters.terminal import print_json, print_line, print_status, print_warning
from protocols.errors import MeshError

NodeName = Annotated[
    str,
    Argument(
        metavar="NODE",
        help="Name or id of a node, or the satellite or city at which it runs.",
        autocompletion=complete_node,
    ),
]


def connect(
    address: Annotated[
        str,
        Argument(
            metavar="ADDRESS",
            help="Address of the other node, as printed by `meshd id --address` on that node.",
        ),
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Open a persistent link to another node.

    This is a standing link: the daemon redials it whenever it is lost, also after a restart.

    Example: meshd connect /ip4/127.0.0.1/tcp/4001/p2p/12D3KooW...
    """
    answer = Client(home).post("/v1/connect", address=address)
    if answer["warning"]:
        print_warning(answer["warning"])
    text = f"linked to {answer['name']} ({answer['node']}), {format_ms(answer['delay_ms'])} away"
    print_result(answer, text, json)


def disconnect(node: NodeName, home: Home = None, json: Json = False) -> None:
    """Close a link that was opened with `meshd connect`.

    Either end can remove the link, even while it is down. The other end then stops dialling too.

    Example: meshd disconnect bob
    """
    answer = Client(home).post("/v1/disconnect", node=node)
    if answer.get("warning"):
        print_warning(answer["warning"])
    if json:
        print_json(answer)
    elif answer["planned_until"] and answer["linked"]:
        print_line(
            f"no longer connected to {answer['name']}; the link stays by plan until "
            f"{answer['planned_until']}"
        )
    else:
        state = "no longer" if answer["was_linked"] or answer.get("was_wanted") else "was not"
        print_line(f"{state} linked to {answer['name']}")


def ping(
    node: NodeName,
    count: Annotated[
        int, Option("--count", "-c", min=1, max=100, help="Number of pings to send.")
    ] = 3,
    interval: Annotated[
        float,
        Option(
            "--interval",
            "-i",
            parser=seconds_between(0, 60),
            metavar="DURATION",
            help="Time between pings, such as 200ms, or a number of seconds.",
        ),
    ] = 1.0,
    home: Home = None,
    json: Json = False,
) -> None:
    """Measure the round-trip time to a node.

    Each measurement is shown next to the predicted time and the path.

    Example: meshd ping bob --count 5
    """
    client = Client(home)
    rows: list[dict[str, Any]] = []
    answer: dict[str, Any] = {}
    for number in range(count):  # One request per ping, so that each result prints at once.
        if number:
            time.sleep(interval)
        answer = client.post("/v1/ping", node=node)
        row = {**answer["pings"][0], "seq": number + 1}
        if answer["note"] and not rows:
            print_status(f"note: {answer['note']}")
        rows.append(row)
        if not json:
            print_line(_ping_line(answer["name"], row))
    lost = [row for row in rows if not row["ok"]]
    received = len(rows) - len(lost)
    if json:
        print_json({**answer, "sent": len(rows), "received": received, "pings": rows})
    if not received:
        raise MeshError(rows[-1]["code"], rows[-1]["message"])
    if lost:
        print_status(f"{len(lost)} of {len(rows)} lost")
        raise click.exceptions.Exit(exit_code(MeshError(lost[0]["code"], lost[0]["message"])))


def _ping_line(name: str, row: dict[str, Any]) -> str:
    if not row["ok"]:
        return f"{row['seq']}  {name}: {row['message']} [{row['code']}]"
    predicted = f"predicted {format_ms(row['predicted_rtt_ms'])}"
    measured = f"measured {format_ms(row['measured_rtt_ms'])}"
    path = " > ".join(row["path"]) if row["path"] else "path unknown"
    hops = "hops unknown" if row["hops"] is None else format_count(row["hops"], "hop")
    return f"{row['seq']}  {name}: {measured}, {predicted}, {hops}: {path}"


def trace(node: NodeName, home: Home = None, json: Json = False) -> None:
    """Show the delay of each hop to a node, like traceroute.

    One ping is sent. The measured hops are those of the reply on its way back.

    Example: meshd trace bob
    """
    answer = Client(home).post("/v1/trace", node=node)
    if answer["note"]:
        print_status(f"note: {answer['note']}")
    if json:
        print_json(answer)
        return
    there = answer["predicted_path_there"]
    print_status(f"path there, predicted: {' > '.join(there) if there else 'unknown'}")
    print_status("path back, measured, in ms since the answer left:")
    columns: Columns = {
        "HOP": "number",
        "NODE": "name",
        "PREDICTED": lambda hop: format_ms(hop["predicted_ms"]),
        "MEASURED": lambda hop: format_ms(hop["measured_ms"]),
        "ID": "node",
    }
    hops = [hop | {"number": number} for number, hop in enumerate(answer["hops"])]
    print_records(hops, columns, "the answer lists no hops")
    print_line(
        f"round trip: {format_ms(answer['measured_rtt_ms'])} measured, "
        f"{format_ms(answer['predicted_rtt_ms'])} predicted"
    )


# --- meshd bootstrap ------------------------------------------------------------------------------


def add(
    address: Annotated[
        str,
        Argument(
            metavar="ADDRESS",
            help="Address of the node including /p2p/ID, as printed by `meshd id --address`.",
        ),
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Add a node that the daemon dials whenever it is cut off.

    The address is kept across restarts. One bootstrap node is enough: the daemon learns the
    addresses of all other nodes by gossip, and planned links then replace the bootstrap link.
    A node may have several addresses, which are all tried.

    Example: meshd bootstrap add /ip4/192.0.2.7/tcp/4001/p2p/12D3KooW...
    """
    answer = Client(home).post("/v1/bootstrap", address=address)
    print_outcome(answer, f"added: {answer['address']}", json)


def rm(
    node: Annotated[
        str,
        Argument(
            metavar="NODE",
            help="Id, name or address of the bootstrap node to remove.",
            autocompletion=complete_node,
        ),
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Remove a bootstrap node.

    If the node has several addresses, giving one of them removes only that address.

    Example: meshd bootstrap rm alice
    """
    answer = Client(home).post("/v1/bootstrap", address=node, wanted=False)
    print_outcome(answer, f"removed: {answer['node']}", json)


def ls(home: Home = None, json: Json = False) -> None:
    """List the bootstrap nodes.

    Example: meshd bootstrap ls
    """
    rows = Client(home).get("/v1/bootstrap")
    columns: Columns = {
        "NAME": "name",
        "LINK": lambda row: "up" if row["linked"] else "-",
        "ADDRESS": "address",
    }
    empty = "no bootstrap nodes; add one with: meshd bootstrap add ADDRESS"
    print_records(rows, columns, empty, json=json)
