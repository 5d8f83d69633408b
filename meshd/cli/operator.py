"""The `meshd operator` commands that create an operator and list what it has issued.

An operator is the certificate authority of a mesh. It is stored as a folder with a private key,
which never leaves that folder. A daemon is needed only to publish a revocation (`revoke.py`) or
to deliver a certificate (`sign.py`, `renew.py`). Access tokens are issued in `tokens.py`.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from itertools import batched
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeAlias

import msgspec

from meshd.base.options import Argument, Option
from meshd.cli.output import (
    Columns,
    Json,
    print_fields,
    print_records,
    split_names,
)
from meshd.client.connection import Client
from meshd.host.adapters.address import parse_node_id, validate_address
from meshd.host.adapters.home_folder import home_folder
from meshd.host.adapters.terminal import print_json, print_line, print_status
from protocols.bounds import RECORDS_MAX
from protocols.errors import InputError, MeshError
from protocols.fixed_texts import later_record
from protocols.types import MINUTE, Duration, Instant, NodeId

if TYPE_CHECKING:
    from meshd.host.adapters.certificate_authority import CertificateAuthority, CertificateTerms
    from protocols.record import Body

FOLDER_VARIABLE = "MESHD_OPERATOR"
"""Environment variable that names the operator's folder if `--operator` is not given."""

BACKDATE_NS = 5 * MINUTE
"""Time by which a new certificate's validity is backdated, to allow for clock skew."""

LIFETIME = "365d"
"""Default lifetime of a certificate, unless its operator is a personal one."""

LIFETIME_HELP = (
    f"such as 90d; at most 3650d. Default: {LIFETIME}, or no end if the operator is personal."
)
"""The end of the help text of each option that sets the lifetime of a new certificate."""

ID_BYTES_MAX = 1 << 16
"""Maximum number of bytes of standard input in which a node's id is looked for."""

Folder: TypeAlias = Annotated[
    Path | None,
    Option(
        "--operator",
        help="Folder with the operator's key, from `meshd operator init`. "
        f"Default: ${FOLDER_VARIABLE}, or else your personal operator.",
    ),
]
At: TypeAlias = Annotated[
    str | None,
    Option(
        "--at",
        help="Time to use as the present, such as 2026-06-28T12:00:00Z, for a mesh whose mission "
        "clock differs from real time. Default: now.",
    ),
]
Site: TypeAlias = Annotated[
    str,
    Option(
        "--site",
        help="Satellite or ground station that the node is certified to be. Default: none.",
    ),
]
Roles: TypeAlias = Annotated[
    list[str] | None,
    Option(
        "--role",
        help="Role to grant. A node with the role `elements` may publish orbital elements "
        "for all of the operator's satellites. Default: none, or `elements` if the operator is "
        "personal.",
    ),
]
Lifetime: TypeAlias = Annotated[
    str | None, Option("--lifetime", help=f"Lifetime of the certificate, {LIFETIME_HELP}")
]


def folder_of(given: Path | None, home: Path | None = None) -> Path:
    """Return the absolute path of an operator's folder.

    That is `given`, or else $MESHD_OPERATOR, or else the personal operator of a daemon's home.
    """
    from meshd.host.adapters.personal_operator import personal_folder

    folder = given or os.environ.get(FOLDER_VARIABLE)
    return Path(folder).expanduser().absolute() if folder else personal_folder(home_folder(home))


def init(
    folder: Annotated[
        Path, Argument(help="New folder for the operator's private key. Keep it safe.")
    ],
    name: Annotated[
        str, Option("--name", help="Name of the operator. Default: the name of the folder.")
    ] = "",
    satellites: Annotated[
        str,
        Option(
            "--satellites",
            help="Comma-separated names or wildcard patterns of the satellites that the operator "
            "owns, such as 'ONE-*'.",
        ),
    ] = "*",
    json: Json = False,
) -> None:
    """Create an operator: a certificate authority for nodes.

    The new folder holds the operator's private key and the public file operator.toml, which you
    pass to `meshd up --trust`.

    Example: meshd operator init acme --name acme --satellites 'ONE-*'
    """
    from meshd.host.adapters.certificate_authority import CARD, CertificateAuthority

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
    print_status(f"let a daemon trust it: meshd up --trust {shlex.quote(str(card))}")


def terms_of(
    authority: CertificateAuthority, roles: list[str] | None, at: str | None, lifetime: str | None
) -> CertificateTerms:
    """Return the terms of a new certificate, from the options and the operator's defaults."""
    from meshd.host.adapters.certificate_authority import PERSONAL_TERMS, CertificateTerms

    terms = CertificateTerms(tuple(roles or ()), *validity(at, lifetime or LIFETIME))
    if not authority.book.is_personal:
        return terms
    return (terms if lifetime else PERSONAL_TERMS)._replace(
        roles=terms.roles or PERSONAL_TERMS.roles
    )


def validity(at: str | None, lifetime: str) -> tuple[Instant, Duration]:
    """Return the start and the length of a new certificate's validity.

    The lifetime counts from the present, so backdating the start does not bring the end forward.
    """
    return instant_of(at) - BACKDATE_NS, BACKDATE_NS + parse_lifetime(lifetime, "3650d")


