"""Imports py-libp2p without its unused dependencies, saving 18 MB and a sixth of startup time."""

import sys
from collections.abc import Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

UNUSED = (
    *("aioquic", "service_identity"),  # QUIC
    *("httpx", "httpx2", "httpcore2", "requests"),  # certificates by ACME
    "dns",  # names are resolved before a dial
    *("trio_websocket", "miniupnpc", "zeroconf"),
)
"""The packages that py-libp2p 0.8.1 imports for transports and services that meshd disables."""


def import_libp2p() -> None:
    """Import py-libp2p with stub modules in place of the packages in `UNUSED`.

    Later imports of those packages get the real ones. The function does nothing if py-libp2p has
    already been imported, so call it first.
    """
    if "libp2p" in sys.modules:
        return
    finder = _Finder()
    sys.meta_path.insert(0, finder)
    try:
        import libp2p  # noqa: F401
    finally:
        sys.meta_path.remove(finder)
        for name in finder.replaced:
            del sys.modules[name]


class _Finder(MetaPathFinder, Loader):
    """An import hook that supplies a stub for every module of the packages in `UNUSED`."""

    def __init__(self) -> None:
        self.replaced: list[str] = []

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name.partition(".")[0] not in UNUSED:
            return None
        self.replaced.append(name)
        return ModuleSpec(name, self, is_package=True)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return _StandIn(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        """Do nothing, since a stub module has no code."""


class _StandIn(ModuleType):
    """A stub module in which every attribute is a dummy class, since some serve as base classes."""

    def __getattr__(self, name: str) -> Any:
        return getattr(_Nothing, name)


class _Named(type):
    """A metaclass that creates a new dummy class for any attribute that is looked up."""

    def __getattr__(cls, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return _Named(name, (), {"__init__": lambda *_, **__: None})


class _Nothing(metaclass=_Named):
    """The dummy class from which stub modules take their attributes."""
