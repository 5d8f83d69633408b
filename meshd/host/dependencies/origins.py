"""Reads where a project says that its packages come from, which prevents dependency confusion.

`uv pip` applies `[tool.uv.sources]` only to the dependencies of a `pyproject.toml` that is among
its inputs. `Origins.pinning_project` therefore writes one for the packages that a job needs.
"""

import os
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeAlias
from urllib.parse import unquote, urlsplit

from meshd.base.intake.documents import format_toml, toml_with_float_texts
from meshd.host.adapters.user_files import read_user_text
from protocols.errors import InputError

NAMED = re.compile(r"([A-Za-z0-9][A-Za-z0-9._-]*)\s*(?:\[[^\]]*\])?\s*([<>=!~(@][^;]*)?(?:;.*)?")
"""Pattern of a requirement (PEP 508), with groups for its name and for its version or URL."""

INDEX_OPTION = re.compile(
    r"(-i|--index-url|--extra-index-url|-f|--find-links)[\s=]*[\"']?([^\s\"']+)[\"']?|--no-index"
)
"""Pattern of a line of a requirements file that says where packages are found."""

_PYPI = "pypi.org/simple"
"""The address of the index that a lock file names unless its project has another."""

HeaderTable: TypeAlias = tuple[Path, Mapping[str, Any]]
"""The path of a script, and the table `[tool.uv]` in its header."""


