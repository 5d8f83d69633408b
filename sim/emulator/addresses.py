"""The IPv4 and IPv6 address of each site, which are derived from its index in the sky.

No table is kept, so a site costs nothing until it is named. Site 0 is 10.0.0.1 and fd00:5a7::1.
"""

from ipaddress import IPv4Network, IPv6Network, ip_address

IPV4_NETWORK = IPv4Network("10.0.0.0/8")
"""The private network (RFC 1918) that holds the IPv4 address of every site."""

IPV6_NETWORK = IPv6Network("fd00:5a7::/64")
"""The network of unique local addresses (RFC 4193) that holds the IPv6 address of every site."""

SITES_MAX = IPV4_NETWORK.num_addresses - 2
"""Maximum number of sites. The network's own address and its broadcast address are not used."""

GATEWAY_SITE = SITES_MAX - 1
"""The index whose addresses send the network's own errors, and whose IPv4 address resolves names.

A site's own address would not do: Linux ignores errors from it, and its port 53 is for programs.
"""

_FIRST = {4: int(IPV4_NETWORK[1]), 16: int(IPV6_NETWORK[1])}
"""The address of site 0 as a number, for each length of an address in bytes."""


def ipv4_of(site: int) -> str:
    """Return the IPv4 address of a site, such as "10.0.0.1"."""
    return str(ip_address(packed_address(site, 4)))


def ipv6_of(site: int) -> str:
    """Return the IPv6 address of a site, such as "fd00:5a7::1"."""
    return str(ip_address(packed_address(site, 16)))


def packed_address(site: int, length: int) -> bytes:
    """Return a site's address as it stands in a header: `length` is 4 for IPv4, 16 for IPv6."""
    assert 0 <= site < SITES_MAX
    return (_FIRST[length] + site).to_bytes(length, "big")


def site_of(address: str | bytes) -> int | None:
    """Return the index of the site that has a textual or packed address, or None if none can.

    The caller compares the index with the number of sites in its sky.
    """
    try:
        packed = ip_address(address).packed
    except ValueError:
        return None
    site = int.from_bytes(packed, "big") - _FIRST[len(packed)]
    return site if 0 <= site < SITES_MAX else None
