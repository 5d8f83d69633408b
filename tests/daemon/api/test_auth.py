"""A capability allows only what its operator granted, and attenuation can only restrict it."""

import itertools
from types import SimpleNamespace

import biscuit_auth
import pytest

from meshd.daemon.api import auth as capabilities
from meshd.daemon.api.auth import AccessRequest, Capability, CapabilityBounds, attenuate, grant
from protocols.errors import InputError, MeshError
from protocols.types import HOUR, SECOND, NodeId
from tests.daemon.api.capability_checks import ACME, CLIENT, OTHER_SEED, RIVAL, SEED, T0, code

THIEF = NodeId("12D3KooWThief")
"""Peer id of a client that presents another client's capability."""

WIDE = CapabilityBounds(T0 + HOUR)
"""Restrictions that consist only of an expiry one hour after `T0`."""


SUBMIT = AccessRequest("submit", CLIENT, "onnx")
"""A request by `CLIENT` to submit an ONNX job."""

PUT = AccessRequest("put", CLIENT)
"""A request by `CLIENT` to upload a blob."""


def test_a_capability_holds_until_it_expires() -> None:
    token = grant(SEED, WIDE)
    assert code(token, SUBMIT) == code(token, PUT) == "ok"
    assert code(token, SUBMIT, now=T0 + HOUR - SECOND) == "ok"
    assert code(token, SUBMIT, now=T0 + HOUR) == "capability-refused"
    assert Capability.read(token, (RIVAL, ACME)).operator == ACME


@pytest.mark.parametrize(
    ("bounds", "request_", "shards", "expected"),
    [
        (CapabilityBounds(kinds=("onnx",)), SUBMIT, 1, "ok"),
        (CapabilityBounds(kinds=("command", "wasm")), SUBMIT, 1, "capability-refused"),
        (CapabilityBounds(kinds=("command",)), PUT, 1, "ok"),
        (CapabilityBounds(slots=4), SUBMIT, 4, "ok"),
        (CapabilityBounds(slots=4), SUBMIT, 5, "capability-refused"),
        (CapabilityBounds(slots=4), PUT, 5, "ok"),
        (CapabilityBounds(client=CLIENT), SUBMIT, 1, "ok"),
        (
            CapabilityBounds(client=CLIENT),
            AccessRequest("submit", THIEF, "onnx"),
            1,
            "capability-refused",
        ),
        (CapabilityBounds(client=CLIENT), AccessRequest("put", THIEF), 1, "capability-refused"),
    ],
)
def test_each_bound_holds_when_granted_and_when_narrowed(
    bounds: CapabilityBounds, request_: AccessRequest, shards: int, expected: str
) -> None:
    assert code(grant(SEED, bounds), request_, shards) == expected
    assert code(attenuate(grant(SEED, WIDE), ACME, bounds), request_, shards) == expected


def test_narrowing_never_widens() -> None:
    """Neither a looser restriction nor a fact added by the holder extends a capability."""
    token = attenuate(
        attenuate(grant(SEED, WIDE), ACME, CapabilityBounds(slots=2)),
        ACME,
        CapabilityBounds(slots=9),
    )
    assert code(token, SUBMIT, 2) == "ok"
    assert code(token, SUBMIT, 3) == "capability-refused"
    key = biscuit_auth.PublicKey.from_bytes(
        capabilities.public_key_of(ACME), biscuit_auth.Algorithm.Ed25519
    )
    forged = biscuit_auth.Biscuit.from_base64(
        grant(SEED, CapabilityBounds(kinds=("wasm",))), key
    ).append(biscuit_auth.BlockBuilder('kind("wasm"); right("all"); time(2000-01-01T00:00:00Z);'))
    assert code(forged.to_base64(), SUBMIT) == "capability-refused"


def test_a_narrowed_capability_keeps_its_name() -> None:
    first = grant(SEED, WIDE)
    second = grant(SEED, WIDE)
    names = [
        Capability.read(token, (ACME,)).name
        for token in (first, attenuate(first, ACME, CapabilityBounds(slots=2)), second)
    ]
    assert names[0] == names[1] != names[2]


