"""Host replicas on this node: load them when controllers ask, and pass them their requests."""

import trio

from meshd.apps.serving.gpu_claims import GpuClaims
from meshd.apps.serving.hosted_replica import LEASE_S, HostedReplica, failure_report
from meshd.apps.serving.messenger import ModelMessenger
from meshd.apps.serving.replicas import LoadedPart, Work, reject
from meshd.apps.serving.servers.replica import ServerReplica
from meshd.apps.serving.servers.specs import server_fault
from meshd.core import ReplicaLoadChanged
from meshd.daemon.applications.streams import MeshStream
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.timeouts import real_now
from protocols.errors import MeshError
from protocols.serve import NOT_LOADED, DropCache, Infer, Load, ReplicaState, Step, Unload
from protocols.types import NodeId

REPLICAS_A_SLOT_MAX = 8
"""Maximum number of replicas that a node hosts for each of its job slots.

The stages and versions of one model count as one replica, so that a single node can run all of its
stages, and a full node can be updated.
"""

METER_S = 1.0
"""Interval at which the computing time of a node's replicas is reported to the node."""

_REFUSALS = {
    "draining": "it is drained",
    "disk-full": "its disk is full",
    "store-failed": "it cannot write to its disk",
    "remote-not-allowed": "it does not accept remote jobs",
    "kind-not-allowed": "it does not run models of this kind",
    "no-slots": "it has no slots",
}
"""The explanation of each code with which a node declines work whatever its load."""


