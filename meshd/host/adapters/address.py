"""Parses network addresses and node ids without importing libp2p, so that the CLI starts fast.

An address is a libp2p multiaddr made of an IP address or DNS name, a TCP port and a node id.
"""

import base64
import re
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address

from protocols.errors import InputError
from protocols.types import NodeId

EXAMPLE = "/ip4/127.0.0.1/tcp/4001/p2p/12D3KooWAsYgiwNUWonytyTWzQ7DCJKrM3AqqYmVQzjABv6TTUrN"
"""A valid address, shown as an example in error messages."""

_ALPHABET = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
"""The 58 digits of the base58btc encoding, in order of value."""

_VALUE_OF = {letter: value for value, letter in enumerate(_ALPHABET)}
"""The numeric value of each base58btc digit."""


_ED25519_PREFIX = bytes.fromhex("002408011220")
"""The bytes that precede the Ed25519 public key in a libp2p peer id.

A peer id is the identity multihash (code 0, 36 bytes) of the protobuf PublicKey {1: Ed25519 (1), 2:
32 bytes}. See https://github.com/libp2p/specs/blob/master/peer-ids/peer-ids.md
"""

_CID_PREFIX = bytes.fromhex("0172")
"""The bytes that start a peer id written as a CID: version 1 and the codec libp2p-key."""

_CID_BYTES = len(_CID_PREFIX + _ED25519_PREFIX) + 32
"""The length of a node id as a CID: both prefixes and the public key."""

_PROTOCOLS = frozenset(("ip4", "ip6", "ip6zone", "dns", "dns4", "dns6", "tcp", "p2p", "ipfs"))
"""The protocols that an address may name. `ipfs` is the older name of `p2p`."""

_ZONED = re.compile(r"^/ip6zone/([^/]+)/ip6/([^/]+)")
"""Pattern for an IPv6 address with a zone, which is the interface of a link-local address."""

_HOST_AND_PORT = re.compile(r"(?:\[([^/]+)\]|([^/:]+)):([0-9]{1,9})(/.*)?")
"""Pattern for the short address forms HOST:PORT and [IPV6]:PORT, with an optional /suffix."""

_DNS_NAME = re.compile(r"(?=.{1,253}$)[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9])?")
"""Pattern for a plausible DNS name of at most 253 characters, without its final dot."""


def node_id_of(public_key: bytes) -> NodeId:
    """Return the node id (a libp2p peer id in base58btc) for a 32-byte Ed25519 public key."""
    return NodeId(_to_base58(_ED25519_PREFIX + public_key))


def in_base58(text: str) -> NodeId:
    """Convert a node id from a CID (`bafz...`, `k51...`) to base58; leave other text as is."""
    with suppress(ValueError):
        raw = _from_multibase(text)
        if len(raw) == _CID_BYTES and raw.startswith(_CID_PREFIX + _ED25519_PREFIX):
            return NodeId(_to_base58(raw.removeprefix(_CID_PREFIX)))
    return NodeId(text)


