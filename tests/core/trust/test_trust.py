"""Tests of certificate and statement checks, including the error code of each rejection."""

from dataclasses import replace
from random import Random

import msgspec
import pytest

import protocols
from meshd.core import (
    CloseLink,
    Effect,
    ElementsReceived,
    FrameReceived,
    LinkReady,
    LinkUp,
    MessageReceived,
    Note,
    OpenLink,
    Persist,
    RecordsLoaded,
    SendFrame,
    StandingLinkRequested,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
)
from meshd.core.trust.certificates import (
    CERTIFICATE_ERRORS,
    invalid_reason,
    seal,
    verify_certificate,
)
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.core.trust.trust import Trust
from meshd.network.forwarding.dialing import UNTRUSTED_RETRY_NS
from meshd.network.forwarding.neighbours import Neighbours
from meshd.network.gossip.gossip import Gossip
from meshd.network.gossip.saved_statements import REVOKED_ROW, SAVED_ROW
from meshd.network.gossip.scope import GossipScope
from meshd.orbits.sky.element_schedule import TICK_NS, orbit_of
from meshd.orbits.sky.elements import Elements
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.certificate import ELEMENTS, Certificate, Revocations, SignedCertificate
from protocols.errors import ProtocolError
from protocols.gossip import Records
from protocols.job import Accept, Decline, Offer
from protocols.jobspec import Limits
from protocols.link import VERSION, Hello
from protocols.record import Body, LinkState, Presence, Record, Statement, sign
from protocols.types import HOUR, MINUTE, SECOND, JobId, LinkId, NodeId
from sim.engine.identity import modelled_signer, modelled_verifier
from tests.core.trust.trust_policies import EVER, Authority, allowing, hash_of, trusting
from tests.node.machines import lone_context, new_runner
from tests.routing.new_routers import router_and_cluster

T0 = 1_000 * HOUR
"""Mission time at which each test starts."""

ME = NodeId("me")
"""Id of the node under test."""

A = NodeId("A")
B = NodeId("B")
ACME = Authority(NodeId("acme"), ("ACE-*",))
"""The operator that owns the satellites named `ACE-*`."""

RIVAL = Authority(NodeId("rival"), ("RIV-*",))
"""A second operator, which owns the satellites named `RIV-*`."""

CROOK = Authority(NodeId("crook"))
"""An operator that the node under test does not trust."""

LINK = LinkId(1)
"""Id of the link to the neighbour."""

KNOWN = modelled_verifier()
"""A verifier for the simulated signatures that these tests use."""


def signed_record(author: NodeId, body: Body, sequence: int = 1, at: int = T0) -> Record:
    return sign(Statement(author, sequence, at, HOUR, body), modelled_signer(author))


def presence(node: NodeId, sealed: SignedCertificate | None, site: str = "") -> Presence:
    return Presence(str(node), site, (f"/at/{node}",), None, sealed)


def refusal_of(trust: Trust, author: NodeId, body: Body, now: int = T0) -> str:
    return trust.refusal(Statement(author, 1, now, HOUR, body), now)


def elements(name: str, **changes: float) -> Elements:
    plain = Elements(name, hash_of(NodeId(name)), T0, 53.0, 10.0, 1e-4, 90.0, 10.0, 15.2)
    return replace(plain, **changes)  # type: ignore[arg-type]


# --- certificates -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("sealed", "code"),
    [
        (None, "no-certificate"),
        (ACME.certify(B), "certificate-mismatch"),
        (CROOK.certify(A), "not-trusted"),
        (ACME.certify(A, operator=RIVAL.id), "bad-certificate"),
        (SignedCertificate(ACME.certify(A).certificate, b""), "bad-certificate"),
        (SignedCertificate(b"\x93", b""), "bad-certificate"),
        (ACME.certify(A, not_before=T0 + 1), "certificate-not-yet"),
        (ACME.certify(A, not_after=T0), "certificate-expired"),
        (ACME.certify(A, serial=13), "certificate-revoked"),
    ],
)
def test_every_invalid_certificate_has_its_code(
    sealed: SignedCertificate | None, code: str
) -> None:
    trust = trusting(ME, ACME, RIVAL)
    trust.handle(StatementAccepted(ACME.id, Revocations((13,)), T0), T0)
    with pytest.raises(ProtocolError) as refused:
        trust.check_neighbour(A, sealed, T0)
    assert refused.value.code == code and code in CERTIFICATE_ERRORS
    assert refusal_of(trust, A, presence(A, sealed)) == code


