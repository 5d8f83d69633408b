"""API handlers that serve, update, list and stop models, and run inference on them."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator, Iterable
from functools import cached_property, partial
from typing import TYPE_CHECKING

from msgspec.structs import replace
from starlette.responses import Response

from meshd.apps.serving.metrics import chat_metrics
from meshd.apps.serving.model_names import (
    MODELS_FILE,
    TERMS_FILE,
    TOMBSTONES_FILE,
    PublishedModel,
    find_model,
    published_models,
    server_named_in,
)
from meshd.apps.serving.schema import (
    FramesRequest,
    ListModelsRequest,
    ServedModel,
    ServeRequest,
    ServerLog,
    UpdateModelRequest,
)
from meshd.base.names import matching_models
from meshd.daemon.access.decision import is_visible
from meshd.daemon.access.owners import Holding, Inventory, WorkClaim
from meshd.daemon.access.rules import Subject
from meshd.daemon.access.work import RequestedWork
from meshd.daemon.api.http import Duplex
from meshd.daemon.api.schema import JsonObject
from meshd.daemon.api.schema.services import ServiceDetail
from meshd.daemon.applications.loader import Application
from meshd.daemon.handlers.dry_runs import stored_sizes
from meshd.daemon.tasks import task_group
from meshd.orbits.sky.timescale import format_time
from protocols.errors import MeshError, NotFound
from protocols.jobspec import PlacementSpec
from protocols.types import SECOND, NodeId

if TYPE_CHECKING:
    from prometheus_client.core import Metric

    from meshd.apps.serving.controller_groups import ControllerGroups
    from meshd.apps.serving.logic.failover import ControllerGroup
    from meshd.apps.serving.serving import Serving
    from meshd.daemon.applications.streams import MeshStream
    from protocols.stream import Target


class ModelsApi(Application):
    """The handlers for served models.

    Any daemon in the mesh accepts inference requests for a model. Only its controller, and the
    daemon at which it was served, can stop it. Only the latter can update it.
    """

    targets = ("serve", "http")

    @cached_property
    def serving(self) -> Serving:
        """The controllers, replicas and gateway of this daemon, which start at first use."""
        from meshd.apps.serving.serving import Serving

        serving = Serving(self._context, self._applications.streams, self._applications.nursery)
        serving.start()
        return serving

    @property
    def is_serving(self) -> bool:
        """Whether `serving` has been started. Reading this property does not start it."""
        return "serving" in vars(self)

    async def start(self) -> None:
        files = MODELS_FILE, TERMS_FILE, TOMBSTONES_FILE
        if any((self._context.home / name).exists() for name in files):
            _ = self.serving  # Restart the controllers of the saved models.

    async def accept(self, stream: MeshStream, target: Target) -> None:
        if target.service == "http":
            await self.serving.host.on_request(stream)
        else:
            await self.serving.messenger.accept(stream)

    def metrics(self) -> Iterable[Metric]:
        return chat_metrics(self.serving.chats) if self.is_serving else ()

    def replica_controllers(self) -> list[NodeId]:
        return self.serving.host.controllers() if self.is_serving else []

    def services(self) -> list[ServiceDetail]:
        """Return the models whose controller is this daemon."""
        return [_as_service(model) for model in self.served() if model.status != "elsewhere"]

    async def stop_service(self, name: str) -> ServiceDetail | None:
        is_here = any(each.service == name for each in self.services())
        return _as_service(await self.stop_serving(name)) if is_here else None

    def inventories(self) -> dict[Subject, Inventory]:
        return {"model": self._inventory}

    def _inventory(self) -> dict[str, Holding]:
        """List the models. One that was served from another daemon belongs to no user here."""
        groups = self._groups()
        own = groups.own() if groups else []
        of_nobody = Holding(is_running=True, claim=WorkClaim("", "", 0))
        holdings = {model.name: of_nobody for model in published_models(self._context)}
        return holdings | {group.deployment.spec.name: Holding(is_running=True) for group in own}

    def work(self, request: ServeRequest) -> RequestedWork:
        """Describe the work that `serve` would start, with as many replicas as it may scale to."""
        places = self.serving.controllers.places(request)
        # Without `only_in_region`, a node outside a place serves while none is over it.
        regions = [place.region for place in places if request.only_in_region]
        placements = [PlacementSpec(region=each, sunlit=request.sunlit) for each in regions]
        placements = placements or [PlacementSpec(sunlit=request.sunlit)]
        replicas = max(request.replicas, request.replicas_max)
        slots = _slots(request.kind, len(places), len(request.parts), replicas)
        kind = "command" if request.kind == "server" else "onnx"
        return RequestedWork(
            request.name, (kind,), slots, tuple(placements), is_dry_run=request.dry_run
        )

    def updated_work(self, model: str, request: UpdateModelRequest) -> RequestedWork:
        """Describe the work of `update`, which replaces that of the version that answers."""
        old = self._own_group(model).deployment
        before = _slots(old.spec.kind, len(old.places), len(old.spec.parts), old.replicas_max)
        return dataclasses.replace(self.work(request), name=old.spec.name, slots_before=before)

    def checked_work(self, request: ServeRequest) -> RequestedWork:
        """Describe the work that `check_serving` asks about, which claims no name yet."""
        return dataclasses.replace(self.work(request), name="")

    def served(self) -> list[ServedModel]:
        """Describe all served models from what this daemon knows, without asking other nodes."""
        return [self._describe(model) for model in published_models(self._context)]

    async def list_models(self, request: ListModelsRequest) -> list[ServedModel]:
        """List all models served in the mesh, sorted by name."""
        published = self._visible_models(self._unadvertised())
        models = [self._describe(model) for model in published]

        async def add_report(model: PublishedModel, description: ServedModel) -> None:
            description.report = await self.serving.summaries.ask(model)

        async with task_group() as tasks:
            for model, description in zip(published, models, strict=True):
                if request.ask and description.status == "elsewhere":
                    tasks.start_soon(add_report, model, description)
        return models

    def served_model(self, model: str) -> ServedModel:
        """Describe one served model. Only its controller reports replicas and clients.

        Raises:
            NotFound: "unknown-model" if no model has this name.
        """
        try:
            return self._describe(find_model(self._context, model))
        except NotFound as error:
            own = {each.name: each for each in self._unadvertised()}
            if names := matching_models(model, own):
                return self._describe(own[names[0]])
            groups = self._groups()
            raise (groups.tombstones.explain(model, error) if groups else error) from None

    def logs(self, model: str) -> list[ServerLog]:
        """Return the end of a server's output on each node, also of replicas that have ended.

        Raises:
            MeshError: "wrong-kind" unless the model is a server, or "not-keeper" if another daemon
                controls it.
        """
        found = self.served_model(model)
        if found.kind != "server":
            raise MeshError("wrong-kind", f"only a server has a log, and {found.name} is not one")
        if found.name not in self.serving.controllers.logs:
            raise MeshError("not-keeper", f"{found.keeper} controls {found.name}, and has its logs")
        name_of = self._context.names.name_of
        logs = self.serving.controllers.logs[found.name].by_replica.items()
        rows = (ServerLog(n, name_of(n), v, format_time(log.at), log.text) for (v, n), log in logs)
        return sorted(rows, key=lambda row: (row.version, row.node_name))

    def check_serving(self, request: ServeRequest) -> JsonObject:
        """Validate a request to serve a model, so that a client can fail before uploading blobs.

        Raises:
            MeshError: As `serve` does, for every check that does not need the model's blobs.
        """
        self.serving.controllers.check(request)
        return {}

    async def serve(self, request: ServeRequest) -> ServedModel:
        """Start serving a model with this daemon as its controller, and return once it is
        advertised.

        Raises:
            InputError: "bad-service" if the request is invalid.
            MeshError: "service-exists" if the name is in use, or "services-full" if this daemon
                already controls the maximum number of models.
        """
        self._context.check_store()
        ordered = self.serving.controllers.start(request)
        if request.dry_run:
            return ordered
        await self._context.driver.wait_until(lambda: self._is_published(request.name))
        warnings = []
        if self._context.node.roll_calls:
            warnings.append(
                "in a lattice, names are checked only among nearby nodes. If a distant node also "
                f"serves a model called {request.name}, clients can get answers from either; "
                "choose a name that nobody else uses"
            )
        return replace(self.served_model(request.name), warnings=warnings, changes=ordered.changes)

    def update(self, model: str, request: UpdateModelRequest) -> ServedModel:
        """Order a new version of a model, which takes over once it has loaded. This does not wait.

        Raises:
            MeshError: "not-keeper" if the model was served from another daemon, "wrong-kind" if
                the version is of another kind, or as `serve` does.
        """
        self._context.check_store()
        group = self._own_group(model)
        changes = self.serving.controllers.update(group, request)
        earlier = stored_sizes(self._context, group.deployment.blobs if request.dry_run else ())
        summary = self.served_model(group.deployment.spec.name)
        return replace(summary, changes=changes, earlier_blobs=earlier)

    def _own_group(self, model: str) -> ControllerGroup:
        """Return the group of a model that was served from this daemon, or raise `MeshError`."""
        found = self.served_model(model)
        groups = self._groups()
        if groups and (group := groups.own_named(found.name)):
            return group
        where = found.origin or f"the node that `meshd model show` names at {found.keeper}"
        message = f"{found.name} was not served from here; update it at {where}, or stop it at "
        raise MeshError("not-keeper", f"{message}{found.keeper} and serve it anew")

    async def stop_serving(self, model: str) -> ServedModel:
        """Stop serving a model and unload its replicas.

        Raises:
            NotFound: "unknown-model" if no model has this name.
            MeshError: "not-keeper" if this daemon neither controls the model nor has served it.
        """
        last = self.served_model(model)
        if not (self.is_serving and self.serving.controllers.stop(last.name)):
            message = f"{last.name} is controlled by {last.keeper}: stop it there"
            raise MeshError("not-keeper", message)
        await self._context.driver.wait_until(lambda: not self._is_published(last.name), 1.0)
        return replace(last, status="stopped", replicas=[])

    def frames(self, model: str, request: FramesRequest, body: AsyncIterator[bytes]) -> Duplex:
        """Stream input frames from the request body to an ONNX model, and stream its outputs back.

        Raises:
            NotFound: "unknown-model" if no model has this name.
            MeshError: "wrong-kind" if the model is not an ONNX model.
        """
        from meshd.apps.serving.frames import stream_frames

        gateway = self.serving.gateway
        gateway.find(model, "onnx")
        return Duplex(partial(stream_frames, gateway, model, request, body))

    def _visible_models(self, more: Iterable[PublishedModel] = ()) -> list[PublishedModel]:
        user_of = partial(self._context.owners.user_of, "model")
        models = sorted((*published_models(self._context), *more))
        return [each for each in models if is_visible(user_of(each.name))]

    def _unadvertised(self) -> list[PublishedModel]:
        """Return the models served from here that no controller advertises, as in a takeover."""
        groups = self._groups()
        advertised = {model.name for model in published_models(self._context)}
        return [
            PublishedModel(spec.name, spec.public_kind, group.term.controller)
            for group in (groups.own() if groups else ())
            if (spec := group.deployment.spec).name not in advertised
        ]

    def _is_published(self, name: str) -> bool:
        me = self._context.me
        return any((m.name, m.controller) == (name, me) for m in published_models(self._context))

    def _groups(self) -> ControllerGroups | None:
        """Return the controller groups, unless this daemon has neither a group nor a tombstone."""
        return self.serving.controllers.groups if self.is_serving else None

    def _describe(self, model: PublishedModel) -> ServedModel:
        """Describe a model, and say so if it has replaced one that was served from this daemon."""
        status = self._status(model)
        groups = self._groups()
        if status.code or groups is None or not groups.has_lost(model.name):
            return status
        message = "it has replaced the model that was served from this node under the same name"
        return replace(status, code="name-conflict", message=status.message or message)

    def _status(self, model: PublishedModel) -> ServedModel:
        known = self.serving.controllers.describe(model.name) if self.is_serving else None
        controller_name = self._context.names.name_of(model.controller)
        if known is not None and known.status == "elsewhere":
            return replace(known, keeper=controller_name)
        if known is not None and model.controller == self._context.me:
            return known
        return ServedModel(model.name, model.kind, controller_name, "elsewhere")

    # --- OpenAI's protocol ------------------------------------------------------------------------

    def chat_models(self) -> JsonObject:
        """List the chat models, embedding models and servers, as OpenAI's `GET /v1/models` does."""
        models = (model for model in self._visible_models() if model.kind != "onnx")
        return {"object": "list", "data": list(map(self._model_object, models))}

    def chat_model(self, model: str) -> JsonObject:
        """Describe one served model as an OpenAI model object.

        Raises:
            NotFound: "unknown-model" if no model has this name.
        """
        return self._model_object(find_model(self._context, model))

    def complete(self, body: bytes) -> Response:
        """Answer a request in the format of OpenAI's `POST /v1/chat/completions`."""
        return self._completion(body, is_chat=True)

    def complete_text(self, body: bytes) -> Response:
        """Answer a request in the format of OpenAI's `POST /v1/completions`."""
        return self._completion(body, is_chat=False)

    def _completion(self, body: bytes, *, is_chat: bool) -> Response:
        from meshd.apps.serving.openai_protocol import CompletionResponse

        if passed := self.passed_on(body):
            return passed
        created_s = self._context.clock.real() // SECOND
        return CompletionResponse(self.serving.chats, body, created_s, is_chat=is_chat)

    def embed(self, body: bytes) -> Response:
        """Answer a request in the format of OpenAI's `POST /v1/embeddings`."""
        from meshd.apps.serving.embeddings import EmbeddingsResponse

        serving = self.serving
        return self.passed_on(body) or EmbeddingsResponse(serving.gateway, serving.chats, body)

    def passed_on(self, body: bytes) -> Response | None:
        """Return the answer of the server that a JSON body names, or None if it names none."""
        name = server_named_in(self._context, body)
        return None if name is None else self.server_response(name, body)

    def server_response(self, name: str, body: bytes, prefix: bytes = b"") -> Response:
        """Return the response that passes its request on to a user's server."""
        from meshd.apps.serving.servers.response import ServerResponse

        return ServerResponse(self.serving.relay, name, body, prefix)

    def _model_object(self, model: PublishedModel) -> JsonObject:
        controller = self._context.node.cluster.directory.members[model.controller]
        since = {"created": controller.issued_at // SECOND, "owned_by": controller.presence.name}
        return {"id": model.name, "object": "model", **since}


def _slots(kind: str, places: int, stages: int, replicas_max: int) -> int:
    """Return the number of replicas to which a model may scale."""
    return max(1, places) * max(1, stages) * (1 if kind == "chat" else replicas_max)


def _as_service(model: ServedModel) -> ServiceDetail:
    """Describe a served model as a service, counting responses to its current clients as turns."""
    serving = next((row for row in model.replicas if row.role == "serving"), None)
    following = next((row for row in model.replicas if row.role in ("successor", "spare")), None)
    return ServiceDetail(
        service=model.name,
        status="stopped" if model.status == "stopped" else "running",
        kind=f"model:{model.kind}",
        region=None,
        every_s=0.0,
        begun_at=model.begun_at or "",
        turns=sum(client.answers for client in model.clients),
        state=None,
        text=None,
        node=serving.node if serving else None,
        node_name=serving.node_name if serving else None,
        next=following.node if following else None,
        next_name=following.node_name if following else None,
        hand_overs=model.hand_over_count,
        gap_ms_max=max((client.gap_ms_max for client in model.clients), default=0.0),
        code=model.code,
        message=model.message,
        user=None,
        user_name=None,
        tenures=[],
    )
