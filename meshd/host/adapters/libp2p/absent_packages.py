"""Lets py-libp2p be imported without coincurve and miniupnpc, which have no wheels for Python 3.14.

Only a package that is not installed gets a stub, and only py-libp2p sees it. meshd never uses UPnP,
and needs coincurve only to verify the signature of a client whose key is of the type secp256k1.
"""

import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from types import ModuleType

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat


def allow_absent_packages() -> None:
    """Install the import hook for py-libp2p, unless both packages are installed."""
    absent = [name for name in ("coincurve", "miniupnpc") if find_spec(name) is None]
    if absent:
        sys.meta_path.insert(0, _Libp2pFinder(absent))


class _Libp2pFinder:
    """Finds py-libp2p where Python would, and gives it a loader that supplies the stubs."""

    def __init__(self, absent: list[str]) -> None:
        self._absent = absent

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name) if name == "libp2p" else None
        if spec is not None and spec.origin is not None:
            spec.loader = _StubbingLoader(name, spec.origin, self._absent)
        return spec


class _StubbingLoader(SourceFileLoader):
    """Loads a package with stubs of the absent ones, and removes the stubs afterwards."""

    def __init__(self, name: str, path: str, absent: list[str]) -> None:
        super().__init__(name, path)
        self._absent = absent

    def exec_module(self, module: ModuleType) -> None:
        for name in self._absent:
            stub = sys.modules[name] = ModuleType(name)
            if name == "coincurve":
                vars(stub).update(PublicKey=_Secp256k1PublicKey, PrivateKey=None)
        try:
            super().exec_module(module)
        finally:
            for name in self._absent:
                del sys.modules[name]


class _Secp256k1PublicKey:
    """The part of coincurve's `PublicKey` that py-libp2p uses for a peer's key."""

    def __init__(self, point: bytes) -> None:
        self._key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256K1(), point)

    def format(self) -> bytes:
        return self._key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint)

    def verify(self, signature: bytes, message: bytes) -> bool:
        try:
            self._key.verify(signature, message, ec.ECDSA(SHA256()))
        except InvalidSignature:
            return False
        return True