def test_a_certificate_holds_from_its_beginning_until_its_end() -> None:
    sealed = ACME.certify(A, not_before=T0, not_after=T0 + HOUR)
    policy = TrustPolicy((ACME.trusted,))
    plain = verify_certificate(sealed, A, policy, KNOWN)
    reasons = [invalid_reason(plain, T0 + at, {}) for at in (-1, 0, HOUR - 1, HOUR)]
    assert reasons == ["certificate-not-yet", "", "", "certificate-expired"]


def test_no_other_signed_data_passes_for_a_certificate() -> None:
    """Signatures are domain-separated: one on a record is invalid on a certificate, and
    vice versa.
    """
    plain = Certificate(A, ACME.id, (), "", 0, EVER, 1)
    data = msgspec.msgpack.encode(plain)
    record = Record(data, modelled_signer(ACME.id)(b"meshd/record/1\n" + data))
    with pytest.raises(ProtocolError, match="did not sign"):
        verify_certificate(
            SignedCertificate(data, record.signature), A, TrustPolicy((ACME.trusted,)), KNOWN
        )
    sealed = seal(plain, modelled_signer(ACME.id))
    assert not KNOWN(ACME.id, b"meshd/record/1\n" + data, sealed.signature)


def test_an_allow_list_holds_in_an_open_mesh_too() -> None:
    trust = allowing(Trust(ME, TrustPolicy(), KNOWN), A)
    trust.check_neighbour(A, None, T0)
    with pytest.raises(ProtocolError) as refused:
        trust.check_neighbour(B, None, T0)
    assert refused.value.code == "not-allowed"


# --- permissions ------------------------------------------------------------------------------


def test_a_presence_must_match_its_certificate() -> None:
    trust = trusting(ME, ACME)
    sealed = ACME.certify(A, "ACE-1")
    assert refusal_of(trust, A, presence(A, sealed, "ACE-1")) == ""
    assert refusal_of(trust, A, presence(A, sealed, "ACE-2")) == "site-mismatch"


def test_a_link_state_needs_the_certificate_of_its_author() -> None:
    trust = trusting(ME, ACME)
    assert refusal_of(trust, A, LinkState((), ())) == "unknown-author"
    assert refusal_of(trust, A, presence(A, ACME.certify(A))) == ""
    assert refusal_of(trust, A, LinkState((), ())) == ""
    trust.handle(StatementAccepted(ACME.id, Revocations((hash_of(A),)), T0), T0)
    assert refusal_of(trust, A, LinkState((), ())) == "certificate-revoked"


def test_only_a_trusted_operator_revokes() -> None:
    trust = trusting(ME, ACME)
    assert refusal_of(trust, ACME.id, Revocations((1,))) == ""
    assert refusal_of(trust, RIVAL.id, Revocations((1,))) == "not-trusted"
    assert refusal_of(trust, A, Revocations((1,))) == "not-trusted"


@pytest.mark.parametrize(
    ("author", "sealed", "satellite", "code"),
    [
        (ACME.id, None, "ACE-1", ""),
        (ACME.id, None, "RIV-1", "not-entitled"),
        (ACME.id, None, "OTHER", "not-entitled"),
        (A, ACME.certify(A, "ACE-1"), "ACE-1", ""),
        (A, ACME.certify(A, "ACE-1"), "ACE-2", "not-entitled"),
        (A, ACME.certify(A, "ACE-1"), "RIV-1", "not-entitled"),
        (A, ACME.certify(A, "", roles=(ELEMENTS,)), "ACE-2", ""),
        (A, ACME.certify(A, "", roles=(ELEMENTS,)), "RIV-1", "not-entitled"),
        (A, ACME.certify(A, "RIV-1"), "RIV-1", "not-entitled"),
        (A, None, "ACE-1", "no-certificate"),
        (A, CROOK.certify(A, "ACE-1"), "ACE-1", "not-trusted"),
        (A, ACME.certify(A, "ACE-1", not_after=T0), "ACE-1", "certificate-expired"),
    ],
)
def test_a_satellite_is_moved_by_its_own_operator_alone(
    author: NodeId, sealed: SignedCertificate | None, satellite: str, code: str
) -> None:
    trust = trusting(ME, ACME, RIVAL)
    orbit = orbit_of(elements(satellite), T0 + TICK_NS, sealed)
    assert refusal_of(trust, author, orbit) == code


