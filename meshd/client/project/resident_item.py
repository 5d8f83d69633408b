"""Compares a resident program with its table."""

from dataclasses import replace
from functools import partial

from meshd.client.connection import Client
from meshd.client.project.item import ItemPlan, Planning, Record
from meshd.client.residents import ResidentRequest, matches_node, resident_path
from protocols.errors import MeshError
from protocols.resident import ResidentState

_WAITING = (
    ResidentState.ORDERED,
    ResidentState.HELD,
    ResidentState.FETCHING,
    ResidentState.WAITING,
    ResidentState.STOPPING,
)
"""The states of a node that has yet to get or finish its order."""


def plan(planning: Planning, item: ItemPlan, present: Record | None) -> None:
    """Compare a program's table with its `ResidentSummary`, if the daemon has one."""
    name = item.name
    option = planning.project_option
    request = ResidentRequest(planning.client, name, None, [], None, {}, planning.warn)
    body = request.start_request(planning.file.folder)
    request = replace(request, warn=lambda _: None)  # The answers have the daemon's warnings.
    path = "/v1/residents"
    if present and (not present["started_here"] or present["status"] == "taken-over"):
        return item.needs("another node commands it", "run", name, "--take-over", *option)
    if present:
        path = resident_path(name, "/update")
        body = {"spec": body["spec"], "nodes": body["nodes"], "replace_nodes": True}
    try:
        planned = request.order(path, body, dry_run=True)
    except MeshError as error:
        if not present or error.code != "unknown-resident":  # No node is left for an update.
            raise
        return _note_nodes(item, present, present, request.nodes, option)
    if version := planned.get("rejected_version"):
        message = f"a node has rolled this back as version {version}; correct it, or try it again"
        item.needs(message, "update", name, *option)
    else:
        item.propose(planned, partial(request.order, path, body, False), is_new=not present)
        assert request.job is not None
        nodes = (node["node_name"] for node in planned["nodes"] if not node["left_out"])
        item.sends(request.job.blobs, request.job.spec)
        item.goes_to(nodes, present["nodes"] if present else ())
    if present:
        _note_nodes(item, present, planned, request.nodes, option)


def listing(client: Client) -> dict[str, Record]:
    """Return the programs by name. This daemon's own comes before a copy of another's."""
    rows = (row for row in client.get("/v1/residents") if row["status"] != "removing")
    return {row["name"]: row for row in sorted(rows, key=lambda row: row["started_here"])}


def waiting(summary: Record) -> list[str]:
    return [node["node_name"] for node in summary["nodes"] if node["state"] in _WAITING]


def stop(client: Client, name: str) -> Record:
    return dict(client.post(resident_path(name, "/stop")))


def _note_nodes(
    item: ItemPlan, before: Record, after: Record, on: list[str], project_option: list[str]
) -> None:
    """Note the nodes of `on` that lack the program, given its summaries around an update."""
    name = item.name
    states = {node["node"]: node["state"] for node in before["nodes"]}
    for node in after["nodes"]:
        where = node["node_name"]
        state = states.get(node["node"])
        if not matches_node(node, on):
            continue
        if node["left_out"]:
            item.needs(f"{where} was taken out", "update", name, "--on", where)
        elif state == ResidentState.TAKEN_OVER:
            message = f"another node has taken it over on {where}"
            item.needs(message, "run", name, "--take-over", "--on", where, *project_option)
        elif state == ResidentState.STOPPED_LOCALLY:
            message = f"it was stopped on board of {where}; remove that copy there, and apply again"
            item.needs(message, "rm", name, "--here")
        elif state == "resident-exists":
            message = f"{where} has refused it, because another node commands a {name} there"
            item.needs(message, "run", name, "--take-over", "--on", where, *project_option)
        elif item.action == "none" and state and _is_refusal(state):
            item.needs(f"{where} has refused or lost it ({state})", "show", name)


def _is_refusal(state: str) -> bool:
    """Return whether a node lacks the ordered version, and will not get it by waiting."""
    return ResidentState.parse(state) in (ResidentState.OTHER, ResidentState.MISSING)
