"""The invariant that a node confirms nothing before it is on disk, even to a repeated request.

A node's memory is ahead of its disk while a commit is pending. The effects of one event wait for
its commit, but a later event that answers from memory can overtake it, and a crash then takes back
what the answer has confirmed. `CONFIRMATIONS` lists the rows on which each such message rests.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, takewhile
from typing import Any, TypeAlias

from meshd.core import PayloadOffered, Persist, Started
from meshd.core.commits import Row
from meshd.core.rows import RowKind
from meshd.core.trust.trust import CERTIFICATE_ROW
from meshd.network.files.published import FILE_ROW, HOLDER_ROW
from meshd.network.forwarding.custody import CUSTODY_ROW
from meshd.network.letters.mailbox import MAIL_ROW
from meshd.network.letters.outbox import LETTER_PORT, LETTER_ROW
from meshd.node.subscribers import Part
from meshd.scheduler.jobs.guardian.replicator import GUARD_PORT, GUARD_ROW
from meshd.scheduler.jobs.outputs.unsettled import PUBLICATION_ROW
from meshd.scheduler.jobs.states import JOB_ROW, RESULT_ROW, SHARD_ROW
from meshd.scheduler.placement.messenger import JOB_PORT
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.state import HardState, hard_states
from meshd.scheduler.residents.copy_rows import COPY_ROW
from meshd.scheduler.residents.rollout import NODE_ROW, PROGRAM_ROW
from meshd.scheduler.services.guarded.groups import SERVICE_GUARD_PORT
from meshd.scheduler.services.guarded.record import GROUP_ROW
from meshd.scheduler.services.service import SERVICE_ROW
from meshd.scheduler.standing.duty import ORDER_ROW, TASK_ROW
from meshd.scheduler.standing.origin_rows import COLLECTED_ROW
from protocols import codecs
from protocols.errors import ProtocolError
from protocols.files import FILE_PORT, CopiesChecked, CopiesKept, OutputsCopied, OutputsSettled
from protocols.forward import Accepted
from protocols.guard import AppendReply, AppendRows, VoteReply
from protocols.job import CheckpointStored, OutputsPublished, ResultStored, ShardsKept
from protocols.letter import LettersSettled, Receipt
from protocols.recovery import RECOVERY_PORT, RecordPage
from protocols.removal import JobsRemoved
from protocols.renewal import RENEWAL_PORT, RenewalAnswer
from protocols.resident import RESIDENT_PORT, ResidentReport, ResidentReportSeen
from protocols.service import SERVICE_CALL_PORT, ServiceReply
from protocols.standing import (
    ORDER_PORT,
    OUTCOME_PORT,
    RecalledOrder,
    ResultsCollected,
    StandingReport,
)
from protocols.types import JobId, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.tags import ACCEPTED_TAG

CODECS: dict[str, codecs.Codec[Any]] = {
    JOB_PORT: codecs.JOB,
    GUARD_PORT: codecs.GUARD,
    SERVICE_GUARD_PORT: codecs.GUARD,
    FILE_PORT: codecs.FILE,
    LETTER_PORT: codecs.LETTER,
    ORDER_PORT: codecs.STANDING,
    OUTCOME_PORT: codecs.STANDING,
    RESIDENT_PORT: codecs.RESIDENT,
    SERVICE_CALL_PORT: codecs.SERVICE_CALLS,
    RENEWAL_PORT: codecs.RENEWAL,
    RECOVERY_PORT: codecs.RECOVERY,
}
"""The codec of each port on which a confirmation can travel."""

Evidence: TypeAlias = Callable[[Any, NodeId, Row], bool]
"""A function that returns whether a row backs a message, which the node with this id sends."""


@dataclass(frozen=True, slots=True)
class Confirmation:
    """The rows on which a kind of message rests."""

    rows: tuple[RowKind[Any], ...]
    confirms: Callable[[Any], object] = lambda message: True
    """Returns whether a message of this kind confirms anything. A refusal does not."""
    is_evidence: Evidence | None = None
    """Picks the rows that a message names. Without it, every pending change of `rows` counts."""

    def overtakes(self, message: object, host: Host, write: Row) -> bool:
        """Return whether a message rests on a pending write, and the disk does not back it yet."""
        key, value = write
        stored = host.rows.get(key)
        if value == stored or not any(key.startswith(kind.prefix) for kind in self.rows):
            return False
        backs = self.is_evidence
        if backs is None:
            return True
        return backs(message, host.id, write) and not backs(message, host.id, (key, stored))


def _has_packet(accepted: Accepted, me: NodeId, row: Row) -> bool:
    key, value = row
    return value is not None and key == f"{CUSTODY_ROW.prefix}{accepted.packet}/{accepted.hop + 1}"


def _has_letter(receipt: Receipt, me: NodeId, row: Row) -> bool:
    _, value = row
    return value is not None and MAIL_ROW.decode(value).letter.id == receipt.letter


def _raft_state(group: JobId, row: Row) -> HardState:
    """Return the Raft state of a group that a row holds, which is empty for any other row."""
    key, value = row
    is_head = key.partition("/")[2] == f"{group}/{HEAD_KEY}"
    return hard_states.decode(value) if is_head and value is not None else HardState()


def _has_acknowledged_state(reply: AppendReply, me: NodeId, row: Row) -> bool:
    return _raft_state(reply.job, row).held >= (reply.held_term, reply.held_version)


def _has_proposed_state(append: AppendRows, me: NodeId, row: Row) -> bool:
    state = _raft_state(append.job, row)
    return state.voice == me and state.held >= (append.term, append.version)


def _has_turn(reply: ServiceReply, me: NodeId, row: Row) -> bool:
    key, value = row
    status = reply.services[0]
    is_named = key == SERVICE_ROW.prefix + status.name and status.home is not None
    return is_named and value is not None and SERVICE_ROW.decode(value).turn >= reply.turn


def _is_ok(message: Any) -> bool:
    return bool(message.code == "ok")


_RAFT_ROWS = (GUARD_ROW, GROUP_ROW)
"""The rows of the Raft groups of jobs and of services."""

_OUTPUT_ROWS = (PUBLICATION_ROW, FILE_ROW, HOLDER_ROW)
"""The rows of published outputs and of their second copies."""

CONFIRMATIONS: dict[type, Confirmation] = {
    Accepted: Confirmation((CUSTODY_ROW,), is_evidence=_has_packet),
    Receipt: Confirmation((MAIL_ROW,), _is_ok, _has_letter),
    LettersSettled: Confirmation((LETTER_ROW,)),
    AppendRows: Confirmation(_RAFT_ROWS, is_evidence=_has_proposed_state),
    AppendReply: Confirmation(_RAFT_ROWS, is_evidence=_has_acknowledged_state),
    VoteReply: Confirmation(_RAFT_ROWS, lambda vote: vote.granted and not vote.trial),
    ResultStored: Confirmation((RESULT_ROW,)),
    CheckpointStored: Confirmation((SHARD_ROW,)),
    OutputsPublished: Confirmation(_OUTPUT_ROWS, _is_ok),
    OutputsCopied: Confirmation(_OUTPUT_ROWS, _is_ok),
    CopiesKept: Confirmation(_OUTPUT_ROWS, lambda kept: _is_ok(kept) and not kept.removed),
    CopiesChecked: Confirmation(_OUTPUT_ROWS),
    OutputsSettled: Confirmation((JOB_ROW, SHARD_ROW, GUARD_ROW)),
    ShardsKept: Confirmation((RESULT_ROW, *_OUTPUT_ROWS)),
    JobsRemoved: Confirmation((JOB_ROW, GUARD_ROW, RESULT_ROW, *_OUTPUT_ROWS)),
    RecordPage: Confirmation((JOB_ROW, GUARD_ROW), lambda page: page.state == "ended"),
    StandingReport: Confirmation(
        (ORDER_ROW, TASK_ROW), lambda report: report.incarnation or report.state == "stopped"
    ),
    RecalledOrder: Confirmation((ORDER_ROW,)),
    ResultsCollected: Confirmation((COLLECTED_ROW,)),
    ResidentReport: Confirmation((COPY_ROW,), lambda report: report.goal is not None),
    ResidentReportSeen: Confirmation((PROGRAM_ROW, NODE_ROW)),
    ServiceReply: Confirmation(
        (SERVICE_ROW,), lambda reply: reply.turn and reply.services, _has_turn
    ),
    RenewalAnswer: Confirmation((CERTIFICATE_ROW,), lambda answer: not answer.code),
}
"""Every kind of message by which a node tells another that something is on its disk."""


class StoredConfirmations(Invariant):
    """Checks each confirmation against its sender's disk, at the moment that it leaves the node.

    Messages are decoded only while a write is pending, so a fast disk makes the check nearly free.
    """

    triggers = (Started, Part.FORWARDER)

    def __post_init__(self) -> None:
        self._offers: defaultdict[int, list[PayloadOffered]] = defaultdict(list)
        """The payloads that each host has handed to its forwarder in the present event."""

    def after_event(self, host: Host, step: Step) -> None:
        offers = self._offers[host.index]
        if type(step.event) is Started:
            host.running.forwarder.on_offered = offers.append
        if host.disk.unsynced or Persist in step.results:
            own = [(each.key, each.value) for each in step.effects if type(each) is Persist]
            for message in _undelayed(step, offers):
                _check(host, message, own)
        offers.clear()


def _undelayed(step: Step, offers: list[PayloadOffered]) -> Iterator[object]:
    """Yield the messages of an event that leave without waiting for a commit.

    The others are safe, because commits are ordered. A payload that has waited for one comes back
    to the node as an event of its own.
    """
    for offer in offers:
        if offer is not step.event and offer.port in CODECS:
            with suppress(ProtocolError):  # A node's reminder to itself holds no message.
                yield CODECS[offer.port].decode(offer.payload)
    if ACCEPTED_TAG in step.results:
        early = set(map(id, takewhile(lambda each: type(each) is not Persist, step.effects)))
        yield from (message for frame, message in step.sent if id(frame) in early)


def _check(host: Host, message: object, own_writes: list[Row]) -> None:
    """Raise `Violation` if a message rests on a pending write, or on one of its own event."""
    rule = CONFIRMATIONS.get(type(message))
    if rule is None or not rule.confirms(message):
        return
    if type(message) is AppendReply and "jobs" in host.waived:
        return  # The leader may quote an acknowledgement from before the loss of the disk.
    for write in chain(*host.disk.unsynced, own_writes):
        if rule.overtakes(message, host, write):
            about = (host.name, type(message).__name__, write[0])
            require(False, "nothing is confirmed before it is stored", *about)
