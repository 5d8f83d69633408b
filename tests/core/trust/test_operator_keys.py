"""Who may join or retire the keys of an operator, and what the keys count for afterwards."""

from itertools import pairwise, permutations

import msgspec
import pytest

from meshd.core import StatementAccepted
from meshd.core.trust.certificates import latest_certificates, reissued, seal, supersedes
from meshd.core.trust.operator_keys import consent_to, sign_retirement, sign_succession
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.trust import Trust
from meshd.scheduler.jobs.ownership import Ownership, trusts_others
from protocols.bounds import RECORD_BYTES_MAX
from protocols.certificate import CertificateRevocation, TokenRevocation, decode_certificate
from protocols.errors import ProtocolError
from protocols.record import Body, Record, Statement, read, sign
from protocols.sky import SkyManifest
from protocols.succession import KEPT_MAX, SUCCESSIONS_MAX, Succession
from protocols.types import HOUR, NodeId
from sim.engine.identity import modelled_signer, modelled_verifier
from tests.core.trust.trust_policies import EVER, Authority, hash_of, trusting

ME, NODE, OLD, NEW, NEWER, OTHER, THIEF = map(
    NodeId, ("me", "node", "old", "new", "newer", "other", "thief")
)
NOW = HOUR


def succession(old: NodeId, new: NodeId, *, consent_by: NodeId | None = None) -> Record:
    consent = consent_to(old, new, modelled_signer(consent_by or new))
    return sign_succession(old, consent, modelled_signer(old))


def retirement(author: NodeId, key: NodeId, *in_force: Record) -> Record:
    (record,) = sign_retirement(author, key, in_force, modelled_signer(author))
    return record


def says(author: NodeId, body: Body) -> Record:
    return sign(Statement(author, 1, 0, EVER, body), modelled_signer(author))


def knowing(*records: Record, operators: tuple[NodeId, ...] = (OLD,)) -> Trust:
    mine = Authority(operators[0]).certify(ME)
    trust = trusting(ME, *map(Authority, operators), mine=mine)
    trust.learn_keys(records)
    return trust


def refusal(trust: Trust, record: Record) -> str:
    return trust.refusal(read(record), NOW, record)


def link_refusal(trust: Trust, key: NodeId, node: NodeId = NODE) -> str:
    try:
        trust.check_neighbour(node, Authority(key).certify(node), NOW)
    except ProtocolError as error:
        return error.code
    return ""


FIRST = succession(OLD, NEW)
SECOND = succession(NEW, NEWER)
RETIREMENT = retirement(NEW, OLD, FIRST)


def test_a_successor_is_the_same_operator_under_the_old_id() -> None:
    assert link_refusal(knowing(), NEW) == "not-trusted"
    trust = knowing(FIRST)
    assert link_refusal(trust, NEW) == ""
    assert trust.operator_of(NODE) == trust.operator_of(ME) == OLD
    assert trust.sky_authority(NEW, None, NOW).operator == trust.policy.owner_of("any") == OLD


@pytest.mark.parametrize("configured", [OLD, NEW, NEWER])
def test_the_keys_depend_on_neither_the_order_nor_the_configured_key(configured: NodeId) -> None:
    last = retirement(NEWER, NEW, FIRST, SECOND, RETIREMENT)
    for records in permutations((FIRST, SECOND, RETIREMENT, last)):
        keys = knowing(*records, operators=(configured,)).policy.keys
        assert (keys.identity(NEWER), keys.in_use(OLD)) == (OLD, [NEWER])


@pytest.mark.parametrize(
    ("record", "code"),
    [
        (succession(THIEF, OLD, consent_by=THIEF), "no-consent"),
        (succession(OTHER, OLD, consent_by=OTHER), "no-consent"),
        (succession(OLD, OTHER, consent_by=OLD), "no-consent"),
        (sign_succession(THIEF, read(FIRST).body, modelled_signer(THIEF)), "no-consent"),
        (succession(ME, THIEF), "not-trusted"),
        (says(OLD, consent_to(OLD, THIEF, modelled_signer(THIEF))), "not-entitled"),
        (retirement(OTHER, OLD), "not-entitled"),
        (retirement(ME, OLD), "not-entitled"),
        (retirement(OLD, NEW), "not-entitled"),
        (retirement(NEW, NEW), "not-entitled"),
    ],
    ids=[
        *("stranger", "trusted foreigner", "unwilling successor", "replayed consent", "node's key"),
        *("would expire", "foreign retirement", "node retires", "old retires new", "only key"),
    ],
)
def test_a_statement_without_the_right_changes_nothing(record: Record, code: str) -> None:
    trust = knowing(FIRST, operators=(OLD, OTHER))
    before = trust.policy
    assert refusal(trust, record) == code
    trust.learn_keys([record])
    assert trust.policy is before


def test_forged_and_malformed_records_of_a_handshake_are_ignored() -> None:
    forged = sign_succession(OLD, read(succession(OLD, THIEF)).body, modelled_signer(THIEF))
    other_kind = says(OLD, CertificateRevocation(NODE, 1))
    trust = knowing(forged, Record(b"\xc1", b""), other_kind, FIRST)
    assert trust.policy.keys.of(OLD) == (OLD, NEW)


