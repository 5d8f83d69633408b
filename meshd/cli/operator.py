"""The `meshd operator` commands: certify nodes, revoke certificates, and grant capabilities.

An operator is a folder with a key, which never leaves it. A daemon is needed only to publish a
revocation.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, Literal, TypeAlias

import msgspec
import typer

from meshd.adapters.address import in_base58, parse_node_id
from meshd.adapters.terminal import print_json, print_line, print_status
from meshd.cli.output import Home, Json, print_fields, print_table, split_names, write_file
from meshd.client.connection import Client
from protocols.bounds import RECORDS_MAX
from protocols.errors import InputError, MeshError
from protocols.types import HOUR, MINUTE, Instant, NodeId

FOLDER_VARIABLE = "MESHD_OPERATOR"

EARLY_NS = 5 * MINUTE
"""A certificate is valid from this long ago, since clocks differ."""

Right: TypeAlias = Literal["read", "manage", "infer"]
_RIGHTS: dict[Right, tuple[Right, ...]] = {
    "read": ("read",),
    "manage": ("read", "manage"),
    "infer": ("infer",),
}

Hours: TypeAlias = Annotated[
    float, typer.Option("--hours", min=0.01, max=8_760, help="How long it is valid.")
]
Folder: TypeAlias = Annotated[
    Path | None,
    typer.Option("--operator", help=f"The operator's folder [env {FOLDER_VARIABLE}]."),
]
At: TypeAlias = Annotated[str | None, typer.Option("--at", help="Mission time, UTC [now].")]


def folder_of(given: Path | None) -> Path:
    """The folder given, or that of the environment. Raises InputError "no-operator"."""
    folder = given or os.environ.get(FOLDER_VARIABLE)
    if folder is None:
        message = f"name the operator's folder: --operator FOLDER, or {FOLDER_VARIABLE}"
        raise InputError("no-operator", message)
    return Path(folder).expanduser().absolute()


def init(
    folder: Annotated[Path, typer.Argument(help="A new folder for its key: keep it safe.")],
    name: Annotated[str, typer.Option("--name", help="A name for it [the folder's].")] = "",
    satellites: Annotated[
        str, typer.Option("--satellites", help="Names or patterns of its satellites, A,B,C.")
    ] = "*",
    json: Json = False,
) -> None:
    """Create an operator: a key, and the file that daemons trust.

    Example: meshd operator init acme --name acme --satellites 'ONE-*'
    """
    from meshd.adapters.certificate_authority import CARD, CertificateAuthority

    folder = folder.expanduser().absolute()
    authority = CertificateAuthority.init(
        folder, name or folder.name, tuple(split_names(satellites))
    )
    card = str(folder / CARD)
    if json:
        print_json({"operator": authority.id, "name": authority.book.name, "trust": card})
        return
    print_fields(
        [("operator", authority.id), ("name", authority.book.name), ("key", f"in {folder}")]
    )
    print_status(f"let a daemon trust it: meshd up --trust {card}")


def sign(
    node: Annotated[str, typer.Argument(help="The node's id, as `meshd id` prints it.")],
    operator: Folder = None,
    site: Annotated[str, typer.Option("--site", help="The satellite or city that it is.")] = "",
    role: Annotated[
        list[str] | None,
        typer.Option("--role", help="elements: may publish for all your satellites."),
    ] = None,
    days: Annotated[
        float, typer.Option("--days", min=0.001, max=3_650, help="How long it is valid.")
    ] = 365.0,
    at: At = None,
    out: Annotated[
        Path | None, typer.Option("--out", help="The file to write [NODE.cert].")
    ] = None,
    json: Json = False,
) -> None:
    """Certify that a node is yours, and which site it is.

    Example: meshd operator sign 12D3KooW... --site iridium-1-1 --days 90
    """
    from meshd.adapters.certificate_authority import CertificateAuthority
    from meshd.adapters.trust_files import certificate_text
    from meshd.sky.timescale import format_time

    node = parse_node_id(node)
    authority = CertificateAuthority.open(folder_of(operator))
    begin = _instant(at) - EARLY_NS
    length = round(days * 24 * HOUR)
    record, issued = authority.certify(NodeId(node), site, tuple(role or ()), begin, length)
    path = out or Path(f"{node}.cert")
    write_file(path, [certificate_text(record).encode()])
    facts = {"node": node, "serial": issued.serial, "site": site}
    facts["until"] = format_time(issued.not_after)
    if json:
        print_json({**facts, "file": str(path)})
        return
    print_fields([(name, value or "none") for name, value in facts.items()])
    print_status(
        f"on the node: meshd up --certificate {path}, or copy the file to node.cert in its home"
    )


def revoke(
    which: Annotated[
        str, typer.Argument(help="A serial number; or a node's id, for all its certificates.")
    ],
    operator: Folder = None,
    at: At = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Revoke a certificate, and publish the revocation.

    The daemon of this home publishes it. Without one the revocation stays in the operator's folder:
    run the command again later.

    Example: meshd operator revoke 12D3KooW... --home /tmp/alice
    """
    from meshd.adapters.certificate_authority import CertificateAuthority

    authority = CertificateAuthority.open(folder_of(operator))
    record, revoked = authority.revoke(in_base58(which), _instant(at))
    published = True
    try:
        publish_records(Client(home), [record])
    except MeshError as error:
        if error.code != "no-daemon":
            raise
        published = False
    if json:
        rows = [{"serial": issued.serial, "node": issued.node} for issued in revoked]
        print_json({"revoked": rows, "told": published})
        return
    for issued in revoked:
        print_status(f"revoked: serial {issued.serial} of {issued.node}")
    if published:
        print_status("published: gossip brings it to every node")
    else:
        print_status(
            "NOT PUBLISHED: no daemon runs here; run this again with --home of a daemon of the mesh"
        )


