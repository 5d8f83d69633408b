"""The allowlist of hosts and ports that other nodes may reach through a tunnel to this node.

The module also parses the arguments of `meshd tunnel expose` and `meshd tunnel forward`.
"""

import ipaddress
import re
import shlex
from collections.abc import Iterable
from typing import Literal, TypeAlias

import msgspec
from msgspec.structs import replace

from protocols.errors import InputError, NotFound
from protocols.types import NodeId

Transport: TypeAlias = Literal["tcp", "udp"]

LOCALHOST = "localhost"
"""The default host of a tunnel: the loopback address of the node at the far end."""

PUBLIC = "public"
"""Special host name that matches every public Internet address, but no private or local one."""

_FIELD = re.compile(r"\[([^\]]*)\](?::|$)|([^:]*)(?::|$)")
"""Pattern for one colon-separated field, which may be an IPv6 address in square brackets."""

_NAME = re.compile(r"[a-z0-9_]([a-z0-9_.-]{0,251}[a-z0-9])?\.?", re.ASCII)
"""Pattern for a lower-case host name of up to 253 characters, which may end in a dot."""


class Exposure(msgspec.Struct, frozen=True):
    """An allowlist rule: a host and a range of ports that other nodes may reach through
    this node.
    """

    host: str
    """A host name, an IP address, a network in CIDR notation, or `PUBLIC`."""
    first_port: int
    last_port: int
    transport: Transport
    nodes: tuple[NodeId, ...] = ()
    """The nodes that may use this rule. If empty, every node of the mesh may."""

    def __str__(self) -> str:
        ports = "-".join(map(str, dict.fromkeys((self.first_port, self.last_port))))
        return f"{_bracketed(self.host)}:{ports}/{self.transport}"

    def overlaps(self, other: Exposure) -> bool:
        """Return whether two rules have a port and a node in common, on whatever hosts."""
        return (
            self.transport == other.transport
            and max(self.first_port, other.first_port) <= min(self.last_port, other.last_port)
            and (not self.nodes or not other.nodes or not set(self.nodes).isdisjoint(other.nodes))
        )

    def may_admit(self, host: str) -> bool:
        """Return whether this rule could allow `host`, judging by the name before it is resolved.

        A name that no rule could allow is never resolved, so other nodes cannot make this node look
        up arbitrary names.
        """
        is_range = self.host == PUBLIC or _is_network(self.host)
        return is_range or self.host == host.lower() or _is_network(host)

    def admits(self, host: str, address: str) -> bool:
        """Return whether this rule allows connecting to `address`, to which `host` has resolved."""
        ip = ipaddress.ip_address(address)
        ip = getattr(ip, "ipv4_mapped", None) or ip
        if self.host == PUBLIC:
            return ip.is_global and not ip.is_multicast
        if self.host == LOCALHOST:
            return str(ip) in ("127.0.0.1", "::1")
        if _is_network(self.host):
            return ip in ipaddress.ip_network(self.host, strict=False)
        return self.host == host.lower()


def exposures_for(
    exposures: Iterable[Exposure], node: NodeId, transport: str, port: int
) -> list[Exposure]:
    """Return the rules that let `node` reach the given port and transport, on whatever host."""
    return [
        each
        for each in exposures
        if each.transport == transport
        and each.first_port <= port <= each.last_port
        and (not each.nodes or node in each.nodes)
    ]


def with_rules(rules: Iterable[Exposure], added: Iterable[Exposure]) -> list[Exposure]:
    """Return an allowlist with more rules, each of which replaces those for the same target."""
    given = {_target(each): each for each in added}
    return [*(each for each in rules if _target(each) not in given), *given.values()]


def _target(rule: Exposure) -> str:
    return str(replace(rule, host=_undotted(rule.host)))


def as_exposed(rules: Iterable[Exposure], host: str) -> str:
    """Return a host as a rule spells it, with or without a final dot, or else unchanged.

    Only the rule's spelling may be resolved, since a search domain can lead the other elsewhere.
    """
    name = _undotted(host.lower())
    return next((rule.host for rule in rules if _undotted(rule.host) == name), host)


def _undotted(host: str) -> str:
    """Return a name without its final dot, unless that would make it `PUBLIC` or an address."""
    name = host.removesuffix(".")
    return host if name == PUBLIC or _is_network(name) else name


def without_rules(rules: list[Exposure], removed: list[Exposure]) -> list[Exposure]:
    """Return an allowlist that has lost exactly the given ports, for the given nodes.

    A range of ports is split if necessary. A removal without nodes applies to every node.

    Raises:
        NotFound: "not-exposed" if a target is not exposed, or not to one of its nodes.
        InputError: "exposed-to-all" if nodes are to be removed from a rule for every node.
    """
    for removal in removed:
        groups: list[tuple[NodeId, ...]] = [(node,) for node in removal.nodes]
        for nodes in groups or [removal.nodes]:
            if not any(_is_affected(rule, replace(removal, nodes=nodes)) for rule in rules):
                whom = " to every node that you named" if nodes else ""
                known = ", ".join(map(str, rules)) or "none"
                message = f"{removal} is not exposed{whom}; exposed targets: {known}"
                raise NotFound("not-exposed", message)
    for removal in removed:
        rules = [part for rule in rules for part in _subtract(rule, removal)]
    return list(dict.fromkeys(rules))


def wider_rule(rules: Iterable[Exposure], removed: Exposure) -> Exposure | None:
    """Return a rule for a network that still allows a removed address or network, or None."""
    host = "127.0.0.1" if removed.host == LOCALHOST else removed.host
    if not _is_network(host):
        return None
    network = ipaddress.ip_network(host, strict=False)
    ends = str(network.network_address), str(network.broadcast_address)
    covering = (rule for rule in rules if all(rule.admits(end, end) for end in ends))
    return next((rule for rule in covering if rule.overlaps(removed)), None)


