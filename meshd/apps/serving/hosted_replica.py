"""The part that all kinds of replica share on their host: a lease, GPUs, a quota and reports."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Literal

import trio

from meshd.apps.serving.gpu_claims import GpuClaims
from meshd.apps.serving.logic.quota import RequestQuota
from meshd.apps.serving.logic.replica_gpus import demand_of, sharing_key
from meshd.apps.serving.messenger import ModelMessenger
from meshd.core.gpus import GpuGrant
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.timeouts import real_now
from protocols.bounds import TEXT_MAX
from protocols.errors import MeshError
from protocols.serve import Load, ReplicaState
from protocols.types import SECOND, Duration, Instant, NodeId

LEASE_S = 300.0
"""Lease of a replica: it is unloaded if its controller sends no load request for this long."""


class HostedReplica(ABC):
    """A replica on this node, which lasts for as long as its controller renews its lease."""

    def __init__(
        self,
        context: DaemonContext,
        messenger: ModelMessenger,
        claims: GpuClaims,
        controller: NodeId,
        load: Load,
    ) -> None:
        self.controller = controller
        self.model = load.model_id
        """The id of the model, which all of its versions share."""
        self.term = load.term
        """The number of the term in which `controller` has last renewed the lease."""
        self.lease = trio.move_on_at(trio.current_time() + LEASE_S)
        """Cancel scope that stops the replica. Each load request extends its deadline."""
        self.state: Literal["loading", "ready", "failed"] = "loading"
        self.demand = demand_of(load.accelerator, load.gpus, load.gpu_memory_mb)
        self.ended = trio.Event()
        """Event that the host sets once the replica has given back all that it held."""
        self._context = context
        self._messenger = messenger
        self._spec = load.spec
        self._stage = load.stage
        self._claims = claims
        self._claim_key = sharing_key(load, self.demand)
        self._grant: GpuGrant | None = None
        self._wait = ""
        """The reason why the replica cannot load yet, or ""."""
        self._quota = RequestQuota(load.spec.quota)
        self._reported_ns = 0
        self._reported_at = real_now()

    @property
    @abstractmethod
    def computed_ns(self) -> Duration:
        """The total time for which the replica has kept a slot's worth of the node busy."""

    @abstractmethod
    async def run(self) -> None:
        """Fetch and load the model, and serve requests until the end of the lease.

        Raises:
            MeshError: If the model cannot be fetched or loaded, or if its process fails.
        """

    @abstractmethod
    def report(self) -> None:
        """Send the replica's state and utilisation to its controller."""

    def abandon(self) -> None:
        """Refuse all requests from now on, and give up those that the replica has."""
        self.state = "failed"

    def failure_report(self, error: MeshError) -> ReplicaState:
        return failure_report(self._context, self._spec.id, self._stage, error)

    def _status(self, busy_ns: Duration, now: Instant) -> ReplicaState:
        """Return the next report, given the total time for which the replica has been busy."""
        busy = min(1.0, (busy_ns - self._reported_ns) / max(1, now - self._reported_at))
        self._reported_ns = busy_ns
        self._reported_at = now
        return ReplicaState(self._spec.id, self._stage, self.state, busy, message=self._wait)

    def _over_quota(self, client: NodeId, now: Instant) -> str:
        """Count a request of a client and return "", or return why its quota forbids it."""
        if not (wait_ns := self._quota.admit(client, now)):
            return ""
        limit = f"the limit is {self._spec.quota:g} requests per second"
        return f"{limit}; retry in {wait_ns / SECOND:.3f} s"

    @asynccontextmanager
    async def _claim_gpus(self) -> AsyncIterator[GpuGrant | None]:
        """Hold the replica's GPUs, if it needs any. Until then, its reports say that it waits."""
        if not self.demand.gpus:
            yield None
            return
        node = self._context.node
        self._wait = f"{node.config.name}: it waits for a running shard to free a GPU"[:TEXT_MAX]
        operator = node.trust.operator_of(self.controller) or ""
        async with self._claims.holding(self._claim_key, self.demand, operator) as grant:
            self._grant = grant
            self._wait = ""
            yield grant


def failure_report(
    context: DaemonContext, model: int, stage: int, error: MeshError
) -> ReplicaState:
    """Return the report of a replica that this node has refused, or that has failed here."""
    message = f"{context.node.config.name}: {error.message}"[:TEXT_MAX]
    return ReplicaState(model, stage, "failed", code=error.code, message=message)