def test_a_foreign_operator_stays_foreign_with_its_successor() -> None:
    trust = knowing(succession(OTHER, NEWER), operators=(OLD, OTHER))
    assert link_refusal(trust, NEWER) == ""
    assert trust.operator_of(NODE) == OTHER != trust.operator_of(ME)
    assert trust.own_successions() == ()


def test_work_recorded_before_a_merge_belongs_to_the_merged_operator() -> None:
    trust = knowing(operators=(OLD, OTHER, THIEF))
    assert link_refusal(trust, OTHER) == ""
    ownership = Ownership(ME, trust)
    assert not ownership.has_say(NODE, NodeId("forgotten"), OLD)
    trust.learn_keys([succession(OTHER, OLD)])
    assert ownership.has_say(NODE, NodeId("forgotten"), OLD)
    assert not trusts_others(knowing(succession(OTHER, OLD), operators=(OLD, OTHER)).policy)


@pytest.mark.parametrize(("author", "key"), [(OLD, NEW), (NEW, OLD)])
def test_a_revocation_covers_all_keys_of_its_operator(author: NodeId, key: NodeId) -> None:
    trust = knowing(operators=(author,))
    for body in (CertificateRevocation(NODE, hash_of(NODE)), TokenRevocation("0" * 16, EVER)):
        trust.handle(StatementAccepted(author, body, 0), NOW)
    trust.learn_keys([FIRST])
    assert link_refusal(trust, key) == "certificate-revoked"
    assert trust.is_token_revoked(key, "0" * 16)


def test_a_serial_number_without_a_node_revokes_no_node_of_a_merged_operator() -> None:
    trust = knowing(succession(OTHER, OLD))
    trust.handle(StatementAccepted(OTHER, CertificateRevocation(None, hash_of(NODE)), 0), NOW)
    assert (link_refusal(trust, OLD), link_refusal(trust, OTHER)) == ("", "certificate-revoked")


@pytest.mark.parametrize(
    "record",
    [
        succession(OLD, THIEF),
        succession(THIEF, OLD),
        retirement(OLD, NEW),
        says(OLD, CertificateRevocation(ME, hash_of(ME))),
        says(OLD, SkyManifest((), None)),
        says(THIEF, SkyManifest((), Authority(OLD).certify(THIEF, roles=("elements",)))),
    ],
    ids=["successor", "consent", "retirement", "revocation", "sky", "certified sky"],
)
def test_a_retired_key_signs_nothing_new_even_with_an_old_date(record: Record) -> None:
    trust = knowing(FIRST, RETIREMENT)
    assert refusal(trust, record) == "key-retired"
    trust.learn_keys([record, FIRST])
    assert trust.policy.keys.in_use(OLD) == [NEW]
    assert link_refusal(trust, OLD) == "key-retired"


def test_a_retirement_keeps_more_statements_than_fit_into_one_record() -> None:
    revocations = [says(OLD, CertificateRevocation(NODE, n)) for n in range(KEPT_MAX + 1)]
    pages = sign_retirement(NEW, OLD, revocations, modelled_signer(NEW))
    assert [len(each.statement) <= RECORD_BYTES_MAX for each in pages] == [True, True]
    trust = knowing(FIRST, *pages)
    assert {refusal(trust, each) for each in revocations} == {""}


def test_the_successions_of_one_operator_are_bounded() -> None:
    keys = [OLD, *(NodeId(f"key-{n}") for n in range(SUCCESSIONS_MAX + 1))]
    records = [succession(*pair) for pair in pairwise(keys)]
    trust = knowing(*records, operators=(OLD, OTHER))
    assert refusal(trust, records[-1]) == "successions-full"
    assert refusal(trust, records[0]) == refusal(trust, succession(OTHER, NEW)) == ""


def test_a_reissued_certificate_undoes_no_later_change() -> None:
    policy = knowing(FIRST).policy
    first = decode_certificate(Authority(OLD).certify(NODE, roles=("elements",), issued_at=5))
    later = decode_certificate(Authority(OLD).certify(NODE, issued_at=9))
    assert supersedes(reissued(first, NEW), first, policy)
    assert not supersedes(first, reissued(first, NEW), policy)
    assert not supersedes(reissued(first, NEW), later, policy)


def test_a_daemon_cannot_have_a_forged_or_foreign_certificate_reissued() -> None:
    genuine = Authority(OLD).certify(NODE, issued_at=5)
    plain = decode_certificate(Authority(OLD).certify(NODE, roles=("elements",), issued_at=9))
    shown = [genuine, seal(plain, modelled_signer(NODE)), Authority(OTHER).certify(THIEF)]
    latest = latest_certificates((), shown, knowing(FIRST).policy, modelled_verifier())
    assert latest == {NODE: decode_certificate(genuine)}


def test_a_recording_can_hold_a_policy_with_its_keys() -> None:
    policy = knowing(FIRST, RETIREMENT).policy
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(policy), type=TrustPolicy) == policy


def test_a_tag_must_name_the_successor() -> None:
    body = ("successor/thief", *msgspec.structs.astuple(Succession(NEW, b"")))
    with pytest.raises(ProtocolError, match="does not name its subject"):
        read(Record(msgspec.msgpack.encode((OLD, 1, 0, EVER, body)), b""))
