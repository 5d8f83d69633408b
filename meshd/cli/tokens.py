"""The commands `meshd operator grant` and `admit`, which issue access tokens (capabilities)."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal, TypeAlias

from meshd.base.options import Argument, Option
from meshd.cli.operator import At, Folder, folder_of, instant_of, parse_lifetime
from meshd.cli.output import (
    Json,
)
from meshd.host.adapters.address import in_base58, parse_node_id
from meshd.host.adapters.terminal import print_json, print_line, print_warning
from protocols.errors import InputError, MeshError
from protocols.jobspec import RegionSpec
from protocols.types import NodeId

if TYPE_CHECKING:
    from meshd.daemon.api.auth import Capability, CapabilityBounds, Permission
    from meshd.host.adapters.token_book import IssuedToken

TOKEN_ID = re.compile(r"[0-9a-fA-F]{16}")
"""Pattern of the id of a token."""

GRANT_REGIONS_MAX = 16
"""Maximum number of regions in one grant, which keeps the token short enough for a request."""

Right: TypeAlias = Literal["read", "work", "manage", "infer"]
_RIGHTS: dict[Right, tuple[Right, ...]] = {
    "read": ("read",),
    "work": ("work",),
    "manage": ("read", "manage"),
    "infer": ("infer",),
}
"""Rights that a capability carries for each access level of `meshd operator admit`."""

TokenLifetime: TypeAlias = Annotated[
    str, Option("--lifetime", help="Lifetime of the token, such as 8h; at most 365d.")
]
Kinds: TypeAlias = Annotated[
    list[str] | None,
    Option(
        "--kind",
        help="Allow only this kind of job: onnx, wasm or command. Can be repeated. Default: "
        "all kinds.",
    ),
]
Slots: TypeAlias = Annotated[
    int | None,
    Option(
        "--slots",
        min=1,
        help="Maximum number of slots that the holder's unfinished work may need at one daemon. "
        "Default: no limit.",
    ),
]
Regions: TypeAlias = Annotated[
    list[str] | None,
    Option(
        "--region",
        help="Allow only jobs that ask for this region: a continent, ocean, country or city, "
        "sunlit, LAT,LON or a GeoJSON file. Can be repeated. Default: anywhere.",
    ),
]
RadiusMax: TypeAlias = Annotated[
    float | None,
    Option(
        "--radius-km",
        help="Largest radius around a --region that a job may ask for, in km. Default: 1000.",
    ),
]
ClientId: TypeAlias = Annotated[
    str | None,
    Option(
        "--client",
        help="Allow only the client with this libp2p peer id to use the token. Default: "
        "anyone who holds it.",
    ),
]
Narrow: TypeAlias = Annotated[
    str | None,
    Option(
        "--narrow",
        help="Existing capability to restrict further with the other options, instead of "
        "issuing a new one.",
    ),
]
Signer: TypeAlias = Annotated[
    str | None,
    Option(
        "--signer",
        help="Id of the operator that issued the capability given with --narrow. Lets you "
        "restrict it without the operator's folder.",
    ),
]
TokenName: TypeAlias = Annotated[
    str,
    Option(
        "--name",
        help="Name of the token's user, which listings show and `meshd operator revoke` accepts. "
        "Default: the name of the --user, or none.",
    ),
]
User: TypeAlias = Annotated[
    str | None,
    Option(
        "--user",
        metavar="ID",
        help="Id of an earlier token, whose user keeps their jobs with the new one. The earlier "
        "token stays valid. Default: a new user.",
    ),
]
PriorityMax: TypeAlias = Annotated[
    int | None,
    Option(
        "--max-priority",
        help="Highest priority, from 0 to 9, that the holder's work may have. Default: no limit.",
    ),
]
Access: TypeAlias = Annotated[
    Right,
    Argument(
        help="Access to grant: read (view everything), work (submit work, and see, cancel and "
        "remove only one's own), infer (only chat with language models) or manage (everything, "
        "including cancelling and removing everybody's jobs and results, and stopping the daemon)."
    ),
]


def grant(
    operator: Folder = None,
    lifetime: TokenLifetime = "24h",
    name: TokenName = "",
    user: User = None,
    kind: Kinds = None,
    slots: Slots = None,
    max_priority: PriorityMax = None,
    region: Regions = None,
    radius_km: RadiusMax = None,
    client: ClientId = None,
    narrow: Narrow = None,
    signer: Signer = None,
    at: At = None,
    json: Json = False,
) -> None:
    """Issue a token for submitting jobs over libp2p.

    The token (a capability) also allows blob transfers. With --narrow, a more restricted copy of
    any existing token is printed instead, even of one from `meshd operator admit`. Keep the token
    secret: anyone who holds it can use it, unless --client binds it to one client.

    Example: meshd operator grant --operator acme --kind onnx --slots 8 --lifetime 2h

    Example: meshd operator grant --operator acme --region europe --region sunlit
    """
    from meshd.daemon.api import auth

    bounds = auth.CapabilityBounds(
        until=instant_of(at) + parse_lifetime(lifetime, "365d"),
        kinds=tuple(kind or ()),
        slots=slots,
        client=parse_node_id(client) if client else None,
        regions=_granted_regions(region or [], radius_km),
        priority_max=max_priority,
    )
    if narrow is None:
        _issue(folder_of(operator), bounds, auth.WORK, name, user, json)
        return
    if name or user is not None:
        message = "a narrowed copy keeps the name and the user of its token"
        raise InputError("usage", f"{message}; leave out --name and --user, or --narrow")
    issuer = NodeId(signer) if signer else _issuer_of(narrow, folder_of(operator))
    token = auth.attenuate(narrow, issuer, bounds)
    _print_capability(token, auth.Capability.read(token, (issuer,)), json)


def _issuer_of(token: str, folder: Path) -> NodeId:
    """Return the key of the operator in a folder that has signed a token, if it has several."""
    from meshd.daemon.api.auth import Capability
    from meshd.host.adapters.certificate_authority import CertificateAuthority
    from meshd.host.adapters.key_rollover import keys_of

    authority = CertificateAuthority.open(folder)
    keys = keys_of(authority).of(authority.id)
    return authority.id if len(keys) == 1 else Capability.read(token, keys).operator


def admit(
    right: Access,
    operator: Folder = None,
    lifetime: TokenLifetime = "24h",
    name: TokenName = "",
    user: User = None,
    kind: Kinds = None,
    slots: Slots = None,
    max_priority: PriorityMax = None,
    region: Regions = None,
    radius_km: RadiusMax = None,
    at: At = None,
    json: Json = False,
) -> None:
    """Issue a token for remote access to a daemon's control API.

    The daemon must be started with `meshd up --api HOST:PORT`. The holder sets MESHD_CAPABILITY to
    the token (a capability) and MESHD_DAEMON to HOST:PORT, and can then use meshd as with a local
    daemon. Keep the token secret. `meshd operator revoke` ends it early.

    Example: meshd operator admit read --operator acme --lifetime 8h

    Example: meshd operator admit work --operator acme --name alice --slots 8 --max-priority 5
    """
    from meshd.daemon.api.auth import CapabilityBounds

    bounds = CapabilityBounds(
        until=instant_of(at) + parse_lifetime(lifetime, "365d"),
        kinds=tuple(kind or ()),
        slots=slots,
        regions=_granted_regions(region or [], radius_km),
        priority_max=max_priority,
    )
    _issue(folder_of(operator), bounds, _RIGHTS[right], name, user, json)


def _issue(
    folder: Path,
    bounds: CapabilityBounds,
    rights: tuple[Permission, ...],
    name: str,
    user: str | None,
    json: bool,
) -> None:
    """Sign a token, record it in the operator's folder if that is possible, and print it."""
    from meshd.daemon.api import auth
    from meshd.host.adapters.certificate_authority import CertificateAuthority
    from meshd.host.adapters.token_book import record_tokens

    authority = CertificateAuthority.open(folder)
    if names_certificate(name) or TOKEN_ID.fullmatch(name):
        message = f"--name {name} could be mistaken for a serial number, an id or an address"
        raise InputError("usage", f"{message}; choose another name")
    user_id, earlier_name = ("", "") if user is None else _user_of(folder, user)
    token = auth.grant(authority.seed(), bounds, rights, label=name or earlier_name, user=user_id)
    capability = auth.Capability.read(token, (authority.id,))
    try:
        _warn_of_namesake(folder, capability)
        record_tokens(folder, [book_entry(capability)])
    except (MeshError, OSError) as error:
        print_warning(
            f"the token is valid, but is not recorded ({error}); to revoke it, give the token "
            f"itself, or run: meshd operator revoke {capability.id} --unlisted"
        )
    _print_capability(token, capability, json)


