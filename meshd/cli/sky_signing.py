"""Publishes a version of the sky with an operator's key, which never leaves this process.

A daemon prepares the version and stores its blobs. This side checks and signs the manifest, and
keeps a copy, because each manifest replaces the one before it on all nodes.
"""

import base64
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from meshd.cli.operator import publish_statements
from meshd.client.connection import Client
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.certificate_authority import CertificateAuthority
from meshd.orbits.sky.changes import NewElements
from meshd.orbits.sky.element_schedule import ORBIT_TTL_NS, elements_of
from meshd.orbits.sky.places import point_of
from meshd.orbits.sky.rules import SKY_RULES, UPDATE_RULES_MIN
from meshd.orbits.sky.signing_check import Intent, check_manifest, unwanted
from meshd.orbits.sky.sources import sky_from_update
from meshd.orbits.sky.timescale import format_time, parse_time
from protocols.errors import MALFORMED, MeshError
from protocols.record import Orbit
from protocols.sky import SKY_TTL_NS, ListedVersion, SkyManifest
from protocols.types import Instant

SIGNED = "sky-manifest.json"
"""Name of the file in an operator's folder that holds the last manifest that it published."""


def publish_as(folder: Path, client: Client, request: dict[str, Any]) -> dict[str, Any]:
    """Have a daemon prepare a request for `/v1/elements`, then sign and publish the result.

    Raises:
        MeshError: "bad-version" if the daemon prepared something else, or "sky-behind" if it does
            not hold the operator's last manifest and the change needs a version.
    """
    with CertificateAuthority.locked(folder) as authority:
        if "at" in request:
            request = request | {"at": format_time(parse_time(request["at"], _now(client)))}
        try:
            return _publish_prepared(folder, client, authority, request)
        except MeshError as error:
            is_plain = "documents" in request and request.keys() <= {"documents", "at"}
            if not is_plain or error.code != "sky-behind":
                raise
            return _publish_prepared(folder, client, authority, request | {"singly": True})


def _publish_prepared(
    folder: Path, client: Client, authority: CertificateAuthority, request: dict[str, Any]
) -> dict[str, Any]:
    """Check, sign and publish the manifest or the single element sets that a daemon prepares."""
    answer: dict[str, Any] = client.post("/v1/elements", **request, operator=authority.id)
    previous = answer.pop("previous", None)
    bodies = [
        msgspec.msgpack.decode(base64.b64decode(each), type=SkyManifest | Orbit)
        for each in answer.pop("unsigned", ())
    ]
    if not bodies:
        return answer
    at = parse_time(request.get("at", answer["at"]))
    match bodies:
        case [SkyManifest(versions=versions) as manifest]:
            signed = _signed(folder / SIGNED, versions, previous, force="force" in request)
            _verify(
                request, at, lambda intent: check_manifest(versions, signed, intent, client.blob)
            )
            publish_statements(client, authority, (manifest,), _now(client), SKY_TTL_NS)
            try:
                write_atomically(folder / SIGNED, msgspec.json.encode(versions))
            except MeshError as error:
                warning = f"the version is published, but the next needs --force: {error.message}"
                answer["warnings"] = [*answer.get("warnings", ()), warning]
        case _:
            orbits = tuple(each for each in bodies if isinstance(each, Orbit))
            if len(orbits) < len(bodies) or any(each.at != at for each in orbits):
                raise unwanted("other statements")
            changes = [NewElements(elements_of(each)) for each in orbits]
            _verify(request, at, lambda intent: intent.check(changes))
            publish_statements(client, authority, orbits, _now(client), ORBIT_TTL_NS)
    return answer


def _now(client: Client) -> Instant:
    return parse_time(client.get("/v1/status")["mission_time"])


def _verify(request: dict[str, Any], at: Instant, check: Callable[[Intent], None]) -> None:
    """Raise "bad-version" unless a check passes under some sky rules that the daemon may use."""
    for rules in range(SKY_RULES, UPDATE_RULES_MIN - 1, -1):
        try:
            check(_intent(request, at, rules))
            return
        except MeshError as error:
            if error.code != "bad-version" or rules == UPDATE_RULES_MIN:
                raise


def _intent(request: dict[str, Any], at: Instant, rules: int) -> Intent:
    texts = request.get("documents")
    return Intent(
        at,
        sky_from_update(texts, rules).newest().sky if texts else None,
        complete="complete" in request,
        stations=[point_of(place) for place in request.get("stations", ())],
        closed=request.get("close", ()),
        has_bookings=not request.keys().isdisjoint(("bookings", "cancel_bookings", "release")),
    )


def _signed(
    path: Path, versions: tuple[ListedVersion, ...], previous: list[str], *, force: bool
) -> tuple[ListedVersion, ...]:
    """Return the versions that the operator has signed, if the daemon has started from those.

    Args:
        versions: The prepared manifest, whose earlier versions are taken on trust with `force`.
        previous: The blobs of the manifest from which the daemon has prepared it.
    """
    try:
        signed = msgspec.json.decode(path.read_bytes(), type=tuple[ListedVersion, ...])
    except (OSError, *MALFORMED):
        signed = ()
    if [each.cid for each in signed] == previous:
        return signed
    if not force:
        message = (
            f"this daemon's manifest of the operator is not the one in {path}, so publishing "
            "could undo versions; wait until the daemon has caught up, or add --force to "
            "continue from the daemon's"
        )
        raise MeshError("sky-behind", message)
    newest = max(versions, key=lambda each: each.issued_at, default=None)
    return tuple(each for each in versions if each is not newest or each.cid in previous)
