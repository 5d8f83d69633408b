"""The types that the control API's records share: aliases, the error body and base requests."""

from typing import Annotated, Any, Literal, TypeAlias

import msgspec
from msgspec import Meta

JsonObject: TypeAlias = dict[str, Any]
"""A JSON object whose keys depend on the request, such as a route, a timeline or an event."""

NonEmpty: TypeAlias = Annotated[str, Meta(min_length=1)]
"""A string of at least one character."""

MemberState: TypeAlias = Literal["alive", "dark", "suspect", "gone", "left"]
"""The membership state of a node, as seen by one daemon.

`dark`: the contact plan gives the node no contact at present. `suspect`: a neighbour suspects that
it has failed. `gone`: it is suspected and no route reaches it, so it is declared dead. `left`: it
announced its shutdown.
"""


class ApiError(msgspec.Struct):
    """The body of an error response."""

    error: dict[Literal["code", "message", "detail", "parts"], str | list[str]]
    """A stable `code` for programs, and a `message` for people.

    Some errors have a `detail`. It is the sequence number in force for "stale-record" and
    "stale-revocations", and the peer's error code for a link that the peer has refused. A
    message that names keys of a job or options also comes in `parts`, of which every second is one.
    """


ProjectName: TypeAlias = Annotated[str, Meta(max_length=128)]
"""The name of the project whose table describes some lasting work, or an empty string for none."""


class PlannedChanges(msgspec.Struct):
    """The answer to a dry run that has passed all checks. Nothing has been changed."""

    changes: list[str]
    """The differences that the request would make, in words; empty if there are none."""
    warnings: list[str]
    """Warnings for the user."""
    other_nodes: list[str] = []
    """Names of the nodes of a standing job that the request does not mean, and cannot remove."""
    absent_nodes: list[str] = []
    """Names of the nodes that could take a service's trial turn, if none of them is in reach."""
    room: dict[str, int] = {}
    """The number of items for which there is room, by each limit that a dry run counts against."""
    earlier_files: list[JsonObject] = []
    """The `files` of the version that a dry run would replace."""
    earlier_blobs: dict[str, int | None] = {}
    """The size of each blob of the version that a dry run would replace, by CID. It is null for a
    blob that this daemon lacks.
    """
    nodes: list[str] = []
    """Names of the nodes that a standing job's request means."""


class Request(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An empty request body. Every other request record extends this one."""


class NodeRequest(Request, frozen=True):
    """A request that names one node."""

    node: str
    """Name, site or id of the node."""


class FollowRequest(Request, frozen=True):
    """Query of a stream that can stay open for new entries."""

    follow: Literal["yes", "no"] = "no"
    """`yes` keeps the stream open and sends new entries as they occur, like `tail -f`."""
