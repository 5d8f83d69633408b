"""Makes `joblib.parallel_config(backend="meshd")` work as soon as `meshd.client` is imported.

joblib has no entry points for backends, so one must be registered after joblib is imported. This
module does not import joblib, which is optional and slow to load: it installs a post-import hook.
"""

import re
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

from meshd.base.distribution import install_command

FIRST_VERSION = (1, 5)
"""The oldest version of joblib that has the interface for backends which ours implements."""

NEXT_MAJOR = (2, 0)
"""The first version of joblib whose private parts, which the backend uses, may be different."""


def offer_to_joblib() -> None:
    """Register the backend now if joblib has been imported, and otherwise when it is."""
    if "joblib" in sys.modules:
        _register(sys.modules["joblib"])
    else:
        sys.meta_path.insert(0, _JoblibFinder())


def _register(joblib: Any) -> None:
    def load() -> None:
        _check_version(joblib.__version__)
        from meshd.client.joblib_backend import MeshBackend

        joblib.register_parallel_backend("meshd", MeshBackend)

    # joblib calls the functions in this table on first use, as it does for Dask's backend.
    getattr(getattr(joblib, "parallel", None), "EXTERNAL_BACKENDS", {})["meshd"] = load


def _check_version(version: str) -> None:
    """Raise `RuntimeError` if the backend does not support this version of joblib."""
    if not FIRST_VERSION <= tuple(map(int, re.findall(r"\d+", version)[:2])) < NEXT_MAJOR:
        message = f'the backend "meshd" does not work with joblib {version}'
        raise RuntimeError(f"{message}; install another: {install_command('joblib>=1.5,<2')}")


class _JoblibFinder:
    """Finds joblib where Python would, and gives it a loader that also registers the backend."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(fullname) if fullname == "joblib" else None
        if spec is None or spec.origin is None or type(spec.loader) is not SourceFileLoader:
            return None
        spec.loader = _JoblibLoader(fullname, spec.origin)
        return spec


class _JoblibLoader(SourceFileLoader):
    """Loads joblib, and then registers the backend with it."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _register(module)
