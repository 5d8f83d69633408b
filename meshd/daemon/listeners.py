"""Keeps a daemon listening while its machine changes addresses, and knows what it announces."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from meshd.adapters.address import host_and_port, multiaddr_of, split_address
from meshd.adapters.atomic_file import write_atomically
from meshd.adapters.interfaces import dialable, own_ip, read_interfaces, stand_in
from meshd.adapters.libp2p.links import Libp2pLinks
from meshd.api.schema import Problem
from meshd.config import Config
from protocols.errors import MeshError
from protocols.types import NodeId

PORT_FILE = "listening"
INTERFACE_FILE = "interfaces.json"


class Listeners:
    """One for each address of the settings. Without `survey` they are taken as they stand."""

    def __init__(self, home: Path, config: Config, me: NodeId) -> None:
        self._home = home
        self._config = config
        self._me = me
        self._asked = [split_address(address)[1] for address in config.listen]
        self._hosts = [host_and_port(address)[0] for address in self._asked]
        """The IP address that each stands for now."""
        self._bound: list[str] = []
        self._interfaces: dict[str, str] = {}
        self.problems: list[Problem] = []

    @property
    def announced(self) -> tuple[str, ...]:
        """What other nodes are to dial, each with /p2p/ID."""
        given = [split_address(address)[1] for address in self._config.announce]
        addresses = given or dialable(self._bound, self._interfaces)
        return tuple(f"{address}/p2p/{self._me}" for address in addresses)

    def choices(self) -> list[tuple[str, ...]]:
        """Where to listen at a start: at the ports of the last run, so that addresses given out
        stay true; if one is taken, at those of the settings.
        """
        choices = [self._at_ports_of(self._asked)]
        with suppress(OSError, ValueError):  # none, or cut short
            asked, _, bound = (self._home / PORT_FILE).read_text("utf-8").partition("\n\n")
            if asked == "\n".join(self._asked):
                choices.insert(0, self._at_ports_of(bound.split("\n")))
        return choices

    def on_bound(self, addresses: tuple[str, ...]) -> None:
        self._bound = [address.partition("/p2p/")[0] for address in addresses]
        text = "\n".join([*self._asked, "", *self._bound])
        (self._home / PORT_FILE).write_text(text, encoding="utf-8")

    async def survey(self) -> bool:
        """Look at the machine's addresses; whether they have changed since the last look."""
        try:
            interfaces = read_interfaces()
        except OSError:  # out of file descriptors, or an interface has just gone
            return False
        if self._bound and interfaces == self._interfaces and not self.problems:
            return False
        before = self._interfaces, self._hosts
        self._hosts, self.problems = await trio.to_thread.run_sync(self._locate, interfaces)
        self._interfaces = interfaces
        return before != (interfaces, self._hosts)

    async def follow(self, links: Libp2pLinks) -> bool:
        """Survey, and listen where the machine is now; whether anything has changed."""
        changed = await self.survey()
        wanted = self._at_ports_of(self._bound)
        if list(wanted) == self._bound:
            return changed
        try:
            await links.listen_on(wanted)
        except MeshError as error:
            self.problems.append(Problem(error.code, error.message, "it is tried again"))
            return changed
        self._bound = list(wanted)
        return True

    def _at_ports_of(self, addresses: list[str]) -> tuple[str, ...]:
        pairs = zip(self._hosts, addresses, strict=True)
        return tuple(multiaddr_of(host, host_and_port(address)[1]) for host, address in pairs)

    def _locate(self, interfaces: dict[str, str]) -> tuple[list[str], list[Problem]]:
        """The home remembers the interface of each address, for a start on another network."""
        path = self._home / INTERFACE_FILE
        known = dict[str, str]()
        with suppress(OSError, msgspec.DecodeError):
            known = msgspec.json.decode(path.read_bytes(), type=dict[str, str])
        hosts = []
        problems = []
        seen = dict(known)
        for address in self._asked:
            host = own_ip(address)
            if host is None:
                host = stand_in(address, known.get(address), interfaces)
                message = f"this machine no longer has {address}: listening on {host} instead"
                advice = "if that is for good, name another: meshd config set listen ADDRESS"
                problems.append(Problem("address-gone", message, advice))
            elif host in interfaces:
                seen[address] = interfaces[host]
            hosts.append(host)
        if seen != known:
            with suppress(MeshError):  # a full disk: loopback stands in then
                write_atomically(path, msgspec.json.encode(seen))
        return hosts, problems
