"""`LocalPorts`, the addresses that the programs of one simulation have on this computer."""

import os
import socket
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from weakref import WeakKeyDictionary

_ANY_HOST = ("", "0.0.0.0", "::")
"""The hosts with which a server binds every interface."""


@dataclass(frozen=True, slots=True)
class Binding:
    """The address that a program has bound a socket to, and the program's node."""

    node: str
    address: Any


class LocalPorts:
    """Tells the sockets of programs from all others. The nodes share this computer's ports."""

    def __init__(self) -> None:
        self.used: set[object] = set()
        """The ports and paths that the programs' sockets have had, including those of clients."""
        self.served: set[object] = set()
        """The ports and paths that programs have bound."""
        self._bindings: WeakKeyDictionary[socket.socket, Binding] = WeakKeyDictionary()

    def add_server(self, channel: socket.socket, node: str) -> None:
        """Note a socket that a program has bound."""
        address = channel.getsockname()
        self.used.add(port_of(address))
        self.served.add(port_of(address))
        self._bindings[channel] = Binding(node, _absolute(address))

    def holders(self, address: Any, kind: int) -> set[str]:
        """Return the nodes whose programs have an open socket of some type at an address."""
        wanted = _absolute(address)
        return {
            binding.node
            for channel, binding in list(self._bindings.items())
            if channel.fileno() >= 0 and channel.type == kind and _overlap(binding.address, wanted)
        }

    def is_inside(self, channel: socket.socket) -> bool:
        """Return whether a socket is a program's server, or leads to one."""
        try:
            own = channel.getsockname()
        except OSError:  # It is closed.
            return False
        peer = peer_of(channel)
        if not peer:
            return bool(own) and port_of(own) in self.served
        return is_local(peer) and not self.served.isdisjoint((port_of(peer), port_of(own)))

    def leads_outside(self, address: Any, kind: int) -> bool:
        """Return whether something other than a program may answer at an address."""
        if not is_local(address):
            return True
        return port_of(address) not in self.used and _is_taken(address, kind)


def peer_of(channel: socket.socket) -> Any:
    """Return the address of a socket's peer, or None if it listens or has no fixed peer."""
    try:
        return channel.getpeername()
    except OSError:
        return None


def port_of(address: Any) -> object:
    """Return the port of an IP address, or the path of a Unix socket."""
    return address[1] if isinstance(address, tuple) else os.fsdecode(address)


def is_local(address: Any) -> bool:
    """Return whether an address is on the loopback interface, or is that of a Unix socket."""
    if not isinstance(address, tuple):
        return True
    host = str(address[0]).removeprefix("::ffff:")
    return host in (*_ANY_HOST, "::1", "localhost") or host.startswith("127.")


def _absolute(address: Any) -> Any:
    """Return an address in a form that does not depend on a program's working directory."""
    if isinstance(address, tuple):
        return address
    name = os.fsdecode(address)
    return name if name.startswith("\0") else Path(name).absolute()


def _is_taken(address: Any, kind: int) -> bool:
    """Return whether a local address for datagrams is bound. A stream shows that by connecting."""
    if kind != socket.SOCK_DGRAM:
        return False
    if not isinstance(address, tuple):
        return Path(os.fsdecode(address)).exists()
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    try:
        with socket.socket(family, kind) as probe:
            socket.SocketType.bind(probe, address)  # The base class has no hook.
    except OSError:
        return True
    return False


def _overlap(bound: Any, wanted: Any) -> bool:
    """Return whether two addresses cannot both be bound on one computer."""
    if not (isinstance(bound, tuple) and isinstance(wanted, tuple)):
        return bool(bound == wanted)
    host = "127.0.0.1" if wanted[0] == "localhost" else wanted[0]
    return bound[1] == wanted[1] and (bound[0] in (host, *_ANY_HOST) or host in _ANY_HOST)
