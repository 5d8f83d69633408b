"""No altered message about a service with guardians ends a node, even one that waits for it."""

from typing import get_args

import msgspec
import pytest
from msgspec import inspect as types
from msgspec.msgpack import encode
from msgspec.structs import replace

from meshd.core.operator_requests import StartService
from meshd.core.service_calls import CallService
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.services.guarded.groups import SERVICE_GUARD_PORT
from meshd.scheduler.services.guarded.record import DEFINITION_KEY, read_definition, read_state
from protocols.guard import AppendRows, RaftMessage, Row
from protocols.service import SERVICE_CALL_PORT, ReportedTurn, ServiceCall, ServiceReply
from protocols.types import SECOND
from tests.odd_peers.scene import (
    alterations_in,
    begin_request,
    check_sent_frames,
    restart_all,
    send_payload,
    variants_of,
)
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.services.service_groups import groups, serve

pytestmark = [pytest.mark.long, pytest.mark.extended]


@pytest.fixture
def world():
    """Yield a mesh in which a leads a service, b and c guard it, and d does neither."""
    world = serve(full_mesh("abc", check_invariants=False), every_s=600)
    world.add("d")
    world.start("d")
    for name in "abc":
        world.connect(name, "d")
    world.run_for(3 * SECOND)
    assert sorted(groups(world)) == ["a", "b", "c"] and groups(world)["a"].raft.is_leader
    check_sent_frames(world)
    yield world
    world.run_for(4 * SECOND)
    world.kill("a")
    world.run_for(12 * SECOND)
    restart_all(world)


@pytest.mark.parametrize(
    "verb", ["find", "show", "ask", "stop", "discard", "logs", "program", "keep"]
)
def test_no_altered_call_ends_a_node(world, verb):
    call = ServiceCall(7, verb, groups(world)["a"].id, "id", "text")
    for index, data in enumerate(variants_of(world, call, skipped=".verb = '")):
        for node in "abd":  # Each request has a new id, or only the first would reach a turn.
            fresh = data.replace(encode("id"), encode(f"id-{index}"))
            send_payload(world, "c", node, SERVICE_CALL_PORT, fresh)
        world.run_for(SECOND // 5)
    group = groups(world)["a"]
    assert (group.is_stopped, group.committed.turn > 1) == (verb == "stop", verb == "ask")


@pytest.mark.parametrize("has_guardians", [True, False])
def test_no_altered_update_ends_a_node(world, has_guardians):
    group = groups(world)["a"]
    spec = group.definition.spec
    begin_request(world, "a", StartService("alone", encode(spec), 600.0, guardians=1))
    world.run_for(SECOND)
    node = world.node("a")
    service = node.guarded.led(group.id) if has_guardians else node.services.view()[0]
    address = group.id if has_guardians else "alone"
    call = ServiceCall(7, "update", address, "id", spec=encode(spec), every_ns=600 * SECOND)
    for data in variants_of(world, call, skipped=".verb = '"):
        send_payload(world, "c", "a", SERVICE_CALL_PORT, data)
    for index, data in enumerate(variants_of(world, spec)):
        world.run_while(lambda: service.update or group.is_committing, world.now + 5 * SECOND)
        odd = replace(call, request=str(index), spec=data, version=service.row.version or 0)
        send_payload(world, "c", "a", SERVICE_CALL_PORT, encode(odd))
    assert service.row.version > 1


@pytest.mark.parametrize("verb", ["show", "ask", "logs", "state"])
def test_no_altered_reply_ends_a_caller(world, verb):
    status = world.node("a").service_calls.server.status(groups(world)["a"], world.now)
    placeholder = 123_456_789
    reply = ServiceReply(placeholder, services=(status,), turn=1, state=status.state, head=b"x")
    turn = ReportedTurn(1, 1, status.host, "", 1, is_trial=False, stderr="x")
    reply = replace(reply, logs=(turn,))
    calls = world.node("d").service_calls.caller
    outcomes = set()
    for name in "abc":
        world.node(name).service_calls._on_call = lambda *_: []
    for data in variants_of(world, reply):
        calls.seen.clear()
        answers = begin_request(world, "d", CallService("ledger", verb, "id", wait_s=0.05))
        for _ in ("search", "call"):
            numbered = data.replace(encode(placeholder), encode(calls._last_number))
            send_payload(world, "a", "d", SERVICE_CALL_PORT, numbered)
        world.run_while(lambda answers=answers: not answers, world.now + 20 * SECOND)
        outcomes.add(getattr(answers[0], "code", "answered"))
    assert outcomes >= {"answered", "no-quorum"} and "internal" not in outcomes


@pytest.mark.parametrize("kind", get_args(RaftMessage))
def test_no_altered_raft_message_ends_a_node(world, kind):
    group = groups(world)["a"]
    example = msgspec.convert(alterations_in(world).example(types.type_info(kind)), kind)
    message = replace(example, job=group.id, term=group.raft.hard_state.term)
    if kind is AppendRows:
        message = snapshot(group.id, group.guardians, group.raft.rows)
    reached = []
    member = groups(world)["b"].raft
    on_message = member.on_message

    def record(source, received, now):
        reached.append(received)
        return on_message(source, received, now)

    member.on_message = record
    # A higher term makes every later message stale, so those come last.
    for data in (*variants_of(world, message, skipped=".term"), *variants_of(world, message)):
        for source, node in ("ab", "ba", "ad", "dc"):
            send_payload(world, source, node, SERVICE_GUARD_PORT, data)
    assert len({encode(each) for each in reached if type(each) is kind}) > 3
    for name in "abcd":  # A guardian's false messages may spoil the service, but not the node.
        answers = begin_request(world, name, CallService("ledger", "show", "id", wait_s=1.0))
        world.run_while(lambda answers=answers: not answers, world.now + 10 * SECOND)
        assert answers and getattr(answers[0], "code", "answered") != "internal"


def snapshot(service, members, rows):
    listed = tuple(Row(*each) for each in rows.items())
    return AppendRows(service, 1, 9, 0, 0, 0, 1, members, (), 0, listed, absent=members)


@pytest.mark.parametrize(
    ("key", "read"), [(DEFINITION_KEY, read_definition), (REGISTER_KEY, read_state)]
)
def test_no_altered_row_ends_the_guardian_that_takes_over(world, key, read):
    rows = dict(groups(world)["a"].raft.rows)
    members = tuple(sorted(world.host(name).id for name in "bcd"))
    led = 0
    # The alterations of a job's specification are tried on `JobRow`.
    for index, data in enumerate(variants_of(world, read(rows[key]), skipped=".spec.")):
        service = f"odd@{index:08x}"
        append = replace(
            snapshot(service, members, rows | {key: data}), successor=world.host("b").id
        )
        for name in "dcb":
            admits = world.node(name).scheduler.replicator.memory.incarnation
            admission = replace(append, admits=admits)
            send_payload(world, "a", name, SERVICE_GUARD_PORT, encode(admission))
        if world.node("b").guarded.find(service):
            world.run_for(5 * SECOND)
            led += any(world.node(name).guarded.led(service) for name in "bcd")
            for verb in ("ask", "show", "stop"):
                begin_request(world, "b", CallService(service, verb, "id", wait_s=1.0))
                world.run_for(SECOND // 2)
    assert led > 10
