"""Served models: started, shown and stopped; and asked, with frames or by OpenAI's protocol."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial

from msgspec.structs import replace
from starlette.responses import Response

from meshd.api.http import Duplex
from meshd.api.schema import JsonObject
from meshd.api.serving_schema import FramesRequest, ServedModel, ServeRequest
from meshd.daemon.applications.loader import Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.model_names import PublishedModel, find_model, published_models
from protocols.errors import MeshError
from protocols.types import SECOND


class ModelsApi:
    """Any daemon of the mesh answers for a model; the one that serves it keeps and stops it."""

    def __init__(self, context: DaemonContext, applications: Applications) -> None:
        self._context = context
        self._applications = applications

    def served(self) -> list[ServedModel]:
        """All of the mesh, by name."""
        return [self._describe(model) for model in published_models(self._context)]

    def served_model(self, model: str) -> ServedModel:
        """Raises NotFound "unknown-model"."""
        return self._describe(find_model(self._context, model))

    def check_serving(self, request: ServeRequest) -> JsonObject:
        """Raises as `serve`, for all that needs no blob."""
        self._applications.serving.controllers.check(request)
        return {}

    async def serve(self, request: ServeRequest) -> ServedModel:
        """Raises InputError "bad-service", MeshError "service-exists" or "services-full"."""
        self._context.check_store()
        self._applications.serving.controllers.start(request)
        await self._context.driver.wait_until(lambda: self._is_published(request.name))
        return self.served_model(request.name)

    async def stop_serving(self, model: str) -> ServedModel:
        """Raises NotFound "unknown-model", MeshError "not-keeper"."""
        last = self.served_model(model)
        if last.status == "elsewhere":
            raise MeshError("not-keeper", f"{last.name} is kept by {last.keeper}: stop it there")
        self._applications.serving.controllers.stop(last.name)
        await self._context.driver.wait_until(lambda: not self._is_published(last.name), 1.0)
        return replace(last, status="stopped", replicas=[])

    def frames(self, model: str, request: FramesRequest, body: AsyncIterator[bytes]) -> Duplex:
        """Raises NotFound "unknown-model", MeshError "wrong-kind"."""
        from meshd.daemon.applications.frames import stream_frames

        gateway = self._applications.serving.gateway
        gateway.find(model, "onnx")
        return Duplex(partial(stream_frames, gateway, model, request, body))

    def _is_published(self, name: str) -> bool:
        me = self._context.me
        return any((m.name, m.controller) == (name, me) for m in published_models(self._context))

    def _describe(self, model: PublishedModel) -> ServedModel:
        if model.controller == self._context.me and self._applications.is_serving:
            from meshd.daemon.applications.controllers import describe_controller

            if (keeper := self._applications.serving.controllers.kept.get(model.name)) is not None:
                return describe_controller(self._context, keeper)
        keeper_name = self._context.names.name_of(model.controller)
        return ServedModel(model.name, model.kind, keeper_name, "elsewhere")

    # --- OpenAI's protocol ------------------------------------------------------------------------

    def chat_models(self) -> JsonObject:
        chats = (model for model in published_models(self._context) if model.kind == "chat")
        return {"object": "list", "data": list(map(self._model_object, chats))}

    def chat_model(self, model: str) -> JsonObject:
        """Raises NotFound "unknown-model"."""
        return self._model_object(find_model(self._context, model))

    def complete(self, body: bytes) -> Response:
        from meshd.daemon.applications.openai_protocol import ChatResponse

        created_s = self._context.clock.real() // SECOND
        return ChatResponse(self._applications.serving.chats, body, created_s)

    def _model_object(self, model: PublishedModel) -> JsonObject:
        keeper = self._context.node.router.members[model.controller]
        since = {"created": keeper.issued_at // SECOND, "owned_by": keeper.presence.name}
        return {"id": model.name, "object": "model", **since}
