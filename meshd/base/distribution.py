"""The name and version of meshd's Python distribution, and the packages that it can do without."""

import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from importlib.util import find_spec

from protocols.errors import InputError, MeshError

DISTRIBUTION = "meshd-orbit"
"""The distribution name. It differs from the import name, as `meshd` on PyPI is another project."""

RUNTIME_PACKAGES = {"onnx": "onnxruntime", "wasm": "wasmtime"}
"""The package that runs each kind of work. Commands need none."""

OPTIONAL_MODULES = {
    **{name: name for name in ("matplotlib", "networkx", "onnx", "onnxruntime", "wasmtime")},
    "PIL": "pillow",
    "fontTools": "fonttools",
    "ml_dtypes": "ml-dtypes",
    "time_machine": "time-machine",
}
"""The modules that meshd imports but a satellite's installation lacks, each with its package."""


@cache
def installed_version() -> str:
    """Return the version of meshd that was installed when this process first asked."""
    from importlib.metadata import version  # takes 20 ms, and most commands do not need it

    return version(DISTRIBUTION)


@cache
def has_runtime(kind: str) -> bool:
    """Return whether the package that runs a kind of work is installed, without importing it.

    The first answer holds for the life of the process, as the kinds that a daemon advertises do.
    """
    return kind not in RUNTIME_PACKAGES or find_spec(RUNTIME_PACKAGES[kind]) is not None


def install_command(*requirements: str) -> str:
    """Return a shell command that installs packages into the environment of this process.

    The environments that uv creates have no pip, so the command uses the installer that is there.
    """
    python = shlex.quote(sys.executable)
    packages = shlex.join(requirements)
    if find_spec("pip"):
        return f"{python} -m pip install {packages}"
    if find_spec("uv"):
        return f"{python} -m uv pip install --python {python} {packages}"
    if shutil.which("uv"):
        return f"uv pip install --python {python} {packages}"
    return f"{python} -m ensurepip && {python} -m pip install {packages}"


def missing_runtime(kind: str) -> MeshError:
    """Return the error to raise if the package that runs a kind of work is not installed."""
    package = RUNTIME_PACKAGES[kind]
    message = f"work of kind {kind!r} needs the package {package}; install it with: "
    return MeshError("missing-extra", message + install_command(package))


def missing_part(needed_by: str, *modules: str) -> InputError:
    """Return the error to raise if some of the `OPTIONAL_MODULES` are needed, but not installed."""
    from importlib.metadata import requires

    ranges = {re.split(r"[^\w-]", each)[0]: each for each in (requires(DISTRIBUTION) or ())[::-1]}
    packages = sorted({OPTIONAL_MODULES[name] for name in modules})
    command = install_command(*(ranges[name] for name in packages))
    message = f"{needed_by} needs {', '.join(packages)}, which this installation lacks"
    return InputError("missing-extra", f"{message}; run: {command}")


def require_parts(needed_by: str, *modules: str) -> None:
    """Raise the error of `missing_part` unless some modules are installed. It imports none."""
    if missing := [name for name in modules if not find_spec(name)]:
        raise missing_part(needed_by, *missing)


@contextmanager
def explaining_missing_parts(needed_by: str = "this command") -> Iterator[None]:
    """Turn a failed import of one of the `OPTIONAL_MODULES` into the error "missing-extra"."""
    try:
        yield
    except (ModuleNotFoundError, ExceptionGroup) as error:
        cause: BaseException = error
        while isinstance(cause, ExceptionGroup):
            cause = cause.exceptions[0]
        if not isinstance(cause, ModuleNotFoundError) or cause.name not in OPTIONAL_MODULES:
            raise
        raise missing_part(needed_by, cause.name) from None


def missing_models_extra() -> MeshError:
    """Return the error to raise if the `models` extra is missing, with the command to
    install it.
    """
    packages = ("huggingface-hub", "jinja2", "llguidance", "safetensors", "tokenizers")
    message = f"language models need the extra {DISTRIBUTION}[models]; install it with: "
    return MeshError("missing-extra", message + install_command(*packages))
