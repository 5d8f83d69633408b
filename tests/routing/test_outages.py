"""Tests of outage schedules: their wire form, who may sign them, and their effect on plans."""

from random import Random

import msgspec
import pytest

from meshd.cluster.outages import Outages
from meshd.core import ClockMeasured, OutagesChanged, StatementAccepted
from meshd.core.roster import Member
from meshd.core.trust.certificates import seal
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.core.trust.trust import Trust
from meshd.host.adapters.identity import Identity, verify
from meshd.orbits.contacts import plan_from_contacts
from meshd.orbits.contacts.interruptions import Interruption, interrupted
from meshd.queries.plan_predictor import PlanPredictor
from meshd.queries.query import RouteQuery
from protocols.certificate import Certificate
from protocols.errors import InputError, ProtocolError
from protocols.outage import OUTAGES_MAX, REASON_BYTES_MAX, OutageSchedule, PlannedOutage
from protocols.record import Presence, Record, Statement, kind_of, read, read_head, sign
from protocols.types import HOUR, SECOND, NodeId

NODE = NodeId("n")
"""The node whose outages are planned."""

MEMBER = Member(NODE, Presence("n", "n0", ()), 0)
"""That node as a member of the mesh."""


@pytest.mark.parametrize("seed", range(20))
def test_plan_has_a_contact_exactly_when_no_interruption_covers_it(seed: int) -> None:
    rng = Random(seed)
    kinds = ("satellite", "satellite", "satellite", "ground")
    pairs = [(a, b) for a in range(4) for b in range(a + 1, 4)]
    plan = plan_from_contacts(
        kinds, [(*p, rng.randrange(9), rng.randrange(9, 30)) for p in pairs], 1
    )
    spans = [sorted(rng.sample(range(30), 2)) for _ in range(4)]
    cuts = tuple(Interruption(rng.randrange(4), *span, rng.random() < 0.5) for span in spans)
    rest = interrupted(plan, cuts)
    for at in range(30):
        active = [cut for cut in cuts if cut.begin <= at < cut.finish]
        assert rest.open_at(at) == [
            pair
            for pair in plan.open_at(at)
            if not any(c.site in pair and not (c.lasers_only and 3 in pair) for c in active)
        ]


def test_full_schedule_fits_a_record_under_the_key_that_earlier_releases_compute() -> None:
    outages = [PlannedOutage(HOUR, 2 * HOUR + n, True, "x" * REASON_BYTES_MAX) for n in range(65)]
    with pytest.raises(InputError, match="cancel one"):
        Outages(NODE).revised(MEMBER, outages, 0)
    schedule = Outages(NODE).revised(MEMBER, outages[:OUTAGES_MAX], 0)
    statement = Statement(NODE, 1, 0, HOUR, schedule)
    signed = msgspec.msgpack.encode(sign(statement, lambda data: b""))
    record = msgspec.msgpack.decode(signed, type=Record)
    assert read(record) == statement
    assert kind_of(read_head(record).body) == kind_of(schedule) == "outages/n"


@pytest.mark.parametrize("tag", ["outages", "outages/other"])
def test_schedule_whose_tag_does_not_name_its_node_is_refused(tag: str) -> None:
    data = msgspec.msgpack.encode([NODE, 1, 0, HOUR, [tag, NODE, "", 0, []]])
    with pytest.raises(ProtocolError, match="does not name"):
        read(Record(data, b""))


def test_only_the_node_and_its_own_operator_may_sign() -> None:
    own, other = (Identity.from_seed(bytes([n]) * 32) for n in (1, 2))
    policy = TrustPolicy((Operator(own.node_id), Operator(other.node_id)))
    certificate = seal(Certificate(NODE, own.node_id, (), "n0", 0, HOUR, 1), own.sign)
    schedule = OutageSchedule(NODE, "n0", 0, (PlannedOutage(1, 2),), certificate)

    def refusal(author: str, **changes: object) -> str:
        body = msgspec.structs.replace(schedule, **changes)
        statement = Statement(NodeId(author), 1, 0, HOUR, body)
        return Trust(NodeId("me"), policy, verify).refusal(statement, 0)

    assert [refusal(NODE), refusal(own.node_id)] == ["", ""]
    assert {refusal(other.node_id), refusal("peer"), refusal(NODE, site="n1")} == {"not-entitled"}
    assert refusal("peer", certificate=None) == "no-certificate"


def test_cancellation_wins_in_either_order_of_arrival() -> None:
    author = Outages(NODE)
    planned = author.revised(MEMBER, [PlannedOutage(HOUR, 2 * HOUR)], 5)
    author.handle(StatementAccepted(NODE, planned, 5), 5)
    cancelled = author.revised(MEMBER, [], 0)  # by an operator whose clock is behind
    for order in ((planned, cancelled), (cancelled, planned)):
        outages = Outages(NodeId("me"))
        for schedule in order:
            outages.handle(StatementAccepted(NODE, schedule, 0), 9)
        assert outages.pending(NODE, 9) == []


def test_an_explanation_blames_the_outage_that_ends_a_path() -> None:
    plan = plan_from_contacts(["satellite", "satellite"], [(0, 1, 0, 60 * SECOND)], 1_000)
    plan = interrupted(plan, (Interruption(1, 10 * SECOND, 20 * SECOND, False),))
    answer = PlanPredictor(plan).route((0, 1), (0, plan.end), RouteQuery(explain=True)).answer
    assert "planned outage" in answer["explain"]["ends"]["why"]


@pytest.mark.parametrize("offset_s", [-60, -600])
def test_clock_offset_that_moves_an_outage_into_the_past_is_signalled(offset_s: int) -> None:
    outages = Outages(NodeId("me"))
    outage = PlannedOutage(HOUR + 55 * SECOND, HOUR + 65 * SECOND)
    outages.handle(StatementAccepted(NODE, OutageSchedule(NODE, "", 0, (outage,)), HOUR), HOUR)
    now = HOUR + 40 * SECOND
    assert outages.handle(ClockMeasured(NODE, offset_s * SECOND), now) == [OutagesChanged()]
    assert not outages.is_leaving(NODE)
    assert outages.next_deadline() is None
    assert outages.handle(ClockMeasured(NODE, offset_s * SECOND), now + SECOND) == []