def test_a_satellite_that_two_operators_claim_is_moved_by_neither() -> None:
    greedy = Authority(NodeId("grasping"), ("*",))
    trust = trusting(ME, ACME, greedy)
    orbit = orbit_of(elements("ACE-1"), T0 + TICK_NS)
    assert (
        refusal_of(trust, ACME.id, orbit) == refusal_of(trust, greedy.id, orbit) == "not-entitled"
    )
    policy = TrustPolicy((Operator(A, "a", ("X-*",)), Operator(B, "b", ("*-1",))))
    assert [policy.owner_of(name) for name in ("X-2", "Y-1", "X-1", "Y-2")] == [A, B, None, None]


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"inclination_deg": float("nan")}, "bad-number"),
        ({"bstar": float("inf")}, "bad-number"),
        ({"eccentricity": 1.0}, "bad-elements"),
        ({"eccentricity": -0.1}, "bad-elements"),
        ({"mean_motion_rev_day": 17.5}, "underground"),
        ({"eccentricity": 0.5}, "underground"),
    ],
)
def test_elements_that_no_satellite_can_have_are_refused(
    changes: dict[str, float], code: str
) -> None:
    """Impossible orbits are rejected even in an open mesh, as they would break every
    node's plan.
    """
    orbit = orbit_of(elements("ACE-1", **changes), T0 + TICK_NS)
    assert refusal_of(trusting(ME, ACME), ACME.id, orbit) == code
    assert refusal_of(Trust(ME, TrustPolicy(), KNOWN), A, orbit) == code


def test_elements_count_from_a_tick_that_all_can_share() -> None:
    trust = trusting(ME, ACME)
    for at in (T0 + 1, T0 + 8 * 24 * HOUR):
        assert refusal_of(trust, ACME.id, orbit_of(elements("ACE-1"), at)) == "bad-time"
    assert refusal_of(trust, ACME.id, orbit_of(elements("ACE-1"), T0 - TICK_NS)) == ""  # late


def test_elements_of_an_epoch_that_is_far_ahead_are_refused_from_every_author() -> None:
    orbit = orbit_of(elements("ACE-1", epoch=T0 + 9 * 365 * 24 * HOUR), T0 + TICK_NS)
    assert refusal_of(trusting(ME, ACME), ACME.id, orbit) == "epoch-ahead"
    assert refusal_of(Trust(ME, TrustPolicy(), KNOWN), A, orbit) == "epoch-ahead"


# --- consequences -----------------------------------------------------------------------------


def test_a_revoked_or_expired_node_is_reported_once() -> None:
    trust = trusting(ME, ACME, mine=ACME.certify(ME))
    trust.handle(Started(), T0)
    refusal_of(trust, A, presence(A, ACME.certify(A, not_after=T0 + HOUR)))
    refusal_of(trust, B, presence(B, ACME.certify(B)))
    assert trust.next_deadline() == T0 + HOUR
    revoked = StatementAccepted(ACME.id, Revocations((hash_of(B),)), T0)
    assert [e for e in trust.handle(revoked, T0) if isinstance(e, TrustRevoked)] == [
        TrustRevoked(B, "certificate-revoked")
    ]
    assert trust.handle(revoked, T0) == []
    assert [e for e in trust.handle(TimerFired(), T0 + HOUR) if isinstance(e, TrustRevoked)] == [
        TrustRevoked(A, "certificate-expired")
    ]
    assert (trust.distrust_reason(A), trust.distrust_reason(B)) == (
        "certificate-expired",
        "certificate-revoked",
    )
    assert trust.next_deadline() == EVER
    refusal_of(trust, A, presence(A, ACME.certify(A, serial=99)), T0 + HOUR)  # a new one
    assert trust.distrust_reason(A) == ""


def gossip(trust: Trust, rows: tuple[tuple[str, bytes], ...] = ()) -> tuple[Gossip, list[Effect]]:
    machine = Gossip(lone_context(ME), Random(1), modelled_signer(ME), KNOWN, trust, GossipScope())
    return machine, machine.handle(Started(rows), T0)


def give(machine: Gossip, *records: Record, now: int = T0) -> list[Effect]:
    return machine.handle(MessageReceived(LINK, B, Records(records)), now)


def test_a_statement_without_trust_is_neither_stored_nor_relayed() -> None:
    machine, _ = gossip(trusting(ME, ACME))
    machine.handle(LinkReady(LinkId(2), NodeId("C"), True, 0), T0)
    effects = give(machine, signed_record(A, presence(A, CROOK.certify(A))))
    assert [e.code for e in effects if isinstance(e, Note)] == ["not-trusted"]
    assert not any(isinstance(e, CloseLink) for e in effects)  # its relay is not blamed
    assert machine.view() == ()
    timer_effects = machine.handle(TimerFired(), T0 + SECOND)
    assert not any(isinstance(e, SendFrame) for e in timer_effects)


