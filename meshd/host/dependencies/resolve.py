"""Resolves requirements with uv for one Python and platform, and caches the wheels for the user."""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

import msgspec
from packaging.utils import parse_wheel_filename
from packaging.version import Version

from meshd.base.distribution import install_command
from meshd.base.intake.documents import format_toml
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.terminal import working
from meshd.host.adapters.user_cache import UNUSED_S, cache_folder, remove_unused
from meshd.host.dependencies.index_settings import IndexSettings, index_settings
from meshd.host.dependencies.origins import (
    INDEX_OPTION,
    NAMED,
    Origins,
    names_in,
    normalised,
    requirement_lines,
    without_credentials,
)
from meshd.host.dependencies.uv_settings import FILE_VARIABLES
from meshd.host.dependencies.wheels import InstalledPackage, file_digest
from meshd.host.jobfiles.content import BlobSet, Content
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError, MeshError
from protocols.jobspec import WHEELS_MAX
from protocols.types import Cid

RESOLVED_S = 3_600
"""Time for which a resolution is reused without asking the index for newer versions."""

_FORMAT = 5
"""Version of the layout of packed wheels. What the cache has in another layout is not reused."""

_UNREAD_SETTINGS = "during settings discovery"
"""The words of the warning after which uv would go on without the indexes of a project."""


class ResolvedWheel(NamedTuple):
    """One package of a resolution: the path of its wheel in the user's cache, and its CID."""

    path: str
    cid: Cid


def check_requirements(requirements: Iterable[str] | str) -> list[str]:
    """Return requirements as a list, without blank lines and comments. A string may hold several.

    The lines of a requirements file that name an index are kept.

    Raises:
        InputError: "bad-requirement" if one is neither a requirement nor the path of a wheel.
    """
    given = [requirements] if isinstance(requirements, str | os.PathLike) else requirements
    texts = (os.fspath(each) if isinstance(each, os.PathLike) else each for each in given)
    lines = []
    for text in texts:
        if not isinstance(text, str):
            raise InputError("bad-requirement", f"a requirement must be a string, not {text!r}")
        lines += requirement_lines(text)
    for number, line in enumerate(lines):
        if line.endswith(".whl") and "://" not in line and Path(line).expanduser().is_file():
            lines[number] = Path(line).expanduser().absolute().as_uri()
        elif line.endswith(".txt") and Path(line).is_file():
            message = f"{line} is a file; pass its lines, as in Path({line!r}).read_text()"
            raise InputError("bad-requirement", message)
        elif line and not (NAMED.fullmatch(line) and line.isprintable()):
            if INDEX_OPTION.fullmatch(line):
                continue
            message = f"{line!r} is neither a requirement such as 'numpy>=2' nor an existing wheel"
            raise InputError("bad-requirement", without_credentials(message))
    return [line for line in lines if line]


def resolve(
    requirements: Sequence[str], python: str, platform: str, origins: Origins | None = None
) -> list[ResolvedWheel]:
    """Return the wheels that satisfy checked requirements on a version of Python and a platform.

    A requirement without a version gets the version that this process has installed, if any. The
    installed versions of all other packages are preferred where they fit. The default `origins`
    are those of the project in the working directory.

    Raises:
        InputError: "bad-requirement" if a package is unknown, has no wheel or conflicts.
        MeshError: "no-uv" if uv is not installed, or "unwritable-file" if the cache cannot be used.
    """
    settings = index_settings(os.environ, origins or Origins.from_folder(Path.cwd(), requirements))
    requirements = [line for line in requirements if not INDEX_OPTION.fullmatch(line)]
    installed = installed_versions()
    inputs = (_FORMAT, sorted(requirements), python, platform, installed, settings.fingerprint)
    cache = cache_folder("wheels")
    key = repr((inputs, _local_wheels(requirements))).encode()
    entry = cache / f"{hashlib.sha256(key).hexdigest()[:32]}.json"
    if (wheels := _read_entry(entry, RESOLVED_S)) is not None:
        return wheels
    try:
        cache.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as folder:
            wheels = _fetch(requirements, installed, python, platform, settings, Path(folder))
        write_atomically(entry, msgspec.json.encode(wheels))
    except OSError as error:
        message = f"cannot keep wheels in {cache}: {error}; XDG_CACHE_HOME selects another folder"
        raise MeshError("unwritable-file", message) from None
    remove_unused(cache)
    return wheels


def _read_entry(entry: Path, age_s_max: int) -> list[ResolvedWheel] | None:
    """Return the wheels that a file in the cache lists, or None if it is too old or one is gone."""
    with suppress(OSError, msgspec.DecodeError):
        if 0 <= time.time_ns() - entry.stat().st_mtime_ns < age_s_max * 10**9:
            wheels = msgspec.json.decode(entry.read_bytes(), type=list[ResolvedWheel])
            if all(Path(wheel.path).is_file() for wheel in wheels):
                return wheels
    return None


