"""Find served models that share a name, as after a partition, and end all but the latest.

A presence lists only the names of the models that its node controls. So a controller that sees its
model's name in another presence asks that node for its directory, which has the model's id.
A node with a tombstone of that name asks too, in case a controller has missed the model's end.
"""

from collections.abc import Iterable
from typing import NamedTuple

from meshd.apps.serving.controller_groups import ControllerGroups
from meshd.apps.serving.logic.controller import Outgoing
from meshd.apps.serving.logic.failover import ControllerGroup
from meshd.apps.serving.logic.tombstones import NAME_CONFLICT
from meshd.apps.serving.model_names import published_models
from meshd.core import Note
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.timeouts import real_now
from protocols.serve import ControlTerm, Locate, ModelSpec, Usage
from protocols.types import SECOND, Instant, NodeId

PROBE_NS = SECOND
"""Interval, in real time, at which a controller looks for other models with its models' names."""


class _Advertisement(NamedTuple):
    """A model's name in one version of a node's presence."""

    node: NodeId
    name: str
    issued_at: Instant


class NameConflicts:
    """Keeps each name to one model. The model with the highest id wins (see `new_model_id`)."""

    def __init__(self, context: DaemonContext, groups: ControllerGroups) -> None:
        self._context = context
        self._groups = groups
        self._probe_at: Instant = 0
        self._cleared: set[_Advertisement] = set()
        """The advertisements that are known not to be of a model that has ended."""

    def probes(self, controlled: Iterable[str]) -> Outgoing:
        """Return the requests that are due, given the names of the models controlled here."""
        if real_now() < self._probe_at:
            return []
        self._probe_at = real_now() + PROBE_NS
        own = {name.lower() for name in controlled}
        ended = self._groups.tombstones.names
        advertised = [
            self._advertisement(model.controller, model.name)
            for model in (published_models(self._context) if own or ended else ())
            if model.controller != self._context.me
        ]
        self._cleared.intersection_update(advertised)
        return [
            (each.node, Locate(each.name, Usage(), is_probe=True))
            for each in advertised
            if each.name.lower() in (own if each in self._cleared else own | ended)
        ]

    def _advertisement(self, node: NodeId, name: str) -> _Advertisement:
        member = self._context.node.cluster.directory.members.get(node)
        return _Advertisement(node, name, member.issued_at if member else 0)

    def on_rival(self, node: NodeId, spec: ModelSpec) -> bool:
        """Compare the model that another node controls with this node's, and end the earlier one.

        Returns:
            Whether a model has ended.
        """
        if self._groups.tombstones.get(spec.id):
            return False
        if spec.name.lower() in self._groups.tombstones.names:
            self._cleared.add(self._advertisement(node, spec.name))
        group = self._latest().get(spec.name.lower())
        if group is None or group.term.model == spec.id:
            return False
        if group.term.model < spec.id:
            self._groups.stop(group, NAME_CONFLICT)
        else:
            me = self._context.me
            self._groups.bury(ControlTerm(spec.id, 0, me, me, is_stopped=True), NAME_CONFLICT)
            self._context.driver.report(Note(NAME_CONFLICT, {"model": spec.name, "node": node}))
        return True

    def resolve_own(self) -> None:
        """End each model of this node's groups whose name a later one of them has."""
        latest = self._latest()
        for group in self._groups.by_model.values():
            if group.is_member and latest[group.deployment.spec.name.lower()] is not group:
                self._groups.stop(group, NAME_CONFLICT)

    def _latest(self) -> dict[str, ControllerGroup]:
        """Return the latest model of each name among this node's groups, by lowercase name."""
        groups = (group for _, group in sorted(self._groups.by_model.items()) if group.is_member)
        return {group.deployment.spec.name.lower(): group for group in groups}
