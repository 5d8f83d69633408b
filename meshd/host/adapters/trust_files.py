"""Reads trust files, which list the operators that a node trusts, and node certificate files."""

import base64
import binascii
import os
import stat
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path

import msgspec

from meshd.base.intake.documents import (
    DocumentError,
    format_toml,
    parse_toml,
)
from meshd.core.trust.certificates import supersedes
from meshd.core.trust.operator_keys import KEY_ROW
from meshd.core.trust.policy import OPERATORS_MAX, Operator, TrustPolicy
from meshd.host.adapters.address import parse_node_id
from meshd.host.adapters.atomic_file import unwritable_error, write_atomically
from meshd.host.adapters.identity import verify
from meshd.host.adapters.user_files import read_user_settings
from protocols.certificate import SignedCertificate, decode_certificate
from protocols.errors import InputError, MeshError, ProtocolError
from protocols.faults import KeyFault, KeyPath
from protocols.record import Record
from protocols.types import NodeId

MOVED = "moved.cert"
"""The name of the file in a home that holds a delivered certificate for another site."""

CERTIFICATE = "node.cert"
"""The name of the node's certificate file in its home folder, unless the settings give another."""

OWN_OPERATOR = "own-operator.toml"
"""Name of the trust file that a daemon writes for the operator of its own certificate."""

ALLOWED = "allowed-nodes.toml"
"""Name of the trust file that a daemon writes for a home that was open in an earlier release."""

ADOPTED = "adopted.toml"
"""Name of the file from `meshd operator adopt`, which a daemon reads if it is in its home."""

OPERATOR_KEYS = "operator-keys.toml"
"""Name of the file in which a daemon keeps the successions and retirements of operators' keys.

A start needs them before it opens the store, and they must outlast a lost store or a restore.
"""

HEAD = "meshd certificate"
"""The first line of a certificate file, which identifies the file type."""


class _Operator(msgspec.Struct, forbid_unknown_fields=True):
    id: str
    name: str = ""
    satellites: tuple[str, ...] = ("*",)


class _KeyStatement(msgspec.Struct, forbid_unknown_fields=True):
    record: str
    """A `Record` in MessagePack, encoded as base64."""


class _TrustFile(msgspec.Struct, forbid_unknown_fields=True):
    operator: tuple[_Operator, ...] = ()
    allow: tuple[str, ...] = ()
    key: tuple[_KeyStatement, ...] = ()


class _AdoptionFile(msgspec.Struct, forbid_unknown_fields=True):
    trust: str
    """The text of the operator's trust file."""
    count: int
    """The number of certificates, which shows whether the file has arrived whole."""
    certificates: dict[str, str]
    """The text of each node's certificate file, by the node's id."""


def is_automatic(file: str, home: Path) -> bool:
    """Return whether a daemon has written a trust file for this home, perhaps before it moved."""
    path = Path(file).expanduser()
    is_here = path.parent.resolve() == home.resolve() or not os.access(path, os.F_OK)
    return path.name in (OWN_OPERATOR, ALLOWED) and is_here


def adoption_text(trust: str, certificates: Mapping[NodeId, SignedCertificate]) -> str:
    """Format an operator's trust file and its nodes' certificates as the text of `ADOPTED`."""
    texts = {node: certificate_text(sealed) for node, sealed in certificates.items()}
    comment = f"Copy this file to {ADOPTED} in the home of each node. It contains no secret."
    return format_toml({"trust": trust, "count": len(texts), "certificates": texts}, [comment])


def read_adoption(path: Path) -> TrustPolicy | None:
    """Return the operator and the adopted nodes in a file, or None if there is no such file.

    Raises:
        InputError: "bad-trust", "bad-certificate" or "unreadable-file".
    """
    if not path.exists():
        return None
    try:
        file = parse_toml(read_user_settings(path), str(path)).convert(_AdoptionFile)
    except DocumentError as error:
        raise InputError("bad-trust", f"{error}; meshd operator adopt writes this file") from None
    policy = parse_trust({str(path): file.trust})
    if policy.open or len(file.certificates) != file.count:
        raise InputError("bad-trust", f"{path} is incomplete; copy it to this node again")
    adopted = {
        parse_node_id(node): _parse_certificate(text, f"the entry of {node} in {path}")
        for node, text in file.certificates.items()
    }
    return replace(policy, adopted=adopted)


def read_trust(paths: tuple[str, ...], certificate: Path | None) -> TrustPolicy:
    """Merge trust files into one trust policy.

    Args:
        paths: The trust files, in TOML.
        certificate: The file with this node's own certificate, or None if it has none.

    Raises:
        InputError: "bad-trust", "bad-certificate" or "unreadable-file".
    """
    files = (Path(name).expanduser() for name in paths)
    policy = parse_trust({str(path): read_user_settings(path) for path in files})
    own_certificate = read_certificate(certificate) if certificate is not None else None
    return replace(policy, certificate=own_certificate)


