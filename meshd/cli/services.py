"""The `meshd service` commands that list, show, ask, read, stop and remove services.

A service is a stateful program that runs periodically and on request. Each run is called a turn.
"""

import sys
from pathlib import Path
from typing import Annotated, Any

from meshd.base.options import Argument, Option
from meshd.base.units import parse_seconds
from meshd.cli.out_option import is_stdout
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    format_bytes,
    format_count,
    format_duration,
    format_ms,
    print_chunks,
    print_fields,
    print_outcome,
    print_own_work,
    print_records,
    program_fields,
    user_column,
)
from meshd.client.connection import Client
from meshd.client.mesh import Mesh
from meshd.client.options.completion import complete_service
from meshd.client.saved_state import save_state
from meshd.client.services import answer_chunks, request_answer, request_state, service_path
from meshd.host.adapters.terminal import (
    print_bytes,
    print_json,
    print_line,
    print_status,
    print_warning,
    working,
)
from protocols.service import NEVER_S

BRIEF_CHARS = 40
"""Number of characters of a state that `ls` and `show` print."""

Address = Annotated[
    str,
    Argument(
        metavar="NAME",
        help="Name of the service, or the address of one with guardians.",
        autocompletion=complete_service,
    ),
]
RequestId = Annotated[
    str | None,
    Option(
        "--id",
        help="Id for the request to a service with guardians. Makes the command idempotent: the "
        "request changes the state once, even if it is repeated at another daemon.",
    ),
]
Force = Annotated[
    bool,
    Option(
        "--force",
        help="If no majority of the guardians answers, delete the service and its state from the "
        "nodes in reach. Use it only if that majority is lost for good.",
    ),
]
Timeout = Annotated[
    str, Option("--timeout", help="Maximum time to wait for the answer, such as 2m.")
]
Out = Annotated[str, Option("--out", "-o", help="File to write the state to, or - for stdout.")]


def print_warnings(answer: dict[str, Any]) -> None:
    for warning in answer.get("warnings", ()):
        print_warning(warning)


def ls(home: Home = None, json: Json = False) -> None:
    """List the services that this daemon has started or guards.

    Example: meshd service ls
    """
    rows = Client(home).get("/v1/services")
    columns: Columns = {
        "SERVICE": "service",
        **user_column(rows),
        "STATUS": _status,
        "TURNS": "turns",
        "NOW ON": "node_name",
        "NEXT": "next_name",
        "HAND-OVERS": "hand_overs",
        "LONGEST GAP": lambda row: format_ms(row["gap_ms_max"], 0),
        "STATE": _brief,
    }
    print_own_work(rows, columns, "services that this daemon has started or guards", json=json)
    for row in () if json else rows:
        if row["code"] == "wall-limit" and row["message"]:
            print_warning(f"{row['service']}: {row['message']}")


def _status(row: dict[str, Any]) -> str:
    if row["code"] == "revoked" and row["status"] == "stopped":
        return "stopped (revoked)"
    if not row.get("is_current", True):
        return f"{row['status']} (as last heard)"
    return f"{row['status']} (last turn: {row['code']})" if row["code"] else str(row["status"])


def _brief(row: dict[str, Any]) -> str | None:
    """Return the start of a service's state, with a mark unless it is the whole state."""
    text = (row["text"] or "").strip()
    line = text.partition("\n")[0][:BRIEF_CHARS]
    return f"{line}... (cut)" if line and (line != text or row.get("is_cut")) else line or None


def show(name: Address, home: Home = None, json: Json = False) -> None:
    """Show a service's state and the nodes that ran it.

    A long state is marked as cut. `meshd service state` prints all of it.

    Example: meshd service show count
    """
    answer = Mesh(home).service(name)
    name = answer["service"]
    print_warnings(answer)
    if json:
        print_json(answer)
        return
    if answer["kind"].startswith("model:"):
        from meshd.cli import model

        return model.show(name, home)
    every_s = answer["every_s"]
    schedule = "turns only for requests" if every_s == NEVER_S else f"a turn every {every_s:g} s"
    reason = " ".join(answer["message"].split())  # It may quote a traceback of several lines.
    print_fields(
        [
            ("service", f"{name} ({answer['kind']}), {schedule}"),
            ("status", ": ".join(filter(None, (answer["status"], reason)))),
            *program_fields(answer),
            ("turns", answer["turns"]),
            *([("updates", answer["updates"])] if answer.get("updates") else ()),
            ("state", _brief(answer) or answer["state"]),
            ("now on", answer["node_name"]),
            ("next", answer["next_name"]),
            *(_replication(answer) if answer.get("address") else ()),
        ]
    )
    if answer["turns"] and not answer["tenures"]:  # The history ends with a restart or a leader.
        return
    print_line("")
    columns: Columns = {
        "SATELLITE": "node_name",
        "FROM": "begin",
        "LAST STATE": "finish",
        "TURNS": "turns",
        "GAP BEFORE": lambda row: format_ms(row["gap_ms"], 0),
        "WHY": lambda row: _WHY.get(row["why"], f"the previous node failed [{row['why']}]"),
    }
    print_records(answer["tenures"], columns, "no satellite has run it yet")


