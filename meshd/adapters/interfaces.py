"""This machine's addresses: where a daemon can listen now, and what it announces to others."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Iterable, Mapping
from ipaddress import ip_address

import psutil

from meshd.adapters.address import host_and_port, multiaddr_of
from protocols.bounds import ADDRESSES_MAX

Interfaces = Mapping[str, str]
"""The name of the interface of each IP address."""


def read_interfaces() -> dict[str, str]:
    """Of interfaces that are up, without addresses that mean nothing on another machine."""
    down = {name for name, state in psutil.net_if_stats().items() if not state.isup}
    return {
        entry.address: name
        for name, entries in psutil.net_if_addrs().items()
        for entry in entries
        if name not in down and entry.family in (socket.AF_INET, socket.AF_INET6)
        if not (ip_address(entry.address).is_loopback or ip_address(entry.address).is_link_local)
    }


def own_ip(address: str) -> str | None:
    """The IP address of this machine that an address stands for, if any. A name may block."""
    try:
        entries = socket.getaddrinfo(host_and_port(address)[0], 0, family_of(address))
    except (OSError, UnicodeError):
        return None
    for family, _, _, _, where in sorted(entries):
        try:
            with socket.socket(family) as probe:
                probe.bind(where)
        except OSError as error:
            if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                continue
        return str(where[0])
    return None


def family_of(address: str) -> socket.AddressFamily:
    """What `/ip4`, `/dns6` or `/dns` asks for."""
    version = address.split("/")[1][-1]
    return {"4": socket.AF_INET, "6": socket.AF_INET6}.get(version, socket.AF_UNSPEC)


def stand_in(address: str, interface: str | None, interfaces: Interfaces) -> str:
    """The IP address to use for one that is gone: the new one of its interface, else loopback.

    Never one of another interface: a daemon inside a VPN must not appear outside when that is down.
    """
    same = filter(_has_version_of(address), interfaces)
    return next((ip for ip in same if interfaces[ip] == interface), "127.0.0.1")


def dialable(bound: Iterable[str], interfaces: Interfaces) -> list[str]:
    """The addresses, with 0.0.0.0 and :: replaced by those of this machine."""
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