def publish_records(client: Client, records: Sequence[Any]) -> None:
    """Give signed records to a daemon, which spreads them by gossip."""
    for first in range(0, len(records), RECORDS_MAX):
        encoded = [
            base64.b64encode(msgspec.msgpack.encode(record)).decode()
            for record in records[first : first + RECORDS_MAX]
        ]
        client.post("/v1/records", records=encoded)


def grant(
    operator: Folder = None,
    hours: Hours = 24.0,
    kind: Annotated[
        list[str] | None, typer.Option("--kind", help="A kind of jobs; repeatable [all].")
    ] = None,
    slots: Annotated[
        int | None, typer.Option("--slots", min=1, help="Shards at the same time [any number].")
    ] = None,
    client: Annotated[
        str | None, typer.Option("--client", help="The client's peer id [any holder].")
    ] = None,
    narrow: Annotated[
        str | None, typer.Option("--narrow", help="A capability to restrict by these bounds.")
    ] = None,
    signer: Annotated[
        str | None,
        typer.Option("--signer", help="The operator's id, for --narrow without its folder."),
    ] = None,
    at: At = None,
    json: Json = False,
) -> None:
    """Print a capability to submit jobs over libp2p.

    It covers blobs too, or restricts the capability given by --narrow. It is a secret: any holder
    may use it, unless it names a client.

    Example: meshd operator grant --operator acme --kind onnx --slots 8 --hours 2
    """
    from meshd.adapters.certificate_authority import CertificateAuthority
    from meshd.api import auth

    until = _instant(at) + round(hours * HOUR)
    if client:
        client = parse_node_id(client)
    bounds = auth.CapabilityBounds(
        until, tuple(kind or ()), slots, NodeId(client) if client else None
    )
    if narrow is None:
        token = auth.grant(CertificateAuthority.open(folder_of(operator)).seed(), bounds)
    else:
        issuer = NodeId(signer) if signer else CertificateAuthority.open(folder_of(operator)).id
        token = auth.attenuate(narrow, issuer, bounds)
    _print_capability(token, until, json)


def admit(
    right: Annotated[
        Right, typer.Argument(help="read: all data; manage: changes too; infer: chat alone.")
    ],
    operator: Folder = None,
    hours: Hours = 24.0,
    at: At = None,
    json: Json = False,
) -> None:
    """Print a capability for the control API of a daemon.

    The daemon shares it with meshd up --api HOST:PORT. The capability is a secret: its holder sets
    MESHD_CAPABILITY to it and MESHD_DAEMON to HOST:PORT, and then uses meshd as with a daemon on
    this machine.

    Example: meshd operator admit read --operator acme --hours 8
    """
    from meshd.adapters.certificate_authority import CertificateAuthority
    from meshd.api import auth

    until = _instant(at) + round(hours * HOUR)
    seed = CertificateAuthority.open(folder_of(operator)).seed()
    token = auth.grant(seed, auth.CapabilityBounds(until), _RIGHTS[right])
    _print_capability(token, until, json)


def _print_capability(token: str, until: Instant, json: bool) -> None:
    from meshd.sky.timescale import format_time

    if json:
        print_json({"capability": token, "until": format_time(until)})
    else:
        print_line(token)


def show(operator: Folder = None, json: Json = False) -> None:
    """Show an operator, and the certificates it signed.

    Example: meshd operator show --operator acme
    """
    from meshd.adapters.certificate_authority import CARD, CertificateAuthority
    from meshd.sky.timescale import format_time

    folder = folder_of(operator)
    authority = CertificateAuthority.open(folder)
    rows: list[dict[str, Any]] = [
        {
            "serial": issued.serial,
            "node": issued.node,
            "site": issued.site,
            "roles": list(issued.roles),
            "from": format_time(issued.not_before),
            "until": format_time(issued.not_after),
            "revoked": issued.revoked,
        }
        for issued in authority.book.certificates
    ]
    if json:
        card = str(folder / CARD)
        name = authority.book.name
        print_json({"operator": authority.id, "name": name, "trust": card, "certificates": rows})
        return
    print_fields(
        [("operator", authority.id), ("name", authority.book.name), ("trust", folder / CARD)]
    )
    print_table(
        ("SERIAL", "SITE", "ROLES", "UNTIL", "STATE", "NODE"),
        [
            (
                row["serial"],
                row["site"] or "-",
                ",".join(row["roles"]) or "-",
                row["until"],
                "revoked" if row["revoked"] else "signed",
                row["node"],
            )
            for row in rows
        ],
        "no node is certified yet; certify one with: meshd operator sign ID",
    )


def _instant(text: str | None) -> int:
    from meshd.adapters.clock import MissionClock
    from meshd.sky.timescale import parse_time

    now = MissionClock().now()
    return parse_time(text, now) if text else now
