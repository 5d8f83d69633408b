"""The applications and the HTTP operations of model serving."""

from meshd.apps.serving.endpoint import EndpointApi
from meshd.apps.serving.models_api import ModelsApi
from meshd.daemon.api.routes import Operation

APPLICATIONS = {"models": ModelsApi, "endpoint": EndpointApi}
"""The handlers that the daemon creates, by the name under which its API object has them."""

OPERATIONS = (
    Operation(
        "GET", "/v1/served", "List the models that are served in the mesh", ModelsApi.list_models
    ),
    Operation(
        "POST",
        "/v1/served",
        "Start serving a model whose blobs are uploaded",
        ModelsApi.serve,
        starts=ModelsApi.work,
        status=202,
    ),
    Operation(
        "POST",
        "/v1/served/check",
        "Check a model's name and placement, before uploading its blobs",
        ModelsApi.check_serving,
        starts=ModelsApi.checked_work,
    ),
    Operation(
        "GET",
        "/v1/served/{model}",
        "Get a served model's replicas, clients and handovers",
        ModelsApi.served_model,
    ),
    Operation(
        "GET",
        "/v1/served/{model}/logs",
        "Get the end of a served server's output on each node",
        ModelsApi.logs,
    ),
    Operation(
        "POST",
        "/v1/served/{model}/frames",
        "Stream input frames to a model and its answers back (full duplex)",
        ModelsApi.frames,
    ),
    Operation(
        "POST",
        "/v1/served/{model}/update",
        "Load a new version of a model beside the old one, and hand over to it",
        ModelsApi.update,
        starts=ModelsApi.updated_work,
        status=202,
    ),
    Operation(
        "POST",
        "/v1/served/{model}/stop",
        "Stop serving a model and unload all its replicas",
        ModelsApi.stop_serving,
    ),
    Operation(
        "GET",
        "/v1/models",
        "List the chat models, embedding models and servers (OpenAI-compatible)",
        ModelsApi.chat_models,
    ),
    Operation("POST", "/v1/embeddings", "Embed texts (OpenAI-compatible)", ModelsApi.embed),
    Operation(
        "GET",
        "/v1/models/{model:path}",
        "Get one served model (OpenAI-compatible)",
        ModelsApi.chat_model,
    ),
    Operation(
        "POST",
        "/v1/chat/completions",
        "Create a chat completion (OpenAI-compatible)",
        ModelsApi.complete,
    ),
    Operation(
        "POST",
        "/v1/completions",
        "Continue a plain text (OpenAI-compatible)",
        ModelsApi.complete_text,
    ),
    Operation(
        "POST",
        "/v1/endpoint",
        "Open the OpenAI-compatible endpoint on a loopback port (control socket only)",
        EndpointApi.open_endpoint,
    ),
)
"""The HTTP operations of this application."""