def _is_affected(rule: Exposure, removal: Exposure) -> bool:
    """Return whether a removal names some of a rule, however the two spell their host."""
    return rule.overlaps(removal) and not _spellings(rule.host).isdisjoint(_spellings(removal.host))


def _spellings(host: str) -> set[str]:
    """Return the canonical forms of a host: its networks if they are known, or else its name."""
    host = _undotted(host)
    if host == LOCALHOST:
        return {"127.0.0.1/32", "::1/128"}
    return {str(ipaddress.ip_network(host, strict=False)) if _is_network(host) else host}


def _subtract(rule: Exposure, removal: Exposure) -> list[Exposure]:
    """Return the parts of a rule that a removal leaves."""
    if not _is_affected(rule, removal):
        return [rule]
    if removal.nodes and not rule.nodes:
        message = (
            f"{rule} is exposed to every node, so single nodes cannot be removed; "
            "name those that keep access with: "
            f"meshd tunnel expose {shlex.quote(str(rule))} --to NODE,NODE"
        )
        raise InputError("exposed-to-all", message)
    first = max(rule.first_port, removal.first_port)
    last = min(rule.last_port, removal.last_port)
    parts = [replace(rule, last_port=first - 1), replace(rule, first_port=last + 1)]
    if removal.nodes and (nodes := tuple(n for n in rule.nodes if n not in removal.nodes)):
        parts.insert(1, replace(rule, first_port=first, last_port=last, nodes=nodes))
    return [part for part in parts if part.first_port <= part.last_port]


def parse_exposure(text: str) -> Exposure:
    """Parse an argument of `meshd tunnel expose`, which has the form `[HOST:]PORT[-PORT][/udp]`.

    Raises:
        InputError: "bad-port" if the text does not have this form.
    """
    fields, transport = _split(text)
    host = fields[0].lower() if len(fields) > 1 else LOCALHOST
    if len(fields) > 2 or not (_is_network(host) or _NAME.fullmatch(host)):
        forms = "80, 5000-5010/udp, db.internal:5432, 10.0.0.0/8:22, [::1]:80 or public:443"
        raise InputError("bad-port", f"{text!r} is not a valid [HOST:]PORT; examples: {forms}")
    first, dash, last = fields[-1].partition("-")
    ports = _port(first, text), _port(last if dash else first, text)
    return Exposure(host, min(ports), max(ports), transport)


class Forward(msgspec.Struct, frozen=True):
    """A port forwarding rule: traffic to `bind:local_port` here goes through `node` to
    `host:port`.
    """

    bind: str
    local_port: int
    """The port to listen on, or 0 to let the system choose a free one."""
    node: str
    host: str
    """The destination host, which is resolved on `node`."""
    port: int
    transport: Transport

    @property
    def address(self) -> str:
        """The local end, as `BIND:PORT`."""
        return f"{_bracketed(self.bind)}:{self.local_port}"

    def __str__(self) -> str:
        remote = f"{_bracketed(self.node)}:{_bracketed(self.host)}:{self.port}"
        return f"[{self.bind}]:{self.local_port}:{remote}/{self.transport}"


def parse_listener(text: str) -> tuple[str, int, Transport] | None:
    """Parse the local end of a forward, `[BIND:]PORT[/udp]`, or return None for a longer text.

    Returns:
        The address, which is empty if none is given, the port and the transport.

    Raises:
        InputError: "bad-port" if the port is not a valid number.
    """
    fields, transport = _split(text)
    if len(fields) > 2:
        return None
    return "".join(fields[:-1]), _port(fields[-1], text), transport


def parse_forward(text: str) -> Forward:
    """Parse an argument of `tunnel forward`: `[BIND:]PORT:NODE[:HOST]:PORT[/udp]`, as in `ssh -L`.

    Raises:
        InputError: "bad-port" if the text does not have this form.
    """
    fields, transport = _split(text)
    bind = "127.0.0.1" if fields[0].isdecimal() else fields.pop(0)
    if len(fields) not in (3, 4) or not all((bind, *fields)):
        forms = "8080:Tokyo:80, 5353:Tokyo:53/udp or 5432:Tokyo:db.internal:5432"
        raise InputError("bad-port", f"{text!r} is not a valid PORT:NODE:PORT; examples: {forms}")
    host = fields[2] if len(fields) == 4 else LOCALHOST
    local_port = _port(fields[0], text, least=0)
    return Forward(bind, local_port, fields[1], host, _port(fields[-1], text), transport)


def _split(text: str) -> tuple[list[str], Transport]:
    """Split an argument into its colon-separated fields and its transport, by default "tcp"."""
    rest = text.strip()
    transport: Transport = "udp" if rest.lower().endswith("/udp") else "tcp"
    rest = re.sub(r"(?i)/(tcp|udp)$", "", rest)
    fields = [found[1] or found[2] or "" for found in _FIELD.finditer(rest) if found[0]]
    return (fields + [""] * rest.endswith(":")) or [""], transport


def _port(field: str, text: str, least: int = 1) -> int:
    if not (field.isdecimal() and len(field) <= 5 and least <= int(field) <= 65_535):
        message = f"{field!r} in {text!r} is not a port; use a number from 1 to 65535"
        raise InputError("bad-port", message)
    return int(field)


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def _is_network(host: str) -> bool:
    try:
        ipaddress.ip_network(host, strict=False)
    except ValueError:
        return False
    return True
