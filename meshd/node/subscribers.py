"""The table of the component state machines that receive each type of event in a node.

The table names machines by their position in the node, so all nodes in a process share it.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from functools import cache
from typing import TypeAlias

from meshd.core import (
    AddressesChanged,
    BlobDamaged,
    BlobFailed,
    BlobKept,
    BlobOpened,
    BlobPushed,
    BlobRejected,
    BlobsHeld,
    BlobStored,
    BlobUnwanted,
    BlobWanted,
    BootstrapAddressChanged,
    ClockMeasured,
    ClockStepped,
    DrainChanged,
    Draining,
    FileAdded,
    FileExpected,
    FilePublished,
    FileRemoved,
    FilesWanted,
    FrameReceived,
    HoldsChanged,
    JobCancelled,
    JobForgotten,
    JobRetried,
    JobSubmitted,
    Leaving,
    LetterPosted,
    LetterTaken,
    LinkDown,
    LinkFailed,
    LinkLost,
    LinkReady,
    LinkUp,
    LivenessHinted,
    MessageReceived,
    ModelsChanged,
    NodeForgotten,
    NodeLocated,
    OriginalsChanged,
    OutagesChanged,
    OwnerKind,
    PassMissed,
    PathFound,
    PayloadAccepted,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    PieceWritten,
    PlanLoaded,
    PresenceCarried,
    ProblemNoted,
    ProblemOccurred,
    ProblemsFound,
    Publish,
    RecordsLoaded,
    RenewalOffered,
    RenewalWanted,
    ReplicaLoadChanged,
    ReportJob,
    RetirementsChanged,
    RollCallModelled,
    RosterLoaded,
    RoutesChanged,
    RunReleased,
    ServiceEnded,
    ServiceRequested,
    ServiceWanted,
    ShardCheckpointed,
    ShardFinished,
    ShardLogged,
    SkyRulesChanged,
    SkyStatementAccepted,
    StandingJobRemoved,
    StandingJobStopped,
    StandingJobWanted,
    StandingLinkRequested,
    StandingResultsReleased,
    Started,
    StatementAccepted,
    StoreChanged,
    TrustRevoked,
    VerdictChanged,
    ZonesWanted,
)
from protocols.forward import Accepted, ExtendedPacket, Packet, Refused, RoutedPacket, RuleValue
from protocols.gossip import Ask, Digest, Have, Listing, Records


class Part(IntEnum):
    """The position of a state machine in a node. Timers that are due fire in this order."""

    TRUST = 0
    OUTAGES = 1
    ROUTER = 2
    MEMBERSHIP = 3
    NEIGHBOURS = 4
    BOOTSTRAP = 5
    FORWARDER = 6
    GOSSIP = 7
    BLOBS = 8
    FILES = 9
    LISTINGS = 10
    LETTERS = 11
    ECHO = 12
    SCHEDULER = 13
    SERVICES = 14
    STANDING = 15
    STANDING_MEMBER = 16
    SKY = 17
    PUBLICATIONS = 18
    RENEWALS = 19
    HEALTH = 20
    RECOVERY = 21
    ROLL_CALLS = 22
    """This machine comes last, because only some nodes have it."""


_Subscribers: TypeAlias = dict[type, tuple[Part, ...]]
"""The machines that receive each type of event or link message, in the order of delivery."""

_HEALTH_EVENTS = (
    *(Started, StoreChanged, ProblemsFound, ProblemOccurred, ProblemNoted),
    *(BlobStored, BlobDamaged, HoldsChanged, BlobsHeld, BlobUnwanted),
    *(ReportJob, LinkReady, LinkLost, ClockMeasured),
    *(StatementAccepted, PayloadArrived, TrustRevoked, NodeForgotten),
)
"""The events that `Health` receives, after all machines whose state it reads."""

_OWNERS: dict[int, tuple[OwnerKind, ...]] = {
    Part.FILES: (OwnerKind.FILE, OwnerKind.TASK),  # A watched folder also repairs a task's file.
    Part.STANDING: (OwnerKind.STANDING_JOB, OwnerKind.STANDING_RESULT),
    Part.STANDING_MEMBER: (OwnerKind.DUTY, OwnerKind.TASK),
    Part.PUBLICATIONS: (OwnerKind.OUTPUTS,),
}
"""The kinds of owners whose blobs concern each machine other than the scheduler and the sky."""

_SCHEDULER_OWNERS = (
    *(OwnerKind.JOB, OwnerKind.CHECKPOINT, OwnerKind.CHILD, OwnerKind.SHARD),
    *(OwnerKind.ARRIVING_RESULT, OwnerKind.ARRIVING_COPY),
)
"""The kinds of owners in the scheduler that react to a failed fetch or to damage."""

OWNERS_ONLY: dict[type, dict[int, tuple[OwnerKind, ...]]] = {
    # Placement needs the size of an upload before any job holds it, and the sky does not hold a
    # missing blob between two fetches.
    BlobStored: _OWNERS,
    **dict.fromkeys(
        (BlobFailed, BlobDamaged),
        _OWNERS | {Part.SCHEDULER: _SCHEDULER_OWNERS, Part.SKY: (OwnerKind.SKY,)},
    ),
}
"""The subscribers that get an event about a blob only if an owner of their kinds holds the blob."""


@cache
def subscribers_among(parts: tuple[Part, ...]) -> Mapping[type, tuple[int, ...]]:
    """Return those of `parts` that receive each type of event, in the order of delivery.

    The order matters: the router must see an event before the machines that query it. Positions are
    given as plain integers, which index a tuple faster than a `Part` does.
    """
    table = (
        _lifecycle_subscribers()
        | _link_subscribers()
        | _gossip_subscribers()
        | _transport_subscribers()
        | _work_subscribers()
        | _file_subscribers()
    )
    kind: type
    for kind in (RosterLoaded, StatementAccepted, NodeForgotten, TrustRevoked, PayloadArrived):
        table[kind] = (*table[kind], Part.LISTINGS)
    for kind in (Started, LinkReady, LinkLost, PayloadArrived, ZonesWanted, RollCallModelled):
        table[kind] = (*table.get(kind, ()), Part.ROLL_CALLS)
    for kind in (Started, SkyStatementAccepted, BlobDamaged, BlobStored, BlobFailed, LinkReady):
        table[kind] = (*table.get(kind, ()), Part.SKY)
    for kind in (Started, PayloadArrived, BlobStored, BlobFailed):
        table[kind] = (*table[kind], Part.PUBLICATIONS)
    for kind in (BlobStored, BlobDamaged):
        table[kind] = (*table[kind], Part.FILES)
    renewals = (RenewalWanted, RenewalOffered)
    for kind in (*renewals, Started, PayloadArrived, StatementAccepted):
        table[kind] = (*table.get(kind, ()), Part.RENEWALS)
    for kind, machines in _standing_subscribers().items():
        table[kind] = (*table.get(kind, ()), *machines)
    requests = (JobRetried, JobForgotten)
    for kind in (*requests, Started, PayloadArrived, StatementAccepted, RosterLoaded):
        table[kind] = (*table[kind], Part.RECOVERY)
    for kind in _HEALTH_EVENTS:
        table[kind] = (*table.get(kind, ()), Part.HEALTH)
    return {
        kind: tuple(part.value for part in machines if part in parts)
        for kind, machines in table.items()
    }


def _lifecycle_subscribers() -> _Subscribers:
    """Return the subscribers to the events that start, configure and stop the node."""
    return {
        Started: (
            Part.TRUST,
            Part.ROUTER,
            Part.MEMBERSHIP,
            Part.GOSSIP,
            Part.BLOBS,
            Part.FILES,
            Part.LISTINGS,
            Part.NEIGHBOURS,
            Part.BOOTSTRAP,
            Part.FORWARDER,
            Part.LETTERS,
            Part.SCHEDULER,
            Part.SERVICES,
        ),
        RosterLoaded: (
            Part.TRUST,
            Part.ROUTER,
            Part.MEMBERSHIP,
            Part.NEIGHBOURS,
            Part.GOSSIP,
            Part.SCHEDULER,
        ),
        PlanLoaded: (Part.ROUTER, Part.MEMBERSHIP, Part.NEIGHBOURS),
        RetirementsChanged: (Part.ROUTER,),
        PathFound: (Part.ROUTER, Part.FORWARDER),
        **dict.fromkeys((LivenessHinted, NodeLocated), (Part.ROUTER,)),
        AddressesChanged: (Part.NEIGHBOURS,),
        SkyRulesChanged: (Part.NEIGHBOURS,),
        ModelsChanged: (),  # only changes the presence, which the node republishes
        ClockStepped: (),  # only changes the steady clock, which the node keeps
        StoreChanged: (Part.LETTERS,),
        **dict.fromkeys((Draining, DrainChanged), (Part.FORWARDER, Part.SCHEDULER)),
        Leaving: (Part.MEMBERSHIP,),
    }


def _link_subscribers() -> _Subscribers:
    """Return the subscribers to the events of links and to the messages that arrive on them."""
    link_users = (Part.ROUTER, Part.MEMBERSHIP, Part.BOOTSTRAP, Part.FORWARDER, Part.GOSSIP)
    return {
        **dict.fromkeys((LinkUp, LinkDown, LinkFailed, FrameReceived), (Part.NEIGHBOURS,)),
        StandingLinkRequested: (Part.NEIGHBOURS,),
        BootstrapAddressChanged: (Part.BOOTSTRAP,),
        LinkReady: link_users,
        LinkLost: link_users,
        PassMissed: (Part.MEMBERSHIP,),
        MessageReceived: (),  # dispatched by the type of its message, in the next entries
        **dict.fromkeys((Packet, ExtendedPacket, RoutedPacket), (Part.FORWARDER,)),
        **dict.fromkeys((Accepted, Refused, RuleValue), (Part.FORWARDER,)),
        **dict.fromkeys((Digest, Listing, Have, Ask, Records), (Part.GOSSIP,)),
    }


def _gossip_subscribers() -> _Subscribers:
    """Return the subscribers to the events of gossip, membership and trust."""
    return {
        RecordsLoaded: (Part.GOSSIP,),
        Publish: (Part.GOSSIP,),
        PresenceCarried: (Part.GOSSIP,),
        NodeForgotten: (
            Part.TRUST,
            Part.ROUTER,
            Part.NEIGHBOURS,
            Part.MEMBERSHIP,
            Part.SCHEDULER,
        ),
        ClockMeasured: (Part.OUTAGES,),
        OutagesChanged: (
            Part.OUTAGES,
            Part.ROUTER,
            Part.MEMBERSHIP,
            Part.NEIGHBOURS,
            Part.SCHEDULER,
        ),
        StatementAccepted: (
            Part.TRUST,
            Part.OUTAGES,
            Part.ROUTER,
            Part.MEMBERSHIP,
            Part.NEIGHBOURS,
            Part.SCHEDULER,
        ),
        VerdictChanged: (Part.ROUTER, Part.SCHEDULER),
        TrustRevoked: (
            Part.ROUTER,
            Part.GOSSIP,
            Part.NEIGHBOURS,
            Part.MEMBERSHIP,
            Part.SCHEDULER,
        ),
    }


def _transport_subscribers() -> _Subscribers:
    """Return the subscribers to the events of packets, letters and blobs."""
    return {
        RoutesChanged: (Part.FORWARDER, Part.BLOBS, Part.SCHEDULER, Part.LETTERS),
        PayloadOffered: (Part.FORWARDER,),
        PayloadArrived: (Part.FORWARDER, Part.BLOBS, Part.LETTERS, Part.SCHEDULER, Part.ECHO),
        PayloadLost: (Part.BLOBS, Part.LETTERS, Part.SCHEDULER),
        PayloadAccepted: (Part.BLOBS,),
        **dict.fromkeys((LetterPosted, LetterTaken), (Part.LETTERS,)),
        **dict.fromkeys((BlobOpened, PieceWritten, BlobRejected, BlobKept), (Part.BLOBS,)),
        **dict.fromkeys((BlobWanted, BlobPushed, BlobUnwanted), (Part.BLOBS,)),
        **dict.fromkeys((BlobsHeld, HoldsChanged), (Part.BLOBS,)),
        BlobStored: (Part.BLOBS, Part.SCHEDULER),
        BlobFailed: (Part.SCHEDULER,),
        BlobDamaged: (
            Part.BLOBS,
            Part.SCHEDULER,
        ),
    }


def _work_subscribers() -> _Subscribers:
    """Return the subscribers to the events of jobs, services and running shards."""
    return {
        **dict.fromkeys((JobSubmitted, JobCancelled, JobForgotten), (Part.SCHEDULER,)),
        JobRetried: (Part.SCHEDULER,),
        **dict.fromkeys((ServiceWanted, ServiceRequested, ServiceEnded), (Part.SERVICES,)),
        ReportJob: (Part.SERVICES,),
        ShardFinished: (Part.BLOBS, Part.PUBLICATIONS, Part.SCHEDULER),
        RunReleased: (Part.PUBLICATIONS,),
        ShardCheckpointed: (Part.BLOBS, Part.SCHEDULER),
        **dict.fromkeys((ShardLogged, ReplicaLoadChanged), (Part.SCHEDULER,)),
    }


def _file_subscribers() -> _Subscribers:
    """Return the subscribers to the events of published files."""
    return {
        **dict.fromkeys((FilePublished, FileRemoved), (Part.FILES,)),
        **dict.fromkeys((FileExpected, OriginalsChanged), (Part.FILES,)),
        FileAdded: (),
        FilesWanted: (Part.LISTINGS,),
    }


def _standing_subscribers() -> _Subscribers:
    """Return the machines of standing jobs, which get each event after all other machines."""
    origin = Part.STANDING
    member = Part.STANDING_MEMBER
    commands = (StandingJobWanted, StandingJobStopped, StandingJobRemoved)
    return {
        **dict.fromkeys((Started, PayloadArrived), (origin, member)),
        **dict.fromkeys((BlobStored, BlobFailed, BlobDamaged), (origin, member)),
        **dict.fromkeys((*commands, StandingResultsReleased, StatementAccepted), (origin,)),
        **dict.fromkeys((FileAdded, ReportJob, TrustRevoked), (member,)),
    }
