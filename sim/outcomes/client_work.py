"""Observes the jobs and letters that clients give to a node, under any driver.

A driver registers the scenario's own work before it begins. Clients talk to their node directly,
so the recorder learns of their work from that node, before any report about it.
"""

from collections.abc import Callable
from typing import TypeAlias

import msgspec

from meshd.core import JobRetried, JobSubmitted, LetterPosted, ReportJob
from meshd.node.node import Node
from meshd.node.requests.dispatcher import PerformedEvent
from meshd.scheduler.jobs.job_ids import parse_id
from protocols.forward import PacketIds
from protocols.packet_labels import PacketLabel
from protocols.types import JobId, NodeId, PacketId


class ClientJob(msgspec.Struct, frozen=True, tag=True):
    """An attempt at a job that a request has started. The recorder ignores the scenario's own."""

    job: JobId
    origin: NodeId
    name: str
    shards: int


class ClientLetter(msgspec.Struct, frozen=True, tag=True):
    """A letter that a node has taken from a client."""

    letter: PacketId
    source: NodeId
    destination: NodeId
    stream: str


ClientWork: TypeAlias = ClientJob | ClientLetter


def watch_clients(node: Node, report: Callable[[ClientWork], None]) -> None:
    """Call `report` with each job and letter that a node takes from a client, until it stops.

    Work that the node refuses at once is left out, because the client's call raises that error.
    So are the workers of executors, which are piped jobs that run until they are stopped.
    """
    me = node.config.node
    client_ids = PacketIds(me, PacketLabel.POSTED_LETTERS)

    def on_posted(posted: LetterPosted) -> None:
        if client_ids.matches(posted.letter):
            report(ClientLetter(posted.letter, me, posted.destination, posted.stream))

    def on_performed(performed: PerformedEvent) -> None:
        _, event, effects = performed
        if not isinstance(event, JobSubmitted | JobRetried):
            return
        if any(isinstance(each, ReportJob) and each.what == "refused" for each in effects):
            return
        view = node.scheduler.catalogue.latest_attempt(parse_id(event.job).first)
        if view is not None and not view.row.spec.piped:
            report(ClientJob(view.job, me, view.row.spec.name, view.size))

    node.letters.outbox.on_posted = on_posted
    node.requests.on_performed = on_performed
