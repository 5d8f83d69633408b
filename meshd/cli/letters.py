"""The `meshd letter` commands, which send, receive, list and delete letters.

A letter is a store-and-forward message, which a daemon keeps on disk until it is delivered.
"""

import os
import sys
from base64 import b64encode
from pathlib import Path
from typing import Annotated, BinaryIO

from meshd.base.options import Argument, Option
from meshd.base.units import parse_seconds
from meshd.cli.connect import NodeName
from meshd.cli.output import Columns, Home, Json, format_bytes, print_outcome, print_records
from meshd.client.connection import Client
from meshd.client.letters import Letter
from meshd.client.mesh import Mesh
from meshd.host.adapters.terminal import print_bytes, print_json, print_line, print_warning
from protocols.bounds import LETTER_BYTES_MAX
from protocols.errors import InputError, MeshError
from protocols.letter import INBOX

Port = Annotated[
    str,
    Option(
        "--port",
        "-p",
        help="Name of the mailbox on the receiving node. Sender and receiver must use the same "
        "name.",
    ),
]
Stream = Annotated[
    str,
    Option(
        "--stream",
        help="Name of an ordered stream: letters with the same stream name are read in the "
        "order in which they were sent. Default: no ordering.",
    ),
]
Lifetime = Annotated[
    str,
    Option(
        "--lifetime",
        help="Time for which delivery is retried before the letter expires, such as 90s or 1h.",
    ),
]


def send(
    node: NodeName,
    text: Annotated[str | None, Argument(help="Text to send. Default: read from stdin.")] = None,
    file: Annotated[
        Path | None,
        Option("--file", "-f", help="Send the contents of this file instead of a text."),
    ] = None,
    port: Port = INBOX,
    stream: Stream = "",
    lifetime: Lifetime = "7d",
    wait: Annotated[
        bool,
        Option("--wait/--no-wait", help="Wait until the destination node has stored the letter."),
    ] = True,
    urgent: Annotated[
        bool,
        Option(
            "--urgent",
            help="Overtake ordinary letters, except earlier ones of the same stream. The letter "
            "may have up to 4 KiB.",
        ),
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Send a durable message (a letter) to a node.

    The local daemon keeps the letter on disk and retries until the destination has stored it too.
    Read it there with `meshd letter recv`.

    Example: meshd letter send bob 'the pass is at 12:04'
    """
    seconds = parse_seconds(lifetime)
    body = _body(text, file)
    letter = Mesh(home).send(node, body, port, stream, seconds, wait, print_warning, urgent=urgent)
    if json:
        print_json({"letter": letter, "state": "delivered" if wait else "sending"})
    elif wait:
        print_line(f"delivered to {node} ({letter})")
    else:
        print_line(f"accepted for {node} ({letter}); undelivered letters: meshd letter ls")


def _body(text: str | None, file: Path | None) -> bytes:
    if text is not None and file is not None:
        raise InputError("usage", "give either a text or --file")
    if text is not None:
        return os.fsencode(text)
    if file is None:
        return _bounded(sys.stdin.buffer)
    try:
        with file.open("rb") as source:
            return _bounded(source)
    except OSError as error:
        raise InputError("unreadable-file", f"cannot read {file}: {error.strerror}") from None


def _bounded(source: BinaryIO) -> bytes:
    """Read at most one byte more than a letter can hold, enough for the daemon to reject it."""
    return source.read(LETTER_BYTES_MAX + 1)


def recv(
    port: Port = INBOX,
    count: Annotated[
        int | None,
        Option("--count", "-c", min=1, help="Exit after this many letters. Default: no limit."),
    ] = None,
    timeout: Annotated[
        str,
        Option(
            "--timeout",
            help="Exit if no letter arrives for this long, such as 30s. Default: wait forever.",
        ),
    ] = "",
    raw: Annotated[
        bool, Option("--raw", help="Print only the body of each letter, unchanged.")
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Print incoming messages (letters) as they arrive.

    The command runs until Ctrl-C, unless --count or --timeout ends it. The daemon deletes each
    letter once it has been printed.

    Example: meshd letter recv --count 1
    """
    wait_s = parse_seconds(timeout) if timeout else None
    printed = 0
    for letter in Mesh(home).receive(port, wait_s):
        _print(letter, raw, json)
        printed += 1
        if printed == count:
            Mesh(home).take(letter)
            return
    if count is not None:
        message = f"no letter came to port {port!r} for {timeout}; {printed} of {count} are printed"
        raise MeshError("time-out", message)


def _print(letter: Letter, raw: bool, json: bool) -> None:
    if raw:
        print_bytes(letter.body)
    elif json:
        fields = {name: getattr(letter, name) for name in Letter.__slots__}
        print_json(fields | {"body": b64encode(letter.body).decode()})
    else:
        first, *more = letter.body.decode(errors="replace").expandtabs().splitlines() or [""]
        print_line(
            f"{letter.arrived_at}  {letter.name}: {first}", *(f"  | {line}" for line in more)
        )


def ls(home: Home = None, json: Json = False) -> None:
    """List outgoing letters that have not been delivered yet.

    Example: meshd letter ls
    """
    rows = Client(home).get("/v1/letters")
    columns: Columns = {
        "LETTER": "letter",
        "TO": "name",
        "PORT": "port",
        "SIZE": lambda row: format_bytes(row["bytes"]) + ", urgent" * row.get("urgent", False),
        "TRIES": "tries",
        "EXPIRES": "expires_at",
        "REFUSED": lambda row: row.get("refused") or None,
    }
    print_records(rows, columns, "no letters wait for delivery", json=json)
    if not json:
        for obstacle in dict.fromkeys(row["obstacle"] for row in rows if row.get("obstacle")):
            print_warning(obstacle)


def rm(
    number: Annotated[
        int,
        Argument(
            min=1,
            help="Number of the letter in this node's mailbox, as `meshd resident show` gives it.",
        ),
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Delete a received letter, such as one on which a program keeps failing.

    On another node, run this command with `meshd resident exec`. An outgoing letter cannot be
    withdrawn.

    Example: meshd letter rm 7
    """
    Mesh(home).remove_letter(number)
    print_outcome({"taken": number}, f"letter {number} is deleted", json)
