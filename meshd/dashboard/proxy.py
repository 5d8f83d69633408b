"""A reverse proxy through which the dashboard reaches a remote daemon with the user's
capability.
"""

from __future__ import annotations

import trio
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response

from meshd.api.http import OCTETS
from meshd.api.routes import control_app
from meshd.client.connection import Client
from meshd.dashboard.job_files import job_operations
from protocols.errors import MeshError


def proxy_app(client: Client) -> Starlette:
    """Return an app that forwards `/v1` requests through `client` and also accepts job files."""

    async def forward(request: Request) -> Response:
        path = b"?".join((request.scope["raw_path"], request.scope["query_string"])).decode()
        question = request.method, path, await request.body()
        answer = await trio.to_thread.run_sync(client.request, *question)
        return Response(answer, media_type=OCTETS)

    app = control_app(job_operations(client))
    app.add_route("/v1/{rest:path}", forward, ["GET", "POST", "PUT"])
    return app


def may_manage(client: Client) -> bool:
    """Return whether the client's capability allows it to change the daemon's state.

    The probe is a POST to a path that supports only GET, so it has no effect. The daemon checks the
    capability first, which means that only a permitted client gets "bad-method".
    """
    try:
        client.post("/v1/id")
    except MeshError as error:
        return error.code == "bad-method"
    return False
