"""The records of the HTTP API for tunnels: exposed targets, port forwards and the proxy."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from meshd.daemon.api.schema import NonEmpty, Request


class ExposeRequest(Request, frozen=True):
    """A request to change which targets other nodes may reach through tunnels that end here."""

    targets: list[str]
    """The targets, each written as `[HOST:]PORT[-PORT][/udp]`."""
    nodes: list[NonEmpty] = msgspec.field(default_factory=list)
    """The nodes that may connect to the targets; all nodes if empty."""
    remove: bool = False
    """Whether to stop exposing the targets, to `nodes` if any are given and otherwise to all."""


class ExposedTarget(msgspec.Struct, omit_defaults=True):
    """A target that other nodes may reach through tunnels that end at this node."""

    target: str
    """The host and port or port range, as `[HOST:]PORT[-PORT][/udp]`."""
    nodes: list[str]
    """Names of the nodes that may connect to the target; all nodes if empty."""
    warning: str = ""
    """Present if the sandbox may keep the target's server out of reach; says what to do."""


class ForwardRequest(Request, frozen=True):
    """Query for forwarding local ports to other nodes, like `ssh -L`."""

    forwards: NonEmpty
    """The port forwards, one per line, each written as `[BIND:]PORT:NODE[:HOST]:PORT[/udp]`."""


class SaveForwardsRequest(Request, frozen=True):
    """A request to add or remove port forwards that the daemon reopens at every start."""

    forwards: list[NonEmpty]
    """The forwards, each written as `[BIND:]PORT:NODE[:HOST]:PORT[/udp]`."""
    remove: bool = False
    """Whether to remove the forwards, which may then be written as `[BIND:]PORT[/udp]`."""


class SavedForward(msgspec.Struct, frozen=True):
    """A port forward that the daemon reopens at every start."""

    address: str
    """The local address, as `HOST:PORT`."""
    node: str
    """Id of the node at the far end of the tunnel."""
    node_name: str
    """Name of the node at the far end of the tunnel, or its id if the name is not known."""
    target: str
    """The destination at the far end, as `HOST:PORT/PROTOCOL`."""
    listening: bool
    """Whether the local port is open. The daemon keeps trying to open a port that is taken."""
    error: str
    """The reason why the port is not open, or why the latest connection failed; otherwise empty."""


class ProxyRequest(Request, frozen=True):
    """Query for running a SOCKS5 proxy into the mesh, like `ssh -D`."""

    bind: NonEmpty = "127.0.0.1"
    """Local address on which the proxy listens."""
    port: Annotated[int, Meta(ge=0, le=65_535)] = 1080
    """Local port on which the proxy listens; 0 for any free port."""
    via: str = ""
    """The exit node through which hosts outside the mesh are reached; empty for none."""


class TunnelReport(msgspec.Struct, frozen=True):
    """An event of a port forward or SOCKS5 proxy."""

    event: Literal["listening", "closed", "failed"]
    """`listening` when a local port has opened; `closed` or `failed` when a connection
    has ended.
    """
    address: str
    """The listening address for `listening`, otherwise the client's address, as `HOST:PORT`."""
    node: str | None
    """Id of the node at the far end of the tunnel; null if none has been determined."""
    node_name: str | None
    """Name of the node at the far end of the tunnel; null if none has been determined."""
    target: str | None
    """The destination at the far end, as `HOST:PORT/PROTOCOL`; null if none has been determined."""
    sent_bytes: int = 0
    """Number of bytes that a closed connection sent into the tunnel."""
    received_bytes: int = 0
    """Number of bytes that a closed connection received from the tunnel."""
    code: str = ""
    """Error code if `event` is `failed`; otherwise empty."""
    message: str = ""
    """Human-readable reason if `event` is `failed`; otherwise empty."""
