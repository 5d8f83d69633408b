"""The `meshd file` commands, for files that a node publishes under a name as inputs of jobs."""

import os
from pathlib import Path
from typing import Annotated, Any

from meshd.base.options import Argument, Option
from meshd.cli.blob import content_of
from meshd.cli.output import (
    Home,
    Json,
    format_bytes,
    format_count,
    format_duration,
    print_table,
    seconds_between,
)
from meshd.client.connection import Client
from meshd.client.options.completion import complete_node
from meshd.client.published import list_files, publish_file, remove_files
from meshd.host.adapters.terminal import (
    print_json,
    print_line,
    print_status,
    print_warning,
    working,
)
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError

_PATTERN_HELP = "A name, a folder, or a pattern with [a-z], ?, * or **. Quote it."
"""The help text of an argument that selects published files."""


def publish(
    file: Annotated[
        Path, Argument(metavar="FILE", help="File to publish, or - to read from stdin.")
    ],
    name: Annotated[
        str | None,
        Option(
            "--name", help="Name to publish it under, such as camera/1.png. Default: its own name."
        ),
    ] = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Publish a file on this node, so that jobs can use it as an input.

    The daemon keeps a copy until it is removed, and sends it nowhere unless a job needs it there. A
    published file of the same name is replaced.

    Example: meshd file publish image.png --name camera/0001.png
    """
    if name is None and str(file) == "-":
        raise InputError("usage", "standard input has no name; give one with --name")
    with content_of(file, BLOB_BYTES_MAX) as content, working(f"storing {file}"):
        info = publish_file(Client(home), file.name if name is None else name, content)
    if json:
        print_json(info)
    else:
        print_status(f"published {info['name']} ({format_bytes(info['bytes'])})")


def ls(
    pattern: Annotated[str, Argument(metavar="[PATTERN]", help=_PATTERN_HELP)] = "*",
    node: Annotated[
        list[str] | None,
        Option(
            "--on",
            help="List only the files of this node. Can be repeated. Default: all nodes.",
            autocompletion=complete_node,
        ),
    ] = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """List the files that the nodes of the mesh have published.

    A node that is out of contact is shown as it was at its last contact. SEEN says how long ago
    that was. To download a file, run `meshd blob get CID --from NODE`.

    Example: meshd file ls 'camera/*.png'
    """
    found = list_files(Client(home), pattern, node or ())
    if json:
        print_json(found)
        return
    seen = {holder["node"]: _seen(holder) for holder in found["nodes"]}
    print_table(
        ("NAME", "NODE", "SIZE", "PUBLISHED", "SEEN", "CID"),
        [
            (
                row["name"],
                row["node_name"],
                format_bytes(row["bytes"]),
                row["published_at"],
                seen[row["node"]],
                row["cid"],
            )
            for row in found["files"]
        ],
        "no files; publish one with: meshd file publish FILE",
    )
    for warning in found["warnings"]:
        print_warning(warning)
    if found["nearby_only"]:
        print_warning("in a lattice, far nodes are searched only if --on names them")


def _seen(holder: dict[str, Any]) -> str:
    """Describe how old the list of a node's files is."""
    age_s = holder["age_s"]
    if age_s is None:
        return "in part"
    age = "now" if age_s < 1 else f"{format_duration(age_s)} ago"
    if holder.get("left"):
        return f"{age} (left)"
    return f"{age} (gone)" if holder["gone"] else age


def rm(
    pattern: Annotated[str, Argument(metavar="PATTERN", help=_PATTERN_HELP)],
    home: Home = None,
    json: Json = False,
) -> None:
    """Remove published files of this node.

    Their space is reused when the daemon needs it. A shard that has not got its file yet may fail.

    Example: meshd file rm 'camera/*.png'
    """
    rows = remove_files(Client(home), pattern)
    if json:
        print_json(rows)
    else:
        size = format_bytes(sum(row["bytes"] for row in rows))
        print_status(f"removed {format_count(len(rows), 'file')} ({size})")


Folder = Annotated[
    Path | None,
    Argument(
        metavar="[FOLDER]",
        help="Folder to watch. Without it, the watched folders and their pending files are listed.",
    ),
]
Prefix = Annotated[
    str | None,
    Option(
        "--prefix", help="Path under which its files are published. Default: the folder's name."
    ),
]
Move = Annotated[
    bool, Option("--move", help="Delete each file from the folder once it is published.")
]
Settle = Annotated[
    float | None,
    Option(
        "--settle",
        metavar="DURATION",
        parser=seconds_between(0.1, 3_600),
        help="Time for which a file must stay unchanged before it is published. Default: 2s.",
    ),
]
Stop = Annotated[bool, Option("--stop", help="Stop watching the folder. Its files stay published.")]


def watch(
    folder: Folder = None,
    prefix: Prefix = None,
    move: Move = False,
    settle: Settle = None,
    stop: Stop = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Publish every file that is or appears in a folder.

    The daemon watches the folder and its subfolders, also after a restart. It waits while a file is
    being written or has a temporary name (.NAME, *.tmp, *.part or *.partial).

    Example: meshd file watch /data/camera --move
    """
    client = Client(home)
    settings = {"prefix": prefix, "move": move or None, "settle_s": settle}
    given = {key: value for key, value in settings.items() if value is not None}
    if (stop and given) or (folder is None and (stop or given)):
        raise InputError("usage", "give a folder, and either --stop or the settings of its watch")
    if folder is None:
        rows = client.get("/v1/watches")
    else:
        path = os.path.realpath(folder.expanduser())
        if not path.isprintable():
            raise InputError("bad-folder", f"{path!r} has a character that is not printable")
        rows = client.post("/v1/watches" + "/stop" * stop, folder=path, **given)
    if json:
        print_json(rows)
    else:
        _print_watches(rows)


def _print_watches(rows: list[dict[str, Any]]) -> None:
    print_table(
        ("FOLDER", "PUBLISHED AS", "FILES ARE", "PENDING"),
        [
            (
                row["folder"],
                f"{row['prefix']}/*".removeprefix("/"),
                "moved" if row["move"] else "copied",
                len(row["pending"]),
            )
            for row in rows
        ],
        "no folder is watched; watch one with: meshd file watch FOLDER",
    )
    pending = [
        (
            str(Path(row["folder"], each["path"])),
            format_duration(each["waited_s"]) if "waited_s" in each else "",
            f"{each['message']} [{each['code']}]",
        )
        for row in rows
        for each in row["pending"]
    ]
    if pending:
        print_line("")
        print_table(("PENDING", "FOR", "WHY"), pending, "")