def parse_trust(texts: Mapping[str, str]) -> TrustPolicy:
    """Merge the texts of trust files, keyed by their paths, into a policy without a certificate.

    Raises:
        InputError: "bad-trust" if a text is not a valid trust file.
    """
    operators: dict[NodeId, Operator] = {}
    allow: dict[NodeId, None] = {}
    records: list[Record] = []
    for path, text in texts.items():
        file = _parse_file(path, text)
        records += _records_in(path, file)
        if not (file.operator or file.allow):
            message = f"{path} names no operator and allows no node"
            raise InputError("bad-trust", f"{message}; meshd operator init writes such a file")
        for entry in file.operator:
            node = parse_node_id(entry.id)
            operators[node] = Operator(node, entry.name, entry.satellites)
        allow |= dict.fromkeys(map(parse_node_id, file.allow))
    if len(operators) > OPERATORS_MAX:
        message = (
            f"the trust files name {len(operators)} operators; at most {OPERATORS_MAX} are allowed"
        )
        raise InputError("bad-trust", message)
    return TrustPolicy(tuple(operators.values()), tuple(allow)).with_keys(records, verify)


def read_key_statements(path: Path) -> list[Record]:
    """Return the unverified successions and retirements in a trust file, which need not exist.

    Raises:
        InputError: "bad-trust" or "unreadable-file".
    """
    if not path.exists():
        return []
    return _records_in(str(path), _parse_file(str(path), read_user_settings(path)))


def _records_in(path: str, file: _TrustFile) -> list[Record]:
    try:
        return [KEY_ROW.decode(base64.b64decode(each.record)) for each in file.key]
    except (ValueError, msgspec.DecodeError) as error:
        message = f"{path} has a damaged [[key]] table: {error}; restore the file from a backup"
        raise InputError("bad-trust", message) from None


def key_statements_text(records: Iterable[Record]) -> str:
    """Format successions and retirements as tables that can be appended to a trust file."""
    texts = (base64.b64encode(msgspec.msgpack.encode(each)).decode() for each in records)
    return format_toml({"key": [{"record": text} for text in texts]})


def save_home_keys(policy: TrustPolicy, home: Path) -> None:
    """Add a policy's statements to the file `OPERATOR_KEYS` of a home, if it lacks any."""
    known = read_key_statements(home / OPERATOR_KEYS)
    if new := [record for record in policy.keys.summary() if record not in known]:
        write_atomically(home / OPERATOR_KEYS, key_statements_text([*known, *new]).encode(), 0o644)


def with_home_keys(policy: TrustPolicy, home: Path) -> TrustPolicy:
    """Return a policy with the statements in the file `OPERATOR_KEYS` of a home."""
    return policy.with_keys(read_key_statements(home / OPERATOR_KEYS), verify)


def _parse_file(path: str, text: str) -> _TrustFile:
    try:
        document = parse_toml(text, path)
        file = document.convert(_TrustFile)
        document.check(_id_faults(file))
    except DocumentError as error:
        raise InputError("bad-trust", str(error)) from None
    return file


def _id_faults(file: _TrustFile) -> Iterator[KeyFault]:
    ids: dict[KeyPath, str] = {("allow", index): node for index, node in enumerate(file.allow)}
    ids |= {("operator", index, "id"): each.id for index, each in enumerate(file.operator)}
    for place, node in ids.items():
        try:
            parse_node_id(node)
        except InputError as error:
            yield KeyFault(place, error.message)


def read_certificate(path: Path) -> SignedCertificate:
    """Read a certificate file and check its format, without verifying the signature.

    Raises:
        InputError: "bad-certificate" or "unreadable-file".
    """
    return _parse_certificate(read_user_settings(path), str(path))


def _parse_certificate(text: str, source: str) -> SignedCertificate:
    head, _, body = text.strip().partition("\n")
    try:
        if head.strip() != HEAD:
            raise ValueError(f"it does not begin with {HEAD!r}")
        sealed = msgspec.msgpack.decode(
            base64.b64decode(body, validate=False), type=SignedCertificate
        )
        decode_certificate(sealed)
    except (ValueError, binascii.Error, msgspec.DecodeError, ProtocolError) as error:
        raise InputError("bad-certificate", f"{source} holds no certificate: {error}") from None
    return sealed


def renew_certificate_file(path: Path, sealed: SignedCertificate, policy: TrustPolicy) -> None:
    """Replace the certificate in a file if `sealed` supersedes it, and otherwise leave it alone.

    Raises:
        MeshError: "unwritable-file" if the file is read-only, or an error of `read_certificate`.
    """
    if not supersedes(
        decode_certificate(sealed), decode_certificate(read_certificate(path)), policy
    ):
        return
    try:
        target = path.resolve()
        mode = stat.S_IMODE(target.stat().st_mode)
    except OSError as error:
        raise unwritable_error(path, error) from None
    if not (mode & stat.S_IWUSR and os.access(target, os.W_OK)):
        message = f"{path} is read-only, so the renewed certificate is only in the node's store"
        raise MeshError("unwritable-file", message)
    write_atomically(target, certificate_text(sealed).encode(), mode)


def certificate_text(sealed: SignedCertificate) -> str:
    """Format a certificate as the text of a certificate file, which contains no secret."""
    data = base64.b64encode(msgspec.msgpack.encode(sealed)).decode()
    lines = [data[i : i + 76] for i in range(0, len(data), 76)]
    return "\n".join([HEAD, *lines, ""])
