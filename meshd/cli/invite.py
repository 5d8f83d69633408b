"""The `meshd operator invite` command, which certifies the one node that redeems its token."""

from __future__ import annotations

import secrets
import shlex
import sys
import time
from base64 import b64decode
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, nullcontext
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from meshd.base.options import Option
from meshd.cli.operator import (
    LIFETIME_HELP,
    At,
    Folder,
    Roles,
    Site,
    folder_of,
    parse_lifetime,
    terms_of,
)
from meshd.cli.output import Home, Json, format_duration, print_outcome, print_result
from meshd.client.connection import Client
from meshd.host.adapters.address import split_address
from meshd.host.adapters.standard_output import has_reader_left
from meshd.host.adapters.terminal import can_redraw, live_progress, print_status, print_warning
from meshd.host.config import is_loopback
from protocols.bounds import ADDRESSES_MAX
from protocols.client import Failure
from protocols.errors import InputError, MeshError
from protocols.join import JOIN_STREAM, SECRET_BYTES, Certified, Join, invitation_id
from protocols.types import SECOND

if TYPE_CHECKING:
    from meshd.core.trust.invitations import JoinToken
    from meshd.core.trust.policy import TrustPolicy

STILL_WAITING = "still waiting for a node with this token, Ctrl-C cancels it"
"""The end of a warning about a failed join, after which the token remains valid."""

Lifetime = Annotated[
    str, Option("--lifetime", help="Lifetime of the token, such as 1h; at most 7d.")
]
CertificateLifetime = Annotated[
    str | None,
    Option(
        "--certificate-lifetime", help=f"Lifetime of the new node's certificate, {LIFETIME_HELP}"
    ),
]
Addresses = Annotated[
    list[str] | None,
    Option(
        "--address",
        help="Address at which the new node reaches this daemon, as HOST:PORT or a multiaddr. Can "
        "be repeated. Default: the addresses that the daemon announces.",
    ),
]