@dataclass
class Origins:
    """The sources and indexes of a project, in the form of uv's tables, with absolute paths."""

    folder: Path
    """The folder from which uv searches for its settings."""
    sources: dict[str, tuple[str, list[dict[str, Any]]]] = field(default_factory=dict)
    """The file that pins each package, and the entries of its source, by normalised name."""
    named: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The indexes to which a source can refer."""
    unread: list[dict[str, Any]] = field(default_factory=list)
    """The indexes for all packages that uv does not find among its own settings."""
    links: list[str] = field(default_factory=list)
    """The folders of wheels that uv does not find among its own settings."""
    is_offline: bool = False
    """Whether a requirements file forbids indexes."""
    locked: dict[str, str] = field(default_factory=dict)
    """The URL of the index from which a lock file has each package, unless that is PyPI."""
    foreign: list[str] = field(default_factory=list)
    """The URLs in the project's tables for Poetry and PDM, whose rules uv does not follow."""

    is_declared: bool = False
    """Whether the project has a table of sources or of indexes, or a `uv.toml`."""

    @classmethod
    def from_folder(
        cls, folder: Path, requirements: Sequence[str], header: HeaderTable | None = None
    ) -> Origins:
        """Read what applies to some requirements, in the project that contains a folder.

        Raises:
            InputError: "bad-requirement" if a file of the project is invalid.
        """
        origins = cls(Path(os.path.normpath(folder.absolute())))
        origins._add_options(requirements, Path.cwd())
        try:
            if header is not None:
                origins._add_table(header[1], header[0].absolute(), is_read=False)
            origins._add_project(names_in(requirements))
        except AttributeError, KeyError, TypeError:
            message = f"the sources or indexes that are declared in {origins.folder} are invalid"
            raise InputError("bad-requirement", f"{message}; `uv lock` shows the fault") from None
        for name in _urls_in(requirements):  # The caller has said where this one comes from.
            origins.sources.pop(name, None)
            origins.locked.pop(name, None)
        return origins

    def _add_project(self, wanted: set[str]) -> None:
        """Read the nearest project, and then the root of its workspace. The first entry counts."""
        folders = (self.folder, *self.folder.parents)
        nearest = next(filter(_is_project, folders), self.folder)
        for folder in folders[folders.index(nearest) :]:
            file = folder / "pyproject.toml"
            document = _read_toml(file)
            table = document.get("tool", {}).get("uv", {})
            if folder == nearest or "workspace" in table:
                # uv reads only the settings at the root, where a uv.toml replaces the table.
                is_root = "workspace" in table or not any(map(is_workspace, folder.parents))
                self._add_table(table, file, is_read=is_root and not (folder / "uv.toml").exists())
                self._add_dependencies(document, file)
                self._add_locks(folder)
            if "workspace" in table:
                break
        for folder in dict.fromkeys((self.folder, nearest)):
            if (file := folder / "requirements.txt").is_file():
                lines = _lines_of(file, set())
                self._add_urls(lines, file)
                if wanted & names_in(lines):
                    self._add_options(lines, folder)
        has_settings = any((folder / "uv.toml").is_file() for folder in folders)
        self.is_declared |= has_settings or bool(
            self.unread or self.links or self.locked or self.foreign
        )

    def _add_table(self, table: Mapping[str, Any], file: Path, *, is_read: bool) -> None:
        for name, source in table.get("sources", {}).items():
            self._add_source(name, source if isinstance(source, list) else [source], file)
        indexes = [*table.get("index", ()), *({"url": u} for u in table.get("extra-index-url", ()))]
        indexes += [{"url": table["index-url"], "default": True}] if "index-url" in table else []
        self.is_declared |= bool(indexes or table.keys() & {"sources", "find-links"})
        if not is_read:
            self.links += [absolute_url(link, file.parent) for link in table.get("find-links", ())]
        for index in (each | {"url": absolute_url(each["url"], file.parent)} for each in indexes):
            if "name" in index:
                self.named.setdefault(index["name"], index | {"explicit": True, "default": False})
            if not is_read and not index.get("explicit"):
                self.unread.append(index)

    def _add_source(self, name: str, entries: list[dict[str, Any]], file: Path) -> None:
        entries = [{k: v for k, v in e.items() if k not in ("extra", "group")} for e in entries]
        for entry in entries:
            if "path" in entry:
                entry["path"] = str(file.parent / entry["path"])
        self.sources.setdefault(normalised(name), (str(file), entries))

    def _add_dependencies(self, document: dict[str, Any], file: Path) -> None:
        project = document.get("project", {})
        tool = document.get("tool", {})
        groups = project.get("optional-dependencies", {}) | document.get("dependency-groups", {})
        for lines in (project.get("dependencies", ()), *groups.values()):
            self._add_urls([line for line in lines if isinstance(line, str)], file)
        for name, entry in tool.get("poetry", {}).get("dependencies", {}).items():
            if isinstance(entry, dict) and (kinds := entry.keys() & {"git", "path", "url"}):
                self._add_source(name, [{kind: entry[kind] for kind in sorted(kinds)}], file)
        if "name" in project:
            self._add_source(project["name"], [{"path": "."}], file)
        others = (each for key in ("poetry", "pdm") for each in tool.get(key, {}).get("source", ()))
        self.foreign += [each["url"] for each in others if "url" in each]

    def _add_urls(self, lines: Iterable[str], file: Path) -> None:
        for name, url in _urls_in(lines).items():
            self.is_declared = True
            is_remote = "://" in url and not url.startswith("file:")
            path = unquote(url.removeprefix("file:").removeprefix("//"))
            self._add_source(name, [{"url": url} if is_remote else {"path": path}], file)

    def _add_options(self, lines: Iterable[str], folder: Path) -> None:
        for match in filter(None, map(INDEX_OPTION.match, lines)):
            url = absolute_url(os.path.expandvars(match[2] or ""), folder)
            if match[1] is None:
                self.is_offline = True
            elif match[1] in ("-f", "--find-links"):
                self.links.append(url)
            else:
                self.unread.append({"url": url, "default": match[1] != "--extra-index-url"})

    def _add_locks(self, folder: Path) -> None:
        packages = _read_toml(folder / "uv.lock").get("package", ())
        urls = [(each["name"], each.get("source", {}).get("registry")) for each in packages]
        for each in _read_toml(file := folder / "pylock.toml").get("packages", ()):
            urls.append((each["name"], each.get("index")))
            if place := each.get("archive") or each.get("directory") or each.get("vcs"):
                kind = "url" if "url" in place else "path"
                self._add_source(each["name"], [{kind: place[kind]}], file)
        for name, url in urls:
            if url and _address(url) != _PYPI:
                self.locked.setdefault(normalised(name), absolute_url(url, folder))

    def reconcile(self, configured: Iterable[str]) -> None:
        """Pin each locked package whose index is none of the URLs that uv is given.

        Raises:
            InputError: "bad-requirement" if uv would miss an index of Poetry or PDM.
        """
        known = {_PYPI, *map(_address, configured)}
        for name, url in self.locked.items():
            if _address(url) not in known and name not in self.sources:
                names = {_address(each["url"]): key for key, each in self.named.items()}
                index = names.get(_address(url), f"locked-{len(self.named)}")
                self.named.setdefault(index, {"name": index, "url": url, "explicit": True})
                self.sources[name] = ("the lock file", [{"index": index}])
        known.update(_address(index["url"]) for index in self.named.values())
        if missed := [url for url in self.foreign if _address(url) not in known]:
            raise InputError(
                "bad-requirement",
                f"the project at {self.folder} has the index {without_credentials(missed[0])} only "
                "in a table of Poetry or PDM, which uv does not read; add it as [[tool.uv.index]]",
            )

    def files(self) -> set[str]:
        """Return the names of the packages whose source is something other than an index."""
        sources = self.sources.items()
        return {name for name, (_, entries) in sources if any("index" not in e for e in entries)}

    def wheels(self) -> list[str]:
        """Return the paths of the local wheels among the sources."""
        paths = (entry.get("path") for _, entries in self.sources.values() for entry in entries)
        return [str(path) for path in paths if str(path).endswith(".whl")]

    def pinning_project(self, names: Iterable[str]) -> str:
        """Return a `pyproject.toml` that requires some of the packages from their sources.

        Raises:
            InputError: "bad-requirement" if a source is neither an index nor a wheel.
        """
        sources = {}
        for name in sorted(names):
            file, sources[name] = self.sources[name]
            for entry in sources[name]:
                place = str(entry.get("git") or entry.get("url") or entry.get("path") or "")
                if "index" not in entry and not urlsplit(place).path.endswith(".whl"):
                    raise InputError(
                        "bad-requirement",
                        f"{file} takes {name} from {without_credentials(place) or 'its workspace'}"
                        ", but such sources need a build, and nodes get only wheels; build one "
                        "with `uv build --wheel` and give its path as a requirement",
                    )
        project = {"name": "meshd-requirements", "version": "0", "dependencies": list(sources)}
        table = {"sources": sources, "index": list(self.named.values()), "workspace": {}}
        return format_toml({"project": project, "tool": {"uv": table}})


