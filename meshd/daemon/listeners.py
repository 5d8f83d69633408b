"""A daemon's listen and announced addresses, kept current as the machine's addresses change."""

from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from meshd.daemon.api.schema import Problem
from meshd.daemon.saved_files import SavedFile
from meshd.host.adapters.address import host_and_port, multiaddr_of, split_address
from meshd.host.adapters.interfaces import dialable, own_ip, read_interfaces, stand_in
from meshd.host.adapters.libp2p.links import Libp2pLinks
from meshd.host.config import Config
from protocols.errors import MeshError
from protocols.types import NodeId

PORT_FILE = "listening"
"""Name of the file in the daemon's home that records the ports bound in the previous run."""

INTERFACE_FILE = "interfaces.json"
"""Name of the file in the daemon's home that maps each listen address to its network interface."""


class Listeners:
    """The addresses on which a daemon listens, one for each `listen` setting.

    The configured addresses are used as written until `survey` checks them against the machine's
    network interfaces.
    """

    def __init__(self, home: Path, config: Config, me: NodeId) -> None:
        self._home = home
        self._config = config
        self._me = me
        self._asked = [split_address(address)[1] for address in config.listen]
        self._hosts = [host_and_port(address)[0] for address in self._asked]
        """The IP address currently used for each configured listen address."""
        self._bound: list[str] = []
        self._interfaces: dict[str, str] = {}
        self.problems: list[Problem] = []
        """Current listening problems, such as a configured address that the machine has lost."""

    @property
    def announced(self) -> tuple[str, ...]:
        """The multiaddrs that other nodes should dial, each ending in `/p2p/ID`."""
        given = [split_address(address)[1] for address in self._config.announce]
        addresses = given or dialable(self._bound, self._interfaces)
        return tuple(f"{address}/p2p/{self._me}" for address in addresses)

    def choices(self) -> list[tuple[str, ...]]:
        """Return the sets of addresses to try binding at startup, in order of preference.

        The ports of the previous run come first, so that addresses known to other nodes stay valid.
        The configured ports are the fallback if one of those is in use.
        """
        choices = [self._at_ports_of(self._asked)]
        with suppress(OSError, ValueError):  # the file is missing or truncated
            asked, _, bound = (self._home / PORT_FILE).read_text("utf-8").partition("\n\n")
            if asked == "\n".join(self._asked):
                choices.insert(0, self._at_ports_of(bound.split("\n")))
        return choices

    def on_bound(self, addresses: tuple[str, ...]) -> None:
        """Record the addresses that were bound, and save them so that the next run reuses the
        ports.
        """
        self._bound = [address.partition("/p2p/")[0] for address in addresses]
        text = "\n".join([*self._asked, "", *self._bound])
        (self._home / PORT_FILE).write_text(text, encoding="utf-8")

    async def survey(self) -> bool:
        """Read the machine's IP addresses and return whether they changed since the last call."""
        try:
            interfaces = read_interfaces()
        except OSError:  # out of file descriptors, or an interface has just disappeared
            return False
        if self._bound and interfaces == self._interfaces and not self.problems:
            return False
        before = self._interfaces, self._hosts
        self._hosts, self.problems = await trio.to_thread.run_sync(self._locate, interfaces)
        self._interfaces = interfaces
        return before != (interfaces, self._hosts)

    async def follow(self, links: Libp2pLinks) -> bool:
        """Rebind the listeners if the machine's addresses changed; return whether anything did."""
        changed = await self.survey()
        wanted = self._at_ports_of(self._bound)
        if list(wanted) == self._bound:
            return changed
        try:
            await links.listen_on(wanted)
        except MeshError as error:
            self.problems.append(Problem(error.code, error.message, "the daemon keeps retrying"))
            return changed
        self._bound = list(wanted)
        return True

    def _at_ports_of(self, addresses: list[str]) -> tuple[str, ...]:
        pairs = zip(self._hosts, addresses, strict=True)
        return tuple(multiaddr_of(host, host_and_port(address)[1]) for host, address in pairs)

    def _locate(self, interfaces: dict[str, str]) -> tuple[list[str], list[Problem]]:
        """Return the IP address to bind for each listen address, and a problem for each lost one.

        A lost address is replaced by the new address of the same interface, or by loopback. The
        interfaces are saved in the home, so this also works after a restart on another network.
        """
        saved = SavedFile(self._home / INTERFACE_FILE, dict[str, str])
        known = dict[str, str]()
        with suppress(OSError, msgspec.DecodeError):
            known = saved.read() or {}
        hosts = []
        problems = []
        seen = dict(known)
        for address in self._asked:
            host = own_ip(address)
            if host is None:
                host = stand_in(address, known.get(address), interfaces)
                message = f"this machine no longer has {address}: listening on {host} instead"
                advice = "if the change is permanent, run: meshd config set listen ADDRESS"
                problems.append(Problem("address-gone", message, advice))
            elif host in interfaces:
                seen[address] = interfaces[host]
            hosts.append(host)
        if seen != known:
            with suppress(MeshError):  # if the disk is full, the fallback will be loopback
                saved.write(seen)
        return hosts, problems