def invite(
    operator: Folder = None,
    lifetime: Lifetime = "15m",
    address: Addresses = None,
    site: Site = "",
    role: Roles = None,
    certificate_lifetime: CertificateLifetime = None,
    at: At = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Print a single-use token with which a new node joins the mesh.

    The command waits at a running daemon of the mesh until a node runs `meshd up --join TOKEN`, and
    then signs that node's certificate. Keep the token secret. It becomes useless as soon as this
    command ends, whether by use, expiry or Ctrl-C.

    Example: meshd operator invite

    Example: meshd operator invite --operator acme --lifetime 60m
    """
    from meshd.host.adapters.certificate_authority import CertificateAuthority, check_claims

    lifetime_ns = parse_lifetime(lifetime, "7d")
    folder = folder_of(operator, home)
    roles, *valid = terms_of(CertificateAuthority.open(folder), role, at, certificate_lifetime)
    check_claims(site, roles)
    client = Client(home)
    token = _create_token(client, folder, address or [], lifetime_ns, valid)
    with closing(client.lines_of(f"/v1/invitations/{invitation_id(token.secret)}")) as stream:
        first = next(stream)  # The token works from now on.
        _print_token(token, json)
        request = _await_request(client, chain([first], stream), token, site)
        with CertificateAuthority.locked(folder) as authority:
            terms = terms_of(authority, role, at, certificate_lifetime)  # It counts from now.
            sealed, issued = authority.certify(request.node, site, *terms)
        if not _reply(client, token, request, Certified(sealed)):
            message = f"{request.node} disconnected before it got certificate {issued.serial}"
            raise MeshError("dial-closed", f"{message}; invite it again")
    _print_certified(request, issued.serial, issued.not_after, json)


def _create_token(
    client: Client, folder: Path, given: list[str], lifetime_ns: int, valid: Sequence[int]
) -> JoinToken:
    """Create a token, after checking that the daemon would accept the node that redeems it.

    Args:
        given: The addresses given with --address.
        valid: The start and the length of the certificate's validity period.
    """
    from meshd.core.trust.invitations import JoinToken
    from meshd.host.adapters.certificate_authority import CARD, CertificateAuthority
    from meshd.host.adapters.trust_files import parse_trust
    from meshd.host.adapters.user_files import read_user_settings
    from meshd.orbits.sky.timescale import parse_time

    operator = CertificateAuthority.open(folder).id
    trust = read_user_settings(folder / CARD)
    policy = parse_trust({str(folder / CARD): trust})
    if not policy.trusts(operator):
        raise InputError("bad-trust", f"{folder / CARD} does not name its operator, {operator}")
    status = client.get("/v1/status")
    _check_daemon(status, operator, policy, folder / CARD)
    if policy.allow or status["trust"]["allow"]:
        print_warning("nodes with an `allow` list refuse the new node until you add its id there")
    if not valid[0] <= parse_time(status["mission_time"]) < sum(valid):
        message = f"the certificate would not be valid at the mesh's time, {status['mission_time']}"
        raise InputError("bad-time", f"{message}; give that time with --at")
    expires_at = time.time_ns() + lifetime_ns
    return JoinToken(
        trust, secrets.token_bytes(SECRET_BYTES), _addresses(status, given), expires_at
    )


def _check_daemon(status: dict[str, Any], operator: str, policy: TrustPolicy, card: Path) -> None:
    """Refuse a daemon that would not link with a node that this operator has certified."""
    trust = status["trust"]
    own = trust["certificate"]
    quoted = shlex.quote(str(card))
    if trust["open"] and own is None:
        message = f"{status['name']} has no operator yet; meshd doctor says how to give it one"
        raise MeshError("no-certificate", message)
    if own is None or not policy.trusts(own["operator"]):
        # Never advise a new certificate here: the nodes of the daemon's mesh would refuse it.
        message = (
            f"the new node would refuse {status['name']}, which the operator in {card.parent} has "
            "not certified; give the folder of its own operator with --operator. If that is lost, "
            "restore it from a backup, because the nodes of this mesh accept no other"
        )
        raise MeshError("no-certificate", message)
    keys = {key for each in trust["operators"] for key in (each["id"], *each.get("keys", ()))}
    if not trust["open"] and operator not in keys:
        message = f"{status['name']} does not trust this operator; add {quoted} to its `trust`"
        raise MeshError("not-trusted", message)


def _addresses(status: dict[str, Any], given: list[str]) -> tuple[str, ...]:
    """Return the daemon's addresses for a token, and warn if no other machine can use them."""
    if len(given) > ADDRESSES_MAX:
        raise InputError("usage", f"give --address at most {ADDRESSES_MAX} times")
    addresses = []
    for text in given or status["addresses"][:ADDRESSES_MAX]:
        node, where = split_address(text)
        if node not in (None, status["id"]):
            raise InputError("id-mismatch", f"{text} is not an address of {status['name']}")
        addresses.append(f"{where}/p2p/{status['id']}")
    if not given and all(map(is_loopback, addresses)):
        print_warning(
            f"{status['name']} listens only on loopback, so the token works only on this machine; "
            "for others, run `meshd config set listen 0.0.0.0:4001` and `meshd restart`"
        )
    return tuple(addresses)


def _print_token(token: JoinToken, json: bool) -> None:
    from meshd.core.trust.invitations import format_token
    from meshd.orbits.sky.timescale import format_time

    until = format_time(token.expires_at)
    print_result({"token": format_token(token), "expires_at": until}, format_token(token), json)
    sys.stdout.flush()
    print_status(
        "on the new node, run: meshd up --detach --join TOKEN",
        f"waiting until the token is used or expires at {until}; Ctrl-C cancels it",
    )


def _await_request(client: Client, updates: Iterator[Any], token: JoinToken, site: str) -> Join:
    """Refuse invalid requests until a valid one arrives, and return that one.

    A join that fails before its request is noticed only if the token was piped to it. The wait goes
    on even then, because a reader such as `head` may have passed the token on.

    Raises:
        MeshError: "invitation-expired", or "daemon-gone" if the daemon stops first.
    """
    from meshd.core.trust.invitations import join_refusal

    has_warned = False
    with live_progress(_time_left(token)) if can_redraw() else nullcontext():
        for update in updates:
            now = time.time_ns()
            request = update["request"] and JOIN_STREAM.decode(b64decode(update["request"]))
            if isinstance(request, Join):
                refusal = join_refusal(request, token, site, now)
                if refusal is None:
                    return request
                waiting = f"; {STILL_WAITING}" if now < token.expires_at else ""
                print_warning(f"refused {request.node}: {refusal.message}{waiting}")
                _reply(client, token, request, refusal)
            if now >= token.expires_at:
                message = "the token has expired unused; allow more time with --lifetime"
                raise MeshError("invitation-expired", message)
            if not has_warned and has_reader_left():
                has_warned = True
                print_warning(
                    "the program that read the token has closed its pipe, and no node has joined; "
                    f"{STILL_WAITING}"
                )
    raise MeshError("daemon-gone", "the daemon has stopped, which cancels the token")


def _time_left(token: JoinToken) -> Callable[[], str]:
    return lambda: f"{format_duration(max(0, token.expires_at - time.time_ns()) / SECOND)} left"


def _reply(client: Client, token: JoinToken, request: Join, response: Certified | Failure) -> bool:
    """Send a response through the daemon, and return whether the node was still waiting."""
    path = f"/v1/invitations/{invitation_id(token.secret)}/reply"
    answer = client.post(path, node=request.node, response=JOIN_STREAM.encode(response))
    return bool(answer["relayed"])


def _print_certified(request: Join, serial: int, not_after: int, json: bool) -> None:
    from meshd.orbits.sky.timescale import format_time

    until = format_time(not_after)
    facts = {"node": request.node, "serial": serial, "site": request.site, "until": until}
    print_outcome(facts, f"certified {request.node} (serial {serial}) until {until}", json)
