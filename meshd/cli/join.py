"""Implements `meshd up --join`: redeems a token for a certificate, then starts the daemon.

The daemon runs in a new process image, whose command line and environment do not contain the token.
"""

import os
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import click
import trio

from meshd.cli.config import remember
from meshd.cli.detach import POLL_S
from meshd.cli.lost_nodes import lost_nodes
from meshd.client.connection import Client
from meshd.core.trust.certificates import verify_certificate
from meshd.core.trust.invitations import JoinToken, parse_token
from meshd.core.trust.policy import TrustPolicy
from meshd.host.adapters.address import validate_address
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.craft_files import read_craft
from meshd.host.adapters.disk_space import check_space
from meshd.host.adapters.home_lock import HomeLock
from meshd.host.adapters.identity import Identity, load_or_create, verify
from meshd.host.adapters.libp2p.slim_import import import_libp2p
from meshd.host.adapters.lost_store import check_store_exists
from meshd.host.adapters.personal_operator import own_certificate
from meshd.host.adapters.processes import replace_process
from meshd.host.adapters.terminal import print_status, print_warning, working
from meshd.host.adapters.trust_files import (
    CERTIFICATE,
    OWN_OPERATOR,
    certificate_text,
    is_automatic,
    parse_trust,
)
from meshd.host.adapters.user_files import read_user_settings
from meshd.host.config import JOIN_VARIABLE, Config, load_config, up_command
from meshd.orbits.sky.timescale import format_time
from protocols.certificate import SignedCertificate
from protocols.errors import InputError, MeshError
from protocols.join import invitation_id, join_request

LINK_S = 30.0
"""Time for which `meshd up --join --detach` waits for the new daemon's first link."""

TOKEN_BYTES_MAX = 1 << 17
"""Maximum number of bytes that `--join -` reads from standard input."""


def join_and_start(
    home: Path, text: str, flags: Mapping[str, Any], switches: list[str], *, may_leave: bool
) -> None:
    """Obtain a certificate, save the settings of the mesh, and run `meshd up` without the token.

    A node that has already joined the token's mesh starts even if the token no longer works.

    Args:
        text: The token, or "-" to read it from standard input.
        flags: The other settings that were given to `meshd up`.
        switches: The options of `meshd up` that are not settings, such as "--detach".
        may_leave: Whether the node may leave the nodes of another operator behind.
    """
    token = _read_token() if text == "-" else parse_token(text)
    if flags["certificate"]:
        raise InputError("usage", "--join obtains a certificate, so omit --certificate")
    policy = parse_trust({"the join token": token.trust})
    if policy.open:
        raise InputError("bad-token", "the join token names no operator")
    trust = home / f"operator-{policy.operators[0].id[-8:]}.toml"
    config = load_config(home, flags)
    read_craft(config.craft)
    with HomeLock(home):  # Everything that can be checked is checked before the token is spent.
        if "--new-store" not in switches:
            check_store_exists(home)
        identity = load_or_create(home / "identity.key")
        own = own_certificate(home, config.certificate)
        is_same_mesh = own is not None and policy.trusts(own.operator)
        is_certified = own is not None and own.node == identity.node_id
        has_joined = is_certified and (is_same_mesh or trust.exists())
        joined = None
        try:
            if not (is_certified and _has_used(trust, token)):
                if not (is_same_mesh or may_leave):
                    _check_nobody_is_lost(home, token, policy, "--new-store" in switches)
                joined = _certify(home, token, identity, flags, trust)
        except MeshError as error:
            if not has_joined or error.code == "site-mismatch":
                raise
            print_warning(
                f"this node has joined before, and keeps its certificate: {error.message}"
            )
    _start(
        [*up_command(home, {**flags, **(joined or _with_saved(home, config, flags))}), *switches]
    )
    if joined:
        _await_link(home, joined["bootstrap"][0])


def _certify(
    home: Path, token: JoinToken, identity: Identity, flags: Mapping[str, Any], trust: Path
) -> dict[str, Any]:
    """Redeem a token, save the certificate and the file `trust`, and return the new settings."""
    policy = parse_trust({"the join token": token.trust})
    trusted = [file for file in load_config(home, flags).trust if not is_automatic(file, home)]
    given = {**flags, "trust": list(dict.fromkeys([*trusted, str(trust)]))}
    config = load_config(home, given)
    check_space(home)
    address, sealed = _redeem(token, identity, _site_of(config))
    serial = verify_certificate(sealed, identity.node_id, policy, verify).serial
    for path in (trust, home / OWN_OPERATOR):
        write_atomically(path, token.trust.encode(), 0o644)
    write_atomically(home / CERTIFICATE, certificate_text(sealed).encode(), 0o644)
    joined = {
        "trust": given["trust"],
        "certificate": str(home / CERTIFICATE),
        "bootstrap": list(dict.fromkeys([address, *config.bootstrap])),
    }
    # Save these now, so that a plain `meshd up` joins the mesh if this start fails.
    remember(home, load_config(home, {**flags, **joined}), joined, warn=False)
    write_atomically(trust, (_mark_of(token) + token.trust).encode(), 0o644)
    name = policy.operators[0].name or policy.operators[0].id
    print_status(f"certified by {name} (serial {serial}); later starts need no token")
    return joined


