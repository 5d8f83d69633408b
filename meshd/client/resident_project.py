"""Builds a version of a resident program from a Python project, without a build backend.

The function's top-level package travels with its data, under the paths that it has in the project.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path, PurePath
from typing import Any

from meshd.base.names import some_names
from meshd.client.connection import Client
from meshd.client.resident_program import Program, as_names, build_resident
from meshd.client.resident_table import ResidentTable, read_table, with_table_keys
from meshd.host.jobfiles.build import BuiltJob
from meshd.host.jobfiles.entry_point import import_roots
from meshd.host.jobfiles.named_files import collect_files, expand_wildcards
from meshd.host.jobfiles.schema import StrPath
from protocols.errors import InputError

SOURCE_FOLDER = "src"
"""The folder that holds the packages of a project with a src layout."""


@dataclass(frozen=True)
class ResidentProject:
    """A program's table, with the arguments of a call in place of the keys that they override."""

    table: ResidentTable
    folder: Path
    program: Program
    nodes: list[str]
    secrets: dict[str, str | None]
    options: dict[str, Any]
    overridden: set[str]

    @classmethod
    def from_folder(cls, folder: StrPath, name: str, given: Mapping[str, Any]) -> ResidentProject:
        """Read a project's table, and apply the arguments of a call to it.

        An argument replaces its key, unless it is None. Variables and secrets are merged by name.

        Raises:
            InputError: "usage", or an error of `read_table`.
        """
        given = {key: value for key, value in given.items() if value not in (None, {})}
        if "folder" in given:
            raise InputError("usage", "'project' takes no 'folder': paths are relative to it")
        table = read_table(Path(folder), name)
        options = table.arguments | given
        secrets = {each: os.environ.get(each) for each in table.arguments.get("secrets", ())}
        secrets |= given.get("secrets", {})
        env = dict(table.arguments.get("env", {}))
        env = {each: value for each, value in env.items() if each not in secrets}
        for variable, value in given.get("env", {}).items():
            if value is not None:  # A secret stays secret, however its value is given.
                (secrets if variable in secrets else env)[variable] = str(value)
            elif variable in env or variable in secrets:
                del (secrets if variable in secrets else env)[variable]
            else:
                raise InputError("usage", f"the table has no variable {variable} to unset")
        options.pop("secrets", None)
        program = options.pop("program", None)
        nodes = as_names(options.pop("on", ()))
        return cls(table, Path(folder), program, nodes, secrets, options | {"env": env}, set(given))

    def build(self, client: Client, nodes: Sequence[str], warn: Callable[[str], None]) -> BuiltJob:
        """Build the version for some names or patterns of nodes, as `build_resident` does."""
        if not self.program and not self.options.get("image"):
            message = 'it is missing; write "MODULE:FUNCTION", or a command as a list'
            raise InputError("bad-project", self.table.located("program", message))
        for warning in self.table.warnings:
            warn(warning)
        options = self.options | {"folder": self.folder.absolute()}
        options["files"] = [*self._listed_files(), *self._own_script()]
        wanted = _as_list(options.get("requirements", ()))
        options["requirements"] = [self._wheel_path(each) for each in wanted]
        generated: dict[str, bytes] = {}
        if found := self._find_package():
            root, package = found
            options["files"].append(root + package)
            options["env"] = _with_import_root(options["env"], root)
            generated = self._metadata(root, warn)
            for warning in self._dependency_warnings():
                warn(warning)
        options["files"] = self._without_hidden(options["files"], warn)

        def warn_with_keys(warning: str) -> None:
            warn(with_table_keys(warning))

        with self.table.naming_keys(self.overridden):
            name = self.table.name
            return build_resident(
                client, name, self.program, nodes, options, warn_with_keys, generated
            )

    def _listed_files(self) -> list[StrPath]:
        """Return the files to send besides the package, or raise "missing-file" with their key."""
        names = _as_list(self.options.get("files", ()))
        matches = expand_wildcards(self.folder, tuple(map(str, names)))
        _, faults = collect_files(self.folder.absolute(), matches)
        if "files" not in self.overridden:
            faults = [self.table.located("file", fault) for fault in faults]
        if faults:
            raise InputError("missing-file", "\n".join(faults))
        return names

    def _without_hidden(self, names: list[StrPath], warn: Callable[[str], None]) -> list[str]:
        """Replace each folder that contains hidden entries, such as .env, by its other entries."""
        hidden: list[str] = []

        def visible(name: str) -> list[str]:
            path = self.folder / name
            if path.is_symlink() or not path.is_dir() or not any(path.rglob(".*")):
                return [name]
            entries = sorted(entry.name for entry in path.iterdir() if entry.name != "__pycache__")
            hidden.extend(str(PurePath(name, each)) for each in entries if each[0] == ".")
            inner = (str(PurePath(name, each)) for each in entries if each[0] != ".")
            return [found for each in inner for found in visible(each)]

        named = expand_wildcards(self.folder, tuple(map(str, names)))
        sent = [found for name in named for found in visible(name)]
        if unsent := sorted(set(hidden).difference(str(PurePath(name)) for name in named)):
            warn(
                f"hidden files are not sent: {some_names(unsent)}; list any that it needs in `file`"
            )
        return sent

    def _own_script(self) -> list[str]:
        """Return the program of a command if it is given as ./PROGRAM, which then travels too."""
        words = list(self.program) if isinstance(self.program, list | tuple) else []
        return [word for word in words[:1] if word[:2] == "./" and (self.folder / word).is_file()]

    def _wheel_path(self, requirement: StrPath) -> str:
        is_own = str(requirement).endswith(".whl") and (self.folder / requirement).is_file()
        return str(self.folder / requirement if is_own else requirement)

    def _find_package(self) -> tuple[str, str] | None:
        """Return the import root and the file or folder of the program's top-level package.

        The result is None if the project does not have it, as when it comes from a requirement.
        """
        match self.program:
            case str(function):
                module = function.partition(":")[0]
            case ["python" | "python3", "-m", str(module), *_]:
                pass
            case _:
                return None
        package = module.partition(".")[0]
        roots = dict.fromkeys([f"{SOURCE_FOLDER}/", *import_roots(self.options["env"])])
        found = [
            (root, name)
            for root in roots
            for name in (package, f"{package}.py")
            if package.isidentifier() and _has_code(self.folder / root / name)
        ]
        if len(found) > 1:
            places = " and ".join(root + name for root, name in found)
            message = f"{package} may mean {places}; keep only one of them"
            raise InputError("bad-project", self.table.located("program", message))
        return found[0] if found else None

    @property
    def _project(self) -> dict[str, Any]:
        """The standard table `[project]`, which a project need not have."""
        project = self.table.document.data.get("project")
        return project if isinstance(project, dict) else {}

    def _metadata(self, root: str, warn: Callable[[str], None]) -> dict[str, bytes]:
        """Return the path and content of the file that gives `importlib.metadata` the version."""
        name = self._project.get("name")
        version = self._project.get("version")
        if name is None:
            return {}
        for key, value in (("name", name), ("version", "0" if version is None else version)):
            if not isinstance(value, str) or not re.fullmatch(r"\w[\w.!+-]*", value, re.ASCII):
                message = f"project.{key}: {value!r} is not a valid {key} in quotes"
                document = self.table.document
                line = document.line(f"project.{key}")
                raise InputError("bad-project", document.located(line, message))
        try:
            version = version or metadata.version(name)  # A dynamic version needs a build backend.
        except metadata.PackageNotFoundError:
            warn(
                f"{name} has no project.version and is not installed here, so on the nodes "
                "importlib.metadata will not know it"
            )
            return {}
        text = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        folder = f"{_normalised(name)}-{version.replace('-', '_')}.dist-info"
        return {f"{root}{folder}/METADATA": text.encode()}

    def _dependency_warnings(self) -> Iterator[str]:
        listed = self._project.get("dependencies")
        if "requirements" in self.options or not isinstance(listed, list):
            return
        if unsent := [str(each) for each in listed if _normalised(str(each)) != "meshd"]:
            yield (
                f"project.dependencies are not sent, so the nodes must have {some_names(unsent)}; "
                "list what they lack in the table's `with`, or write `with = []`"
            )


def _as_list(values: StrPath | Sequence[StrPath]) -> list[StrPath]:
    return [values] if isinstance(values, str | os.PathLike) else list(values)


def _has_code(path: Path) -> bool:
    """Return whether a path is a module, or a folder with one, which need not be `__init__.py`."""
    return path.is_file() if path.suffix == ".py" else any(path.glob("**/*.py"))


def _with_import_root(env: dict[str, Any], root: str) -> dict[str, Any]:
    if root in import_roots(env):
        return env
    entries = filter(None, (root.removesuffix("/"), str(env.get("PYTHONPATH", ""))))
    return env | {"PYTHONPATH": ":".join(entries)}


def _normalised(requirement: str) -> str:
    """Return the name with which a requirement begins, spelt as in a `.dist-info` folder."""
    name = re.split(r"[^\w.-]", requirement.strip())[0]
    return re.sub(r"[-_.]+", "_", name).lower()
