"""Reads a script's inline metadata (PEP 723), and chooses the Python that runs the script."""

import re
from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec
from packaging.specifiers import InvalidSpecifier, SpecifierSet

from meshd.base.intake.documents import (
    DocumentError,
    parse_toml,
)
from meshd.host.dependencies.origins import without_credentials
from protocols.errors import InputError
from protocols.faults import KeyFault

_PATCHES = range(50)
"""The patch releases that are tried to decide whether a minor version satisfies a requirement."""

_UV_KEYS = ("sources", "index", "index-url", "extra-index-url")
"""The keys of `[tool.uv]` that a header may have."""


class ScriptHeader(NamedTuple):
    """The packages and the Python that a script declares."""

    dependencies: Sequence[str]
    requires_python: str
    uv: Mapping[str, Any] = MappingProxyType({})
    """The sources and indexes in the table `[tool.uv]`."""

    def share_allowed(self, version: str) -> float:
        """Return the share of a minor version's patch releases that the script accepts."""
        allowed = SpecifierSet(self.requires_python)
        return sum(f"{version}.{patch}" in allowed for patch in _PATCHES) / len(_PATCHES)


class _Tools(msgspec.Struct, frozen=True):
    uv: dict[str, Any] = {}


class _HeaderKeys(msgspec.Struct, forbid_unknown_fields=True, rename="kebab"):
    dependencies: tuple[str, ...] = ()
    requires_python: str = ""
    tool: _Tools = _Tools()


def parse_header(source: str, name: str) -> ScriptHeader:
    """Return the metadata in a script's source, which is empty if it has no header.

    Raises:
        InputError: "bad-script" if the header is invalid or has settings that would be ignored.
    """
    try:
        document = parse_toml(_header_text(source), name)
        keys = document.convert(_HeaderKeys)
        document.check(_faults(keys))
        python = str(SpecifierSet(keys.requires_python))
        return ScriptHeader(list(keys.dependencies), python, keys.tool.uv)
    except DocumentError as error:
        raise InputError("bad-script", without_credentials(str(error))) from None
    except ValueError as error:
        raise InputError("bad-script", f"{name}: the script's header is invalid: {error}") from None


def _header_text(source: str) -> str:
    """Return the TOML in the header, after blank lines that keep the script's line numbers."""
    lines = [line.rstrip() for line in source.split("\n")]
    starts = [number for number, line in enumerate(lines) if line == "# /// script"]
    if not starts:
        for number, line in enumerate(lines, 1):
            if re.fullmatch(r"#\s*///\s*(script|pyproject)", line, re.IGNORECASE):
                raise ValueError(f"line {number} must be exactly '# /// script'")
        return ""
    if len(starts) > 1:
        raise ValueError(f"a second header starts at line {starts[1] + 1}")
    first = starts[0] + 1
    end = None
    for number in range(first, len(lines)):
        if lines[number] != "#" and not lines[number].startswith("# "):
            break
        if lines[number] == "# ///":
            end = number
    if end is None:
        raise ValueError(f"from line {first}, each line must start with '# ', up to a line '# ///'")
    return "\n" * first + "\n".join(line[2:] for line in lines[first:end])


def _faults(keys: _HeaderKeys) -> Iterator[KeyFault]:
    for key in keys.tool.uv:
        if key not in _UV_KEYS:
            message = f"{key} is not supported in [tool.uv] of a script; put it in a uv.toml"
            yield KeyFault(("tool", "uv", key), message)
    if re.search(r"https?://(?![^\s/]*\$\{)[^\s/'\"]*@", repr((keys.tool.uv, keys.dependencies))):
        message = (
            "a URL in the header has credentials, which would reach the nodes with the script; "
            "put them in ~/.netrc, or in UV_INDEX_NAME_USERNAME and UV_INDEX_NAME_PASSWORD"
        )
        yield KeyFault(("tool", "uv") if "@" in repr(keys.tool.uv) else ("dependencies",), message)
    try:
        SpecifierSet(keys.requires_python)
    except InvalidSpecifier as error:
        yield KeyFault(("requires-python",), f"requires-python must be like '>=3.11': {error}")