def test_a_statement_waits_for_its_authors_presence() -> None:
    machine, _ = gossip(trusting(ME, ACME))
    state = signed_record(A, LinkState((), ()), 2)
    identity = signed_record(A, presence(A, ACME.certify(A)))
    assert give(machine, state) == []
    accepted = [e.body for e in give(machine, identity) if isinstance(e, StatementAccepted)]
    assert [type(body) for body in accepted] == [Presence, LinkState]


def test_statements_of_a_revoked_node_are_dropped() -> None:
    machine, _ = gossip(trusting(ME, ACME))
    give(
        machine,
        signed_record(A, presence(A, ACME.certify(A))),
        signed_record(A, LinkState((), ()), 2),
    )
    assert len(machine.view()) == 2
    machine.handle(TrustRevoked(A, "certificate-revoked"), T0)
    assert machine.view() == ()


def test_revocations_survive_a_restart() -> None:
    machine, _ = gossip(trusting(ME, ACME))
    effects = give(machine, ACME.revoke(7, at=T0))
    rows = tuple((e.key, e.value) for e in effects if isinstance(e, Persist) and e.value)
    assert [key[: key.index("/") + 1] for key, _ in rows] == [SAVED_ROW.prefix, REVOKED_ROW.prefix]
    _, restored = gossip(trusting(ME, ACME), rows)
    assert StatementAccepted(ACME.id, Revocations((7,)), T0) in restored


def test_a_list_of_a_lower_sequence_is_ignored() -> None:
    machine, _ = gossip(trusting(ME, ACME))
    give(machine, ACME.revoke(7, 8, sequence=2, at=T0))
    assert give(machine, ACME.revoke(7, sequence=1, at=T0)) == []


def test_elements_are_passed_to_the_planner() -> None:
    machine, _ = gossip(trusting(ME, ACME))
    orbits = [orbit_of(elements(f"ACE-{n}"), T0 + TICK_NS) for n in (1, 2)]
    effects = machine.handle(
        RecordsLoaded(tuple(signed_record(ACME.id, orbit, n) for n, orbit in enumerate(orbits, 1))),
        T0,
    )
    assert [e.orbit for e in effects if isinstance(e, ElementsReceived)] == orbits
    assert len(machine.view()) == 2  # one for each satellite


class NeighboursHarness:
    """A `Neighbours` state machine in a mesh that requires certificates."""

    def __init__(self, trust: Trust) -> None:
        self.trust = trust
        self.machine = Neighbours(ME, "me", *router_and_cluster(ME), trust)
        self.machine.handle(Started(), T0)
        self.machine.handle(LinkUp(LINK, A, False), T0)

    def hello(self, sealed: SignedCertificate | None, now: int = T0) -> list[Effect]:
        hello = Hello(VERSION, A, "a", "", "", True, now, now, sealed)
        return self.machine.handle(FrameReceived(LINK, protocols.LINK.encode(hello)), now)


def test_a_revoked_node_is_dialled_at_long_intervals_since_it_may_be_certified_again() -> None:
    """The revoked node may be the end that waits to be dialled, so this end has to keep trying."""
    trust = trusting(ME, ACME)
    harness = NeighboursHarness(trust)
    harness.hello(ACME.certify(A, serial=7))
    harness.machine.handle(StandingLinkRequested(A, "/at/a"), T0)
    trust.handle(StatementAccepted(ACME.id, Revocations((7,)), T0), T0)
    effects = harness.machine.handle(TrustRevoked(A, "certificate-revoked"), T0)
    assert CloseLink(LINK, "certificate-revoked") in effects
    at = harness.machine.next_deadline()
    assert at == T0 + UNTRUSTED_RETRY_NS
    assert harness.machine.handle(TimerFired(), at) == [OpenLink(A, ("/at/a",))]
    harness.machine.handle(LinkUp(LINK, A, True), at)
    harness.hello(ACME.certify(A, serial=8), at)
    assert harness.machine.ready_link(A) == LINK


def test_a_neighbour_without_a_certificate_loses_its_link() -> None:
    harness = NeighboursHarness(trusting(ME, ACME))
    effects = harness.hello(None)
    assert CloseLink(LINK, "no-certificate") in effects
    assert [e.code for e in effects if isinstance(e, Note)] == ["no-certificate"]
    assert harness.machine.ready_link(A) is None


