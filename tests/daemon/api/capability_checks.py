"""Sample operators and a client, and a check of a capability token against a request."""

from meshd.daemon.api.auth import AccessRequest, Capability
from meshd.host.adapters.identity import Identity
from protocols.errors import MeshError
from protocols.types import SECOND, NodeId

T0 = 1_767_268_800 * SECOND
"""The default time at which capabilities are checked."""

SEED = bytes(range(32))
"""Private key of the operator `ACME`."""

OTHER_SEED = bytes(range(1, 33))
"""Private key of the operator `RIVAL`."""

ACME = Identity.from_seed(SEED).node_id
"""Id of the operator that issues most of the test capabilities."""

RIVAL = Identity.from_seed(OTHER_SEED).node_id
"""Id of a second operator."""

CLIENT = NodeId("12D3KooWClient")
"""Peer id of the client that capabilities are issued to."""


def code(token: str, request: AccessRequest, shards: int = 1, now: int = T0) -> str:
    """Return the error code with which a token is rejected for a request, or "ok"."""
    try:
        Capability.read(token, (RIVAL, ACME)).check(request, shards, now)
    except MeshError as error:
        return error.code
    return "ok"
