"""Keep the output that the replicas of a served server report to its controller."""

from typing import NamedTuple

from meshd.apps.serving.logic.controller import ModelController
from protocols.resident import LOG_CHARS_MAX
from protocols.serve import ReplicaState
from protocols.types import Instant, NodeId

LOGS_MAX = 32
"""Number of replicas, running or ended, whose logs a controller keeps for each model."""


class ReplicaLog(NamedTuple):
    """The end of one replica's output, and the time at which it arrived."""

    text: str
    at: Instant


class ServerLogs:
    """The latest logs of one model. Those of ended replicas stay, because they explain failures."""

    def __init__(self) -> None:
        self.by_replica: dict[tuple[int, NodeId], ReplicaLog] = {}
        """The logs by the number of the version and by node, with the latest news last."""

    def add(
        self, controller: ModelController, node: NodeId, state: ReplicaState, now: Instant
    ) -> None:
        """Keep the output in a report, if that comes from one of a controller's replicas."""
        version = controller.deployment
        if state.log and state.model == version.version_id and (node, 0) in controller.replicas:
            key = version.identity.number, node
            earlier = self.by_replica.pop(key, ReplicaLog("", now)).text
            self.by_replica[key] = ReplicaLog((earlier + state.log)[-LOG_CHARS_MAX:], now)
            if len(self.by_replica) > LOGS_MAX:
                del self.by_replica[next(iter(self.by_replica))]
