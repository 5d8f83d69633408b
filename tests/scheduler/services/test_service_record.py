"""Tests of the ids, answers and programs in the replicated record of a service."""

import dataclasses
from functools import cache

import msgspec
import pytest
from msgspec import msgpack

from meshd.core import ShardFinished
from meshd.core.service_calls import ServiceCalled
from meshd.node.stored_rows import check_rows
from meshd.scheduler.services.guarded.outcomes import (
    PART_IDS,
    REQUEST_IDS_MAX,
    SEALED_IDS_MIN,
    WITH_ID,
    OutcomeIndex,
    RequestOutcome,
    digest_of,
)
from meshd.scheduler.services.guarded.record import (
    GROUP_ROW,
    INLINE_OUTCOMES_MAX,
    ServiceState,
    read_state,
    row_key,
)
from protocols.bounds import ROW_BYTES_MAX
from protocols.features import OLDEST_PEER
from protocols.job import TurnOutput
from protocols.jobspec import ShardSpec
from protocols.service import ServiceCall
from protocols.types import SECOND
from sim.engine.modelled_shards import ModelledWorkers
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.services.service_groups import groups, leader, serve, turn, wanted

TOO_MANY_FOR_INLINE = tuple(map(str, range(INLINE_OUTCOMES_MAX + 1)))


def outcomes(count, prefix="id", **fields):
    """Return the outcomes of the requests "id-0", "id-1" and so on, which have a turn each."""
    text = digest_of("pay")
    return [
        RequestOutcome(digest_of(f"{prefix}-{n}"), text, n, "b" * 59, "", n + 1, **fields)
        for n in range(count)
    ]


@cache
def full_table():
    """Return the register and the rows of a table that has just evicted its first sealed part."""
    return ServiceState().with_rows(
        {}, outcomes((WITH_ID.sealed.size + 1) * PART_IDS, answer=b"ok")
    )


def ask(world, *requests, verb="ask", text="pay", wait_s=1, **options):
    """Send requests to the leader, and return the committed outcome of the last one."""
    name = leader(world)
    group = groups(world)[name]
    for request in requests:
        call = ServiceCall(
            world.now, verb, group.id, request, text, group.committed.turn, **options
        )
        world.inject(world.host(name), ServiceCalled((world.host(name).id,), call))
        world.run_for(1)
    world.run_for(wait_s * SECOND)
    return group.outcome(requests[-1])


def program(world, word):
    """Return a new program for the service, whose file only the leader has."""
    name = leader(world)
    keys = {"model": world.store(name, word.encode()), "shards": (ShardSpec(command=(word,)),)}
    return msgspec.structs.replace(groups(world)[name].definition.spec, **keys)


def update(world, request, spec, **options):
    every_ns = groups(world)[leader(world)].definition.every_ns
    return ask(
        world, request, verb="update", every_ns=every_ns, spec=msgpack.encode(spec), **options
    )


@pytest.fixture
def answering(monkeypatch):
    """Make a turn fail on the argument "no", and answer each "pay" with its whole command."""
    result = ModelledWorkers._result

    def finish(workers, shard, took_ns, code):
        if "no" in shard.command:
            return ShardFinished(shard.run, "command-failed", "overdrawn")
        lines = f"{' '.join(shard.command)}\n" * shard.command.count("pay")
        output = TurnOutput(lines.encode() or None, "")
        return dataclasses.replace(result(workers, shard, took_ns, code), turn=output)

    monkeypatch.setattr(ModelledWorkers, "_result", finish)


def restart_as(world, name, *, is_old):
    host = world.host(name)
    world.kill(name)
    features = tuple(each for each in host.config.features if each != OLDEST_PEER)
    host.config = dataclasses.replace(
        host.config, features=features if is_old else (*features, OLDEST_PEER)
    )
    world.restart(name)
    world.run_for(6 * SECOND)


def test_a_full_inline_table_fits_a_row_and_says_what_it_has_forgotten():
    state = ServiceState()
    for outcome in outcomes(REQUEST_IDS_MAX + 2, message="no" * 500):
        state = state.with_inline([outcome])
    assert len(msgpack.encode(state)) < ROW_BYTES_MAX and read_state(msgpack.encode(state)) == state
    oldest = state.outcomes[0]
    assert (oldest.id_digest, state.forgotten_turn) == (digest_of("id-2"), 1)
    assert oldest.is_for("pay") and not oldest.is_for("refund") and state.outcomes[-1].message


def test_a_full_table_finds_every_promised_id_and_says_what_it_has_forgotten():
    state, rows = full_table()
    count = state.with_id.count
    index = OutcomeIndex(WITH_ID)
    found = [index.find(digest_of(f"id-{n}"), rows, count, 1) for n in range(count)]
    assert found == [None] * PART_IDS + list(range(PART_IDS, count))
    assert count - PART_IDS >= SEALED_IDS_MIN and state.with_id.forgotten_turn == PART_IDS - 1
    assert WITH_ID.oldest_at(rows, count) == PART_IDS + 1
    last_sealed = count - REQUEST_IDS_MAX - 1
    assert WITH_ID.read(rows, count, last_sealed + 1).answer == b"ok"
    sealed = WITH_ID.read(rows, count, last_sealed)
    assert sealed.is_sealed and sealed.turn == last_sealed and sealed.is_for("pay")


