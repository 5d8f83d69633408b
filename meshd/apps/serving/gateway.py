"""The client side of model serving: locate each model's replicas, and monitor them with
heartbeats.
"""

import math
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from itertools import count
from typing import Protocol, TypeAlias

import trio
from msgspec.structs import replace

from meshd.apps.serving.logic.choice import HEARTBEAT_NS, UNANSWERED_MAX, count_heartbeats, route_of
from meshd.apps.serving.logic.tombstones import Tombstone, Tombstones, explanation_of
from meshd.apps.serving.messenger import ModelMessenger
from meshd.apps.serving.model_names import PublishedModel, find_model
from meshd.cluster.tolerances import TRANSFER
from meshd.daemon.context import DaemonContext
from meshd.network.forwarding.liveness import Liveness
from protocols.errors import MeshError, NotFound
from protocols.serve import (
    NOT_LOADED,
    CacheMiss,
    Directory,
    Inferred,
    Locate,
    ModelSpec,
    Rejected,
    SampledToken,
    Usage,
)
from protocols.types import SECOND, Duration, NodeId

SESSIONS_MAX = 1_024
"""Maximum number of concurrent frame streams and chat responses on one daemon, over all models."""

LINGER_S = 60.0
"""Time after a model's last use for which the daemon keeps its list of replicas up to date."""

REFUSED_S = 0.5
"""Time for which a client avoids a node that replied "not-loaded" or whose stream broke."""

TAKEOVER_S = 12.0
"""Time for which a new client waits for a standby to replace a model's dead controller."""

RETIRED_S = 3.0
"""Time without news of a replaced version after which its unusable replicas count as unloaded."""

LOCATE_EVERY = 5
"""Number of heartbeat intervals between two `Locate` requests to a model's controller."""

_INPUTS = {
    "chat": "messages (use meshd model infer --prompt)",
    "embedding": "texts at /v1/embeddings",
    "server": "HTTP requests (see meshd model endpoint)",
}
"""The input that each kind of model takes instead of arrays, for "wrong-kind" errors."""

SessionReply: TypeAlias = Inferred | Rejected | SampledToken | CacheMiss
"""Any message that a replica sends in reply to a frame or a generation step."""


class Session(Protocol):
    """Callback interface of one ongoing use of a model: a stream of frames or one chat response."""

    def nodes(self) -> Iterable[NodeId]:
        """Return the nodes that this session depends on, which are monitored with heartbeats."""

    def on_reply(self, node: NodeId, reply: SessionReply) -> None:
        """Handle a reply that a replica has sent to this session."""

    def on_lost(self, node: NodeId) -> None:
        """Handle the failure of a node: requests sent to it may never get a response."""

    def on_change(self) -> None:
        """Re-evaluate where requests should go.

        This is called when the directory or the set of excluded nodes changes, and at every
        heartbeat interval.
        """