def _warn_of_namesake(folder: Path, new: Capability) -> None:
    """Warn if a token gives its user a name that another user has, unless it had that before."""
    from meshd.host.adapters.token_book import read_tokens

    users = [token.user or token.id for token in read_tokens(folder) if token.name == new.label]
    if new.label and users and new.user not in users:
        print_warning(
            f"another user is already called {new.label!r}, and the two do not share their jobs; "
            f"for one more token of that user, repeat this with --user {users[-1]}, and revoke "
            f"this token with: meshd operator revoke {new.id}"
        )


def _user_of(folder: Path, earlier: str) -> tuple[str, str]:
    """Return the id and the name of the user of an earlier token, which may be a successor."""
    from meshd.host.adapters.token_book import read_tokens

    if not TOKEN_ID.fullmatch(earlier):
        message = "--user takes the id of a token, which has 16 hexadecimal digits"
        raise InputError("usage", f"{message}; meshd operator show lists them")
    earlier = earlier.lower()
    for token in reversed(read_tokens(folder)):
        if earlier in (token.id, token.user):
            return token.user or token.id, token.name
    print_warning(f"{folder} records no token {earlier}; check that its jobs show this user id")
    return earlier, ""


def names_certificate(text: str) -> bool:
    """Return whether a text has the form of a serial number, or of a node's id or address."""
    if text.isdecimal():
        return not TOKEN_ID.fullmatch(text)
    return in_base58(text).startswith("12D3") or "/" in text or ":" in text


def book_entry(capability: Capability) -> IssuedToken:
    """Return the operator's record of a token, which is the same for all its narrowed copies."""
    from meshd.host.adapters.token_book import IssuedToken

    rights = tuple(sorted(capability.rights))
    facts = (capability.id, capability.label, capability.user, rights, capability.issued_until)
    return IssuedToken(*facts, key=capability.operator)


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


def _print_capability(token: str, capability: Capability, json: bool) -> None:
    from meshd.orbits.sky.timescale import format_time

    if not json:
        print_line(token)
        return
    until = capability.until
    assert until is not None
    print_json(
        {
            "capability": token,
            "until": format_time(until),
            "id": capability.id,
            "name": capability.label,
            "user": capability.user,
            "rights": sorted(capability.rights),
        }
    )
