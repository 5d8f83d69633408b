"""The simulated HTTP client of a user's server, which never retries."""

import re
from collections.abc import MutableMapping
from typing import Any

import msgspec
import trio

from meshd.apps.serving.servers.relay import REPLICA_LOST, ServerRelay
from meshd.apps.serving.servers.response import ServerResponse
from sim.engine.requests import SOURCE_DOWN
from sim.invariants.servers import ServerLog
from sim.outcomes.outcome import RequestOutcome
from sim.scenario.actions import Infer
from sim.world import World

_TOKEN = re.compile(r'"text":"([^"]*)"')
"""Pattern of a token in a streamed completion."""


async def ask_server(
    world: World, relay: ServerRelay, log: ServerLog, action: Infer, request: RequestOutcome
) -> None:
    """Stream one completion as a client of the endpoint does, and record it in `request`."""
    request_id = log.on_sent(request)
    tokens: list[str] = []
    unread = ""
    is_refused = False
    code = REPLICA_LOST

    async def send(message: MutableMapping[str, Any]) -> None:
        nonlocal unread, is_refused, code
        if message["type"] == "http.response.start":
            is_refused = message["status"] != 200
        elif is_refused:
            code = msgspec.json.decode(message["body"])["error"]["code"]
        else:
            events, _, unread = (unread + message.get("body", b"").decode()).rpartition("\n\n")
            tokens.extend(_TOKEN.findall(events))
            request.tokens = len(tokens)
            if tokens and not request.first_token_at:
                request.first_token_at = world.now
                request.node = log.lives[int(tokens[0].partition(".")[0])].node
            if not message.get("more_body"):
                log.check_answer(request_id, tokens, action.tokens)
                code = ""

    fields = {"prompt": "x" * action.prompt_size, "max_tokens": action.tokens, "stream": True}
    headers = [(b"host", b"localhost"), (b"x-meshsim-request", request_id)]
    scope = {"method": "POST", "raw_path": b"/v1/completions", "query_string": b""}
    response = ServerResponse(relay, action.model, msgspec.json.encode(fields))
    request_code: str = SOURCE_DOWN.code
    try:
        await response(scope | {"type": "http", "headers": headers}, trio.sleep_forever, send)
        request_code = code
    finally:
        request.code = request_code
        request.ended_at = world.now
    world.sometimes("a fault cut a server's answer", bool(code and tokens))
