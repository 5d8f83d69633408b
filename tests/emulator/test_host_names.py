"""Sites have host names that resolve in both directions, and refusals say what to do."""

import errno
import struct
import sys
from ipaddress import ip_address

import pytest

from protocols.errors import InputError, NotFound
from sim.emulator import support
from sim.emulator.addresses import ipv4_of, ipv6_of
from sim.emulator.names import HostNames

NAMES = ("ISS (ZARYA)", "iss-zarya", "25544", "東京", "São Paulo", "localhost")


def unknown(name: str) -> int:
    raise NotFound("unknown-site", name)


HOSTS = HostNames(NAMES, [4, 5], unknown)


def query(name: str, kind: int) -> bytes:
    labels = b"".join(bytes([len(each)]) + each.encode() for each in name.split("."))
    return struct.pack("!6H", 77, 0x100, 1, 0, 0, 0) + labels + struct.pack("!B2H", 0, kind, 1)


def ask(name: str, kind: int) -> tuple[int, bytes]:
    """Return the response code, and the data of the answer."""
    question = query(name, kind)
    response = HOSTS.respond(question)
    assert response is not None
    assert response[:2] == question[:2]
    return response[3] & 15, response[len(question) + 12 :]


def test_every_site_has_a_host_name_of_its_own() -> None:
    names = [HOSTS.name_of(site) for site in range(len(NAMES))]
    assert names == ["iss-zarya", "site-1", "site-2", "site-3", "sao-paulo", "site-5"]
    assert [HOSTS.site_named(name.upper()) for name in names] == list(range(len(NAMES)))


@pytest.mark.parametrize(("kind", "address"), [(1, ipv4_of(4)), (28, ipv6_of(4))])
def test_names_resolve_in_both_directions(kind: int, address: str) -> None:
    assert ask("Sao-Paulo", kind) == (0, ip_address(address).packed)
    assert ask(ip_address(address).reverse_pointer, 12) == (0, b"\x09sao-paulo\0")


def test_an_unknown_name_differs_from_a_missing_record() -> None:
    assert ask("sao-paulo", 15) == (0, b"")
    for name in ("atlantis", "site-6", "arpa", "ip6.arpa", ip_address(ipv4_of(6)).reverse_pointer):
        assert ask(name, 12) == (3, b"")


def test_a_datagram_that_is_no_whole_query_gets_no_response() -> None:
    whole = query("sao-paulo", 1)
    assert [HOSTS.respond(whole[:size]) for size in range(len(whole))] == [None] * len(whole)
    assert HOSTS.respond(HOSTS.respond(whole) or whole) is None


@pytest.mark.parametrize(
    ("number", "where", "remedy"),
    [
        (errno.ENOENT, "/dev/net/tun", "modprobe tun"),
        (errno.EACCES, "/dev/net/tun", "chmod 666"),
        (errno.EPERM, "unshare", "allow user namespaces"),
        (errno.ENOSPC, "unshare", "max_user_namespaces"),
        (errno.EMFILE, "/dev/net/tun", "ulimit"),
    ],
)
def test_a_refusal_names_its_remedy(number: int, where: str, remedy: str) -> None:
    assert remedy in support.explain(OSError(number, "refused", where))


def test_macos_is_sent_to_a_virtual_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(support, "missing_support", support.missing_support.__wrapped__)
    with pytest.raises(InputError, match="Linux virtual machine"):
        support.require_support()
