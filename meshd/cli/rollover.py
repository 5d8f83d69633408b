"""The `meshd operator` commands that replace an operator's key, merge two and retire old ones."""

import base64
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypeAlias

import msgspec

from meshd.base.names import some_names
from meshd.base.options import Argument, Option
from meshd.base.units import parse_duration
from meshd.cli.delivery import (
    PATH,
    Wait,
    await_answers,
    hand_over,
    publish_offers,
    signed_in,
    time_of,
)
from meshd.cli.operator import Folder, folder_of, publish_records, read_pasted
from meshd.cli.output import Home, Json, print_outcome, print_result
from meshd.cli.renew import report_renewals
from meshd.client.connection import Client
from meshd.core.trust.certificates import latest_certificates
from meshd.core.trust.operator_keys import (
    RETIRED,
    OperatorKeys,
    consent_to,
    sign_retirement,
    sign_succession,
)
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.core.trust.revoked_certificates import RevokedSerial, entries_of, is_covered
from meshd.host.adapters.address import parse_node_id
from meshd.host.adapters.certificate_authority import CertificateAuthority
from meshd.host.adapters.identity import verify
from meshd.host.adapters.key_rollover import NEXT_KEY, keys_of, record_keys, replace_key
from meshd.host.adapters.terminal import print_status, print_warning
from meshd.host.adapters.token_book import read_tokens
from protocols.certificate import Certificate
from protocols.errors import MALFORMED, InputError, MeshError
from protocols.features import V12
from protocols.record import Record
from protocols.succession import Succession
from protocols.types import NodeId

CONSENT_PREFIX = "meshd-consent-"
"""The text with which the consent to a merge starts."""

Force: TypeAlias = Annotated[
    bool, Option("--force", help="Go on despite what the command has refused to risk.")
]


class _Session(NamedTuple):
    """An operator's locked folder, and what a daemon of its mesh knows about its keys."""

    client: Client
    authority: CertificateAuthority
    keys: OperatorKeys
    in_force: list[Record]
    """The daemon's statements that rest on an operator's key."""


def replace(
    operator: Folder = None,
    force: Force = False,
    wait: Wait = "10s",
    home: Home = None,
    json: Json = False,
) -> None:
    """Replace the operator's key, and give every node a certificate of the new one.

    Both keys count as one operator, so work and tokens go on. A node that is away catches up at its
    next contact. The old key stays valid until `meshd operator retire`.

    Example: meshd operator replace --operator acme
    """

    wait_ns = parse_duration(wait)
    with _session(operator, home, may_be_former=force) as session:
        _check_releases(session.client, force)
        authority = replace_key(session.authority, session.keys)
    print_status(f"the new key is {authority.id}; back up {authority.folder} now")
    _publish(session.client, keys_of(authority))
    with _session(authority.folder, home) as session:
        nodes = _recertify(session)
    report_renewals(await_answers(session.client, nodes, wait_ns), json)


def recertify(
    operator: Folder = None,
    force: Force = False,
    wait: Wait = "10s",
    home: Home = None,
    json: Json = False,
) -> None:
    """Give a certificate of the operator's present key to each node that lacks one.

    Run it after a merge, or if the daemon that was delivering the certificates is lost or restored.

    Example: meshd operator recertify --operator acme
    """

    wait_ns = parse_duration(wait)
    with _session(operator, home) as session:
        _check_releases(session.client, force)
        nodes = _recertify(session)
    report_renewals(await_answers(session.client, nodes, wait_ns), json)


def retire(
    operator: Folder = None, force: Force = False, home: Home = None, json: Json = False
) -> None:
    """Retire the operator's former keys for good, which ends their certificates and tokens.

    The command refuses while a node has not confirmed its new certificate or must be upgraded, or a
    token of a former key is valid, and names them.

    Example: meshd operator retire --operator acme
    """

    with _session(operator, home) as session:
        client, authority, keys, in_force = session
        former = [key for key in keys.in_use(authority.id) if key != authority.id]
        pending = _unconfirmed(session, client.get(PATH)) if former else {}
        names = sorted(name for name, _ in pending.values())
        if former:
            _refuse(_risks_of_retiring(session, former, names), force)
            _recertify(session, is_retiring=True)
        signer = authority.signer
        signed = [r for key in former for r in sign_retirement(authority.id, key, in_force, signer)]
        publish_records(client, signed)
        record_keys(authority, keys_of(authority, signed))
    text = f"retired: {', '.join(former)}" if former else "the operator has no former key in use"
    print_outcome({"retired": former, "unconfirmed": names}, text, json)