def test_a_request_to_a_full_table_writes_little_and_adds_no_row():
    state, full = full_table()
    rows = dict(full)
    sizes = []
    for outcome in outcomes(PART_IDS, "more"):
        state, written = state.with_rows(rows, [outcome])
        rows |= written
        sizes.append(len(msgpack.encode((state, written))))
    assert rows.keys() == full.keys() and max(sizes[:-1]) < 500 and sizes[-1] < 5_000


def test_requests_without_an_id_displace_only_each_other():
    state, rows = full_table()
    flood = outcomes(REQUEST_IDS_MAX + 1, "anonymous", has_id=False)
    after, written = state.with_rows(rows, flood)
    assert after.with_id == state.with_id and not written.keys() & rows.keys()
    assert (len(written), after.without_id.forgotten_turn) == (REQUEST_IDS_MAX, 0)


def test_only_an_inline_register_can_be_read_as_a_list_of_outcomes():
    fields = ["blob", "latest", "prior", ("outcomes", list)]
    earlier = msgpack.Decoder(msgspec.defstruct("Earlier", fields, array_like=True))
    inline = ServiceState().with_inline(outcomes(1))
    assert earlier.decode(msgpack.encode(inline)).outcomes
    with pytest.raises(msgspec.ValidationError):
        earlier.decode(msgpack.encode(inline.with_rows({}, [])[0]))


@pytest.mark.long
def test_a_sealed_id_survives_a_leader_that_has_lost_its_part():
    world = serve(full_mesh(), every_s=600)
    first = ask(world, "first")
    ask(world, *map(str, range(REQUEST_IDS_MAX)), wait_s=6)
    rows = world.host("a").rows
    part = row_key(groups(world)["a"].id, WITH_ID.sealed.key(0))
    world.kill("a")
    del rows[part]
    record = {key for key in rows if key.startswith(GROUP_ROW.prefix)}
    assert set(check_rows(tuple(rows.items())).set_aside) == record
    world.restart("a")
    world.run_for(15 * SECOND)
    before = turn(world)
    repeated = ask(world, "first")
    assert (repeated.is_sealed, repeated.turn, turn(world)) == (True, first.turn, before)
    assert [group.ids for group in groups(world).values()] == [(REQUEST_IDS_MAX + 1, first.at)] * 3


@pytest.mark.long
def test_an_id_that_a_deposed_leader_never_committed_has_no_outcome():
    world = serve(full_mesh(), every_s=600)
    ask(world, *TOO_MANY_FOR_INLINE)
    group = groups(world)["a"]
    world.partition(["a"])
    assert ask(world, "lost", wait_s=10) is None and group.outcome_in(group.newest, "lost")
    other = ask(world, "other")
    world.heal()
    world.run_for(20 * SECOND)
    assert other and (group.outcome("lost"), group.outcome("other")) == (None, other)


@pytest.mark.long
def test_a_guardian_that_was_rolled_back_is_replaced_but_not_by_an_old_node():
    world = serve(full_mesh("abcd"), every_s=600)
    ask(world, *TOO_MANY_FOR_INLINE)
    (outsider,) = set("abcd") - groups(world).keys()
    follower = max(groups(world))
    restart_as(world, outsider, is_old=True)
    restart_as(world, follower, is_old=True)
    world.run_for(6 * SECOND)
    assert outsider not in groups(world)
    restart_as(world, outsider, is_old=False)
    world.run_for(6 * SECOND)
    assert groups(world).keys() == set("abcd") - {follower}


@pytest.mark.long
def test_an_update_and_earlier_answers_survive_the_leader_and_a_restart(answering):
    world = serve(full_mesh(), every_s=600)
    paid = ask(world, "paid")
    refused = ask(world, "refused", text="no")
    assert paid.answer == b"pay" and "overdrawn" in refused.message
    assert update(world, "bad", program(world, "no")).code == "command-failed"
    spec = program(world, "new")
    updated = update(world, "good", spec)
    assert (updated.code, updated.turn, updated.state) == ("", paid.turn, paid.state)
    world.destroy("a")
    for name in "bc":
        world.kill(name)
        world.restart(name)
    world.run_for(15 * SECOND)
    assert update(world, "good", spec) == updated
    assert (ask(world, "paid"), ask(world, "refused", text="no")) == (paid, refused)
    assert ask(world, "next", is_anonymous=True).answer == b"new pay"
    assert [(each.definition.version, each.ids[0]) for each in groups(world).values()] == [
        (2, 4)
    ] * 2


@pytest.mark.long
def test_an_update_does_not_count_while_no_majority_has_its_files():
    world = serve(full_mesh(), every_s=600)
    for name in "bc":
        world.set_storage(name, world.host(name).blobs.bytes_used)
    group = groups(world)["a"]
    old = group.definition.spec
    assert update(world, "id", program(world, "new"), wait_s=3) is None
    assert (
        group.newest.version == 2 and group.definition.spec == old and old.model in group.held_blobs
    )


@pytest.mark.long
def test_no_guardian_keeps_the_initial_state_or_the_first_program_for_ever():
    world = full_mesh(keeps_released_blobs=True)
    state = world.store("a", b"saved")
    world.inject(world.host("a"), dataclasses.replace(wanted(world), state=state))
    world.run_for(1)
    group = groups(world)["a"]
    world.run_while(lambda: not group.is_formed, world.now + SECOND)
    assert [each.committed.state for each in groups(world).values()] == [state] * 3
    first = (state, group.definition.spec.model)
    assert all(host.blobs.size(cid) for host in world.hosts.values() for cid in first)
    update(world, "id", program(world, "new"), wait_s=25)
    assert not any(host.blobs.size(cid) for host in world.hosts.values() for cid in first)
