"""The description of a user's own HTTP server, which is a served model of the kind "server".

Each request has a stream of its own, whose target has the service "http" and, as `host`, the `id`
of the model's version in decimal. The stream carries one exchange of HTTP/1.1, which the replica
passes on unchanged. The client ends its direction once it has the whole answer, and resets the
stream if it no longer wants one.

A replica that resets the stream with "not-loaded" or "over-quota" has passed nothing to the server.
It ends its direction only after an answer that has a length of its own, or if the server is still
alive, so an answer that a crash has cut is never taken for complete.
"""

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.jobspec import JobSpec

HttpPort: TypeAlias = Annotated[int, Meta(ge=0, le=65_535)]
HealthPath: TypeAlias = Annotated[
    str, Meta(max_length=256, pattern=r"\A/[!-~]*\Z", description="a path such as /health")
]
StartTimeout: TypeAlias = Annotated[float, Meta(gt=0, le=86_400)]
CONCURRENCY_MAX = 1_024
"""Maximum number of open requests at which a replica counts as fully busy."""

Concurrency: TypeAlias = Annotated[int, Meta(ge=1, le=CONCURRENCY_MAX)]


class ServerSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The settings with which meshd reaches, checks and loads a user's HTTP server."""

    http_port: HttpPort = 0
    """The port on which the server listens inside its sandbox, or 0 if it uses the one in `$PORT`.

    The node sets that variable, and replaces `{port}` in the command with its value.
    """
    health: HealthPath = "/health"
    """The path that answers a GET with a status of 2xx while the server can take requests."""
    start_timeout_s: StartTimeout = 600.0
    """Real seconds after its start within which the server must become healthy."""
    concurrency: Concurrency = 8
    """Number of open requests at which a replica counts as fully busy."""
    repeat: bool = True
    """Whether a request is sent again if its replica is lost before the first byte of the answer.

    Such a request may run twice.
    """


class ServerSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One version of a user's HTTP server. Only its hosts and its controllers ever get it."""

    job: JobSpec
    """The command, with its files, limits and secrets, in the form of a resident program."""
    settings: ServerSettings = ServerSettings()
    """The settings of the server."""
