"""The messages with which any node finds, inspects, asks, updates and stops a service.

The guardians and the origin of a service list the feature "services.HEX", where HEX is a bitmap in
hexadecimal. In it, each service's name sets the bit given by its CRC-32 modulo 256. A caller sends
"find" to such nodes on the port `service.call`, follows their referrals, and sends "ask" or "stop"
to the leader. It retransmits every second. Another operator's node gets only the code
"other-operator".

The home of a service without guardians sets the bit of its name followed by "@". It reports that
service, but takes no "ask" or "stop" for it.

A node that receives a removal deletes the service, unless it hears a leader and knows of no stop.
It stores a tombstone, and retransmits the removal until the guardians and the origin have confirmed
it. It also sends the removal to any node from which it later gets a Raft message or a poll about
that service. The `number` of a removal is the 7-byte BLAKE2b hash of the identity, read as
big-endian.
"""

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import (
    GUARDIANS_MAX,
    ROW_BYTES_MAX,
    SITE_MAX,
    STDERR_CHARACTERS_MAX,
    Cid_,
    Code,
    Count,
    Job_,
    Name,
    Nanoseconds,
    Node_,
    Text,
)
from protocols.jobspec import RegionSpec

SERVICE_CALL_PORT = "service.call"
"""The packet port of these messages."""

HEAD_BYTES_MAX = 1_000
"""Maximum number of bytes of a service's state that an answer includes."""

NAMESAKES_MAX = 4
"""Maximum number of services of one name in a reply."""

REPORTED_TENURES_MAX = 256
"""Maximum number of tenures in a service's status."""

REPORTED_TURNS_MAX = 64
"""Maximum number of turns in one node's reply to a call for a service's logs."""

STARTED_MAX = 128
"""Maximum number of services of one origin in a reply."""

REQUEST_ID_MAX = 64
"""Maximum length of the id of a request to a service, in characters."""

UNGUARDED_MARK = "@"
"""The suffix with which a node advertises the name of a service that has no guardians."""

EVERY_MIN_S = 0.1
"""Minimum interval between the turns (periodic runs) of a service."""

NEVER_S = 36_525 * 86_400
"""The interval of a service that, after its first turn, takes turns only for requests.

It is a century, the longest interval whose times fit in 64 bits.
"""


class ServiceCall(LastFieldOptional, frozen=True, array_like=True, tag="service-call"):
    """A remote procedure call about a service, which is safe to retransmit."""

    number: Nanoseconds
    """A number that the caller has given to no other call.

    It is 0 for the origin's periodic poll.
    """
    verb: Literal["find", "show", "ask", "stop", "discard", "logs", "program", "update", "keep"]
    """The operation.

    On "discard", a node that hears no leader forgets the service.
    """
    service: Job_
    """The service's identity. For "find", it may also be its name."""
    request: Annotated[str, Meta(max_length=REQUEST_ID_MAX)] = ""
    """The id of an "ask" or an "update"."""
    text: Text = ""
    """The text of the request."""
    since_turn: Count = 0
    """A turn committed before the first copy was sent.

    If ids of that turn or later have been evicted, an unknown id gets "outcome-unknown".
    """
    is_extended: bool = False
    """Unused. It keeps the later fields in their places."""
    is_anonymous: bool = False
    """Whether the caller has made up `request`, only so that retransmissions are recognised."""
    wants_state: bool = False
    """Whether the receiver keeps a cut state for 10 s, so that the caller can fetch it."""
    state: Cid_ | None = None
    """The state or the ids that the caller of a "keep" is still fetching."""
    spec: Annotated[bytes, Meta(max_length=ROW_BYTES_MAX)] = b""
    """The encoded `JobSpec` of an "update".

    The receiver fetches its blobs from the caller, and answers "blob-missing" until it has them.
    """
    version: Count = 0
    """The version of the program that an "update" replaces, as in a compare-and-swap."""
    every_ns: Nanoseconds = 0
    """The interval between turns after an "update"."""
    origin: Node_ | None = None
    """A node whose services a "find" asks for, whatever their names are."""
    holders: Annotated[tuple[Node_, ...], Meta(max_length=GUARDIANS_MAX)] | None = None
    """The nodes to pass a "discard" on to if it removes a stopped service, or else None."""
    project: Text | None = None
    """The project that the service belongs to after an "update", or None to keep its project."""


class NamedNode(msgspec.Struct, frozen=True, array_like=True):
    """A node with the name and site that a far caller in a lattice could not look up."""

    node: Node_
    """The node's id."""
    name: Name
    """The node's name."""
    site: Annotated[int, Meta(ge=0, le=SITE_MAX)] | None
    """The number of its site."""


class ReportedTenure(msgspec.Struct, frozen=True, array_like=True):
    """A period in which one node ran consecutive turns of a service."""

    host: NamedNode
    """The node that ran the turns."""
    begin: Nanoseconds
    """Time at which the tenure began."""
    finish: Nanoseconds
    """The time of its latest state, or 0."""
    turns: Count
    """The number of turns."""
    gap_ns: Nanoseconds
    """The pause before the first turn."""
    why: Code
    """The reason for the handover."""


class ReportedTurn(msgspec.Struct, frozen=True, array_like=True):
    """An entry of a service's log."""

    turn: Count
    """The number of the turn."""
    at: Nanoseconds
    """Time at which the turn ended."""
    host: NamedNode | None
    """The node that ran it."""
    code: Code
    """The error code, or "" if the turn succeeded."""
    requests: Count
    """The number of its requests."""
    is_trial: bool
    """Whether its output was to be discarded."""
    stderr: Annotated[str, Meta(max_length=STDERR_CHARACTERS_MAX)]
    """The end of its standard error."""