def _replication(answer: dict[str, Any]) -> list[tuple[str, object]]:
    """Return the fields that `meshd service show` adds for a service with guardians."""
    age_s = answer["state_age_s"]
    stale = "none with a majority is in reach, so there may be a newer state"
    return [
        ("state age", None if age_s is None else f"{age_s:,.1f} s"),
        ("leader", answer["leader_name"] if answer["is_current"] else stale),
        ("guardians", ", ".join(answer["guardians"])),
        ("address", answer["address"]),
        ("ids", _ids(answer)),
    ]


def _ids(answer: dict[str, Any]) -> str | None:
    """Describe the request ids that a service remembers, or return None if they are unknown."""
    if answer.get("ids") is None:
        return None
    age_s = answer["oldest_id_age_s"]
    oldest = "" if age_s is None else f", the oldest from {format_duration(age_s)} ago"
    return f"{answer['ids']:,}{oldest}; it remembers the last {answer['ids_max']:,}"


_WHY = {
    "begun": "the service started",
    "left": "the previous node left the region",
    "busy": "the previous node had no free slot",
    "elected": "another guardian became the leader",
    "restarted": "this daemon restarted",
}
"""Text for the WHY column of `meshd service show`, by the reason a satellite took over."""


def ask(
    name: Address,
    text: Annotated[
        str,
        Argument(
            metavar="TEXT",
            help="Text to append to the program's arguments for this run. At most 1,024 "
            "characters of UTF-8.",
        ),
    ],
    id: RequestId = None,
    timeout: Timeout = "30s",
    home: Home = None,
    json: Json = False,
) -> None:
    """Send a request to a service, and print its answer.

    The answer is the request's line of $MESHD_ANSWERS, or else the whole state after its turn. If
    the program fails on the request, the command fails with the program's message.

    Example: meshd service ask bank "add 100" --id first
    """
    client = Client(home)
    with working(f"waiting for {name}"):
        answer = request_answer(client, name, text, id, parse_seconds(timeout), whole=not json)
    print_warnings(answer)
    if json:
        print_json(answer)
    elif not answer.get("is_forgotten"):
        _print_answer(client, answer)


def _print_answer(client: Client, answer: dict[str, Any]) -> None:
    """Print a whole answer. Text ends with a newline, and binary data never reaches a terminal."""
    is_text = answer["text"] is not None
    if not is_text and sys.stdout.isatty():
        print_line(answer["state"])
        print_status(
            "that is the CID of a binary state; save it with: meshd service state NAME -o FILE"
        )
        return
    chunk = b""
    for chunk in answer_chunks(client, answer):
        print_bytes(chunk)
    if is_text and not chunk.endswith(b"\n"):
        print_bytes(b"\n")


def logs(name: Address, home: Home = None, json: Json = False) -> None:
    """Print the stderr of a service's recent turns, also of failed ones.

    Example: meshd service logs bank
    """
    answer = Client(home).get(service_path(name, "/logs"))
    print_warnings(answer)
    if json:
        print_json(answer)
        return
    lines = [line for row in answer["turns"] for line in _log_lines(row)]
    for line in lines:
        print_line(line)
    if not lines and answer["warnings"]:
        print_status(f"what is left of the log of {answer['service']} is empty")
    elif not lines:
        print_status(f"no recent turn of {answer['service']} has failed or written to stderr")


def _log_lines(row: dict[str, Any]) -> list[str]:
    turn = "trial turn" if row["is_trial"] else f"turn {row['turn']}"
    lines = row["stderr"].expandtabs().splitlines()
    if row["code"]:
        lines.append(f"failed with {format_count(row['requests'], 'request')} [{row['code']}]")
    return [f"{row['at']} {row['node_name'] or '-'} {turn}: {line}" for line in lines]


def state(
    name: Address, out: Out = "-", timeout: Timeout = "30s", home: Home = None, json: Json = False
) -> None:
    """Print or save a service's whole state.

    It also reads a stopped service, or the copy of a guardian without a majority, and then says
    how old the state is. `meshd service run --state FILE` starts a service from the file, and
    from the request ids that are saved beside it in FILE.request-ids.

    Example: meshd service state bank -o saved
    """
    is_printed = is_stdout(out, json=json)
    client = Client(home)
    with working(f"fetching the state of {name}"):
        answer = request_state(client, name, parse_seconds(timeout))
    print_warnings(answer)
    if is_printed:
        is_stdout(out, binary=answer["text"] is None)
        print_chunks(client.blob_chunks(answer["state"]))
        return
    size = save_state(client, answer, Path(out))
    text = f"saved the state after turn {answer['turns']} in {out} ({format_bytes(size)})"
    print_outcome(answer | {"file": out, "bytes": size}, text, json)


def stop(name: Address, force: Force = False, home: Home = None, json: Json = False) -> None:
    """Stop a service. Its last state is kept until `meshd service rm`.

    Example: meshd service stop count
    """
    with working(f"stopping {name}"):
        answer = Mesh(home).stop_service(name, force=force)
    print_warnings(answer)
    outcome = "has stopped" if answer["status"] == "stopped" else "was abandoned"
    print_outcome(answer, f"{name} {outcome} after {answer['turns']} turns", json)


def rm(name: Address, home: Home = None, json: Json = False) -> None:
    """Delete a stopped service and its last state.

    All its guardians free the space, and one that is away does so when it returns. If several
    stopped services have the name, give the address of one.

    Example: meshd service rm count
    """
    with working(f"removing {name}"):
        answer = Client(home).post(service_path(name, "/remove"))
    print_warnings(answer)
    print_outcome(answer, f"removed {name} and its state after {answer['turns']} turns", json)
