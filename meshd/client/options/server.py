"""The options that describe a user's own HTTP server, which is served as a model."""

from dataclasses import dataclass
from typing import Annotated

from meshd.base.options import Option
from meshd.base.units import parse_seconds
from meshd.client.options.program import ContainerOptions, Exclusions, Files, Variables
from meshd.client.options.resident import FolderSize, Packages, SecretNames
from protocols.servers import ServerSettings

_DEFAULTS = ServerSettings()
"""The settings whose values the help texts quote."""

HttpPort = Annotated[
    int | None,
    Option(
        "--http-port",
        sets="settings.http_port",
        min=1,
        max=65_535,
        help="Port on which a server listens. Default: the one that the node sets as $PORT, and "
        "writes in place of {port} in the command.",
    ),
]
Health = Annotated[
    str | None,
    Option(
        "--health",
        sets="settings.health",
        metavar="PATH",
        help=f"Path that gives a 2xx status while a server is ready. Default: {_DEFAULTS.health}.",
    ),
]
StartTimeout = Annotated[
    str | None,
    Option(
        "--start-timeout",
        sets="settings.start_timeout_s",
        read=parse_seconds,
        metavar="TIME",
        help="Time within which a server must become healthy. "
        f"Default: {_DEFAULTS.start_timeout_s / 60:g}m.",
    ),
]
Concurrency = Annotated[
    int | None,
    Option(
        "--concurrency",
        sets="settings.concurrency",
        min=1,
        max=1_024,
        help="Number of open requests at which a server counts as fully busy, so that replicas are "
        f"added. Default: {_DEFAULTS.concurrency}.",
    ),
]
Repeat = Annotated[
    bool | None,
    Option(
        "--repeat/--no-repeat",
        sets="settings.repeat",
        help="Send a request again if its server is lost before the answer begins, so that it may "
        "run twice. Default: it is sent again.",
    ),
]


@dataclass(frozen=True)
class ServerOptions:
    """The options that apply to a server, and to no other kind of model."""

    http_port: HttpPort = None
    health: Health = None
    start_timeout: StartTimeout = None
    concurrency: Concurrency = None
    repeat: Repeat = None
    file: Files = None
    exclude: Exclusions = None
    packages: Packages = None
    env: Variables = None
    secret: SecretNames = None
    folder_size: FolderSize = None
    container: ContainerOptions = ContainerOptions()  # noqa: RUF009 (it is frozen)