class ReplicaHost:
    """Loads and unloads the replicas on this node, and passes each request to the right one.

    The node takes replicas under the same conditions as shards, and another operator gets the
    same share of them as of its slots.
    """

    def __init__(
        self, context: DaemonContext, messenger: ModelMessenger, nursery: trio.Nursery
    ) -> None:
        self._context = context
        self._messenger = messenger
        self._nursery = nursery
        self._parts: dict[tuple[int, int], HostedReplica] = {}
        """The latest replica of each version and stage."""
        self._running: list[HostedReplica] = []
        """All replicas that have not ended, including those that finish their last requests."""
        self._claims = GpuClaims(context.driver, nursery)
        self._unloaded_ns = 0
        """The total computing time of the replicas that have been unloaded."""
        self._is_metering = False

    def controllers(self) -> list[NodeId]:
        """Return the controller of each replica on this node."""
        return [part.controller for part in self._running]

    def on_load(self, controller: NodeId, load: Load) -> None:
        """Start a replica or renew its lease, and report its state or a refusal to the
        controller.
        """
        part = self._parts.get((load.spec.id, load.stage))
        if self._context.node.trust.is_revoked(controller):
            return
        if part is not None and not part.lease.cancel_called:
            is_later = (load.term, controller) > (part.term, part.controller)
            if isinstance(part, ServerReplica):  # Its controllers all belong to one operator.
                is_later &= self._context.node.scheduler.ownership.has_say(
                    controller, part.controller
                )
            if part.controller == controller or is_later:
                part.controller = controller
                part.term = load.term
                part.lease.deadline = trio.current_time() + LEASE_S
                part.report()
        elif (error := self._refusal(controller, load)) is not None:
            report = failure_report(self._context, load.spec.id, load.stage, error)
            self._messenger.send(controller, report)
        elif load.spec.kind == "server" and load.server is None:
            report = ReplicaState(load.spec.id, load.stage, "loading", code=NOT_LOADED)
            self._messenger.send(controller, report)
        elif load.stage < load.spec.stage_count:
            kind = ServerReplica if load.spec.kind == "server" else LoadedPart
            part = kind(self._context, self._messenger, self._claims, controller, load)
            self._parts[load.spec.id, load.stage] = part
            self._running.append(part)
            self._nursery.start_soon(self._run, part, load)
            if not self._is_metering:
                self._is_metering = True
                self._nursery.start_soon(self._meter)
            part.report()

    def _refusal(self, controller: NodeId, load: Load) -> MeshError | None:
        """Return the reason why this node takes no new replica of a model, or None if it does."""
        node = self._context.node
        runner = node.scheduler.runner
        if code := runner.policy_refusal(
            controller, "command" if load.spec.kind == "server" else "onnx"
        ):
            return MeshError(code, _REFUSALS.get(code, "it does not trust the model's controller"))
        if load.server and (fault := server_fault(load.server)):
            return MeshError("bad-model", fault)
        others = {p.model: p.controller for p in self._running if p.model != load.model_id}
        if len(others) >= REPLICAS_A_SLOT_MAX * self._context.config.slots:
            limit = f"the limit is {REPLICAS_A_SLOT_MAX} per slot"
            return MeshError("replicas-full", f"it holds {len(others)} replicas; {limit}")
        operator = node.trust.operator_of(controller)
        theirs = sum(node.trust.operator_of(each) == operator for each in others.values())
        quota = runner.foreign_quota(controller)
        if quota is not None and theirs >= REPLICAS_A_SLOT_MAX * quota:
            message = f"it holds {theirs} replicas of this operator, which is the operator's share"
            return MeshError("replicas-full", message)
        return None

    def on_unload(self, controller: NodeId, unload: Unload) -> None:
        """Stop a replica, provided that the request comes from its present controller."""
        part = self._parts.get((unload.model, unload.stage))
        if part is not None and part.controller == controller:
            part.lease.cancel()

    def unload_model(self, model: int) -> None:
        """Stop the replicas of a model that has ended."""
        for part in self._parts.values():
            if part.model == model:
                part.state = "failed"
                part.lease.cancel()

    def _unload_revoked(self) -> None:
        """Stop the replicas whose controller is revoked. A rightful one may load them again."""
        for part in self._running:
            if self._is_revoked(part):
                part.lease.cancel()
                if isinstance(part, ServerReplica):
                    part.abandon()

    def on_work(self, node: NodeId, work: Work) -> None:
        """Pass a request to the replica that it addresses, or reject it as "not-loaded"."""
        if isinstance(work, DropCache):
            for (model, _), each in self._parts.items():
                if model == work.model and isinstance(each, LoadedPart):
                    each.end_answer(node, work)
            return
        if isinstance(work, Step):
            self._messenger.streams.route_around(work.silent)
        part = self._parts.get((work.model, 0 if isinstance(work, Infer) else work.stage))
        if not isinstance(part, LoadedPart) or self._is_revoked(part):
            return reject(self._messenger, node, work, NOT_LOADED, "the model is not loaded here")
        part.take(node, work)

    async def on_request(self, stream: MeshStream) -> None:
        """Pass an HTTP request to the server that its stream addresses, or raise `MeshError`."""
        parts = self._parts.items()
        part = next((each for (model, _), each in parts if str(model) == stream.target.host), None)
        if not isinstance(part, ServerReplica) or self._is_revoked(part):
            raise MeshError(NOT_LOADED, "the server does not run here")
        await part.carry(stream)

    def _is_revoked(self, part: HostedReplica) -> bool:
        return self._context.node.trust.is_revoked(part.controller)

    async def _run(self, part: HostedReplica, load: Load) -> None:
        """Run a replica. One that needs GPUs first waits for those that are being given back."""
        earlier = self._running[: self._running.index(part)]
        for other in earlier if part.demand.gpus else ():
            if other.demand.gpus and other.lease.cancel_called:
                await other.ended.wait()
        try:
            await part.run()
        except MeshError as error:
            if self._parts.get((load.spec.id, load.stage)) is part:
                self._messenger.send(part.controller, part.failure_report(error))
        self._parts = {key: each for key, each in self._parts.items() if each is not part}
        self._running.remove(part)
        self._unloaded_ns += part.computed_ns
        part.abandon()
        part.ended.set()

    async def _meter(self) -> None:
        """Tell the node how many slots its replicas keep busy, until the last one is unloaded.

        The figure is rounded down to a hundredth, and the rest is carried over to the next one.
        Each round also unloads the replicas of revoked controllers.
        """
        counted_ns = self._unloaded_ns
        slots = 0.0
        while self._running or slots:
            began = real_now()
            await trio.sleep(METER_S)
            self._unload_revoked()
            elapsed_ns = real_now() - began
            total_ns = self._unloaded_ns + sum(part.computed_ns for part in self._running)
            percent = 100 * (total_ns - counted_ns) // elapsed_ns
            counted_ns += percent * elapsed_ns // 100
            if percent / 100 != slots:
                slots = percent / 100
                self._context.driver.post(ReplicaLoadChanged(slots))
        self._is_metering = False