def parse_lifetime(text: str, longest: str) -> Duration:
    """Parse the lifetime of a token or a certificate, which may be at most `longest`."""
    from meshd.base.units import parse_duration

    if not 0 < (lifetime := parse_duration(text)) <= parse_duration(longest):
        raise InputError("usage", f"the lifetime must be above 0 and at most {longest}, not {text}")
    return lifetime


def read_pasted() -> str:
    """Return the id, token or consent on standard input, for an argument that is a dash."""
    return sys.stdin.buffer.read(ID_BYTES_MAX).decode("utf-8-sig", "replace").strip()


def node_in(words: Sequence[str]) -> NodeId:
    """Return the one node that the output of `meshd id` names, with or without --json or --address.

    Raises:
        InputError: "bad-node-id" unless all ids and addresses are those of the same node, or
            "bad-address" or "address-without-id" for an invalid address.
    """
    text = " ".join(words)
    if text == "-":
        text = read_pasted()
    if text.lstrip().startswith("{"):
        try:
            identity = msgspec.json.decode(text, type=_Identity)
        except msgspec.DecodeError as error:
            message = f"this is not the output of `meshd id --json`: {error}"
            raise InputError("bad-node-id", message) from None
        text = " ".join([identity.id, *identity.addresses])
    nodes = {
        validate_address(word)[0] if "/" in word or ":" in word else parse_node_id(word)
        for word in text.split() or [""]
    }
    if len(nodes) > 1:
        message = f"{len(nodes)} different nodes are named ({', '.join(sorted(nodes))})"
        raise InputError("bad-node-id", f"{message}; run the command once for each")
    return nodes.pop()


class _Identity(msgspec.Struct):
    """The keys of `meshd id --json` that identify a node."""

    id: str
    addresses: tuple[str, ...] = ()


def publish_records(client: Client, records: Sequence[Any]) -> None:
    """Send signed records to a daemon in batches, for it to gossip to the mesh."""
    for batch in batched(records, RECORDS_MAX):
        client.post("/v1/records", records=[msgspec.msgpack.encode(record) for record in batch])


def publish_statements(
    client: Client,
    authority: CertificateAuthority,
    bodies: tuple[Body, ...],
    now: Instant,
    ttl_ns: Duration,
) -> None:
    """Sign and publish statements, and number them again if the operator's folder is stale."""
    for batch in batched(bodies, RECORDS_MAX):
        try:
            publish_records(client, authority.sign_statements(batch, now, ttl_ns))
        except MeshError as error:
            if not (later := later_sequence(error)):
                raise
            publish_records(client, authority.sign_statements(batch, now, ttl_ns, later))


def later_sequence(error: MeshError) -> int:
    """Return the sequence number that made a daemon refuse a record, or 0 for any other error."""
    is_stale = error.code in ("stale-record", "stale-revocations")
    return int(error.detail or later_record(error.message)) if is_stale else 0


def show(operator: Folder = None, at: At = None, json: Json = False) -> None:
    """Show an operator and the certificates and tokens that it has issued.

    Example: meshd operator show --operator acme
    """
    from meshd.host.adapters.certificate_authority import CARD, CertificateAuthority
    from meshd.orbits.sky.timescale import format_time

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
    tokens = _token_rows(folder, instant_of(at))
    if json:
        facts = {"operator": authority.id, "name": authority.book.name, "trust": str(folder / CARD)}
        print_json({**facts, "certificates": rows, "tokens": tokens})
        return
    print_fields(
        [("operator", authority.id), ("name", authority.book.name), ("trust", folder / CARD)]
    )
    columns: Columns = {
        "SERIAL": "serial",
        "SITE": lambda row: row["site"] or "-",
        "ROLES": lambda row: ",".join(row["roles"]) or "-",
        "UNTIL": "until",
        "STATE": lambda row: "revoked" if row["revoked"] else "signed",
        "NODE": "node",
    }
    empty = "no node is certified yet; certify one with: meshd operator sign ID"
    print_records(rows, columns, empty)
    if tokens:
        _print_tokens(tokens)


def _token_rows(folder: Path, now: Instant) -> list[dict[str, Any]]:
    from meshd.host.adapters.token_book import read_tokens
    from meshd.orbits.sky.timescale import format_time

    return [
        {
            "id": token.id,
            "name": token.name,
            "user": token.user,
            "rights": list(token.rights),
            "until": None if token.until is None else format_time(token.until),
            "state": token.state(now),
        }
        for token in read_tokens(folder)
    ]


def _print_tokens(rows: list[dict[str, Any]]) -> None:
    columns: Columns = {
        "TOKEN": "id",
        "NAME": lambda row: row["name"] or "-",
        "RIGHTS": lambda row: ",".join(row["rights"]) or "-",
        "UNTIL": lambda row: row["until"] or "-",
        "STATE": "state",
        "USER": lambda row: row["user"] or "-",
    }
    print_line("")
    print_records(rows, columns, "")


def instant_of(text: str | None) -> int:
    """Parse the value of `--at`, returning the current time if it was not given."""
    from meshd.host.adapters.clock import MissionClock
    from meshd.orbits.sky.timescale import parse_time

    now = MissionClock().now()
    return parse_time(text, now) if text else now
