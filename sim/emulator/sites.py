"""Gives a site its network namespace, TUN device and addresses.

The device is configured with three kinds of rtnetlink(7) message. That needs neither pyroute2 nor
`ip`, so users have nothing to install, and it starts no process for each site.
"""

import errno
import fcntl
import os
import socket
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from meshd.host.workers.sandbox.syscalls import call
from sim.emulator.namespaces import NETWORK

TUN_PATH = "/dev/net/tun"
"""The device file through which TUN devices are created."""

DEVICE = "sky"
"""The name of the network interface at every site."""

FILES_PER_SITE = 5
"""Number of descriptors for a site: those of `OpenSite`, a program's output and a capture."""

_TUNSETIFF = 0x400454CA
"""The `ioctl` request that creates a TUN device (linux/if_tun.h)."""

_DEVICE_FLAGS = 0x0001 | 0x1000 | 0x4000
"""The flags IFF_TUN, IFF_NO_PI and IFF_VNET_HDR: IP packets follow the header of `offload.py`."""

_DEVICE_QUEUE_PACKETS = 10_000
"""Number of packets that the kernel holds while the packet loop is busy: 120 ms at 1 Gb/s."""

_SETTINGS = {
    "ipv4/tcp_rmem": "4096 131072 134217728",
    "ipv4/tcp_wmem": "4096 16384 67108864",
    "ipv4/tcp_no_metrics_save": "1",
    "ipv4/ip_default_ttl": "255",
    f"ipv6/conf/{DEVICE}/hop_limit": "255",
    f"ipv6/conf/{DEVICE}/disable_ipv6": "0",
    f"ipv6/conf/{DEVICE}/addr_gen_mode": "1",
    f"ipv6/conf/{DEVICE}/router_solicitations": "0",
}
"""Kernel settings of each site, below /proc/sys/net.

Linux's default send buffer of 4 MB would limit TCP to under 200 Mb/s between London and Sydney.
Cached metrics would make a flow depend on earlier ones. Paths can be longer than the default TTL of
64. The rest stops IPv6 from sending packets of its own.
"""

_NEW_LINK = 16
"""The rtnetlink message RTM_NEWLINK, which changes an interface (linux/rtnetlink.h)."""

_NEW_ADDRESS = 20
"""The rtnetlink message RTM_NEWADDR."""

_NEW_ROUTE = 24
"""The rtnetlink message RTM_NEWROUTE."""

_CREATE_AND_CONFIRM = 0x1 | 0x4 | 0x400
"""The netlink flags NLM_F_REQUEST, NLM_F_ACK and NLM_F_CREATE."""


class OpenSite(NamedTuple):
    """The descriptors that keep a site in existence."""

    network: int
    """The site's network namespace."""
    device: int
    """The non-blocking TUN device, from which the site's outgoing packets are read."""
    statistics: int
    """The site's /proc/net/dev, which counts the packets that the kernel dropped."""


def open_site(ipv4: bytes, ipv6: bytes) -> OpenSite:
    """Create a site with these packed addresses, and leave this process in its namespace.

    Raises:
        OSError: If the kernel refuses. A kernel without IPv6 gives a site with IPv4 alone.
    """
    call("unshare", NETWORK)
    network = os.open("/proc/self/ns/net", os.O_RDONLY)
    device = os.open(TUN_PATH, os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), _DEVICE_FLAGS))
    for name, value in _SETTINGS.items():
        with suppress(OSError):  # Older kernels lack some settings.
            Path("/proc/sys/net", name).write_text(value, "ascii")
    interface = socket.if_nametoindex(DEVICE)
    _bring_up(socket.if_nametoindex("lo"))
    _bring_up(interface)
    _connect(interface, socket.AF_INET, ipv4)
    try:
        _connect(interface, socket.AF_INET6, ipv6)
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
    return OpenSite(network, device, os.open("/proc/thread-self/net/dev", os.O_RDONLY))


def _bring_up(interface: int) -> None:
    link = struct.pack("BxHiII", socket.AF_UNSPEC, 0, interface, 1, 1)  # IFF_UP and its mask
    queue_length = _attribute(13, struct.pack("I", _DEVICE_QUEUE_PACKETS))  # IFLA_TXQLEN
    _request(_NEW_LINK, link + queue_length)


def _connect(interface: int, family: int, address: bytes) -> None:
    """Give an interface its address, and make it the default route of that address family."""
    header = struct.pack("4BI", family, 8 * len(address), 0x02, 0, interface)  # IFA_F_NODAD
    _request(_NEW_ADDRESS, header + _attribute(2, address))  # IFA_LOCAL
    # The route is in the main table (254), static (4), of link scope (253) and unicast (1).
    route = struct.pack("8BI", family, 0, 0, 0, 254, 4, 253, 1, 0)
    _request(_NEW_ROUTE, route + _attribute(4, struct.pack("I", interface)))  # RTA_OIF


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("HH", 4 + len(value), kind) + value


def _request(kind: int, body: bytes) -> None:
    """Send one rtnetlink message, and raise `OSError` if the kernel rejects it."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        kernel.send(struct.pack("IHHII", 16 + len(body), kind, _CREATE_AND_CONFIRM, 0, 0) + body)
        (status,) = struct.unpack_from("i", kernel.recv(4096), 16)
    if status:
        raise OSError(-status, os.strerror(-status), "rtnetlink")