def accept(
    other: Annotated[
        str,
        Argument(
            metavar="KEY", help="The other operator's id, as its `meshd operator show` prints it."
        ),
    ],
    operator: Folder = None,
    json: Json = False,
) -> None:
    """Consent to take over another operator's mesh, and print the consent for its owner.

    After `meshd operator merge`, the other key has all rights over your nodes until you retire it.
    The consent is useless to any other key, and cannot be withdrawn.

    Example: meshd operator accept 12D3KooW... --operator acme
    """

    authority = CertificateAuthority.open(folder_of(operator))
    if (key := parse_node_id(other)) == authority.id:
        raise InputError("usage", f"{key} is this operator's own key; give the other operator's")
    data = msgspec.msgpack.encode(consent_to(key, authority.id, authority.signer))
    consent = CONSENT_PREFIX + base64.urlsafe_b64encode(data).decode().rstrip("=")
    print_result({"consent": consent}, consent, json)
    print_status("the other operator's owner runs: meshd operator merge CONSENT")


def merge(
    consent: Annotated[
        str,
        Argument(help="Consent from `meshd operator accept`. A dash reads it from standard input."),
    ],
    operator: Folder = None,
    force: Force = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Hand this operator's mesh over to another operator, who has consented.

    The two become one operator, whose present key is the other one. This cannot be undone.

    Example: meshd operator merge meshd-consent-... --operator beta
    """

    if consent == "-":
        consent = read_pasted()
    try:
        data = base64.urlsafe_b64decode(
            "".join(consent.split()).removeprefix(CONSENT_PREFIX) + "=="
        )
        body = msgspec.msgpack.decode(data, type=Succession)
    except (ValueError, *MALFORMED):
        message = "this is not a whole consent; copy all that `meshd operator accept` has printed"
        raise InputError("no-consent", message) from None
    with _session(operator, home, may_be_former=True) as (client, authority, keys, _):
        if body.key not in keys.of(authority.id):
            _check_releases(client, force)
            keys = keys.with_own(sign_succession(authority.id, body, authority.signer), verify)
            _publish(client, keys)
            record_keys(authority, keys)
    print_outcome({"successor": body.key}, f"merged with {body.key}", json)
    if not json:
        print_status("link the meshes with `meshd connect`; then the other operator's owner runs:")
        print_status("meshd operator recertify")


@contextmanager
def _session(
    operator: Path | None, home: Path | None, *, may_be_former: bool = False
) -> Iterator[_Session]:
    """Lock an operator's folder, and give it and the daemon each other's statements about keys.

    Raises:
        MeshError: "not-trusted" if the daemon belongs to another mesh, "key-retired", or
            "former-key" if the folder's key has a successor.
    """

    client = Client(home)
    with CertificateAuthority.locked(folder_of(operator, home)) as authority:
        held = msgspec.convert(client.get("/v1/records")["records"], list[bytes])
        in_force = [msgspec.msgpack.decode(each, type=Record) for each in held]
        keys = keys_of(authority, in_force)
        stale = f"the key in {authority.folder}"
        if set(keys.of(authority.id)).isdisjoint(client.get(PATH)["operators"]):
            message = f"this daemon does not trust {stale}; give --home of a daemon of its mesh"
            raise MeshError("not-trusted", message)
        if authority.id in keys.retired:
            raise MeshError(RETIRED, f"{stale} is retired; use the folder with its successor")
        if keys.successors(authority.id) and not may_be_former:
            is_interrupted = (authority.folder / NEXT_KEY).exists()
            advice = "" if is_interrupted else "use the folder with that key, or if it is lost, "
            advice += "run: meshd operator replace --force"
            raise MeshError("former-key", f"{stale} has a successor; {advice}")
        record_keys(authority, keys)
        _publish(client, keys, known=in_force)
        yield _Session(client, authority, keys, [*in_force, *keys.statements])


def _publish(client: Client, keys: OperatorKeys, known: list[Record] | None = None) -> None:
    """Load the statements about keys that a daemon lacks, each after those that it depends on."""

    ordered = OperatorKeys().extended(keys.statements, client.get(PATH)["operators"], verify)
    for record in ordered.statements:
        if record not in (known or ()):
            publish_records(client, [record])


def _unconfirmed(
    session: _Session, listing: dict[str, Any]
) -> dict[NodeId, tuple[str, Certificate]]:
    """Return the name and latest certificate of each node that may still show a former key's."""

    authority = session.authority
    policy = TrustPolicy((Operator(authority.id),), keys=session.keys)
    rows = {row["node"]: row for row in listing["certificates"]}
    signed = signed_in(rows.values())
    issued = (each.content(authority.id) for each in authority.book.certificates)
    known = listing["revocations"].get(authority.id, {"serials": (), "holders": ()})
    revoked = set(map(RevokedSerial, known["serials"], known["holders"]))
    for each in authority.book.certificates:
        revoked.update(entries_of(each.revocation) if each.revoked else ())
    pending = {}
    for node, latest in latest_certificates(issued, signed, policy, verify).items():
        row = rows.get(node, {})
        shown = row["operator"] if row.get("not_after") else None
        is_due = shown is None or (shown != authority.id and policy.trusts(shown))
        if is_due and not is_covered(revoked, node, latest.serial):
            pending[node] = (row.get("name") or latest.site or node, latest)
    return pending


def _recertify(session: _Session, *, is_retiring: bool = False) -> set[str]:
    """Sign and hand over the certificates that nodes lack, and return the ids of those nodes."""
    listing = session.client.get(PATH)
    has_former_keys = len(session.keys.of(session.authority.id)) > 1
    pending = _unconfirmed(session, listing) if has_former_keys else {}
    latest = [certificate for _, certificate in pending.values()]
    # An expired one is only recorded, so that `meshd operator renew` can still replace it.
    sealed = dict(zip(latest, session.authority.reissue(latest), strict=True))
    valid = [each for each in latest if each.not_before <= time_of(listing) < each.not_after]
    hand_over(session.client, [sealed[each] for each in valid])
    if is_retiring or session.keys.retired:  # No packet reaches a node that is refused.
        publish_offers(session.client, session.authority, map(sealed.__getitem__, valid), listing)
    return {each.node for each in valid}


def _risks_of_retiring(session: _Session, former: list[NodeId], names: list[str]) -> list[str]:

    now = time_of(session.client.get(PATH))
    valid = (each for each in read_tokens(session.authority.folder) if each.state(now) == "issued")
    tokens = [each.name or each.id for each in valid if each.key in ("", *former)]
    risks = _outdated(session.client)
    if names:
        advice = "wait for their contacts, run `meshd operator recertify`, or revoke lost ones"
        risks.append(f"no new certificate is confirmed by {', '.join(names)}: {advice}")
    if tokens:
        risks.append(f"the tokens {some_names(tokens)} would end: issue new ones and revoke these")
    return risks


def _check_releases(client: Client, force: bool) -> None:
    _refuse(_outdated(client), force)


def _outdated(client: Client) -> list[str]:
    """Describe the nodes whose release would refuse every certificate of a new key, if any."""
    rows = (row for row in client.get("/v1/nodes") if row["state"] != "left")
    names = sorted(row["name"] for row in rows if V12 not in row["features"])
    risk = f"the release on {', '.join(names)} knows only the old key, and must be upgraded first"
    return [risk] if names else []


def _refuse(risks: list[str], force: bool) -> None:
    if risks and not force:
        raise MeshError("nodes-not-ready", f"{'; '.join(risks)}. To go on regardless, add --force")
    for risk in risks:
        print_warning(risk)
