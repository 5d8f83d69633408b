"""Tests of who may revoke a token, and of how long a node remembers that under a wrong clock."""

from random import Random

import pytest

from meshd.core import Event, Persist, RecordsLoaded, Started, StatementAccepted, TimerFired
from meshd.core.trust import revoked_tokens
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.core.trust.trust import Trust
from protocols.record import sign
from protocols.types import HOUR, SECOND, NodeId
from sim.engine.identity import modelled_signer, modelled_verifier
from tests.node.machines import lone_context, new_gossip

YEAR = 365 * 24 * HOUR
NOW = 56 * YEAR
ME, ACME, RIVAL, STRANGER = map(NodeId, ("me", "acme", "rival", "stranger"))
TOKEN = "0123456789abcdef"


class Holder:
    """The gossip and the trust of one node, with its stored rows."""

    def __init__(self, now: int = NOW) -> None:
        self.rows: dict[str, bytes] = {}
        self.boot(now)

    def boot(self, now: int) -> None:
        self.now = now
        context = lone_context(ME)
        self.steady = context.cluster.steady
        self.trust = Trust(ME, TrustPolicy((Operator(ACME), Operator(RIVAL))), modelled_verifier())
        self.gossip = new_gossip(context, Random(1), self.trust)
        self.handle(Started(tuple(self.rows.items())))

    def handle(self, event: Event) -> None:
        for effect in self.gossip.handle(event, self.now):
            match effect:
                case StatementAccepted():
                    self.trust.handle(effect, self.now)
                case Persist(key=key, value=None):
                    del self.rows[key]
                case Persist(key=key, value=bytes(value)):
                    self.rows[key] = value

    def revoke(self, token: str, until: int | None = NOW + HOUR, author: NodeId = ACME) -> None:
        statement = revoked_tokens.revocation_statement(author, token, until)
        self.handle(RecordsLoaded((sign(statement, modelled_signer(author)),)))


@pytest.mark.parametrize("until", [NOW - YEAR, NOW + HOUR])
def test_only_its_own_operator_revokes_a_token(until: int) -> None:
    node = Holder()
    node.revoke(TOKEN, until, RIVAL)
    node.revoke(TOKEN, until, STRANGER)
    revokers = [
        each for each in (ACME, RIVAL, STRANGER) if node.trust.is_token_revoked(each, TOKEN)
    ]
    assert revokers == [RIVAL]


@pytest.mark.parametrize("wrong", [SECOND, NOW + 30 * HOUR, NOW + 30 * YEAR])
def test_a_revocation_that_arrives_under_a_wrong_clock_holds_and_spreads_later(wrong: int) -> None:
    node = Holder(wrong)
    node.revoke(TOKEN)
    for now in (wrong, NOW):
        node.boot(now)
        assert node.trust.is_token_revoked(ACME, TOKEN)
    assert len(node.gossip.view()) == 1


def test_an_expired_token_leaves_gossip_and_status_but_no_clock_revives_it() -> None:
    node = Holder()
    node.revoke(TOKEN)
    assert node.trust.revoked_tokens.unexpired(NOW) == {ACME: [TOKEN]}
    node.now += 3 * HOUR
    node.handle(TimerFired())
    assert node.gossip.view() == ()
    assert node.trust.revoked_tokens.unexpired(node.now) == {}
    node.boot(NOW)
    assert node.trust.is_token_revoked(ACME, TOKEN)


@pytest.mark.parametrize("ends", [(None, NOW + HOUR), (NOW + HOUR, None)])
def test_the_longer_of_two_revocations_wins(ends: tuple[int | None, ...]) -> None:
    node = Holder()
    for until in ends:
        node.revoke(TOKEN, until)
    node.boot(NOW + YEAR)
    assert node.trust.revoked_tokens.unexpired(node.now) == {ACME: [TOKEN]}


@pytest.mark.parametrize("is_jump", [False, True])
def test_only_surely_expired_tombstones_are_evicted(
    monkeypatch: pytest.MonkeyPatch, is_jump: bool
) -> None:
    monkeypatch.setattr(revoked_tokens, "EXPIRED_TOKENS_MAX", 2)
    node = Holder()
    tokens = [f"{number:016x}" for number in range(3)]
    for token in tokens:
        node.revoke(token)
    node.now += YEAR
    if is_jump:
        node.steady.on_step(YEAR, node.now)
    node.revoke(TOKEN, None)
    node.boot(NOW)
    assert [node.trust.is_token_revoked(ACME, each) for each in tokens] == [is_jump, True, True]