def test_a_hello_has_the_nodes_own_certificate() -> None:
    mine = ACME.certify(ME)
    (sent,) = Neighbours(ME, "", *router_and_cluster(ME), trusting(ME, ACME, mine=mine)).handle(
        LinkUp(LINK, A, True), T0
    )
    assert isinstance(sent, SendFrame)
    hello = protocols.LINK.decode(sent.frame)
    assert isinstance(hello, Hello) and hello.certificate == mine


def test_a_revoked_node_loses_its_links_and_is_not_dialled_soon() -> None:
    harness = NeighboursHarness(trusting(ME, ACME))
    harness.machine.handle(StandingLinkRequested(A, "/at/A"), T0)
    assert any(isinstance(e, LinkReady) for e in harness.hello(ACME.certify(A)))
    revoked = harness.trust.handle(StatementAccepted(ACME.id, Revocations((hash_of(A),)), T0), T0)[
        -1
    ]
    assert isinstance(revoked, TrustRevoked)
    assert CloseLink(LINK, "certificate-revoked") in harness.machine.handle(revoked, T0)
    later = harness.machine.handle(TimerFired(), T0 + MINUTE - 1)
    assert not any(isinstance(e, OpenLink) for e in later)


# --- work -------------------------------------------------------------------------------------


@pytest.mark.parametrize(("gpus", "quota"), [(6, 2), (2, 1)])
def test_a_foreign_operator_gets_a_third_of_the_gpus_or_one(gpus: int, quota: int) -> None:
    trust = trusting(ME, ACME, RIVAL, mine=ACME.certify(ME))
    trust.handle(Started(), T0)
    foreigner = NodeId("foreigner")
    refusal_of(trust, foreigner, presence(foreigner, RIVAL.certify(foreigner)))
    policy = WorkPolicy(slots=32, kinds=("command",), gpus=(1_000,) * gpus)
    runner = new_runner(lone_context(ME), policy, trust=trust)

    def code(shard: int, count: int) -> str:
        work = ("command", None, (), (), ("true",), Limits(gpus=count))
        offer = Offer(JobId("j"), shard, 1, *work, SECOND, MINUTE, EVER, 0)
        mail = runner.on_offer(foreigner, offer, T0)[-1]
        return getattr(protocols.JOB.decode(mail.payload), "code", "")  # type: ignore[union-attr]

    assert code(9, quota + 1) == "wider-than-quota"
    assert [code(shard, 1) for shard in range(quota + 1)] == [""] * quota + ["foreign-share"]


@pytest.mark.parametrize(("slots", "quota"), [(6, 2), (2, 1), (1, 1)])
def test_a_foreign_operator_gets_a_third_of_the_slots_or_one(slots: int, quota: int) -> None:
    trust = trusting(ME, ACME, RIVAL, mine=ACME.certify(ME))
    trust.handle(Started(), T0)
    friend = NodeId("friend")
    foreigner = NodeId("foreigner")
    other = NodeId("other")
    refusal_of(trust, friend, presence(friend, ACME.certify(friend)))
    for node in (foreigner, other):
        refusal_of(trust, node, presence(node, RIVAL.certify(node)))
    runner = new_runner(lone_context(ME), WorkPolicy(slots=slots, kinds=("command",)), trust=trust)

    def answer(scheduler: NodeId, shard: int, cores: int = 1) -> object:
        offer = Offer(
            JobId("j"),
            shard,
            1,
            "command",
            None,
            (),
            (),
            ("true",),
            Limits(cores=cores),
            SECOND,
            MINUTE,
            EVER,
            0,
        )
        mail = runner.on_offer(scheduler, offer, T0)[-1]
        reply = protocols.JOB.decode(mail.payload)  # type: ignore[union-attr]
        return reply.code if isinstance(reply, Decline) else type(reply)

    assert answer(foreigner, 9, quota + 1) == ("wider-than-quota" if slots > 1 else "too-few-slots")
    second = Accept if quota == 2 else "foreign-share"
    assert [answer(foreigner, 0), answer(other, 1)] == [Accept, second]
    assert [answer(foreigner, 2), answer(other, 3)] == ["foreign-share"] * 2
    assert [answer(friend, n) for n in range(4, 9)] == [Accept] * 5
    trust.handle(StatementAccepted(RIVAL.id, Revocations((hash_of(foreigner),)), T0), T0)
    assert answer(foreigner, 10) == "certificate-revoked"
