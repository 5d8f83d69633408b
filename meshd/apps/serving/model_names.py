"""Lookup of the models served in the mesh, which controllers advertise in their presence
records.
"""

from contextlib import suppress
from typing import NamedTuple

import msgspec

from meshd.base.names import did_you_mean, matching_models
from meshd.cluster.conditions import NodeCondition
from meshd.daemon.context import DaemonContext
from protocols.errors import MALFORMED, NotFound
from protocols.features import MODEL, MODEL_NAME_MAX
from protocols.types import Instant, NodeId

MODELS_FILE = "models.json"
"""Name of the file in the daemon's home that lists the models that were served from it."""

TERMS_FILE = "model-terms.json"
"""Name of the file in the daemon's home that says which nodes control its and others' models."""

TOMBSTONES_FILE = "ended-models.json"
"""Name of the file in the daemon's home that lists the models that it knows to have ended."""

MODELS_MAX = 16
"""Maximum number of models for which one daemon can be the controller."""


class PublishedModel(NamedTuple):
    """A served model as advertised by gossip: its name, its kind and its controller's node."""

    name: str
    kind: str
    controller: NodeId


class _Addressed(msgspec.Struct):
    """The field by which a request in OpenAI's format names its model."""

    model: str


def server_named_in(context: DaemonContext, body: bytes) -> str | None:
    """Return the name of the user's server that a request's JSON body names, or else None."""
    with suppress(NotFound, *MALFORMED):
        model = find_model(context, msgspec.json.decode(body, type=_Addressed).model, orphaned=True)
        return model.name if model.kind == "server" else None
    return None


def published_models(context: DaemonContext) -> list[PublishedModel]:
    """Return the models served in the mesh, sorted by name, unless their controller is dead.

    A controller that is suspected or in an outage is left out if another has taken its model over.
    """
    verdict = context.node.membership.verdict
    models = [each for each in _advertised(context) if verdict(each.controller) != "gone"]
    healthy = {each.name for each in models if not _is_doubtful(context, each.controller)}
    return [m for m in models if m.name not in healthy or not _is_doubtful(context, m.controller)]


def _is_doubtful(context: DaemonContext, node: NodeId) -> bool:
    """Return whether another node is suspected, dead or in an outage, so its news may be stale."""
    doubtful = {NodeCondition.SUSPECTED, NodeCondition.GONE, NodeCondition.LEAVING}
    return node != context.me and bool(doubtful & context.node.cluster.conditions(node))


def _advertised(context: DaemonContext) -> list[PublishedModel]:
    """Return the models in the presences of all nodes that have not left, sorted by name."""
    found = []
    for node, member in context.node.cluster.directory.members.items():
        for feature in member.presence.features:
            if feature.startswith(MODEL) and context.node.membership.verdict(node) != "left":
                kind, _, name = feature.removeprefix(MODEL).partition(".")
                if 0 < len(name) <= MODEL_NAME_MAX:
                    found.append(PublishedModel(name, kind, node))
    return sorted(found)


def find_model(context: DaemonContext, text: str, *, orphaned: bool = False) -> PublishedModel:
    """Find a served model by name, ignoring case, an "owner/" prefix and an ".onnx" suffix.

    If several controllers serve that name, this node is preferred, then one that is not suspected,
    and then the one with the latest presence, because the death of a far node may go unnoticed.
    With `orphaned`, a model whose controller is dead is found too, since a standby may take over.

    Raises:
        NotFound: "unknown-model" if no model matches.
    """
    models = _advertised(context) if orphaned else published_models(context)
    meant = matching_models(text, [each.name for each in models])
    matches = [each for each in models if each.name in meant]
    if not matches:
        names = [each.name for each in published_models(context)]
        hint = did_you_mean(text, names) or f"; served models: {', '.join(names[:10]) or 'none'}"
        if context.node.router.gossip_hops is None:
            raise NotFound("unknown-model", f"no model {text!r} is served in this mesh{hint}")
        message = f"no node known here serves a model {text!r}{hint}"
        raise NotFound("unknown-model", f"{message} (meet a far node with: meshd ping NODE)")

    def rank(model: PublishedModel) -> tuple[bool, bool, Instant]:
        issued_at = context.node.cluster.directory.members[model.controller].issued_at
        return model.controller != context.me, _is_doubtful(context, model.controller), -issued_at

    return min(matches, key=rank)
