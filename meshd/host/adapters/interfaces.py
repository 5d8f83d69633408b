"""Finds this machine's IP addresses, to decide where a daemon listens and what it advertises."""

import errno
import socket
from collections.abc import Callable, Iterable, Mapping
from ipaddress import ip_address
from typing import Any

import psutil

from meshd.host.adapters.address import host_and_port, multiaddr_of
from protocols.bounds import ADDRESSES_MAX

Interfaces = Mapping[str, str]
"""A mapping from each local IP address to the name of its network interface."""


def read_interfaces() -> dict[str, str]:
    """Map the IP addresses of all active network interfaces to the names of the interfaces.

    Loopback and link-local addresses are omitted, because they are of no use to other machines.
    """
    down = {name for name, state in psutil.net_if_stats().items() if not state.isup}
    return {
        entry.address: name
        for name, entries in psutil.net_if_addrs().items()
        for entry in entries
        if name not in down and entry.family in (socket.AF_INET, socket.AF_INET6)
        if not (ip_address(entry.address).is_loopback or ip_address(entry.address).is_link_local)
    }


def own_ip(address: str) -> str | None:
    """Resolve a multiaddr to an IP address of this machine, or return None if it is not local.

    The call may block on a DNS lookup.
    """
    try:
        entries = socket.getaddrinfo(host_and_port(address)[0], 0, family_of(address))
    except OSError, UnicodeError:
        return None
    for family, _, _, _, where in sorted(entries):
        try:
            with socket.socket(family) as probe:
                probe.bind(where)
        except OSError as error:
            if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                continue
        return host_of_socket(where)
    return None


def host_of_socket(name: tuple[Any, ...]) -> str:
    """Return the IP address in a socket's name, with its zone if it has one: "fe80::1%eth0"."""
    if len(name) < 4 or not name[3]:
        return str(name[0])
    try:
        return f"{name[0]}%{socket.if_indextoname(name[3])}"
    except OSError:  # The interface has gone.
        return f"{name[0]}%{name[3]}"


def family_of(address: str) -> socket.AddressFamily:
    """Return the address family of a multiaddr: IPv4, IPv6, or unspecified for plain `/dns`."""
    version = address.split("/")[1].removesuffix("zone")[-1]
    return {"4": socket.AF_INET, "6": socket.AF_INET6}.get(version, socket.AF_UNSPEC)


def stand_in(address: str, interface: str | None, interfaces: Interfaces) -> str:
    """Return the IP address to listen on in place of one that this machine no longer has.

    The result is the current address of the same interface and IP version, or else 127.0.0.1. It is
    never on another interface, so a daemon inside a VPN is not exposed when the VPN goes down.
    """
    same = filter(_has_version_of(address), interfaces)
    return next((ip for ip in same if interfaces[ip] == interface), "127.0.0.1")


def dialable(bound: Iterable[str], interfaces: Interfaces) -> list[str]:
    """Convert listening addresses to addresses that other nodes can dial.

    The wildcards 0.0.0.0 and :: are expanded to this machine's own addresses. The result has no
    duplicates and at most `ADDRESSES_MAX` entries.
    """
    addresses: list[str] = []
    for address in bound:
        host, port = host_and_port(address)
        hosts = [host]
        if ip_address(host).is_unspecified:
            loopback = "::1" if ":" in host else "127.0.0.1"
            hosts = list(filter(_has_version_of(address), interfaces)) or [loopback]
        addresses += (multiaddr_of(each, port) for each in hosts)
    return list(dict.fromkeys(addresses))[:ADDRESSES_MAX]


def _has_version_of(address: str) -> Callable[[str], bool]:
    return lambda ip: (":" in ip) == (family_of(address) == socket.AF_INET6)
