"""Build the status reports of served models for the control API."""

from typing import Literal

from msgspec.structs import replace

from meshd.apps.serving.logic.controller import ModelController
from meshd.apps.serving.logic.deployment import Deployment
from meshd.apps.serving.logic.versions import VersionHandover, program_hash
from meshd.apps.serving.schema import (
    ClientRow,
    HandOverRow,
    ModelVersionRow,
    ReplicaRow,
    ServedModel,
)
from meshd.daemon.context import DaemonContext
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.residents.changes import program_text
from meshd.scheduler.residents.secrets import mask, secrets_of
from protocols.types import MILLISECOND, NodeId


def with_versions(model: ServedModel, deployment: Deployment) -> ServedModel:
    """Add to a report the version last ordered, and the one that answers if that is another."""
    ordered = deployment.ordered
    identity = ordered.identity
    previous = None
    if deployment.update:
        number = deployment.identity.number
        previous = ModelVersionRow(number, _program_of(deployment), program_hash(deployment))
    model = replace(
        model,
        version=identity.number,
        program=_program_of(ordered),
        program_hash=program_hash(ordered),
        project=identity.project,
        previous=previous,
    )
    if not deployment.failure:
        return model
    code, message = deployment.failure
    return replace(model, rolled_back=True, update_code=code, update_message=message)


def _program_of(version: Deployment) -> str:
    if not version.server:
        return version.identity.program
    job = version.server.job
    return mask(program_text(job), secrets_of(job).values())


def with_handover(
    context: DaemonContext, model: ServedModel, other: VersionHandover
) -> ServedModel:
    """Add to a report the replicas of the versions that are being loaded or have been replaced."""
    rows = [
        replace(row, role="successor" if each is other.trial else "leaving", switch_at=None)
        for each in other.controllers
        for row in _replica_rows(context, each)
    ]
    model = replace(model, replicas=sorted(model.replicas + rows, key=_row_order))
    if other.trial is None or model.rolled_back:
        return model
    code = other.trial.failure[1].code if other.trial.failure else ""
    return replace(model, update_code=code, update_message=other.trial.diagnosis())


def describe_controller(context: DaemonContext, controller: ModelController) -> ServedModel:
    """Build the status report of a served model, with its replicas, clients and handovers."""
    deployment = controller.deployment
    name_of = context.names.name_of
    failure = None if controller.failure is None else controller.failure[1]
    clients = [
        ClientRow(
            node=node,
            node_name=name_of(node),
            answers=client.usage.answers,
            served_by=client.usage.node and name_of(client.usage.node),
            hand_overs=client.usage.handovers,
            gap_ms_max=client.usage.gap_ns / MILLISECOND,
        )
        for node, client in controller.clients.items()
    ]
    changes = [
        HandOverRow(
            format_time(at), name_of(NodeId(place)), stage, a and name_of(a), name_of(b), why
        )
        for at, place, stage, a, b, why in controller.handovers
    ]
    return ServedModel(
        name=deployment.spec.name,
        kind=deployment.spec.public_kind,
        keeper=name_of(context.me),
        status="ready" if controller.is_ready else "failed" if failure else "loading",
        over=[place.name for place in deployment.places] or ["everywhere"] * (not deployment.nodes),
        stages=deployment.spec.stage_count,
        begun_at=format_time(deployment.begun_at),
        code=failure.code if failure else "",
        message=controller.diagnosis() or (failure.message if failure else ""),
        replicas=_replica_rows(context, controller),
        clients=clients,
        hand_over_count=controller.handover_count,
        hand_overs=changes,
    )


def _replica_rows(context: DaemonContext, controller: ModelController) -> list[ReplicaRow]:
    name_of = context.names.name_of
    rows = []
    holders = {
        (assignment.holder, assignment.stage): assignment for assignment in controller.assignments
    }
    successors = {
        (assignment.successor, assignment.stage): assignment
        for assignment in controller.assignments
    }
    for key, replica in controller.replicas.items():
        assignment = holders.get(key) or successors.get(key)
        switch_at = None if assignment is None or key in holders else assignment.switch_at
        role: Literal["serving", "successor", "spare", "leaving"] = "leaving"
        if assignment is not None:
            role = "serving" if key in holders else "spare" if switch_at is None else "successor"
        row = ReplicaRow(
            node=key[0],
            node_name=name_of(key[0]),
            stage=key[1],
            role=role,
            state=replica.last.state,
            place=name_of(NodeId(assignment.place)) if assignment else "",
            switch_at=None if switch_at is None else format_time(switch_at),
            busy=round(replica.last.busy, 3),
            batches=replica.last.batches,
            version=controller.deployment.identity.number,
        )
        rows.append(row)
    return sorted(rows, key=_row_order)


def _row_order(row: ReplicaRow) -> tuple[int, bool, bool]:
    return row.stage, row.role != "serving", row.role == "leaving"
