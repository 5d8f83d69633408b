"""Lets py-libp2p be imported without coincurve and miniupnpc, which have no wheels for Python 3.14.

Only a package that is not installed gets a stub, and only py-libp2p sees it. meshd never uses UPnP,
and needs coincurve only for a client whose key is of the type secp256k1.
"""

from __future__ import annotations

import sys
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from types import ModuleType

from meshd.base.distribution import missing_package
from meshd.host.adapters.terminal import print_warning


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
                vars(stub).update(PublicKey=_RefusedKey, PrivateKey=_RefusedKey)
        try:
            super().exec_module(module)
        finally:
            for name in self._absent:
                del sys.modules[name]


class _RefusedKey:
    """Replaces coincurve's keys, so that the handshake with a peer that has such a key fails."""

    def __init__(self, *_: object) -> None:
        _warn_once()
        raise missing_package("coincurve")


@cache
def _warn_once() -> None:
    """Write the remedy to the daemon's log, since a failed handshake cannot carry a message."""
    print_warning(missing_package("coincurve").message)
