"""Tests that a wrong clock deletes no saved statement, and blocks no later one."""

from random import Random

import msgspec
import pytest

from meshd.cluster.steady_clock import PROBATION_NS, SteadyClock
from meshd.core import (
    Effect,
    LinkReady,
    MessageReceived,
    Note,
    Persist,
    Publish,
    SendFrame,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.core.roster import decode_entry
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.core.trust.trust import Trust
from meshd.network.gossip.gossip import Gossip
from meshd.network.gossip.saved_statements import SAVED_ROW
from protocols.certificate import Revocations
from protocols.gossip import Have, Held
from protocols.outage import OutageSchedule, PlannedOutage
from protocols.record import Body, LinkState, Statement, sign
from protocols.tag import tag_of
from protocols.types import HOUR, MINUTE, SECOND, NodeId
from sim.engine.identity import modelled_signer, modelled_verifier
from tests.network.gossip.gossip_harness import LINK, A, B, give, presence, record, settle
from tests.node.machines import lone_context, new_gossip

YEAR = 365 * 24 * HOUR
NOW = 56 * YEAR
SCHEDULE = OutageSchedule(B, "", NOW, (PlannedOutage(NOW + HOUR, NOW + 2 * HOUR),))


def saved(author: NodeId, body: Body, at: int = NOW, ttl_ns: int = 24 * HOUR) -> tuple[str, bytes]:
    signed = sign(Statement(author, 7, at, ttl_ns, body), modelled_signer(author))
    return f"{SAVED_ROW.prefix}{decode_entry(signed).tag}", msgspec.msgpack.encode(signed)


def boot(
    me: NodeId, now: int, *rows: tuple[str, bytes], trust: Trust | None = None
) -> tuple[Gossip, SteadyClock, list[Effect]]:
    """Start gossip at `now`, on a node whose clock showed `NOW` when it last ran."""
    context = lone_context(me)
    steady = context.cluster.steady
    row = steady.save(NOW)
    steady.restore([(row.key, row.value or b"")], now)
    machine = new_gossip(context, Random(me), trust)
    return machine, steady, machine.handle(Started(rows), now)


def deleted(effects: list[Effect]) -> list[str]:
    return [each.key for each in effects if isinstance(each, Persist) and each.value is None]


def accepted(effects: list[Effect]) -> list[Body]:
    return [each.body for each in effects if isinstance(each, StatementAccepted)]


def test_a_boot_in_the_future_deletes_a_row_only_after_the_probation_of_its_clock() -> None:
    row = saved(B, SCHEDULE)
    machine, steady, effects = boot(A, NOW + YEAR, row)
    assert deleted(effects) == accepted(effects) == []
    later = NOW + YEAR + PROBATION_NS + HOUR
    steady.save(later)
    assert deleted(machine.handle(LinkReady(LINK, B, True, 0), later)) == [row[0]]


def test_a_step_into_the_future_deletes_no_row() -> None:
    machine, steady, effects = boot(A, NOW, saved(B, SCHEDULE))
    assert accepted(effects) == [SCHEDULE]
    steady.on_step(YEAR, NOW + YEAR)
    assert deleted(machine.handle(TimerFired(), NOW + YEAR)) == []
    assert machine.view() == ()


def test_a_statement_that_has_truly_expired_is_deleted() -> None:
    row = saved(B, SCHEDULE)
    machine, _, _ = boot(A, NOW, row)
    assert deleted(machine.handle(TimerFired(), NOW + 25 * HOUR)) == [row[0]]


def test_a_boot_in_the_past_uses_saved_statements_once_the_clock_is_set() -> None:
    machine, _, effects = boot(A, SECOND, saved(B, SCHEDULE), saved(B, presence("b")))
    assert deleted(effects) == accepted(effects) == []
    assert machine.next_deadline() == NOW - MINUTE
    assert set(accepted(machine.handle(TimerFired(), NOW))) == {presence("b"), SCHEDULE}


@pytest.mark.parametrize("now", [SECOND, NOW + 30 * YEAR])
def test_saved_revocations_hold_whatever_the_clock_shows(now: int) -> None:
    trust = Trust(A, TrustPolicy(operators=(Operator(B),)), modelled_verifier())
    _, _, effects = boot(A, now, saved(B, Revocations((3,)), ttl_ns=10 * YEAR), trust=trust)
    assert accepted(effects) == [Revocations((3,))]
    assert deleted(effects) == []


@pytest.mark.parametrize("wrong", [SECOND, NOW + 9 * YEAR])
def test_a_statement_under_a_wrong_clock_does_not_block_a_later_one(wrong: int) -> None:
    """The receiver's clock was wrong too, so that it holds the statement."""
    author, _, _ = boot(A, NOW)
    receiver, _, _ = boot(B, wrong)
    give(receiver, record(A, 5_000, "wrong", at=wrong), sender=A, now=wrong)
    author.handle(Publish(presence("right"), 20 * YEAR), NOW)
    give(author, record(A, 5_000, "wrong", at=wrong), now=NOW)
    give(receiver, *author.presence(A), sender=A, now=max(wrong, NOW))
    assert [each.body for each in receiver.view()] == [presence("right")]


def test_an_own_link_state_from_the_future_counts_as_one_from_before_the_start() -> None:
    _, _, effects = boot(A, NOW, saved(A, LinkState((), (1,)), at=NOW + YEAR))
    assert StatementAccepted(A, LinkState((), (1,)), NOW - 1) in effects


def test_a_statement_from_the_far_future_is_not_requested_at_every_digest() -> None:
    machine, _, _ = boot(A, NOW)
    settle(machine, boot(B, NOW)[0], NOW)
    effects = give(machine, record(B, 9, at=NOW + YEAR), now=NOW)
    assert Note("record-from-future", {"author": B, "via": B}) in effects

    def asks(sequence: int) -> bool:
        have = MessageReceived(LINK, B, Have((Held(tag_of(B, "presence"), sequence),)))
        return any(isinstance(each, SendFrame) for each in machine.handle(have, NOW + MINUTE))

    assert not asks(9)
    assert asks(10)
