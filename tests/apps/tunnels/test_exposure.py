"""Tests of the syntax of exposed targets and forwards, and of the addresses that a rule allows."""

import pytest
from msgspec.structs import astuple, replace

from meshd.apps.tunnels.exposure import exposures_for, parse_exposure, parse_forward
from protocols.errors import InputError
from protocols.types import NodeId


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("80", "localhost:80/tcp"),
        (" 5000-5010/UDP ", "localhost:5000-5010/udp"),
        ("DB.internal:5432", "db.internal:5432/tcp"),
        ("10.0.0.0/8:22/tcp", "10.0.0.0/8:22/tcp"),
        ("[::1]:80", "[::1]:80/tcp"),
        ("DB.example.:5432", "db.example.:5432/tcp"),
    ],
)
def test_an_exposure_is_read_as_it_is_shown(text: str, shown: str) -> None:
    assert str(parse_exposure(text)) == str(parse_exposure(shown)) == shown


@pytest.mark.parametrize("text", ["", "0", "65536", "http", "80-", ":80", "a:b:80", "a b:1", "80:"])
def test_what_is_no_exposure_is_refused(text: str) -> None:
    with pytest.raises(InputError, match=r"port|PORT"):
        parse_exposure(text)


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        ("8080:New York:80", ("127.0.0.1", 8080, "New York", "localhost", 80, "tcp")),
        ("0:a:db:5432", ("127.0.0.1", 0, "a", "db", 5432, "tcp")),
        ("[::1]:53:a:[::2]:53/udp", ("::1", 53, "a", "::2", 53, "udp")),
    ],
)
def test_a_forward_is_written_as_for_ssh(text: str, fields: tuple[object, ...]) -> None:
    assert astuple(parse_forward(text)) == fields


@pytest.mark.parametrize(
    "text", ["", "8080", "8080:a", "a:80", "8080::80", "8080:a:0", "1:a:b:c:2"]
)
def test_what_is_no_forward_is_refused(text: str) -> None:
    with pytest.raises(InputError):
        parse_forward(text)


@pytest.mark.parametrize(
    ("exposed", "host", "address", "is_admitted"),
    [
        ("80", "localhost", "127.0.0.1", True),
        ("80", "localhost", "127.0.0.2", False),
        ("public:80", "a.example", "1.2.3.4", True),
        ("public:80", "a.example", "127.0.0.1", False),
        ("public:80", "a.example", "::ffff:10.0.0.1", False),
        ("public:80", "a.example", "169.254.1.1", False),
        ("10.0.0.0/8:80", "db", "10.1.2.3", True),
        ("10.0.0.0/8:80", "db", "::1", False),
        ("db:80", "DB", "10.1.2.3", True),
        ("db:80", "other", "10.1.2.3", False),
    ],
)
def test_the_address_that_a_name_led_to_decides(
    exposed: str, host: str, address: str, is_admitted: bool
) -> None:
    assert parse_exposure(exposed).admits(host, address) == is_admitted


def test_node_port_and_transport_must_all_fit() -> None:
    a = NodeId("a")
    b = NodeId("b")
    rules = [replace(parse_exposure("80-81"), nodes=(a,))]
    asked = ((a, "tcp", 81), (b, "tcp", 81), (a, "udp", 81), (a, "tcp", 82))
    assert [bool(exposures_for(rules, *each)) for each in asked] == [True, False, False, False]
    assert not rules[0].may_admit("a.example")