class ModelClient:
    """The client-side state of one served model, shared by all its sessions on this daemon.

    The client caches the replica directory, the delays and the liveness of the replicas, so that a
    request can be sent without first asking another node.

    A stream of frames follows an update. A text is tokenised for one version, so an update replaces
    the client of any other kind of model, and the old client finishes its requests.
    """

    def __init__(
        self, context: DaemonContext, messenger: ModelMessenger, model: PublishedModel
    ) -> None:
        self.context = context
        self.messenger = messenger
        self.name = model.name
        self.kind = model.kind
        self.controller = model.controller
        self.is_replaced = False
        """Whether new requests go to another client, which uses a later version of the model."""
        self.is_outdated = False
        """Whether this client's version is gone, so that a request must begin anew on the next."""
        self.directory: Directory | None = None
        """The latest list of replicas from the model's controller, or None before its
        first reply.
        """
        self.delays: Mapping[NodeId, Duration] = {}
        """One-way delay from this node to each reachable node, in nanoseconds of mission time."""
        self.sessions: dict[int, Session] = {}
        self.liveness = Liveness[NodeId](UNANSWERED_MAX)
        self.answering: set[NodeId] = set()
        """The nodes that can skip a heartbeat, because a server's answer shows them alive."""
        self.users = 0
        """Number of requests that are currently using this client."""
        self.used_at = trio.current_time()
        self.located = trio.Event()
        """Event that is set when the first directory arrives from the controller."""
        self.ended = trio.Event()
        """Event that is set when this client has shut down."""
        self._usage = Usage()
        self._informed_by = model.controller
        """The controller that sent `directory`."""
        self._informed_at = self.used_at
        self._refusing: dict[NodeId, float] = {}

    @property
    def spec(self) -> ModelSpec:
        return self.check_served()

    def check_served(self) -> ModelSpec:
        """Return the model's specification if the model is still being served.

        Raises:
            MeshError: "not-running" if the controller has stopped the model or refused this client.
        """
        assert self.directory is not None
        if self.directory.spec is None:
            raise MeshError("not-running", f"{self.name} is not served: {self.directory.message}")
        return self.directory.spec

    @property
    def excluded(self) -> set[NodeId]:
        """Nodes that must not be sent requests, because they are unresponsive or recently refused
        one.
        """
        return self.liveness.silent.union(self._refusing)

    def is_behind_gap(self, node: NodeId) -> bool:
        """Return whether a node is predicted to be out of contact, as after it has set."""
        return TRANSFER.is_gap(self.delays.get(node, 0))

    def round_trip_ns(self, node: NodeId) -> Duration:
        """Return the round-trip light time to a node in real time, or 60 s if no route is known."""
        delay_ns = self.delays.get(node)
        return 60 * SECOND if delay_ns is None else round(2 * delay_ns / self.context.clock.speed)

    def seconds_to_switch(self) -> float:
        """Return the real seconds until the next planned handover, or infinity if none is
        planned.
        """
        clock = self.context.clock
        assignments = self.directory.assignments if self.directory else ()
        waits = (clock.real_seconds_until(assignment.switch_at or 0) for assignment in assignments)
        return min((wait_s for wait_s in waits if wait_s), default=math.inf)

    def timeout_error(self, wait_s: float) -> MeshError:
        """Build the "time-out" error for a request that waited `wait_s`, with the likely cause."""
        why = self.directory.message if self.directory else "its controller is not responding"
        message = f"{self.name} did not answer within {wait_s:g} s"
        return MeshError("time-out", f"{message}: {why or 'its replicas are out of reach or busy'}")

    @contextmanager
    def session(self, session: Session) -> Iterator[int]:
        """Register a session for the duration of a `with` block, and yield its random id."""
        number = self.context.laboratory.random_id()
        self.sessions[number] = session
        self.refresh_delays()
        try:
            yield number
        finally:
            del self.sessions[number]

    def count_answer(self, node: NodeId | None, gap_ns: Duration | None) -> None:
        """Count a response in the usage statistics that are reported to the controller.

        Args:
            node: The replica that responded.
            gap_ns: The extra latency if this is the first response after a handover, else None.
        """
        self._usage = replace(self._usage, answers=self._usage.answers + 1, node=node)
        if gap_ns is not None:
            self.count_handover(gap_ns)

    def count_handover(self, gap_ns: Duration) -> None:
        """Count a handover, and the extra latency that it caused, in the usage statistics."""
        usage = self._usage
        self._usage = replace(
            usage, handovers=usage.handovers + 1, gap_ns=max(usage.gap_ns, gap_ns)
        )

    def on_directory(self, directory: Directory) -> None:
        """Accept the controller's directory, unless a new controller serves a different model."""
        before = self.directory.model_id if self.directory else None
        if self.directory is not None and before is None:
            return  # Sessions that have not noticed the end yet must not go on with another model.
        is_other = before is not None and directory.model_id not in (None, before)
        if is_other and self._informed_by != self.controller:
            directory = Directory(self.name, None, message="another model has taken its name")
        self._informed_by = self.controller
        self._informed_at = trio.current_time()
        self.directory = directory
        self.located.set()
        for assignment in directory.assignments if self.sessions else ():
            if assignment.successor is not None:
                self.messenger.prepare(assignment.successor)
        self.on_change()

    def is_updated_by(self, directory: Directory) -> bool:
        """Return whether a directory is that of another version of this client's model."""
        own = self.directory
        if own is None or own.spec is None or directory.spec is None:
            return False
        return own.model_id == directory.model_id and own.spec.id != directory.spec.id

    def successor(self) -> ModelClient:
        """Return the client that takes the new requests from now on."""
        model = PublishedModel(self.name, self.kind, self.controller)
        client = ModelClient(self.context, self.messenger, model)
        client._usage = self._usage
        client.used_at = trio.current_time() if self.users else self.used_at
        self.is_replaced = True
        self._informed_at = trio.current_time()
        return client

    def _end_if_unloaded(self) -> None:
        """End a replaced client if its controller and its replicas have given up its version."""
        directory = self.directory
        is_forgotten = trio.current_time() > self._informed_at + RETIRED_S
        if not (self.is_replaced and is_forgotten and directory and directory.spec):
            return
        if route_of(directory, self.delays, self.excluded, self.context.clock.now()) is None:
            self.is_outdated = True
            self.end("it was updated during the request; send the request again")

    def end(self, why: str) -> None:
        """Fail all sessions, because the model is not served any more."""
        self.on_directory(Directory(self.name, None, message=why))

    def on_refused(self, node: NodeId) -> None:
        """Avoid a node for `REFUSED_S`, and have all sessions resend what they had sent to it."""
        self._refusing[node] = trio.current_time() + REFUSED_S
        self.on_lost(node)

    def on_lost(self, node: NodeId) -> None:
        for session in self.sessions.values():
            session.on_lost(node)

    def on_change(self) -> None:
        for session in self.sessions.values():
            session.on_change()

    async def run(self) -> None:
        """Poll the controller for the directory and send heartbeats to the replicas in use.

        Return when the client has no users and the model was stopped, updated or unused for
        `LINGER_S`.
        """
        for tick in count():
            if self.context.node.trust.is_revoked(self._informed_by):
                self.end("the certificate of its controller was revoked")
            self._end_if_unloaded()
            spec = self.directory.spec if self.directory else None
            is_over = self.is_replaced or (self.directory is not None and spec is None)
            if not self.users and (is_over or trio.current_time() > self.used_at + LINGER_S):
                return
            if tick % LOCATE_EVERY == 0:
                self.answering.clear()  # The stream of heartbeats would be closed as idle.
                with suppress(NotFound):  # Follow a standby that has taken over.
                    self.controller = find_model(self.context, self.name).controller
                version = spec.id if spec and self.is_replaced else None
                self.messenger.send(self.controller, Locate(self.name, self._usage, None, version))
            if self.sessions or (self.users and self.kind == "server"):
                self.refresh_delays()
                self._send_heartbeats()
            await trio.sleep(HEARTBEAT_NS / SECOND)

    def refresh_delays(self) -> None:
        context = self.context
        self.delays = context.node.router.peek_delays_from(context.me, context.clock.now())

    def _send_heartbeats(self) -> None:
        """Send one round of heartbeats, and fail over from nodes that have missed too many."""
        before = set(self.liveness.silent)
        now = trio.current_time()
        self._refusing = {node: end for node, end in self._refusing.items() if end > now}
        listed = {node for node, _ in self.directory.ready} if self.directory else set()
        awaited = {node for session in self.sessions.values() for node in session.nodes()}
        nodes = sorted((awaited - self.answering) | (before & listed))
        self.answering.clear()
        round_trips = {node: self._heartbeat_ns(node) for node in nodes}
        count_heartbeats(self.liveness, round_trips)
        for node in nodes:
            self.messenger.send_heartbeat(node)
        new = sorted(self.liveness.silent - before)
        behind_another = [node for node in new if self._is_cut_off(node)]
        for node in behind_another:
            self.liveness.on_heard(node)
        self.messenger.streams.route_around(node for node in new if node not in behind_another)
        for node in new:
            if node not in behind_another:
                self.on_lost(node)
        self.on_change()

    def _heartbeat_ns(self, node: NodeId) -> Duration:
        """Return the time that the reply to a heartbeat may take, or 0 if no route is known."""
        if node not in self.delays:
            return 0
        return self.round_trip_ns(node) + self.messenger.blocking_ns(node)

    def _is_cut_off(self, node: NodeId) -> bool:
        """Return whether the path to a node passes through a relay that is itself suspected.

        Such a node may be healthy, so its missed heartbeats are not held against it.
        """
        context = self.context
        path = context.node.router.predict(context.me, node, context.clock.now())
        return path is not None and any(map(self.liveness.is_suspected, path.path[1:-1]))


