"""The `meshd outage` commands, which announce interruptions so that the mesh plans around them."""

import base64
import os
from pathlib import Path
from typing import Annotated, Any, TypeAlias

import msgspec

from meshd.base.options import Argument, Option
from meshd.cli.operator import FOLDER_VARIABLE, folder_of, publish_statements
from meshd.cli.output import Columns, Home, Json, print_outcome, print_records
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_json, print_status, print_warning
from protocols.errors import MeshError, NotFound
from protocols.outage import SCHEDULE_TTL_NS, OutageSchedule

Operator: TypeAlias = Annotated[
    Path | None,
    Option(
        "--operator",
        help="Folder with the key of the node's operator, who then signs the change. "
        f"Default: ${FOLDER_VARIABLE}, or else the daemon for itself and your personal operator "
        "for other nodes.",
    ),
]


def add(
    node: Annotated[str, Argument(metavar="NODE", help="Name, site or id of the node.")],
    at: Annotated[
        str,
        Option(
            "--at",
            metavar="TIME",
            help="Start of the outage: 2026-06-28T12:00:00Z, or +5m from now.",
        ),
    ],
    duration: Annotated[
        str, Option("--for", metavar="DURATION", help="Length of the outage, such as 10m.")
    ],
    lasers_only: Annotated[
        bool,
        Option(
            "--lasers-only",
            help="Keep the satellite's links to the ground, and its standing links.",
        ),
    ] = False,
    reason: Annotated[str, Option("--reason", help="Text to list with the outage.")] = "",
    operator: Operator = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Announce that a node will be out of service.

    Routes, jobs, services and served models move away beforehand, and the node is not taken for
    dead. Announce an outage at least a minute ahead. Only the node itself or its operator may do
    so.

    Example: meshd outage add iridium-2-3 --at +5m --for 10m --reason upgrade
    """
    request = {"at": at, "duration": duration, "lasers_only": lasers_only, "reason": reason}
    change = change_outages(Client(home), "/v1/outages", operator, node=node, **request)
    (outage,) = change["outages"]
    text = f"{'planned' if change['changed'] else 'already planned'}: {describe(outage)}"
    print_outcome(outage | {"changed": change["changed"]}, text, json)


def ls(home: Home = None, json: Json = False) -> None:
    """List the planned outages that have not ended.

    Example: meshd outage ls
    """
    answer = known_outages(Client(home))
    if json:
        print_json(answer)
        return
    columns: Columns = {
        "ID": "id",
        "NODE": "name",
        "FROM (UTC)": "at",
        "UNTIL (UTC)": "until",
        "LINKS": lambda outage: "lasers" if outage["lasers_only"] else "all",
        "STATE": lambda outage: "active" if outage["active"] else "planned",
        "REASON": lambda outage: outage["reason"] or None,
    }
    print_records(answer["outages"], columns, "no outage is planned")


def cancel(
    which: Annotated[
        str,
        Argument(metavar="WHICH", help="Id of an outage, or a node to cancel all of its outages."),
    ],
    operator: Operator = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Cancel a planned outage, or end one early.

    Example: meshd outage cancel iridium-2-3
    """
    change = change_outages(Client(home), "/v1/outages/cancel", operator, which=which)
    if json:
        print_json({"cancelled": change["outages"]})
        return
    for outage in change["outages"]:
        print_status(f"cancelled: {describe(outage)}")


def describe(outage: dict[str, Any]) -> str:
    """Describe an outage of the control API in one line."""
    links = ", lasers only" if outage["lasers_only"] else ""
    period = f"from {outage['at']} until {outage['until']}"
    return f"outage {outage['id']} of {outage['name']} {period}{links}"


def known_outages(client: Client) -> Any:
    """Return a daemon's mission time and the planned outages that it knows of."""
    try:
        return client.get("/v1/outages")
    except NotFound as error:
        message = "this daemon is too old to plan outages; run meshd down, then meshd up --detach"
        raise NotFound(error.code, message) from None


def change_outages(client: Client, path: str, operator: Path | None, **request: Any) -> Any:
    """Post a change to a node's outages, signed by an operator if necessary, and return it."""
    from meshd.host.adapters.personal_operator import has_operator

    known_outages(client)  # This explains the error of a daemon that is too old.
    folder = folder_of(operator, client.home)
    if operator or os.environ.get(FOLDER_VARIABLE):
        change = _change_as_operator(client, path, folder, request)
    else:
        try:
            change = client.post(path, **request)
        except MeshError as error:
            if error.code != "not-entitled" or not has_operator(folder):
                raise
            change = _change_as_operator(client, path, folder, request)
    for warning in change["warnings"]:
        print_warning(warning)
    return change


def _change_as_operator(client: Client, path: str, folder: Path, request: dict[str, Any]) -> Any:
    from meshd.host.adapters.certificate_authority import CertificateAuthority

    with CertificateAuthority.locked(folder) as authority:
        change = client.post(path, operator=authority.id, **request)
        if change["unsigned"] is not None:
            data = base64.b64decode(change["unsigned"])
            schedule = msgspec.msgpack.decode(data, type=OutageSchedule)
            publish_statements(client, authority, (schedule,), schedule.version, SCHEDULE_TTL_NS)
    return change
