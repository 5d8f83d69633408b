"""API handlers that serve, list and stop models, and run inference on frames or chat requests."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace
from starlette.responses import Response

from meshd.apps.serving.model_names import PublishedModel, find_model, published_models
from meshd.apps.serving.schema import FramesRequest, ServedModel, ServeRequest
from meshd.daemon.api.http import Duplex
from meshd.daemon.api.schema import JsonObject
from meshd.daemon.applications.loader import Applications
from meshd.daemon.context import DaemonContext
from protocols.errors import MeshError, NotFound
from protocols.types import SECOND

if TYPE_CHECKING:
    from meshd.apps.serving.controller_groups import ControllerGroups


class ModelsApi:
    """The handlers for served models.

    Any daemon in the mesh accepts inference requests for a model. Only its controller, and the
    daemon at which it was served, can stop it.
    """

    def __init__(self, context: DaemonContext, applications: Applications) -> None:
        self._context = context
        self._applications = applications

    def served(self) -> list[ServedModel]:
        """List all models served in the mesh, sorted by name."""
        return [self._describe(model) for model in published_models(self._context)]

    def served_model(self, model: str) -> ServedModel:
        """Describe one served model. Only its controller reports replicas and clients.

        Raises:
            NotFound: "unknown-model" if no model has this name.
        """
        try:
            return self._describe(find_model(self._context, model))
        except NotFound as error:
            groups = self._groups()
            raise (groups.tombstones.explain(model, error) if groups else error) from None

    def check_serving(self, request: ServeRequest) -> JsonObject:
        """Validate a request to serve a model, so that a client can fail before uploading blobs.

        Raises:
            MeshError: As `serve` does, for every check that does not need the model's blobs.
        """
        self._applications.serving.controllers.check(request)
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
        self._applications.serving.controllers.start(request)
        await self._context.driver.wait_until(lambda: self._is_published(request.name))
        return self.served_model(request.name)

    async def stop_serving(self, model: str) -> ServedModel:
        """Stop serving a model and unload its replicas.

        Raises:
            NotFound: "unknown-model" if no model has this name.
            MeshError: "not-keeper" if this daemon neither controls the model nor has served it.
        """
        last = self.served_model(model)
        applications = self._applications
        if not (applications.is_serving and applications.serving.controllers.stop(last.name)):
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

        gateway = self._applications.serving.gateway
        gateway.find(model, "onnx")
        return Duplex(partial(stream_frames, gateway, model, request, body))

    def _is_published(self, name: str) -> bool:
        me = self._context.me
        return any((m.name, m.controller) == (name, me) for m in published_models(self._context))

    def _groups(self) -> ControllerGroups | None:
        """Return the controller groups, unless this daemon has neither a group nor a tombstone."""
        applications = self._applications
        return applications.serving.controllers.groups if applications.is_serving else None

    def _describe(self, model: PublishedModel) -> ServedModel:
        """Describe a model, and say so if it has replaced one that was served from this daemon."""
        status = self._status(model)
        groups = self._groups()
        if status.code or groups is None or not groups.has_lost(model.name):
            return status
        message = "it has replaced the model that was served from this node under the same name"
        return replace(status, code="name-conflict", message=status.message or message)

    def _status(self, model: PublishedModel) -> ServedModel:
        if model.controller == self._context.me and self._applications.is_serving:
            from meshd.apps.serving.controllers import describe_controller

            controller = self._applications.serving.controllers.kept.get(model.name)
            if controller is not None:
                return describe_controller(self._context, controller)
        controller_name = self._context.names.name_of(model.controller)
        return ServedModel(model.name, model.kind, controller_name, "elsewhere")

    # --- OpenAI's protocol ------------------------------------------------------------------------

    def chat_models(self) -> JsonObject:
        """List the served chat and embedding models in the format of OpenAI's `GET /v1/models`."""
        models = (model for model in published_models(self._context) if model.kind != "onnx")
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

        created_s = self._context.clock.real() // SECOND
        return CompletionResponse(
            self._applications.serving.chats, body, created_s, is_chat=is_chat
        )

    def embed(self, body: bytes) -> Response:
        """Answer a request in the format of OpenAI's `POST /v1/embeddings`."""
        from meshd.apps.serving.embeddings import EmbeddingsResponse

        serving = self._applications.serving
        return EmbeddingsResponse(serving.gateway, serving.chats, body)

    def _model_object(self, model: PublishedModel) -> JsonObject:
        controller = self._context.node.router.directory.members[model.controller]
        since = {"created": controller.issued_at // SECOND, "owned_by": controller.presence.name}
        return {"id": model.name, "object": "model", **since}
