"""The request that lists the services which the revocation of a node ends, and its result."""

import msgspec

from meshd.core.answers import RequestResult
from protocols.types import JobId, NodeId


class ListStartedServices(msgspec.Struct, frozen=True, tag="ListStartedServices"):
    """A request at any node for the services that `origin` has started. It changes nothing."""

    origin: NodeId


class StartedServices(RequestResult, frozen=True, tag="StartedServices"):
    """The result of `ListStartedServices`. A warning says why it may be incomplete."""

    services: tuple[JobId, ...]
    """The identity `NAME@TAG` of each service with guardians, and the name of each other one."""
