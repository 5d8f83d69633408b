"""The commands that make links by hand and measure them: connect, disconnect, ping and trace; and
`meshd bootstrap`, the addresses that a daemon dials while it has no link.
"""

from __future__ import annotations

import time
from typing import Annotated, Any

import typer

from meshd.adapters.terminal import print_json, print_line, print_status, print_warning
from meshd.cli.completion import complete_node
from meshd.cli.output import Home, Json, exit_code, format_count, format_ms, print_table
from meshd.client.connection import Client
from protocols.errors import MeshError

NodeName = Annotated[
    str,
    typer.Argument(metavar="NODE", help="A node's name, site or id.", autocompletion=complete_node),
]


def connect(
    address: Annotated[
        str, typer.Argument(metavar="ADDRESS", help="As `meshd id` prints it on the other node.")
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Link to another node, and keep the link up.

    Example: meshd connect /ip4/127.0.0.1/tcp/4001/p2p/12D3KooW...
    """
    answer = Client(home).post("/v1/connect", address=address)
    if answer["warning"]:
        print_warning(answer["warning"])
    if json:
        print_json(answer)
    else:
        print_line(
            f"linked to {answer['name']} ({answer['node']}), {format_ms(answer['delay_ms'])} away"
        )


def disconnect(node: NodeName, home: Home = None, json: Json = False) -> None:
    """End a link that `connect` made.

    Example: meshd disconnect bob
    """
    answer = Client(home).post("/v1/disconnect", node=node)
    if json:
        print_json(answer)
    elif answer["planned_until"] and answer["linked"]:
        print_line(
            f"no longer connected to {answer['name']}; the link stays by plan until "
            f"{answer['planned_until']}"
        )
    else:
        state = "no longer" if answer["was_linked"] else "was not"
        print_line(f"{state} linked to {answer['name']}")


def ping(
    node: NodeName,
    count: Annotated[
        int, typer.Option("--count", "-c", min=1, max=100, help="Number of round trips.")
    ] = 3,
    interval: Annotated[
        float, typer.Option("--interval", "-i", min=0.0, max=60.0, help="Seconds between them.")
    ] = 1.0,
    home: Home = None,
    json: Json = False,
) -> None:
    """Measure round trips to a node, each beside its prediction.

    Example: meshd ping bob --count 5
    """
    client = Client(home)
    rows: list[dict[str, Any]] = []
    answer: dict[str, Any] = {}
    for number in range(count):  # one request each, so that each is printed as it comes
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
        raise typer.Exit(exit_code(MeshError(lost[0]["code"], lost[0]["message"])))


def _ping_line(name: str, row: dict[str, Any]) -> str:
    if not row["ok"]:
        return f"{row['seq']}  {name}: {row['message']} [{row['code']}]"
    predicted = f"predicted {format_ms(row['predicted_rtt_ms'])}"
    measured = f"measured {format_ms(row['measured_rtt_ms'])}"
    path = " > ".join(row["path"]) if row["path"] else "path unknown"
    hops = "hops unknown" if row["hops"] is None else format_count(row["hops"], "hop")
    return f"{row['seq']}  {name}: {measured}, {predicted}, {hops}: {path}"


def trace(node: NodeName, home: Home = None, json: Json = False) -> None:
    """Measure one round trip, hop by hop.

    The hops are those of the answer, on its way back.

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
    print_table(
        ("HOP", "NODE", "PREDICTED", "MEASURED", "ID"),
        [
            (
                number,
                hop["name"],
                format_ms(hop["predicted_ms"]),
                format_ms(hop["measured_ms"]),
                hop["node"],
            )
            for number, hop in enumerate(answer["hops"])
        ],
        "the answer lists no hops",
    )
    print_line(
        f"round trip: {format_ms(answer['measured_rtt_ms'])} measured, "
        f"{format_ms(answer['predicted_rtt_ms'])} predicted"
    )


# --- meshd bootstrap ------------------------------------------------------------------------------


def add(
    address: Annotated[
        str, typer.Argument(metavar="ADDRESS", help="A node's address, with /p2p/ID.")
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Add a node that the daemon dials whenever it has no link.

    It is kept over restarts. One is enough: gossip brings the addresses of all others, and planned
    links replace this one.

    Example: meshd bootstrap add /ip4/192.0.2.7/tcp/4001/p2p/12D3KooW...
    """
    answer = Client(home).post("/v1/bootstrap", address=address)
    if json:
        print_json(answer)
    else:
        print_status(f"added: {answer['address']}")


def rm(
    node: Annotated[
        str,
        typer.Argument(
            metavar="NODE", help="A node's id, name or address.", autocompletion=complete_node
        ),
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Remove a bootstrap node.

    Example: meshd bootstrap rm alice
    """
    answer = Client(home).post("/v1/bootstrap", address=node, wanted=False)
    if json:
        print_json(answer)
    else:
        print_status(f"removed: {answer['node']}")


def ls(home: Home = None, json: Json = False) -> None:
    """List the bootstrap nodes.

    Example: meshd bootstrap ls
    """
    rows = Client(home).get("/v1/bootstrap")
    if json:
        print_json(rows)
        return
    print_table(
        ("NAME", "LINK", "ADDRESS"),
        [(row["name"], "up" if row["linked"] else "-", row["address"]) for row in rows],
        "no bootstrap nodes; add one with: meshd bootstrap add ADDRESS",
    )
