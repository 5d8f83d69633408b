"""Turns the JSON of a job into what the node's admission control takes, and offers its blobs."""

from collections.abc import Iterable
from functools import cache, partial

import msgspec

from meshd.base.names import some_names
from meshd.cluster.conditions import Role
from meshd.core import BlobStored
from meshd.daemon.api.schema import JsonObject
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.address import in_base58
from meshd.host.jobfiles import validate
from meshd.node.requests import job_admission
from protocols.errors import InputError
from protocols.jobspec import NAMED_NODES_MAX, JobSpec
from protocols.types import Cid, NodeId


def parse_spec(context: DaemonContext, raw: JsonObject) -> JobSpec:
    """Parse and validate a submitted job, and replace names and patterns of nodes with ids.

    Raises:
        InputError: "bad-job" if the job is invalid.
        NotFound: If the job names an unknown node, or has a pattern that matches none.
    """
    try:
        spec = msgspec.convert(_resolve_nodes(raw, context), JobSpec)
    except msgspec.ValidationError as error:
        raise InputError("bad-job", f"the job cannot be accepted: {error}") from None
    if faults := validate.spec_faults(spec):
        raise InputError("bad-job", f"the job cannot be accepted: {'; '.join(faults)}")
    context.laboratory.check_spec(spec)
    return spec


def read_spec(context: DaemonContext, raw: JsonObject, job: str | None = None) -> JobSpec:
    """Parse a job and resolve all its names, for a query. See `parse_spec` and `resolve_spec`."""
    return job_admission.resolve_spec(context, parse_spec(context, raw), job)


def admit(context: DaemonContext, raw: JsonObject) -> JobSpec:
    """Parse and admit work that an application starts outside the node, such as an executor."""
    spec = job_admission.admit(context, parse_spec(context, raw))
    job_admission.check_blobs(context.facts_for(spec.cids).missing_blobs)
    return spec


def reclaim_blobs(context: DaemonContext, cids: Iterable[Cid]) -> None:
    """Tell the node of stored blobs again, directly before posting the event that holds them.

    An upload adds no hold to a blob that other work holds. If that work has ended since, the
    node has released the blob and takes it for missing, although the store still caches it.
    """
    pins = context.node.blobs.pins
    for cid in cids:
        is_fresh = cid in pins and cid not in pins.holds  # Its grace period protects it.
        if not is_fresh and (size := context.blobs.retain(cid)) is not None:
            context.driver.post(BlobStored(cid, size))


def _resolve_nodes(raw: JsonObject, context: DaemonContext) -> JsonObject:
    """Return a copy of a raw job in which every node is given by its id.

    Raises:
        MeshError: "unknown-node" or "ambiguous-node", as in `NodeNames.find`, or "bad-job".
    """
    names = context.names
    resolved = dict(raw)
    placement = raw.get("placement")
    if isinstance(raw.get("sink"), str):
        resolved["sink"] = names.find(raw["sink"])
    if isinstance(placement, dict) and isinstance(placement.get("nodes"), list):
        nodes = _placement_nodes(context, [str(text) for text in placement["nodes"]])
        resolved["placement"] = {**placement, "nodes": nodes}
    if isinstance(placement, dict) and isinstance(operator := placement.get("operator"), str):
        resolved["placement"] = {**resolved["placement"], "operator": in_base58(operator)}
    if isinstance(shards := raw.get("shards"), list):
        # A node whose files are listed need not have been heard from since this daemon started.
        find = cache(partial(names.find, more=context.node.listings.view()))
        resolved["shards"] = [
            {**shard, "held_by": find(shard["held_by"])}
            if isinstance(shard, dict) and isinstance(shard.get("held_by"), str)
            else shard
            for shard in shards
        ]
    return resolved


def _placement_nodes(context: DaemonContext, texts: list[str]) -> list[NodeId]:
    """Return the nodes that names and patterns mean, or raise "bad-job" if they are too many.

    A pattern skips nodes that are revoked or too old, unless it matches no others. It then keeps
    them, since no nodes at all would allow every node, and admission control explains the refusal.
    """
    node = context.node
    nodes: list[NodeId] = []
    for text in texts:
        matches = context.names.matching(text)
        usable = [
            each
            for each in matches
            if not (node.trust.is_revoked(each) or node.cluster.obstacle(each, Role.JOB_NODE))
        ]
        nodes += usable or matches
    if any("*" in text for text in texts):  # A list of names stays as a stored job has it.
        nodes = list(dict.fromkeys(nodes))
    if len(nodes) > NAMED_NODES_MAX:
        message = (
            f"{len(nodes):,} nodes match {some_names(texts)}, but a placement can name at most "
            f"{NAMED_NODES_MAX}; narrow the pattern, choose nodes by a label, or allow all nodes"
        )
        raise InputError("bad-job", message)
    return nodes
