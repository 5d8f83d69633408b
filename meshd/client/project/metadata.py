"""Reads a project's name, version, dependencies and required Python from its pyproject.toml.

They stand in the standard table `[project]`, or else in `[tool.poetry]`. No build backend runs.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib import metadata
from typing import Any

from packaging.specifiers import InvalidSpecifier, SpecifierSet

from meshd.base.intake.documents import ParsedDocument
from meshd.base.names import some_names
from meshd.base.python_version import python_version
from meshd.client.connection import Client
from meshd.client.requirements import eligible_nodes
from meshd.host.dependencies.script_header import ScriptHeader
from protocols.errors import InputError
from protocols.features import PYTHON
from protocols.platforms import pythons_in

_ON_EVERY_NODE = ("meshd", "meshd_orbit", "python")
"""The normalised names of the dependencies that no node lacks. Poetry lists Python among them."""


def project_name(data: dict[str, Any]) -> str | None:
    """Return the name in a parsed pyproject.toml, or None if it has none that is a text."""
    name = _setting(data, "name")[1]
    return name if isinstance(name, str) and name else None


def metadata_file(document: ParsedDocument, warn: Callable[[str], None]) -> dict[str, bytes]:
    """Return the path and content of the file that gives `importlib.metadata` the version.

    Raises:
        InputError: "bad-project" if the name or the version is invalid.
    """
    name_key, name = _setting(document.data, "name")
    version_key, version = _setting(document.data, "version")
    if name is None:
        return {}
    for key, value in ((name_key, name), (version_key, "0" if version is None else version)):
        if not isinstance(value, str) or not re.fullmatch(r"\w[\w.!+-]*", value, re.ASCII):
            message = f"{key}: {value!r} is not a valid {key.rpartition('.')[2]} in quotes"
            raise InputError("bad-project", document.located(document.line(key), message))
    try:
        version = version or metadata.version(name)  # A dynamic version needs a build backend.
    except metadata.PackageNotFoundError:
        warn(
            f"{name} has no project.version and is not installed here, so on the nodes "
            "importlib.metadata will not know it"
        )
        return {}
    text = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    return {f"{_normalised(name)}-{version.replace('-', '_')}.dist-info/METADATA": text.encode()}


def dependency_warnings(data: dict[str, Any]) -> Iterator[str]:
    """Yield a warning if a project has dependencies, for a program whose table has no `with`."""
    advice = "list what they lack in the table's `with`, or write `with = []`"
    key, listed = _setting(data, "dependencies")
    if isinstance(listed, dict):  # An optional dependency of Poetry belongs to an extra.
        listed = [name for name in listed if not _table(listed, name).get("optional")]
    if isinstance(listed, list):
        if unsent := [str(each) for each in listed if _normalised(str(each)) not in _ON_EVERY_NODE]:
            yield f"{key} are not sent, so the nodes must have {some_names(unsent)}; {advice}"
        return
    dynamic = _table(data, "project").get("dynamic")
    if isinstance(dynamic, list) and "dependencies" in dynamic:
        yield f"dynamic dependencies are not sent, so the nodes must have them; {advice}"


def python_warnings(
    data: dict[str, Any], client: Client, nodes: Sequence[str], *, has_requirements: bool
) -> Iterator[str]:
    """Yield a warning if a project's code would run on a Python that the project does not accept.

    Args:
        nodes: Names or patterns of the nodes. Those whose Python is not known yet are not checked.
        has_requirements: Whether wheels are sent. The program then runs on the caller's minor
            version, and otherwise on the Python of each node's daemon.
    """
    key = "project.requires-python"
    wanted = _table(data, "project").get("requires-python")
    poetry = _table(data, "tool", "poetry", "dependencies").get("python")
    if wanted is None and poetry is None:
        return
    choices = [str(wanted)]
    if wanted is None:
        key = "tool.poetry.dependencies.python"
        wanted = poetry
        choices = [_from_poetry(each) for each in re.split(r"\|+", str(poetry))]
    try:
        accepted = [SpecifierSet(each) for each in choices]
    except InvalidSpecifier:
        yield f'{key} is not checked, because {wanted!r} is not of the form ">=3.11"'
        return
    own = python_version()
    if has_requirements and not any(_accepts(each, own) for each in accepted):
        yield (
            f"{key} is {wanted!r}, but with requirements the program runs on Python {own}, as this "
            "command does; run meshd with a Python that the project accepts"
        )
        return
    offered = eligible_nodes(client, {"labels": (), "nodes": nodes}, key="name")
    minor = own if has_requirements else ""
    versions = {
        node: _python_of(features, minor) or _python_of(features, "")
        for node, features in offered.items()
    }
    unfit = [
        f"{node} has {version}"
        for node, version in sorted(versions.items())
        if version and not any(_accepts(each, version) for each in accepted)
    ]
    if unfit:
        yield (
            f"{key} is {wanted!r}, but {some_names(unfit)}, so the program may fail there; "
            "install meshd on a Python that the project accepts, or correct the key"
        )


def _python_of(features: Sequence[str], minor: str) -> str:
    """Return a node's release of a minor version, by default its daemon's, or "" if unknown."""
    versions = [each.removeprefix(PYTHON) for each in features if each.startswith(PYTHON)]
    known = pythons_in(features)
    minor = minor or next((each for each in versions if each in known), "")
    release = re.compile(re.escape(minor) + r"(\.[0-9]{1,3})?")
    return max(filter(release.fullmatch, versions), key=len, default="")


def _accepts(specifiers: SpecifierSet, version: str) -> bool:
    """Return whether a release is accepted, or for a minor version, any of its releases."""
    if version.count(".") == 2:
        return version in specifiers
    return ScriptHeader((), str(specifiers)).share_allowed(version) > 0


def _from_poetry(constraint: str) -> str:
    """Translate one of Poetry's constraints on Python, such as "^3.11", into a PEP 440 one."""
    rules = {
        r"\*": "",
        r"\^\s*((\d+)[.\d]*)": r">=\1,==\2.*",
        r"~\s*((\d+(?:\.\d+)?)[.\d]*)": r">=\1,==\2.*",
        r"(\d+(?:\.\d+)*)(?:\.\*)?": r"==\1.*",
    }
    for pattern, template in rules.items():
        if match := re.fullmatch(pattern, constraint.strip()):
            return match.expand(template)
    return re.sub(r"(?<=[\d*])\s+(?=[<>!=])", ",", constraint)


def _setting(data: Mapping[str, Any], key: str) -> tuple[str, Any]:
    """Return the dotted path and the value of a key of `[project]`, or else of `[tool.poetry]`."""
    path = ("project",) if key in _table(data, "project") else ("tool", "poetry")
    return ".".join((*path, key)), _table(data, *path).get(key)


def _table(data: Mapping[str, Any], *path: str) -> Mapping[str, Any]:
    """Return a nested table, which is empty if it is missing or is no table."""
    for key in path:
        inner = data.get(key)
        data = inner if isinstance(inner, dict) else {}
    return data


def _normalised(requirement: str) -> str:
    """Return the name with which a requirement begins, spelt as in a `.dist-info` folder."""
    name = re.split(r"[^\w.-]", requirement.strip())[0]
    return re.sub(r"[-_.]+", "_", name).lower()