def test_only_operators_that_are_trusted_can_grant() -> None:
    for token, expected in (
        ("", "no-capability"),
        ("nonsense", "bad-capability"),
        (grant(OTHER_SEED, WIDE), "bad-capability"),
        (grant(SEED, WIDE)[:-8], "bad-capability"),
    ):
        with pytest.raises(MeshError) as refused:
            Capability.read(token, (ACME,))
        assert refused.value.code == expected
    with pytest.raises(InputError):
        attenuate("nonsense", ACME, WIDE)


def test_a_check_over_its_time_limit_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(capabilities, "TIME_MAX_NS", 0)
    assert code(grant(SEED, WIDE), SUBMIT) == "capability-refused"


@pytest.mark.parametrize(
    ("stalls", "cpu_share", "expected"), [(1, 0, "ok"), (5, 0, "ok"), (5, 1, "capability-refused")]
)
def test_only_cpu_time_counts_against_a_token(monkeypatch, stalls, cpu_share, expected):
    """The first evaluations run into the library's limit on wall time, which is set to nothing."""
    token = grant(SEED, WIDE)
    passed_ns = 0
    evaluations = itertools.count()

    class StallingBuilder:
        def __init__(self, *arguments):
            self._builder = real_builder(*arguments)
            self.limits = self._builder.limits

        def set_limits(self, limits):
            self._time = limits.max_time

        def build(self, biscuit):
            nonlocal passed_ns
            is_stalled = next(evaluations) < stalls
            passed_ns += is_stalled * capabilities.TIME_MAX_NS
            limits = self.limits()
            limits.max_time = self._time * (not is_stalled)
            self._builder.set_limits(limits)
            return self._builder.build(biscuit)

    real_builder = biscuit_auth.AuthorizerBuilder
    clocks = SimpleNamespace(
        monotonic_ns=lambda: passed_ns, thread_time_ns=lambda: cpu_share * passed_ns
    )
    monkeypatch.setattr(biscuit_auth, "AuthorizerBuilder", StallingBuilder)
    monkeypatch.setattr(capabilities, "time", clocks)
    assert code(token, SUBMIT) == expected


def test_a_token_with_costly_rules_is_refused() -> None:
    key = biscuit_auth.PublicKey.from_bytes(
        capabilities.public_key_of(ACME), biscuit_auth.Algorithm.Ed25519
    )
    facts = "".join(f"n({k});" for k in range(200))
    rules = "pair($a, $b) <- n($a), n($b);"
    bomb = biscuit_auth.Biscuit.from_base64(grant(SEED, WIDE), key).append(
        biscuit_auth.BlockBuilder(facts + rules)
    )
    assert code(bomb.to_base64(), SUBMIT) == "capability-refused"


@pytest.mark.parametrize(
    ("rights", "bounds"),
    [
        (("read", "manage"), CapabilityBounds(client=CLIENT)),
        (("work",), CapabilityBounds(client=CLIENT)),
        (("read",), CapabilityBounds(kinds=("wasm",))),
        (("infer",), CapabilityBounds(slots=1)),
        (("infer",), CapabilityBounds(priority_max=0)),
        (("work",), CapabilityBounds(priority_max=10)),
        (("submit",), CapabilityBounds(kinds=("python",))),
        (("submit",), CapabilityBounds(slots=1 << 63)),
    ],
)
def test_a_bound_that_cannot_be_enforced_is_refused(rights, bounds) -> None:
    with pytest.raises(InputError) as made:
        grant(SEED, bounds, rights)
    with pytest.raises(InputError) as narrowed:
        attenuate(grant(SEED, WIDE, rights), ACME, bounds)
    assert made.value.code == narrowed.value.code == "bad-bound"


def test_a_holder_changes_neither_user_nor_name_nor_rights() -> None:
    original = Capability.read(grant(SEED, WIDE, ("work",)), (ACME,))
    facts = biscuit_auth.BlockBuilder(f'user("{"0" * 16}"); label("root"); right("manage");')
    forged = Capability.read(original._token.append(facts).to_base64(), (ACME,))
    assert (forged.user, forged.label, forged.rights) == (original.id, "", {"work"})
