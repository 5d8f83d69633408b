"""Builds a version of a resident program from a Python project, without a build backend.

The function's top-level package travels with its data, under the paths that it has in the project.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from meshd.client.connection import Client
from meshd.client.options.groups import arguments_of, option_of_key
from meshd.client.options.naming import reworded
from meshd.client.options.resident import ResidentRunOptions
from meshd.client.project.described import DescribedWork
from meshd.client.project.file import ProjectFile, ProjectTable
from meshd.client.project.files import project_files, with_own_wheels
from meshd.client.project.metadata import dependency_warnings, metadata_file, python_warnings
from meshd.client.resident_program import Program, as_names, as_paths, build_resident
from meshd.host.jobfiles.build import BuiltJob
from meshd.host.jobfiles.entry_point import import_roots
from meshd.host.jobfiles.schema import StrPath
from protocols.errors import InputError

SOURCE_FOLDER = "src"
"""The folder that holds the packages of a project with a src layout."""

_KEYS = option_of_key(ResidentRunOptions)
"""The table's key for each name by which a message or a call may mean it."""


@dataclass(frozen=True)
class ResidentProject:
    """A program's table, with the arguments of a call in place of the keys that they override."""

    table: ProjectTable
    folder: Path
    program: Program
    nodes: list[str]
    secrets: dict[str, str | None]
    options: dict[str, Any]

    @classmethod
    def from_folder(cls, folder: StrPath, name: str, given: Mapping[str, Any]) -> ResidentProject:
        """Read a project's table, and apply the arguments of a call to it.

        An argument replaces its key, unless it is None. Variables and secrets are merged by name.

        Raises:
            InputError: "usage", "unreadable-file", or "bad-project" if the table is missing or
                invalid.
        """
        given = {key: value for key, value in given.items() if value not in (None, {})}
        if "folder" in given:
            raise InputError("usage", "'project' takes no 'folder': paths are relative to it")
        table, described = read_table(Path(folder), name)
        table = replace(table, overridden=frozenset(_KEYS.get(each, each) for each in given))
        options = described | given
        secrets = described.get("secrets", {}) | given.get("secrets", {})
        env = {each: text for each, text in described.get("env", {}).items() if each not in secrets}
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
        return cls(table, Path(folder), program, nodes, secrets, options | {"env": env})

    def build(self, client: Client, nodes: Sequence[str], warn: Callable[[str], None]) -> BuiltJob:
        """Build the version for some names or patterns of nodes, as `build_resident` does."""
        if not self.program and not self.options.get("image"):
            message = 'it is missing; write "MODULE:FUNCTION", or a command as a list'
            raise self.table.error("program", message)
        for warning in self.table.warnings:
            warn(warning)
        options = {**self.options, "folder": self.folder.absolute()}
        exclude = as_names(options.pop("exclude", ()))
        names = [*map(str, as_paths(options.get("files", ()))), *self._own_script()]
        wanted = as_paths(options.get("requirements", ()))
        options["requirements"] = with_own_wheels(self.folder, wanted)
        generated: dict[str, bytes] = {}
        if found := self._find_package():
            root, package = found
            names.append(root + package)
            options["env"] = _with_import_root(options["env"], root)
            own = metadata_file(self.table.document, warn)
            generated = {root + path: content for path, content in own.items()}
            for warning in self._python_warnings(client, nodes):
                warn(warning)
        with self.table.naming_keys(_KEYS):
            options["files"] = project_files(self.folder, names, exclude, warn)
            return build_resident(
                client,
                self.table.name,
                self.program,
                nodes,
                options,
                lambda warning: warn(reworded(warning, _KEYS, "`{}`")),
                generated,
            )

    def _own_script(self) -> list[str]:
        """Return the program of a command if it is given as ./PROGRAM, which then travels too."""
        words = list(self.program) if isinstance(self.program, list | tuple) else []
        return [word for word in words[:1] if word[:2] == "./" and (self.folder / word).is_file()]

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
            raise self.table.error("program", message)
        return found[0] if found else None

    def _python_warnings(self, client: Client, nodes: Sequence[str]) -> Iterator[str]:
        """Yield warnings about the packages and the Python that the project's code needs."""
        data = self.table.document.data
        if self.options.get("image"):  # An image brings its own Python and packages.
            return
        if "requirements" not in self.options:
            yield from dependency_warnings(data)
        has_requirements = bool(self.options.get("requirements"))
        if has_requirements or isinstance(self.program, str):  # A command's Python is on the PATH.
            yield from python_warnings(data, client, nodes, has_requirements=has_requirements)


def read_table(folder: Path, name: str) -> tuple[ProjectTable, dict[str, Any]]:
    """Return a program's table, and its values as the arguments of `Mesh.start_resident`."""
    file = ProjectFile.from_folder(folder)
    table = file.table("resident", name)
    try:
        with table.naming_keys(_KEYS):
            arguments = arguments_of(DescribedWork.from_table(file, "resident", name).options)
    except InputError as error:
        error.code = "bad-project"
        raise
    for variable in arguments.get("secrets", ()):
        if variable in arguments.get("env", ()):
            advice = "a secret takes its value from your environment, so remove it here"
            raise table.error(f"env.{variable}", advice)
    return table, arguments | {"program": table.keys.get("program")}


def _has_code(path: Path) -> bool:
    """Return whether a path is a module, or a folder with one, which need not be `__init__.py`."""
    return path.is_file() if path.suffix == ".py" else any(path.glob("**/*.py"))


def _with_import_root(env: dict[str, Any], root: str) -> dict[str, Any]:
    if root in import_roots(env):
        return env
    entries = filter(None, (root.removesuffix("/"), str(env.get("PYTHONPATH", ""))))
    return env | {"PYTHONPATH": ":".join(entries)}
