"""The wire protocol: the messages that nodes and clients exchange, and their codecs.

This table lists the messages by the channel that carries them. The specification is in
docs/reference/protocol.md. `make docs` generates docs/reference/protocol-messages.md from the
docstrings of the messages, their fields and their modules.

| channel                    | messages                                                        |
|----------------------------|-----------------------------------------------------------------|
| stream `/meshd/link/1.0.0` | Hello, Instance, Heartbeat, Bye, Packet, Accepted, Refused,     |
|                            | RoutedPacket, RuleValue, Digest, Listing, Have, Ask, Records    |
| packet port "job"          | Probe, Bid, Offer, InputsReady, Accept, Decline, Renew,         |
|                            | Steal, Yield, NotLeader, Adopt, LogOutput, CheckpointSaved,     |
|                            | CheckpointStored, Overdue, Finished, OutputsPublished, Release, |
|                            | ResultReady, ResultStored, ResultUnavailable, RemoveJobs,       |
|                            | JobsRemoved, CancelRequest, AskKept, ShardsKept, NewGuardians,  |
|                            | AskRuns, RunsReport, Overloaded                                 |
| packet port "blob"         | Want, WantRun, Chunk, Run, ChunkBatch, Missing, Referral,       |
|                            | Pending                                                         |
| packet port "guard"        | AppendRows, AppendReply, RequestVote, VoteReply, MemberRemoved, |
|                            | JobExists, CheckpointAvailable, NodeHeartbeat,                  |
|                            | NodeHeartbeatReply                                              |
| packet port "letter"       | Letter, Receipt                                                 |
| packet port "file.list"    | ListFiles, FileChanges, PublishOutputs, CopyOutputs,            |
|                            | OutputsCopied, AskDelivered, OutputsSettled, KeepCopies,        |
|                            | CopiesKept, DiscardOutputs, CheckCopies, CopiesChecked          |
| packet port "lattice.zone" | RollCall, RollReport, PagesWanted, Pages, TalliesWanted, Tallies|
| port "lattice.child"       | StartChild, PollChild, EndChild, ChildReport                    |
| ports "standing.*"         | StandingOrder, StandingStop, StandingReport, ResultsCollected   |
| port "node.resident"       | ResidentOrder, ResidentReport, ResidentReportSeen               |
| port "node.certificate"    | Renewal, RenewalAnswer                                          |
| packet port "report"       | Undelivered, Backlog                                            |
| packet port "parcel"       | Parcel, which batches payloads for several ports                |
| packet port "ping"         | Any payload, which is echoed unchanged on port "pong"           |
| packet port "stream"       | Segment, Datagram, Reset; streams carry the `serve` messages    |
| stream `/meshd/job/1.0.0`  | Permit, Submit, Status, Result; State, Outputs, Failure         |
| stream `/meshd/blob/1.0.0` | Permit, Get, Chunk, Kept, Failure                               |
| stream `/meshd/join/1.0.0` | Join; Certified, Failure                                        |

Each message is encoded as a msgpack array whose first item is a string tag that names its type.
Decoders check the type and bounds of every field, and raise `ProtocolError` with an error code if a
check fails.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = [
    "BLOB",
    "BLOB_STREAM",
    "CHILD",
    "FILE",
    "GUARD",
    "JOB",
    "JOB_STREAM",
    "LETTER",
    "LINK",
    "PARCEL",
    "RENEWAL",
    "REPORT",
    "STANDING",
    "ZONE",
    "Codec",
    "LinkCodec",
    "LinkMessage",
]

if TYPE_CHECKING:
    from protocols.codecs import (
        BLOB,
        BLOB_STREAM,
        CHILD,
        FILE,
        GUARD,
        JOB,
        JOB_STREAM,
        LETTER,
        LINK,
        PARCEL,
        RENEWAL,
        REPORT,
        STANDING,
        ZONE,
        Codec,
        LinkCodec,
        LinkMessage,
    )
else:

    def __getattr__(name: str) -> object:
        """Import the codecs on first use, so that a command does not define every message type."""
        if not name[:1].isupper():  # such as a submodule that is about to be imported
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return globals().setdefault(name, getattr(import_module("protocols.codecs"), name))