def _local_wheels(requirements: Sequence[str]) -> list[bytes]:
    """Return a hash of the contents of each file that a requirement names by a path or a URL."""
    digests = []
    for requirement in requirements:
        match = NAMED.fullmatch(requirement)
        place = (match[2] or "").removeprefix("@").strip() if match else requirement
        path = re.sub(r"^file:(//(localhost)?)?|#.*", "", os.path.expandvars(place))
        for spelling in (path, unquote(path)):
            with suppress(OSError, ValueError, RuntimeError):  # It is a version, or a remote URL.
                digests.append(file_digest(Path(spelling).expanduser()))
    return digests


def installed_versions() -> dict[str, str]:
    """Return the version of each distribution that this process can import, by normalised name.

    The names of the `.dist-info` folders are enough, and are much quicker to read than their files.
    """
    versions: dict[str, str] = {}
    for folder in filter(lambda entry: isinstance(entry, str), sys.path):
        with suppress(OSError):
            for path in sorted(Path(folder).glob("*-*.*-info")):
                name, version, *_ = path.stem.split("-")
                if re.fullmatch(r"[0-9][0-9a-z.+!]*", version):
                    versions.setdefault(normalised(name), version)
    return versions


def _fetch(
    requirements: Sequence[str],
    installed: dict[str, str],
    python: str,
    platform: str,
    settings: IndexSettings,
    folder: Path,
) -> list[ResolvedWheel]:
    """Have uv resolve and install the requirements in a temporary folder, and pack the result."""
    _check_files_of_settings(settings)
    (folder / "uv.toml").write_text(format_toml(settings.table), "utf-8")
    target = ["--python-version", python, "--python-platform", platform]
    target += ["--config-file", str(folder / "uv.toml")]
    named = [match for match in map(NAMED.fullmatch, requirements) if match]
    versioned = {normalised(match[1]) for match in named if match[2]}
    bare = {normalised(match[1]) for match in named} - versioned
    bare -= settings.origins.files()  # A wheel has only one version.
    pins = [f"{name}=={installed[name]}" for name in sorted(bare) if name in installed]
    (folder / "pins.txt").write_text("\n".join(pins))
    constraints = ["--constraints", (folder / "pins.txt").as_uri()] if pins else []
    try:
        lock = _lock(requirements, installed, [*constraints, *target], settings, folder)
    except InputError as error:
        at_fault = ", ".join(pin for pin in pins if pin in error.message)
        hint = f"\nThe version in {at_fault} is the one installed here; name another to change it."
        raise InputError(error.code, error.message + hint * bool(at_fault)) from None
    packages = folder.absolute() / "packages"
    install = ["install", "--no-deps", "--requirements", "-", "--prefix", str(packages)]
    install += ["--link-mode", "hardlink"]
    # uv's cache knows a wheel from a folder only by its name and version, which a rebuild keeps.
    local = _local_packages(lock, settings.local_wheels)
    install += [f"--reinstall-package={name}" for name in sorted(local)]
    install += _pinning(names_in(lock.splitlines()), settings, folder, "--requirements")
    _run_pip([*install, *target], settings, lock)
    wheels = _pack(sorted(packages.glob("lib/*/site-packages/*.dist-info")), local, folder.parent)
    if len(wheels) > WHEELS_MAX:
        message = f"they need {len(wheels)} packages, and the limit is {WHEELS_MAX}"
        raise InputError("bad-requirement", message)
    return wheels


def _local_packages(lock: str, wheels: list[str]) -> set[str]:
    """Return the packages of a lock whose version is among the file names of some wheels."""
    offered: set[tuple[str, Version]] = set()
    for wheel in wheels:
        with suppress(ValueError):
            offered.add(parse_wheel_filename(wheel)[:2])
    locked = re.findall(r"^([a-z0-9-]+)==([^\s;]+)", lock, re.MULTILINE)
    return {name for name, version in locked if (name, Version(version)) in offered}


def _pack(distributions: list[Path], local: set[str], cache: Path) -> list[ResolvedWheel]:
    """Return the wheels of installed distributions, and pack those that the cache lacks.

    Args:
        local: The names of the packages that uv unpacks anew each time.
    """
    packages = list(map(InstalledPackage.from_folder, distributions))
    total = sum(package.size for package in packages)
    done = 0

    def on_packed(size: int) -> None:
        nonlocal done
        done += size
        advance(min(1.0, done / max(1, total)))

    def wheels_of(package: InstalledPackage) -> list[ResolvedWheel]:
        key = package.key(is_cached_by_uv=normalised(package.stem.partition("-")[0]) not in local)
        key += f".{_FORMAT}"
        entry = cache / f"{key}.json"
        if (wheels := _read_entry(entry, UNUSED_S)) is None:
            wheels = [_stored(package, path) for path in package.pack(cache / key, on_packed)]
            write_atomically(entry, msgspec.json.encode(wheels))
        else:
            on_packed(package.size)
        for path in (entry, *(Path(wheel.path) for wheel in wheels)):
            os.utime(path)
        return wheels

    with (
        working(f"packing {len(packages)} packages of {total >> 20:,} MiB") as advance,
        ThreadPoolExecutor(os.cpu_count()) as threads,  # Hashing releases the interpreter's lock.
    ):
        return [wheel for wheels in threads.map(wheels_of, packages) for wheel in wheels]


