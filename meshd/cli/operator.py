"""The `meshd operator` commands, which manage node certificates and access tokens.

An operator is the certificate authority of a mesh. It is stored as a folder with a private key,
which never leaves that folder. A daemon is needed only to publish a revocation or, in
`renew.py`, to deliver a renewal.
"""

from __future__ import annotations

import base64
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, Literal, TypeAlias

import msgspec
import typer

from meshd.cli.output import (
    Columns,
    Home,
    Json,
    print_fields,
    print_records,
    split_names,
    write_file,
)
from meshd.client.connection import Client
from meshd.host.adapters.address import in_base58, parse_node_id, validate_address
from meshd.host.adapters.terminal import print_json, print_line, print_status, print_warning
from protocols.bounds import RECORDS_MAX
from protocols.errors import InputError, MeshError
from protocols.jobspec import RegionSpec
from protocols.types import MINUTE, Duration, Instant, NodeId

FOLDER_VARIABLE = "MESHD_OPERATOR"
"""Environment variable that names the operator's folder if `--operator` is not given."""

BACKDATE_NS = 5 * MINUTE
"""Time by which a new certificate's validity is backdated, to allow for clock skew."""

ID_BYTES_MAX = 1 << 16
"""Maximum number of bytes of standard input in which a node's id is looked for."""

GRANT_REGIONS_MAX = 16
"""Maximum number of regions in one grant, which keeps the token short enough for a request."""

Right: TypeAlias = Literal["read", "manage", "infer"]
_RIGHTS: dict[Right, tuple[Right, ...]] = {
    "read": ("read",),
    "manage": ("read", "manage"),
    "infer": ("infer",),
}
"""Rights that a capability carries for each access level of `meshd operator admit`."""

TokenLifetime: TypeAlias = Annotated[
    str, typer.Option("--lifetime", help="Lifetime of the token, such as 8h; at most 365d.")
]
Folder: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        "--operator",
        help="Folder with the operator's key, from `meshd operator init`. "
        f"Default: ${FOLDER_VARIABLE}.",
    ),
]
At: TypeAlias = Annotated[
    str | None,
    typer.Option(
        "--at",
        help="Time to use as the present, such as 2026-06-28T12:00:00Z, for a mesh whose mission "
        "clock differs from real time. Default: now.",
    ),
]
Site: TypeAlias = Annotated[
    str,
    typer.Option(
        "--site",
        help="Satellite or ground station that the node is certified to be. Default: none.",
    ),
]
Roles: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--role",
        help="Role to grant. A node with the role `elements` may publish orbital elements "
        "for all of the operator's satellites.",
    ),
]
Lifetime: TypeAlias = Annotated[
    str, typer.Option("--lifetime", help="Lifetime of the certificate, such as 90d; at most 3650d.")
]
CertificateFile: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        "--out",
        "-o",
        help="File to write the certificate to. Default: NODE.cert, named after the node's id.",
    ),
]
Kinds: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--kind",
        help="Allow only this kind of job: onnx, wasm or command. Can be repeated. Default: "
        "all kinds.",
    ),
]
Slots: TypeAlias = Annotated[
    int | None,
    typer.Option(
        "--slots",
        min=1,
        help="Maximum number of shards that the holder may have running at once. Default: no "
        "limit.",
    ),
]
Regions: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--region",
        help="Allow only jobs that ask for this region: a continent, ocean, country or city, "
        "sunlit, LAT,LON or a GeoJSON file. Can be repeated. Default: anywhere.",
    ),
]
RadiusMax: TypeAlias = Annotated[
    float | None,
    typer.Option(
        "--radius-km",
        help="Largest radius around a --region that a job may ask for, in km. Default: 1000.",
    ),
]
ClientId: TypeAlias = Annotated[
    str | None,
    typer.Option(
        "--client",
        help="Allow only the client with this libp2p peer id to use the token. Default: "
        "anyone who holds it.",
    ),
]
Narrow: TypeAlias = Annotated[
    str | None,
    typer.Option(
        "--narrow",
        help="Existing capability to restrict further with the other options, instead of "
        "issuing a new one.",
    ),
]
Signer: TypeAlias = Annotated[
    str | None,
    typer.Option(
        "--signer",
        help="Id of the operator that issued the capability given with --narrow. Lets you "
        "restrict it without the operator's folder.",
    ),
]


def folder_of(given: Path | None) -> Path:
    """Return the absolute path of the operator's folder: `given`, or else $MESHD_OPERATOR.

    Raises:
        InputError: "no-operator" if neither is set.
    """
    folder = given or os.environ.get(FOLDER_VARIABLE)
    if folder is None:
        message = f"give the operator's folder with --operator FOLDER, or set {FOLDER_VARIABLE}"
        raise InputError("no-operator", message)
    return Path(folder).expanduser().absolute()


