"""Lookup of the models served in the mesh, which controllers advertise in their presence
records.
"""

from __future__ import annotations

from typing import NamedTuple

from meshd.daemon.context import DaemonContext
from meshd.names import did_you_mean
from protocols.errors import NotFound
from protocols.features import MODEL, MODEL_NAME_MAX
from protocols.types import NodeId

MODELS_FILE = "models.json"
"""Name of the file in the daemon's home that lists the models that it controls."""


class PublishedModel(NamedTuple):
    """A served model as advertised by gossip: its name, its kind and its controller's node."""

    name: str
    kind: str
    controller: NodeId


def published_models(context: DaemonContext) -> list[PublishedModel]:
    """Return the models served in the mesh, sorted by name, unless their controller has left."""
    found = []
    for node, member in context.node.router.members.items():
        for feature in member.presence.features:
            if feature.startswith(MODEL) and context.node.membership.verdict(node) != "left":
                kind, _, name = feature.removeprefix(MODEL).partition(".")
                if 0 < len(name) <= MODEL_NAME_MAX:
                    found.append(PublishedModel(name, kind, node))
    return sorted(found)


def find_model(context: DaemonContext, text: str) -> PublishedModel:
    """Find a served model by name, ignoring case, an "owner/" prefix and an ".onnx" suffix.

    If several controllers serve that name, this node is preferred, then one that is not suspected.

    Raises:
        NotFound: "unknown-model" if no model matches.
    """
    models = published_models(context)
    wanted = text.rpartition("/")[2].lower()
    matches = [each for each in models if wanted.removesuffix(".onnx") == each.name.lower()]
    matches = [each for each in models if wanted == each.name.lower()] or matches
    if not matches:
        names = [each.name for each in models]
        hint = did_you_mean(text, names) or f"; served models: {', '.join(names[:10]) or 'none'}"
        raise NotFound("unknown-model", f"no model {text!r} is served in this mesh{hint}")
    suspects = context.node.router.suspects
    return min(
        matches, key=lambda each: (each.controller != context.me, each.controller in suspects)
    )