class ServiceStatus(msgspec.Struct, frozen=True, array_like=True):
    """The committed state of a service and its health, as far as one node knows them."""

    group: Job_
    """The service's identity. In a node's own list, one without guardians has only its name."""
    role: Literal["leader", "guardian", "observer"]
    """The part of the reporting node. A leader without a majority reports as a guardian."""
    kind: Code
    """The kind of program."""
    region: RegionSpec | None
    """The region above which the service runs."""
    every_ns: Nanoseconds
    """The interval between turns."""
    begun_at: Nanoseconds
    """Time at which the service started."""
    user: Name | None
    """The user, or None for the origin's owner."""
    is_stopped: bool
    """Whether it has stopped."""
    turn: Count
    """The number of turns."""
    state: Cid_ | None
    """The CID of the state."""
    stored_at: Nanoseconds = 0
    """The time of the state, or 0 if it is unknown."""
    guardians: Annotated[tuple[NamedNode, ...], Meta(max_length=GUARDIANS_MAX)] = ()
    """The guardians, with the leader first if one is known."""
    host: NamedNode | None = None
    """The node that runs the turns."""
    successor: NamedNode | None = None
    """The host's warm standby."""
    code: Code = ""
    """The latest error code."""
    message: Text = ""
    """The reason why the service is stalled."""
    tenures: Annotated[tuple[ReportedTenure, ...], Meta(max_length=REPORTED_TENURES_MAX)] = ()
    """The hosts under this leader. A reply to "find" has none."""
    version: Count = 0
    """Number of times that the program has been updated."""
    ids: Count = 0
    """Number of request ids that are remembered."""
    ids_max: Count = 0
    """Number of the latest ids that are sure to be remembered, or 0 if that is not reported."""
    oldest_id_at: Nanoseconds = 0
    """The time of the oldest remembered id, or 0 if it is unknown."""
    limitation: Text = ""
    """Unused. It keeps the later fields in their places."""
    home: NamedNode | None = None
    """The node that manages a service without guardians."""
    project: Text = ""
    """The name of the project whose table has last described the service, or ""."""

    @property
    def name(self) -> str:
        return self.group.partition("@")[0]

    @property
    def is_current(self) -> bool:
        """Whether the status is a serving leader's, or is a guardian's and can change no more."""
        return self.role == "leader" or (self.is_stopped and self.role == "guardian")

    @property
    def leader(self) -> NamedNode | None:
        return self.guardians[0] if self.role == "leader" and self.guardians else None


class ServiceReply(LastFieldOptional, frozen=True, array_like=True, tag="service-reply"):
    """The answer to the `ServiceCall` with the same number.

    The answer to an "ask" or a "stop" waits for the commit.
    """

    number: Nanoseconds
    """The `number` of the call."""
    code: Code = ""
    """The error code, or "" for a success."""
    message: Text = ""
    """The error's text."""
    is_final: bool = True
    """Whether the answer also holds for every other copy of the call."""
    services: Annotated[tuple[ServiceStatus, ...], Meta(max_length=NAMESAKES_MAX)] = ()
    """The matching services. A reply to "ask" has none."""
    turn: Count = 0
    """The turn that processed an "ask", or else the latest."""
    state: Cid_ | None = None
    """The CID of its state."""
    head: Annotated[bytes, Meta(max_length=HEAD_BYTES_MAX)] | None = None
    """The first bytes of `state`, or None if the sender does not have them."""
    is_extended: bool = False
    """Unused. It keeps the later fields in their places."""
    is_cut: bool = False
    """Whether the state is longer than `head`."""
    answer: Annotated[bytes, Meta(max_length=ROW_BYTES_MAX)] | None = None
    """The program's answer to an "ask", or None if the state is the answer."""
    logs: Annotated[tuple[ReportedTurn, ...], Meta(max_length=REPORTED_TURNS_MAX)] = ()
    """The recent turns that the sender has driven, for "logs"."""
    spec: Annotated[bytes, Meta(max_length=ROW_BYTES_MAX)] = b""
    """The encoded `JobSpec` of a turn, for "program"."""
    started: Annotated[tuple[Job_, ...], Meta(max_length=STARTED_MAX)] | None = None
    """The services that the call's `origin` has started, or None if it was not read."""
    logged_turns: Count | None = None
    """Number of committed turns that the sender's log has covered, or None if it cannot tell."""
    log_loss: Text = ""
    """The reason why `logs` may lack entries that the sender once had, or ""."""
    request_ids: Cid_ | None = None
    """The blob with the ids of the requests that `state` includes, for a "show" with `wants_state`.

    It is kept like the state. It is omitted if there are no ids, and by release 0.11.0.
    """


ServiceMessage: TypeAlias = ServiceCall | ServiceReply
"""Any message on the port `SERVICE_CALL_PORT`."""


def interval_fault(every_s: float) -> str:
    """Return why a service cannot have this interval between its turns, or "" if it can."""
    if EVERY_MIN_S <= every_s <= NEVER_S:
        return ""
    bound = "most 100 years" if every_s > NEVER_S else f"least {EVERY_MIN_S:g} s"
    return f"the interval between a service's turns must be at {bound}"