def _lock(
    requirements: Sequence[str],
    preferred: dict[str, str],
    options: list[str],
    settings: IndexSettings,
    folder: Path,
) -> str:
    """Return the exact version of every package that is needed, as a requirements file.

    uv prefers the versions that its output file already lists. It looks for such a version only in
    the first index that has it, which may lack this platform's wheel. The resolution is therefore
    retried without the preferences for the packages that an error names. It is also retried
    when an indirect dependency turns out to have a source, which uv applies only to direct ones.
    """
    lock = folder / "lock.txt"
    command = ["compile", "-", "--output-file", str(lock), "--no-header", *options]
    sourced = settings.origins.sources.keys()
    pinned = sourced & names_in(line for line in requirements if ";" not in line)
    while True:
        lock.write_text("".join(f"{name}=={version}\n" for name, version in preferred.items()))
        inputs = _pinning(pinned, settings, folder)
        try:
            _run_pip([*command, *inputs], settings, "\n".join(requirements))
        except InputError as error:
            needed = sourced & set(re.findall(r"(?<= )[a-z0-9-]+", error.message))
            named = set(re.findall(r"([a-z0-9-]+)==", error.message)).intersection(preferred)
            if needed <= pinned:
                if not named:
                    raise
                preferred = {key: version for key, version in preferred.items() if key not in named}
        else:
            needed = sourced & names_in(lock.read_text().splitlines())
            if needed <= pinned:
                return lock.read_text()
        pinned |= needed


def _pinning(names: set[str], settings: IndexSettings, folder: Path, *option: str) -> list[str]:
    """Return the arguments with which uv takes those packages that have a source from there."""
    if not (names := names & settings.origins.sources.keys()):
        return []
    (folder / "pyproject.toml").write_text(settings.origins.pinning_project(names), "utf-8")
    return [*option, (folder / "pyproject.toml").absolute().as_uri()]


def _stored(package: InstalledPackage, path: Path) -> ResolvedWheel:
    content = Content.of(path)
    if content.size > BLOB_BYTES_MAX:
        message = (
            f"a file of {package.stem} exceeds the limit of {BLOB_BYTES_MAX:,} bytes even when "
            "compressed; put the package in an image, or install it on the nodes"
        )
        raise InputError("bad-requirement", message)
    return ResolvedWheel(str(path), BlobSet().add(content))


def _check_files_of_settings(settings: IndexSettings) -> None:
    """Have uv read the user's files of settings, in a command that they cannot harm.

    Raises:
        InputError: "bad-requirement" if one has a fault, which could hide an index.
    """
    files = {name: os.environ[name] for name in FILE_VARIABLES if name in os.environ}
    try:
        command = ["cache", "dir", "--project", str(settings.origins.folder)]
        _run_uv(command, settings.environment | files)
    except InputError as error:
        if not error.message.startswith("Required uv version"):
            raise


def _run_pip(arguments: list[str], settings: IndexSettings, stdin: str) -> None:
    """Run a command of `uv pip`, which may neither build a package nor download a Python."""
    fixed = ["--only-binary", ":all:", "--no-python-downloads", "--python", sys.executable]
    _run_uv(["pip", *arguments, *fixed, *settings.arguments], settings.environment, stdin)


def _run_uv(arguments: list[str], environment: dict[str, str], stdin: str = "") -> None:
    """Run uv, and raise "bad-requirement" if it fails or would ignore a setting."""
    run = subprocess.run(
        [uv_program(), *arguments, "--color", "never"],
        input=stdin,
        env=environment,
        capture_output=True,
        encoding="utf-8",
        errors="replace",
        check=False,
    )
    if _UNREAD_SETTINGS in run.stderr:
        fault = re.split(r"\n(?=\S)", run.stderr.partition(_UNREAD_SETTINGS)[2])[0]
        lines = (line for line in fault.splitlines() if not re.match(r"[\s\d]*\|", line))
        report = f"uv would ignore the project's pyproject.toml{' '.join(' '.join(lines).split())}"
        raise InputError("bad-requirement", without_credentials(report))
    if unknown := re.search(r"Ignoring (unknown setting .*)", run.stderr):
        # A misspelt index would let a public package of the same name in.
        raise InputError("bad-requirement", f"uv would ignore the {unknown[1]}; correct its name")
    if run.returncode:
        report = without_credentials(" ".join(run.stderr.split("error:", 1)[-1].split()))
        if lacking := re.findall(r"Wheels are required for `([^`]+)`", report):
            report = (
                f"{', '.join(lacking)} has no suitable wheel, and nodes build nothing from source; "
                "build one with `pip wheel` and give its path as a requirement. uv reports: "
                + report.partition(" hint:")[0]
            )
        raise InputError("bad-requirement", report)


def uv_program() -> str:
    """Return the path of the uv in this Python's environment, or else of the one on the PATH."""
    with suppress(ImportError, FileNotFoundError):
        from uv import find_uv_bin

        return find_uv_bin()
    if program := shutil.which("uv"):
        return program
    message = f"requirements need uv; install it: {install_command('uv')}"
    raise MeshError("no-uv", message)