def _mark_of(token: JoinToken) -> str:
    """Return the comment by which a trust file records the token that was used. It is no secret."""
    return f"# This node has joined with the invitation {invitation_id(token.secret)}.\n"


def _has_used(trust: Path, token: JoinToken) -> bool:
    return trust.exists() and read_user_settings(trust).startswith(_mark_of(token))


def _check_nobody_is_lost(
    home: Path, token: JoinToken, policy: TrustPolicy, is_new_store: bool
) -> None:
    """Refuse to join if the home remembers nodes that the token's operator has not certified."""
    names = ""
    with suppress(MeshError) if is_new_store else nullcontext():  # The old store may be unreadable.
        names = lost_nodes(home, policy, {validate_address(at)[0] for at in token.addresses})
    if names:
        raise MeshError(
            "would-leave-mesh",
            f"the token is for another mesh, so joining would cut this node off from {names}; "
            "unite the two meshes with `meshd operator merge`, join with a new --home to be in "
            "both, or add --leave-mesh to give those nodes up",
        )


def _with_saved(home: Path, config: Config, flags: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the lists that joining has extended, which a script's flags must not cut back."""
    environment = _environment("MESHD_TRUST", "MESHD_BOOTSTRAP")
    saved = load_config(home, {**flags, "trust": None, "bootstrap": None}, environment)
    pairs = {key: (getattr(saved, key), getattr(config, key)) for key in ("trust", "bootstrap")}
    return {key: [*dict.fromkeys(old + new)] for key, (old, new) in pairs.items() if old != new}


def _environment(*omitted: str) -> dict[str, str]:
    """Return this process's environment without the token and the `omitted` variables."""
    return {key: value for key, value in os.environ.items() if key not in (JOIN_VARIABLE, *omitted)}


def _read_token() -> JoinToken:
    """Read a token from standard input. At a terminal, it is one line that is not echoed.

    Reading stops at the end of the token, because `meshd operator invite` keeps its pipe open.
    """
    if sys.stdin.isatty():
        return parse_token(click.prompt("token", hide_input=True, err=True))
    data = b""
    while line := sys.stdin.buffer.readline(TOKEN_BYTES_MAX - len(data)):
        data += line
        with suppress(InputError):
            return parse_token(data.decode("utf-8-sig", "replace"))
    return parse_token(data.decode("utf-8-sig", "replace"))


def _site_of(config: Config) -> str:
    """Return the name that the node's satellite or ground station has in the contact plan."""
    if not config.site:
        return ""
    from meshd.daemon.planner import plan_source_of  # imports the router
    from meshd.orbits.sky.places import site_in

    source = plan_source_of(config)
    assert source is not None
    return source.sky.names[site_in(source.sky, config.satellite or config.city)]


def _redeem(token: JoinToken, identity: Identity, site: str) -> tuple[str, SignedCertificate]:
    """Ask for a certificate, and return it with the address at which the daemon answered."""
    import_libp2p()
    from meshd.host.adapters.libp2p.join import request_certificate

    request = join_request(token.secret, identity.node_id, site)
    try:
        with working("asking the operator for a certificate"):
            outcome = trio.run(request_certificate, identity, token.addresses, request)
    except* KeyboardInterrupt:
        raise KeyboardInterrupt from None
    if not isinstance(outcome, MeshError):
        return outcome[0], outcome[1].certificate
    # The operator's clock decides. This machine's clock only explains a refusal.
    if outcome.code == "unknown-invitation" and time.time_ns() >= token.expires_at:
        message = f"the join token expired at {format_time(token.expires_at)}; ask for a new one"
        raise MeshError("invitation-expired", message)
    raise outcome


def _start(command: list[str]) -> None:
    """Run `meshd up`, and return only if it detaches."""
    environment = _environment()
    if "--detach" not in command:
        replace_process(command, environment)
    if code := subprocess.run(command, env=environment, check=False).returncode:
        print_status("this node is certified: correct the error, and run meshd up again")
        raise click.exceptions.Exit(code)


def _await_link(home: Path, address: str) -> None:
    """Wait until the daemon has linked to the node at an address, and report the outcome."""
    client = Client(home)
    node, _ = validate_address(address)
    deadline = time.monotonic() + LINK_S
    with working("linking to the mesh"):
        while time.monotonic() < deadline and not client.get("/v1/status")["refused_by"]:
            known = [row for row in client.get("/v1/nodes") if row["node"] == node]
            if known and known[0]["reachable"]:
                return print_status(f"joined the mesh through {known[0]['name']}")
            time.sleep(POLL_S)
    print_warning("the daemon is up, but has not linked to the mesh yet; see: meshd doctor")
