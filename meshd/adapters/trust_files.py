"""Reads trust files, which list the trusted operators, and files with certificates."""

from __future__ import annotations

import base64
import binascii
import tomllib
from pathlib import Path

import msgspec

from meshd.adapters.address import parse_node_id
from meshd.trust.policy import OPERATORS_MAX, Operator, TrustPolicy
from protocols.certificate import SignedCertificate, decode_certificate
from protocols.errors import InputError, MeshError, ProtocolError
from protocols.types import NodeId

FILE_BYTES_MAX = 1 << 20
CERTIFICATE = "node.cert"
"""In the home of a daemon: its certificate, unless the settings give another file."""

HEAD = "meshd certificate"


class _Operator(msgspec.Struct, forbid_unknown_fields=True):
    id: str
    name: str = ""
    satellites: tuple[str, ...] = ("*",)


class _TrustFile(msgspec.Struct, forbid_unknown_fields=True):
    operator: tuple[_Operator, ...] = ()
    allow: tuple[str, ...] = ()


def read_trust(paths: tuple[str, ...], certificate: Path | None) -> TrustPolicy:
    """The policy of several trust files, with the certificate in a file.

    Raises InputError "bad-trust", "bad-certificate" or "unreadable-file".
    """
    operators: dict[NodeId, Operator] = {}
    allow: dict[NodeId, None] = {}
    for path in (Path(name).expanduser() for name in paths):
        file = _read_file(path)
        for entry in file.operator:
            node = _node_id(entry.id, path)
            operators[node] = Operator(node, entry.name, entry.satellites)
        allow |= dict.fromkeys(_node_id(node, path) for node in file.allow)
    if len(operators) > OPERATORS_MAX:
        raise InputError("bad-trust", f"{len(operators)} operators; at most {OPERATORS_MAX}")
    own_certificate = read_certificate(certificate) if certificate is not None else None
    return TrustPolicy(tuple(operators.values()), tuple(allow), own_certificate)


def _read_file(path: Path) -> _TrustFile:
    try:
        return msgspec.convert(tomllib.loads(_text(path)), _TrustFile)
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise InputError("bad-trust", f"{path}: {error}") from None


def _node_id(node: str, path: Path) -> NodeId:
    try:
        return parse_node_id(node)
    except InputError as error:
        raise InputError("bad-trust", f"{path}: {error.message}") from None


def read_certificate(path: Path) -> SignedCertificate:
    """Raises InputError "bad-certificate" or "unreadable-file"."""
    head, _, body = _text(path).strip().partition("\n")
    try:
        if head != HEAD:
            raise ValueError(f"it does not begin with {HEAD!r}")
        sealed = msgspec.msgpack.decode(
            base64.b64decode(body, validate=False), type=SignedCertificate
        )
        decode_certificate(sealed)
    except (ValueError, binascii.Error, msgspec.DecodeError, ProtocolError) as error:
        raise InputError("bad-certificate", f"{path} holds no certificate: {error}") from None
    return sealed


def certificate_text(sealed: SignedCertificate) -> str:
    """The content of a certificate file, which holds no secret."""
    data = base64.b64encode(msgspec.msgpack.encode(sealed)).decode()
    lines = [data[i : i + 76] for i in range(0, len(data), 76)]
    return "\n".join([HEAD, *lines, ""])


def _text(path: Path) -> str:
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise InputError("unreadable-file", f"cannot read {path}: {error.strerror}") from None
    if len(data) > FILE_BYTES_MAX:
        raise InputError("unreadable-file", f"{path} is larger than {FILE_BYTES_MAX} bytes")
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise MeshError("unreadable-file", f"{path} is not text") from None
