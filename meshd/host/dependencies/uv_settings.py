"""Selects those of the user's settings for uv that say where packages come from.

All others, such as `compile-bytecode`, `target` or `override-dependencies`, would change what is
installed, where or how. Many have no option that undoes them, so uv gets the selected settings in
a file of their own, and does not search for the user's files.
"""

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from meshd.base.intake.documents import parse_toml
from meshd.host.adapters.user_files import read_user_settings
from meshd.host.dependencies.origins import absolute_url, is_workspace
from protocols.errors import InputError

_ORIGIN = re.compile(
    r"(?!emit-|publish-).*index.*|find-links|no-sources(-package)?|offline|torch-backend"
    r"|cuda-driver-version|amd-gpu-architecture|(no-)?cache(-dir)?|concurrent-downloads"
    r"|keyring-provider|credentials-dir|(no-)?hf-token|\w+-endpoint-url|preview(-features)?"
    r"|native-tls|system-certs|tls-.*|(allow-)?insecure-host|(https?|no)-proxy|http-.*"
)
"""Pattern of the settings that name a source of packages, or say how to reach or to cache it."""

_PLACES = ("url", "default-index", "index-url", "extra-index-url", "find-links")
"""The keys whose values may be paths, which are relative to the file that has them."""

_TRUE = ("1", "true", "yes", "on", "y", "t")
"""The values with which uv and pip turn a switch on."""

FILE_VARIABLES = ("UV_CONFIG_FILE", "UV_NO_CONFIG", "UV_NO_SYSTEM_CONFIG")
"""The variables that say which files of settings uv reads."""


def origin_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Return an environment without the variables of uv that concern more than origins."""
    return {
        name: value
        for name, value in environ.items()
        if not name.startswith("UV_") or _ORIGIN.fullmatch(key_of(name))
    }


def settings_files(environ: Mapping[str, str], folder: Path) -> list[Path]:
    """Return the project's, the user's and the system's files of settings, as uv finds them."""
    if named := environ.get("UV_CONFIG_FILE"):
        return [Path(named).absolute()]
    if is_on(environ.get("UV_NO_CONFIG", "")):
        return []
    folders = (folder, *folder.parents)
    at_root = folders.index(next(filter(is_workspace, folders), folder))
    inner = [each / "uv.toml" for each in folders[:at_root]]  # A workspace may exclude a project.
    project = [each / name for each in folders[at_root:] for name in ("uv.toml", "pyproject.toml")]
    user = [config_folder(environ) / "uv" / "uv.toml"]
    bases = (*(environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":"), "/etc")
    has_system = not is_on(environ.get("UV_NO_SYSTEM_CONFIG", ""))
    system = [Path(base, "uv", "uv.toml") for base in bases if has_system]
    return [
        file
        for files in (inner, project, user, system)
        for file in [each for each in files if _table_in(each) is not None][:1]
    ]


def origin_table(files: Iterable[Path]) -> dict[str, Any]:
    """Return the settings on origins in some files as one table. The first file has precedence."""
    merged: dict[str, Any] = {}
    for file in files:
        merged = _merged(merged, _selected(_table_in(file) or {}, file.parent))
    return merged


def _table_in(file: Path) -> dict[str, Any] | None:
    """Return the settings of uv in a file, or None if it has none. uv reports an invalid one."""
    try:
        table = parse_toml(read_user_settings(file)).data
        return dict(table["tool"]["uv"] if file.name == "pyproject.toml" else table)
    except InputError, KeyError, TypeError, ValueError:
        return None


def _selected(table: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Return the settings on origins in a table of a file in `folder`, with absolute paths."""
    kept = {key: _placed(key, table[key], folder) for key in table if _ORIGIN.fullmatch(key)}
    if isinstance(pip := table.get("pip"), dict):
        kept["pip"] = _selected(pip, folder)
    return kept


def _placed(key: str, value: Any, folder: Path) -> Any:
    match value:
        case list():
            return [_placed(key, each, folder) for each in value]
        case dict():
            return {name: _placed(name, each, folder) for name, each in value.items()}
        case str() if key in _PLACES:
            return absolute_url(value, folder)
    return value


def _merged(first: Any, second: Any) -> Any:
    """Combine two values as uv does: tables are merged, lists are joined, else the first counts."""
    if isinstance(first, dict) and isinstance(second, dict):
        return second | {key: _merged(value, second.get(key)) for key, value in first.items()}
    if isinstance(first, list) and isinstance(second, list):
        return first + [each for each in second if not any(_hides(own, each) for own in first)]
    return first


def _hides(index: Any, other: Any) -> bool:
    """Return whether two indexes have one name or are both the default, which no file may have."""
    are_tables = isinstance(index, dict) and isinstance(other, dict)
    keys = ("name", "default") if are_tables else ()
    return any(index.get(key) and index[key] == other.get(key) for key in keys)


def key_of(variable: str) -> str:
    """Return the key of the setting that a variable such as PIP_INDEX_URL gives."""
    return variable.partition("_")[2].lower().replace("_", "-")


def is_on(value: str) -> bool:
    """Return whether the value of a variable turns a switch of uv or pip on."""
    return value.lower() in _TRUE


def config_folder(environ: Mapping[str, str]) -> Path:
    """Return the folder of the user's settings."""
    return Path(environ.get("XDG_CONFIG_HOME") or f"{environ.get('HOME', '')}/.config")