class Gateway:
    """Holds this daemon's `ModelClient` for each model in use, and dispatches messages to them."""

    def __init__(
        self,
        context: DaemonContext,
        messenger: ModelMessenger,
        nursery: trio.Nursery,
        tombstones: Tombstones,
    ) -> None:
        self._tombstones = tombstones
        self.nursery = nursery
        self._context = context
        self._messenger = messenger
        self._clients: dict[tuple[str, str] | ModelClient, ModelClient] = {}
        """The clients by the name and kind of their model. A replaced one is its own key."""

    @asynccontextmanager
    async def using(self, name: str, kind: str, wait_s: float) -> AsyncIterator[ModelClient]:
        """Yield the client of a served model, once its controller has said where the replicas are.

        Args:
            name: The name of the model.
            kind: The kind of model that the caller needs: "onnx", "chat", "embedding" or "server".
            wait_s: How long to wait for the controller's first reply.

        Raises:
            NotFound: "unknown-model" if no such model is served.
            MeshError: "wrong-kind", "time-out", or "watchers-full" if this daemon already has
                `SESSIONS_MAX` sessions.
        """
        model = self.find(name, kind)
        if sum(client.users for client in self._clients.values()) >= SESSIONS_MAX:
            raise MeshError("watchers-full", f"{SESSIONS_MAX:,} clients already use models here")
        client = self._clients.get(key := (model.name, model.kind))
        if client is None or (client.directory is not None and client.directory.spec is None):
            client = self._clients[key] = ModelClient(self._context, self._messenger, model)
            self.nursery.start_soon(self._run, client)
        client.users += 1
        try:
            with trio.move_on_after(wait_s):
                with trio.move_on_after(TAKEOVER_S):
                    await client.located.wait()
                if client.directory is None:
                    find_model(self._context, name)  # Fails if the model has no live controller.
                await client.located.wait()
            if client.directory is None:
                raise client.timeout_error(wait_s)
            yield client
        finally:
            client.users = client.users - 1
            client.used_at = trio.current_time()

    def find(self, name: str, kind: str) -> PublishedModel:
        """Look up a served model by name, and check that it is of the given kind.

        Raises:
            MeshError: "unknown-model" or "wrong-kind".
        """
        try:
            model = find_model(self._context, name, orphaned=True)
        except NotFound as error:
            raise self._tombstones.explain(name, error) from None
        if model.kind != kind:
            takes = _INPUTS.get(model.kind, "arrays")
            raise MeshError(
                "wrong-kind", f"{model.name} is a model of kind {model.kind}: it takes {takes}"
            )
        return model

    async def _run(self, client: ModelClient) -> None:
        await client.run()
        client.ended.set()
        self._clients = {key: each for key, each in self._clients.items() if each is not client}

    def on_directory(self, node: NodeId, directory: Directory) -> None:
        """Pass a controller's directory to its client, unless the model is known to have ended."""
        model = directory.model_id
        if model is not None and (tombstone := self._tombstones.get(model)):
            directory = Directory(directory.name, None, message=explanation_of(tombstone.reason))
        for client in list(self._clients.values()):
            if (client.name, client.controller) != (directory.name, node):
                continue
            own = client.directory.spec if client.directory else None
            if client.is_replaced:
                if directory.spec in (None, own):
                    client.on_directory(directory)
            elif not directory.is_retired:
                is_replaced = client.kind != "onnx" and client.is_updated_by(directory)
                (self._replace(client) if is_replaced else client).on_directory(directory)

    def _replace(self, client: ModelClient) -> ModelClient:
        self._clients[client] = client
        successor = self._clients[client.name, client.kind] = client.successor()
        self.nursery.start_soon(self._run, successor)
        return successor

    def on_ended(self, tombstone: Tombstone) -> None:
        """Fail the sessions of a model that has ended."""
        for client in self._clients.values():
            if client.directory and client.directory.model_id == tombstone.term.model:
                client.end(explanation_of(tombstone.reason))

    def on_reply(self, node: NodeId, reply: SessionReply) -> None:
        """Pass a replica's reply to its session. A "not-loaded" rejection causes a failover
        instead.
        """
        for client in self._clients.values():
            if (session := client.sessions.get(reply.session)) is None:
                continue
            if isinstance(reply, Rejected) and reply.code == NOT_LOADED:
                client.on_refused(node)
            else:
                session.on_reply(node, reply)

    def on_heard(self, node: NodeId) -> None:
        """Record in every client's failure detector that a node is alive."""
        for client in self._clients.values():
            if client.liveness.on_heard(node):
                client.on_change()

    def on_broken(self, node: NodeId) -> None:
        """Resend the requests that were in flight to a node whose stream has broken."""
        for client in self._clients.values():
            if any(node in session.nodes() for session in client.sessions.values()):
                client.on_refused(node)