def project_folder(requirements: Sequence[str], script: Path | None = None) -> Path:
    """Return a script's folder if its project declares origins, or else the working directory.

    The default is the running script, unless it was started as a module or as a command.
    """
    main = vars(sys.modules["__main__"])
    if script is None and not main.get("__spec__") and str(main.get("__file__")).endswith(".py"):
        script = Path(main["__file__"])
    if script is not None and not Path.cwd().is_relative_to(folder := script.resolve().parent):
        named = [line for line in requirements if NAMED.fullmatch(line)]
        if Origins.from_folder(folder, named).is_declared:
            return folder
    return Path.cwd()


def requirement_lines(text: str) -> list[str]:
    """Return the lines of a requirements file, without comments."""
    lines = text.removeprefix("\ufeff").splitlines()
    return [re.sub(r"(^|\s)#.*", "", line).strip() for line in lines]


def names_in(requirements: Iterable[str]) -> set[str]:
    """Return the normalised names of the packages that requirements name."""
    return {normalised(match[1]) for match in map(NAMED.fullmatch, requirements) if match}


def normalised(name: str) -> str:
    """Return the normal form of a package's name (PEP 503)."""
    return re.sub(r"[-_.]+", "-", name).lower()


def without_credentials(text: str) -> str:
    """Mask the user, the password and the query of every URL in a text."""
    text = re.sub(r"(?<=://)(?:[^\s/:]*:\S*|[^\s/]*)@", "****@", text)
    return re.sub(r"(://[^\s?]*\?)[^\s`'\")]+", r"\1****", text)


def _lines_of(file: Path, seen: set[Path]) -> list[str]:
    """Return the logical lines of a requirements file, and of the local files that it includes."""
    seen.add(file.resolve())
    lines = requirement_lines(re.sub(r"\\\r?\n", "", read_user_text(file)))
    for line in list(lines):
        match = re.fullmatch(r"(?:-r|--requirement|-c|--constraint)[\s=]*(.+)", line)
        if match and (inner := file.parent / match[1]).is_file() and inner.resolve() not in seen:
            lines += _lines_of(inner, seen)
    return lines


def _urls_in(requirements: Iterable[str]) -> dict[str, str]:
    """Return the URL or path of each requirement that has one, by normalised name."""
    urls = {}
    for line in requirements:
        if (match := NAMED.fullmatch(line)) and (match[2] or "").startswith("@"):
            url = match[2][1:].partition(" --")[0].strip()  # Hashes may follow.
            urls[normalised(match[1])] = os.path.expandvars(url)
        elif line.endswith(".whl") and not line.startswith("-"):
            urls[normalised(Path(line).name.partition("-")[0])] = line
    return urls


def _address(url: str) -> str:
    """Return an index's URL without its scheme and credentials, for comparisons."""
    return re.sub(r"^(\w[\w.-]*=)?\w+://([^/]*@)?", "", url).rstrip("/")


def absolute_url(url: str, folder: Path) -> str:
    """Return a URL unchanged, and a path that is relative to `folder` as a URL."""
    return url if "://" in url else Path(os.path.normpath(folder / url)).as_uri()


def _is_project(folder: Path) -> bool:
    document = _read_toml(folder / "pyproject.toml")
    return "project" in document or not {"uv", "poetry"}.isdisjoint(document.get("tool", ()))


def is_workspace(folder: Path) -> bool:
    """Return whether a folder is the root of a workspace of uv."""
    return "workspace" in _read_toml(folder / "pyproject.toml").get("tool", {}).get("uv", {})


def _read_toml(file: Path) -> dict[str, Any]:
    """Return the data of a file of a project, which is empty if there is no such file."""
    try:
        return toml_with_float_texts(read_user_text(file)) if file.is_file() else {}
    except ValueError as error:
        message = f"{file} may say where packages come from, but it is not TOML: {error}"
        raise InputError("bad-requirement", message) from None
