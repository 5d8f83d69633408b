"""Host names of sites, and the DNS responder (RFC 1035) that resolves them in both directions.

Sites with programs are also listed in /etc/hosts. All others are looked up on demand, because a
file with a million satellites would make every lookup slow.
"""

import re
import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from meshd.base.names import fold
from protocols.errors import MeshError
from sim.emulator.addresses import GATEWAY_SITE, ipv4_of, ipv6_of, packed_address, site_of

_TABLE_SITES_MAX = 100_000
"""Largest sky whose host names are all tabulated. The satellites of larger skies are generated,
with names that are valid host names already."""

_LABEL_MAX = 63
"""Maximum length of a DNS label."""

_HEADER = struct.Struct("!6H")
"""A DNS header: the id, the flags, and the number of entries in each of the four sections."""

_ADDRESS_BYTES = {1: 4, 28: 16}
"""The length of an address in the record types A and AAAA."""

_POINTER = 12
"""The record type PTR, which gives the name of an address."""

_RESPONSE = 0x8580
"""The flags of an authoritative response from a server that offers recursion."""

_NO_SUCH_NAME = 3
"""The response code NXDOMAIN."""

_TTL_S = 3600
"""Time for which a client may cache an answer. Names never change during a run."""


class HostNames:
    """Maps sites to host names and back: "São Paulo" is `sao-paulo`.

    A site whose name gives no host name, or one that is taken, is `site-N` after its index.
    """

    def __init__(
        self, names: Sequence[str], stations: Iterable[int], index_of: Callable[[str], int]
    ) -> None:
        self._names = names
        self._index_of = index_of
        self._sites: dict[str, int] = {}
        everyone = range(len(names) if len(names) <= _TABLE_SITES_MAX else 0)
        for site in (*stations, *everyone):
            self._sites.setdefault(_label_of(names[site]), site)

    def name_of(self, site: int) -> str:
        """Return the host name of a site."""
        label = _label_of(self._names[site])
        return label if label and self._sites.get(label, site) == site else f"site-{site}"

    def site_named(self, name: str) -> int | None:
        """Return the site with a host name, ignoring case, or None if there is none."""
        label = fold(name)
        if label and label in self._sites:
            return self._sites[label]
        if numbered := re.fullmatch(r"site-([0-9]{1,9})", label):
            return self._known(int(numbered[1]))
        with suppress(MeshError):
            return self._index_of(name)
        return None

    def respond(self, query: bytes) -> bytes | None:
        """Return the response to a DNS query, or None if the datagram is not a query."""
        question = _parse_question(query)
        if question is None:
            return None
        labels, kind, end = question
        record = b""
        if labels[-1:] == ["arpa"]:
            site = self._known(site_of(_address_in(labels)))
            if site is not None and kind == _POINTER:
                name = self.name_of(site).encode()
                record = bytes([len(name)]) + name + b"\0"
        else:
            site = self.site_named(".".join(labels))
            if site is not None and kind in _ADDRESS_BYTES:
                record = packed_address(site, _ADDRESS_BYTES[kind])
        flags = _RESPONSE | (_NO_SUCH_NAME if site is None else 0)
        header = _HEADER.pack(_HEADER.unpack_from(query)[0], flags, 1, bool(record), 0, 0)
        # The answer's name is a pointer to that of the question, which follows the header.
        answer = struct.pack("!3HIH", 0xC000 | _HEADER.size, kind, 1, _TTL_S, len(record))
        return header + query[_HEADER.size : end] + (record and answer + record)

    def _known(self, site: int | None) -> int | None:
        return site if site is not None and site < len(self._names) else None


def hosts_file(names: Mapping[int, str]) -> str:
    """Return the text of /etc/hosts for the sites with these host names."""
    lines = ["127.0.0.1 localhost", "::1 localhost ip6-localhost ip6-loopback"]
    for site, name in (*names.items(), (GATEWAY_SITE, "_gateway")):
        lines += [f"{ipv4_of(site)} {name}", f"{ipv6_of(site)} {name}"]
    return "".join(f"{line}\n" for line in lines)


def _label_of(name: str) -> str:
    """Return a name as a DNS label, or "" if resolvers would take that for an address."""
    label = re.sub(r"[^a-z0-9]+", "-", fold(name))[:_LABEL_MAX].strip("-")
    return "" if re.fullmatch(r"[0-9]+|0x[0-9a-f]+|localhost", label) else label


def _parse_question(query: bytes) -> tuple[list[str], int, int] | None:
    """Return the labels and the record type of a query's question, and the offset of its end."""
    if len(query) < _HEADER.size or query[2] & 0xF8 or _HEADER.unpack_from(query)[2] != 1:
        return None
    labels = []
    at = _HEADER.size
    while at < len(query) and 0 < query[at] <= _LABEL_MAX:
        labels.append(query[at + 1 : at + 1 + query[at]].decode(errors="replace").lower())
        at += 1 + query[at]
    if at + 5 > len(query) or query[at]:
        return None
    return labels, int.from_bytes(query[at + 1 : at + 3], "big"), at + 5


def _address_in(labels: Sequence[str]) -> str:
    """Return the address that a name below in-addr.arpa or ip6.arpa spells backwards."""
    parts = labels[-3::-1]
    if labels[-2:] == ["ip6", "arpa"]:
        return ":".join("".join(parts[at : at + 4]) for at in range(0, len(parts), 4))
    return ".".join(parts)
