"""Finds where the user gets packages from, so that uv uses the same indexes as their pip.

uv gets its own settings on origins, but does not read pip's. pip's index is used unless uv has
one of its own, and the folders of wheels (`find-links`) of both are used.
"""

import configparser
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import unquote

from meshd.host.dependencies.origins import Origins
from meshd.host.dependencies.uv_settings import (
    config_folder,
    is_on,
    key_of,
    origin_table,
    origin_variables,
    settings_files,
)
from protocols.errors import InputError

_UV_INDEX_KEYS = ("index", "default-index", "index-url", "extra-index-url", "no-index")
"""The settings of uv, any of which takes precedence over all of pip's indexes."""


class IndexSettings(NamedTuple):
    """The additions to a command of uv, and a description of the sources for a cache key."""

    arguments: list[str]
    table: dict[str, Any]
    """The contents of the only file of settings that uv may read."""
    environment: dict[str, str]
    """The whole environment. URLs go here, where other users cannot read their passwords."""
    fingerprint: str
    """A text that changes when a setting, or a local folder of wheels, changes."""
    local_wheels: list[str]
    """The file names of the wheels in those folders."""
    origins: Origins


def index_settings(environ: Mapping[str, str], origins: Origins) -> IndexSettings:
    """Return the settings for running uv in a project.

    Raises:
        InputError: "bad-requirement" if a configuration file of pip cannot be parsed, or if uv
            cannot be given an index of the project.
    """
    pip = _pip_settings(environ)
    files = settings_files(environ, origins.folder)
    table = origin_table(files)
    tables = [table, table.get("pip", {})]
    environ = origin_variables(environ)
    own = {name: value for name, value in environ.items() if name.startswith("UV_")}
    keys = {key for each in tables for key in each if key != "index"}
    if any(map(_general_indexes, tables)):
        keys.add("index")
    keys.update(key_of(name) for name, value in own.items() if value)
    added = {}
    is_offline = is_on(environ.get("UV_NO_INDEX", ""))
    if keys.isdisjoint(_UV_INDEX_KEYS):
        is_offline = is_on(pip.get("no-index", ""))
        added["UV_INDEX_URL"] = pip.get("index-url", "")
        added["UV_EXTRA_INDEX_URL"] = " ".join(_existing(pip.get("extra-index-url", "")))
        if added["UV_EXTRA_INDEX_URL"] and "index-strategy" not in keys and not origins.unread:
            added["UV_INDEX_STRATEGY"] = "unsafe-best-match"  # This is how pip combines indexes.
    added["UV_INSECURE_HOST"] = " ".join(pip.get("trusted-host", "").split())
    added["SSL_CERT_FILE"] = pip.get("cert", "")
    links = [*environ.get("UV_FIND_LINKS", "").split(","), *_existing(pip.get("find-links", ""))]
    links += origins.links
    is_offline |= origins.is_offline
    environment = {name: value for name, value in added.items() if value} | dict(environ)
    if any(links):
        environment["UV_FIND_LINKS"] = ",".join(filter(None, links))
    environment = _with_indexes(environment, origins.unread)
    links += (str(link) for each in tables for link in _listed(each.get("find-links")))
    origins.reconcile([*_index_urls(environment, tables), *links])
    is_unpinned = any(each.get("no-sources") for each in tables)
    if is_unpinned or is_on(environ.get("UV_NO_SOURCES", "")):
        origins.sources.clear()
    paths = [*(_local_path(link) for link in links if link), *map(Path, origins.wheels())]
    stamps = [_file_stamps(path) for path in (*paths, *files)]
    fingerprint = repr((sorted(own.items()), added, is_offline, tables, links, stamps, origins))
    wheels = [Path(file).name for each in stamps for file, _, _ in each if file.endswith(".whl")]
    return IndexSettings(
        ["--no-index"] * is_offline, table, environment, fingerprint, wheels, origins
    )


def _with_indexes(environ: Mapping[str, str], indexes: list[dict[str, Any]]) -> dict[str, str]:
    """Return an environment with further indexes for uv, whose own variables take precedence."""
    variables = dict(environ)
    for index in indexes:
        if index.get("format", "simple") != "simple":
            message = "uv does not find a flat index in a script, beside a uv.toml or in a member"
            advice = "mark it `explicit` and name it in [tool.uv.sources]"
            raise InputError("bad-requirement", f"{message} of a workspace; {advice}")
        text = f"{index['name']}={index['url']}" if "name" in index else index["url"]
        if index.get("default"):
            variables.setdefault("UV_DEFAULT_INDEX", text)
        else:
            variables["UV_INDEX"] = f"{variables.get('UV_INDEX', '')} {text}".strip()
    return variables


def _index_urls(environ: Mapping[str, str], tables: list[dict[str, Any]]) -> Iterator[str]:
    """Yield the URLs of the indexes that uv may search for any package."""
    for key in _UV_INDEX_KEYS:
        yield from environ.get(f"UV_{key.upper().replace('-', '_')}", "").split()
    for table in tables:
        yield from (str(index.get("url")) for index in _general_indexes(table))
        yield from map(str, [table.get("index-url"), *_listed(table.get("extra-index-url"))])


def _general_indexes(table: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the indexes of a table that do not serve only the packages that are pinned to them."""
    indexes = _listed(table.get("index"))
    return [index for index in indexes if isinstance(index, dict) and not index.get("explicit")]


def _listed(value: object) -> list[Any]:
    return value if isinstance(value, list) else []  # uv reports a value of the wrong type.


def _file_stamps(path: Path) -> list[tuple[str, int, int]]:
    """Return the name, size and time of a file or of each file in a folder, or [] for neither.

    The time is that of the last change of status, which a copy or a build cannot set back.
    """
    try:
        files = sorted(path.iterdir()) if path.is_dir() else [path]
        stats = ((file, file.stat()) for file in files if file.exists())
        return [(str(file.absolute()), each.st_size, each.st_ctime_ns) for file, each in stats]
    except OSError, ValueError:
        return []


def _local_path(link: str) -> Path:
    return Path(unquote(link.removeprefix("file://")) if "://" in link else link).expanduser()


def _existing(links: str) -> Iterator[str]:
    """Yield the links in a pip setting, without missing folders, which only uv would refuse."""
    for link in links.split():
        if "://" in link and not link.startswith("file://"):
            yield link
        elif _local_path(link).exists():
            yield _local_path(link).absolute().as_uri()


def _pip_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of `pip install`, read in the order that pip documents."""
    home = Path(environ.get("HOME", "/"))
    named = environ.get("PIP_CONFIG_FILE", "")
    users = [
        home / ".pip",
        home / "Library/Application Support/pip",
        config_folder(environ) / "pip",
    ]
    folders = ["/etc/xdg/pip", "/etc", *([] if Path(named).is_file() else users), sys.prefix]
    parser = configparser.RawConfigParser(strict=False)
    try:
        if named != "/dev/null":
            parser.read([*(f"{folder}/pip.conf" for folder in folders), named])
    except (configparser.Error, UnicodeError) as error:
        source = getattr(error, "source", "pip.conf")  # The faulty line may hold a password.
        raise InputError("bad-requirement", f"pip's settings in {source} are invalid") from None
    sections = (name for name in ("global", "install") if parser.has_section(name))
    settings = {
        key.replace("_", "-"): text for name in sections for key, text in parser.items(name)
    }
    variables = (name for name in environ if name.startswith("PIP_") and environ[name])
    return settings | {key_of(name): environ[name] for name in variables}
