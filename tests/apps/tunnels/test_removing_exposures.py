"""`meshd tunnel expose --remove` takes away exactly what it names."""

from random import Random

import pytest

from meshd.apps.tunnels.exposure import (
    Exposure,
    as_exposed,
    exposures_for,
    parse_exposure,
    parse_forward,
    wider_rule,
    with_rules,
    without_rules,
)
from protocols.errors import MeshError
from protocols.types import NodeId

NODES = tuple(map(NodeId, "abc"))


def allowed(rules: list[Exposure]) -> set[tuple[str, str, int, str]]:
    """Return every node, transport, port and address that the rules allow, by brute force."""
    return {
        (node, transport, port, address)
        for node in (*NODES, NodeId("other"))
        for transport in ("tcp", "udp")
        for port in range(1, 6)
        for rule in exposures_for(rules, node, transport, port)
        for address in ("127.0.0.1", "10.0.0.1")
        if rule.admits(address, address)
    }


@pytest.mark.long
def test_a_removal_is_the_set_difference_or_is_refused() -> None:
    rng = Random(1)

    def sample() -> Exposure:
        host = rng.choice(["localhost", "127.0.0.1", "127.0.0.1/32", "10.0.0.1"])
        first, last = sorted(rng.choices(range(1, 6), k=2))
        nodes = tuple(rng.sample(NODES, rng.randrange(4)))
        return Exposure(host, first, last, rng.choice(["tcp", "tcp", "udp"]), nodes)

    outcomes = set()
    for _ in range(120):
        rules = [sample() for _ in range(3)]
        removal = sample()
        try:
            after = without_rules(rules, [removal])
        except MeshError as error:
            outcomes.add(error.code)
        else:
            outcomes.add("removed")
            assert allowed(after) == allowed(rules) - allowed([removal]) != allowed(rules)
    assert outcomes == {"removed", "not-exposed", "exposed-to-all"}


@pytest.mark.parametrize(
    ("rule", "removed", "is_wider"),
    [
        ("10.0.0.0/8:20-30", "10.1.0.0/16:22", True),
        ("127.0.0.0/8:22", "22", True),
        ("10.0.0.0/8:23", "10.0.0.1:22", False),
        ("10.0.0.1:22", "10.0.0.0/8:22", False),
        ("10.0.0.0/8:22", "db.internal:22", False),
    ],
)
def test_a_network_that_still_allows_a_target_is_found(
    rule: str, removed: str, is_wider: bool
) -> None:
    assert (wider_rule([parse_exposure(rule)], parse_exposure(removed)) is not None) == is_wider


@pytest.mark.parametrize("text", ["80:a:81", "[::1]:80:New York:[fd00::1]:53/udp", "0:[a:b]:db:1"])
def test_a_forward_is_written_as_it_is_read(text: str) -> None:
    assert parse_forward(str(parse_forward(text))) == parse_forward(text)


def test_a_final_dot_names_the_same_host_but_never_widens_a_rule() -> None:
    plain, dotted = map(parse_exposure, ("db.test:80", "db.test.:80"))
    for rule, other in ((plain, dotted), (dotted, plain)):
        assert as_exposed([rule], other.host.upper()) == rule.host
        assert with_rules([rule], [other]) == [other]
        assert without_rules([rule], [other]) == []
    assert as_exposed([plain], "db.test..") == "db.test.."
    assert len(with_rules([parse_exposure("public:80")], [parse_exposure("public.:80")])) == 2