def init(
    folder: Annotated[
        Path, typer.Argument(help="New folder for the operator's private key. Keep it safe.")
    ],
    name: Annotated[
        str, typer.Option("--name", help="Name of the operator. Default: the name of the folder.")
    ] = "",
    satellites: Annotated[
        str,
        typer.Option(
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
    print_status(f"let a daemon trust it: meshd up --trust {card}")


def sign(
    words: Annotated[
        list[str],
        typer.Argument(
            metavar="NODE",
            help="Id or address of the node to certify, or everything that `meshd id` prints on "
            "that node. A dash reads it from standard input.",
        ),
    ],
    operator: Folder = None,
    site: Site = "",
    role: Roles = None,
    lifetime: Lifetime = "365d",
    at: At = None,
    out: CertificateFile = None,
    json: Json = False,
) -> None:
    """Issue a certificate for a node.

    The certificate states that the node belongs to the operator and, with --site, which satellite
    or ground station it is.

    Example: meshd operator sign 12D3KooW... --site iridium-1-1 --lifetime 90d
    """
    from meshd.host.adapters.certificate_authority import CertificateAuthority
    from meshd.host.adapters.trust_files import certificate_text
    from meshd.orbits.sky.timescale import format_time

    node = _node_in(words)
    with CertificateAuthority.locked(folder_of(operator)) as authority:
        record, issued = authority.certify(node, site, tuple(role or ()), *validity(at, lifetime))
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


def validity(at: str | None, lifetime: str) -> tuple[Instant, Duration]:
    """Return the start and the length of a new certificate's validity.

    The lifetime counts from the present, so backdating the start does not bring the end forward.
    """
    return _instant(at) - BACKDATE_NS, BACKDATE_NS + parse_lifetime(lifetime, "3650d")


def parse_lifetime(text: str, longest: str) -> Duration:
    """Parse the lifetime of a token or a certificate, which may be at most `longest`."""
    from meshd.orbits.sky.timescale import parse_duration

    if not 0 < (lifetime := parse_duration(text)) <= parse_duration(longest):
        raise InputError("usage", f"the lifetime must be above 0 and at most {longest}, not {text}")
    return lifetime


def _node_in(words: Sequence[str]) -> NodeId:
    """Return the one node that the output of `meshd id` names, with or without --json or --address.

    Raises:
        InputError: "bad-node-id" unless all ids and addresses are those of the same node, or
            "bad-address" or "address-without-id" for an invalid address.
    """
    text = " ".join(words)
    if text == "-":
        text = sys.stdin.buffer.read(ID_BYTES_MAX).decode("utf-8-sig", "replace")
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


def revoke(
    which: Annotated[
        list[str],
        typer.Argument(
            metavar="WHICH",
            help="Serial number of a certificate, or a node as for `meshd operator sign`, to "
            "revoke all of its certificates.",
        ),
    ],
    operator: Folder = None,
    at: At = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Revoke a certificate and publish the revocation.

    The revocation covers the certificate's renewals, and the daemon at --home gossips it to the
    mesh. If no daemon is running, it is only saved in the operator's folder; run the command again
    later to publish it.

    Example: meshd operator revoke 12D3KooW... --home /tmp/alice
    """
    from meshd.host.adapters.certificate_authority import CertificateAuthority

    is_one_name = len(which) == 1 and which[0].isalnum()
    name = in_base58(which[0]) if is_one_name else _node_in(which)
    with CertificateAuthority.locked(folder_of(operator)) as authority:
        record, revoked = authority.revoke(name, _instant(at))
    published = True
    try:
        _publish_revocation(Client(home), record)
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


def _publish_revocation(client: Client, record: Any) -> None:
    """Publish a revocation list, and warn of the nodes that it cannot reach.

    The daemon closes its link to a revoked node at once, so a node that lies only behind that one
    goes on trusting it. Revoked nodes themselves are no longer listed.
    """
    before = {row["node"] for row in client.get("/v1/nodes") if row["reachable"]}
    publish_records(client, [record])
    rows = client.get("/v1/nodes")
    if cut_off := [row["name"] for row in rows if row["node"] in before and not row["reachable"]]:
        more = f" and {len(cut_off) - 10} more" if len(cut_off) > 10 else ""
        print_warning(
            f"the only path to {', '.join(cut_off[:10])}{more} led through a revoked node, which "
            "may still be trusted there; give that part of the mesh another link with "
            "`meshd connect`, or run this command again at one of its daemons"
        )


def publish_records(client: Client, records: Sequence[Any]) -> None:
    """Send signed records to a daemon in batches, for it to gossip to the mesh."""
    for first in range(0, len(records), RECORDS_MAX):
        encoded = [
            base64.b64encode(msgspec.msgpack.encode(record)).decode()
            for record in records[first : first + RECORDS_MAX]
        ]
        client.post("/v1/records", records=encoded)


def grant(
    operator: Folder = None,
    lifetime: TokenLifetime = "24h",
    kind: Kinds = None,
    slots: Slots = None,
    region: Regions = None,
    radius_km: RadiusMax = None,
    client: ClientId = None,
    narrow: Narrow = None,
    signer: Signer = None,
    at: At = None,
    json: Json = False,
) -> None:
    """Issue a token for submitting jobs over libp2p.

    The token (a capability) also allows blob transfers. With --narrow, a more restricted copy of an
    existing token is printed instead. Keep the token secret: anyone who holds it can use it, unless
    --client binds it to one client.

    Example: meshd operator grant --operator acme --kind onnx --slots 8 --lifetime 2h

    Example: meshd operator grant --operator acme --region europe --region sunlit
    """
    from meshd.daemon.api import auth
    from meshd.host.adapters.certificate_authority import CertificateAuthority

    until = _instant(at) + parse_lifetime(lifetime, "365d")
    if client:
        client = parse_node_id(client)
    regions = _granted_regions(region or [], radius_km)
    bounds = auth.CapabilityBounds(
        until, tuple(kind or ()), slots, NodeId(client) if client else None, regions
    )
    if narrow is None:
        authority = CertificateAuthority.open(folder_of(operator))
        issuer = authority.id
        token = auth.grant(authority.seed(), bounds)
    else:
        issuer = NodeId(signer) if signer else CertificateAuthority.open(folder_of(operator)).id
        token = auth.attenuate(narrow, issuer, bounds)
    _print_capability(token, issuer, until, json)


def _granted_regions(
    places: list[str], radius_km: float | None
) -> tuple[tuple[str, RegionSpec], ...]:
    """Resolve the values of `--region`, and return each region with its name.

    Raises:
        MeshError: "usage" for too many regions or a radius without one, or an error of
            `find_region` or `read_outline`.
    """
    if not places:
        if radius_km is not None:
            raise InputError("usage", "--radius-km needs --region")
        return ()
    if len(places) > GRANT_REGIONS_MAX:
        message = f"a grant has at most {GRANT_REGIONS_MAX} regions; issue several grants"
        raise InputError("usage", message)
    from meshd.base.names import fold
    from meshd.host.adapters.region_files import read_outline
    from meshd.orbits.sky.regions import RADIUS_KM, SUNLIT, find_region

    regions = []
    for place in places:
        # Sunlight has no radius, so one that is given applies to the other regions.
        has_no_radius = fold(place) == SUNLIT and len(places) > 1
        radius = RADIUS_KM if radius_km is None or has_no_radius else radius_km
        name, outline = read_outline(place, radius, warn=print_warning)
        regions.append((fold(name)[:32], find_region(name, radius, outline)))
    return tuple(regions)


def admit(
    right: Annotated[
        Right,
        typer.Argument(
            help="Access to grant: read (view everything), manage (view and change) or infer "
            "(only chat with language models)."
        ),
    ],
    operator: Folder = None,
    lifetime: TokenLifetime = "24h",
    at: At = None,
    json: Json = False,
) -> None:
    """Issue a token for remote access to a daemon's control API.

    The daemon must be started with `meshd up --api HOST:PORT`. The holder sets MESHD_CAPABILITY to
    the token (a capability) and MESHD_DAEMON to HOST:PORT, and can then use meshd as with a local
    daemon. Keep the token secret.

    Example: meshd operator admit read --operator acme --lifetime 8h
    """
    from meshd.daemon.api import auth
    from meshd.host.adapters.certificate_authority import CertificateAuthority

    until = _instant(at) + parse_lifetime(lifetime, "365d")
    authority = CertificateAuthority.open(folder_of(operator))
    token = auth.grant(authority.seed(), auth.CapabilityBounds(until), _RIGHTS[right])
    _print_capability(token, authority.id, until, json)


def _print_capability(token: str, issuer: NodeId, until: Instant, json: bool) -> None:
    from meshd.daemon.api.auth import Capability
    from meshd.orbits.sky.timescale import format_time

    if json:
        name = Capability.read(token, (issuer,)).id
        print_json({"capability": token, "until": format_time(until), "id": name})
    else:
        print_line(token)


def show(operator: Folder = None, json: Json = False) -> None:
    """Show an operator and the certificates it has issued.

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
    if json:
        card = str(folder / CARD)
        name = authority.book.name
        print_json({"operator": authority.id, "name": name, "trust": card, "certificates": rows})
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


def _instant(text: str | None) -> int:
    """Parse the value of `--at`, returning the current time if it was not given."""
    from meshd.host.adapters.clock import MissionClock
    from meshd.orbits.sky.timescale import parse_time

    now = MissionClock().now()
    return parse_time(text, now) if text else now