def _from_multibase(text: str) -> bytes:
    """Decode text whose first letter names its base, or raise `ValueError`."""
    digits = text[1:]
    match text[:1]:
        case "b" | "B":
            return base64.b32decode(digits, casefold=True)
        case "k" | "K" if digits.isascii() and digits.isalnum():
            number = int(digits, 36)
            return number.to_bytes((number.bit_length() + 7) // 8, "big")
        case "f" | "F":
            return base64.b16decode(digits, casefold=True)
        case "u":
            return base64.b64decode(digits + "=" * (-len(digits) % 4), b"-_", validate=True)
        case "z":
            return _from_base58(digits) or b""
    raise ValueError("unknown base")


def public_key_of(node: str) -> bytes:
    """Extract the 32-byte Ed25519 public key that is embedded in a node id.

    Raises:
        InputError: "bad-node-id" if the text is not the base58 id of an Ed25519 key.
    """
    raw = _from_base58(node)
    if raw is None or len(raw) != 38 or not raw.startswith(_ED25519_PREFIX):
        raise InputError(
            "bad-node-id",
            f"{node!r} is not the id of an Ed25519 key; such an id looks like 12D3KooW... "
            "(52 characters, no 0, O, I or l)",
        )
    return raw[len(_ED25519_PREFIX) :]


def parse_node_id(text: str) -> NodeId:
    """Validate a node id in base58 or CID form, and return it in base58.

    Raises:
        InputError: "bad-node-id" if the text is not a node id.
    """
    node = in_base58(text)
    public_key_of(node)
    return node


def split_address(text: str) -> tuple[NodeId | None, str]:
    """Split an address into its node id, or None if it has none, and the multiaddr without the id.

    HOST:PORT is accepted as shorthand for the corresponding TCP multiaddr.

    Raises:
        InputError: "bad-address", with a message that names the invalid part.
    """
    short = _HOST_AND_PORT.fullmatch(text)
    whole = multiaddr_of(short[1] or short[2], int(short[3])) + (short[4] or "") if short else text
    parts = _parts_of(whole)
    if len(parts) < 5 or parts[0]:
        raise _bad(text, "an address is /ip4|ip6|dns|dns4|dns6/HOST/tcp/PORT/p2p/ID")
    kind, host, transport, port = parts[1:5]
    _check_host(text, kind, host)
    if transport != "tcp":
        raise _bad(text, f"the transport is {transport!r}; meshd speaks tcp")
    if not (port.isascii() and port.isdecimal() and len(port) <= 5 and int(port) < 65_536):
        raise _bad(text, f"{port!r} is not a port, 0 to 65535")
    where = multiaddr_of(host, int(port)) if kind == "ip6" else f"/{kind}/{host}/tcp/{int(port)}"
    rest = parts[5:]
    if not rest:
        return None, where
    if len(rest) != 2 or rest[0] not in ("p2p", "ipfs"):
        raise _bad(text, f"after the port only /p2p/ID may follow, not {'/' + '/'.join(rest)!r}")
    try:
        node = parse_node_id(rest[1])
    except InputError as error:
        raise _bad(text, error.message) from error
    return node, where


def validate_address(text: str) -> tuple[NodeId, str]:
    """Validate an address from a user, and return its node id and full multiaddr with /p2p/ID.

    Raises:
        InputError: "bad-address" if it is malformed, or "address-without-id" if it lacks /p2p/ID.
    """
    node, where = split_address(text.strip())
    if node is None:
        raise InputError(
            "address-without-id",
            f"{text!r} has no node id; add /p2p/ID, the id that `meshd id` prints "
            f"on that node. Example: {where}/p2p/12D3KooW...",
        )
    return node, f"{where}/p2p/{node}"


def multiaddr_of(host: str, port: int) -> str:
    """Return the TCP multiaddr for a port on a host, which is an IP address or a DNS name."""
    kind = "ip6" if ":" in host else "ip4" if host.replace(".", "").isdigit() else "dns"
    if kind == "ip6" and "%" in host:
        ip, _, zone = host.partition("%")
        return f"/ip6zone/{zone}/ip6/{ip}/tcp/{port}"
    return f"/{kind}/{host}/tcp/{port}"


def host_and_port(address: str) -> tuple[str, int]:
    """Return the host and the TCP port of a multiaddr that has already been validated."""
    _, _, host, _, port, *_ = _parts_of(address)
    return host, int(port)


def _parts_of(address: str) -> list[str]:
    """Split a multiaddr at its slashes, with a zone joined to its host as sockets take it."""
    return _ZONED.sub(r"/ip6/\2%\1", address.removesuffix("/")).split("/")


def _check_host(text: str, kind: str, host: str) -> None:
    try:
        if kind == "ip4":
            IPv4Address(host)
        elif kind == "ip6":
            IPv6Address(host)
        elif kind not in ("dns", "dns4", "dns6"):
            raise _bad(text, f"it begins with {kind!r}; use ip4, ip6, dns, dns4 or dns6")
        elif _DNS_NAME.fullmatch(host.removesuffix(".")) is None:
            raise _bad(text, f"{host!r} is not a DNS name")
    except ValueError as error:
        raise _bad(text, f"{host!r} is not an {kind} address") from error


def _bad(text: str, why: str) -> InputError:
    verdict = f"is not an address: {why}"
    if unsupported := _unsupported_protocols(text):
        verdict = f"uses {unsupported}, which is not supported: meshd dials plain TCP addresses"
    return InputError("bad-address", f"{text!r} {verdict}. Example: {EXAMPLE}")


def _unsupported_protocols(text: str) -> str:
    """Return the protocols of a valid multiaddr that meshd lacks, such as "/udp/quic-v1", or ""."""
    from multiaddr import Multiaddr  # slow to import, and only a refusal needs it

    try:
        names = [each.name for each in Multiaddr(text.replace("/ipfs/", "/p2p/")).protocols()]
    except Exception:  # noqa: BLE001 - the library's codecs raise many types
        return ""
    return "".join(f"/{name}" for name in dict.fromkeys(names) if name not in _PROTOCOLS)


def _to_base58(raw: bytes) -> str:
    number = int.from_bytes(raw, "big")
    letters = ""
    while number:
        number, digit = divmod(number, 58)
        letters = _ALPHABET[digit] + letters
    zeros = len(raw) - len(raw.lstrip(b"\x00"))
    return "1" * zeros + letters


def _from_base58(text: str) -> bytes | None:
    if not 1 <= len(text) <= 128:
        return None
    number = 0
    for letter in text:
        digit = _VALUE_OF.get(letter)
        if digit is None:
            return None
        number = number * 58 + digit
    zeros = len(text) - len(text.lstrip("1"))
    return bytes(zeros) + number.to_bytes((number.bit_length() + 7) // 8, "big")
