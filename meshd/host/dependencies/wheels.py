"""Packs the distributions that uv has installed into wheels again.

uv has no command that only downloads wheels. Letting it install them, for the worker's platform,
keeps its cache, its credentials and its checks of hashes. A packed wheel has no timestamps and no
path of the caller's machine, so the same package always gets the same CID.
"""

import hashlib
import os
import shutil
import zipfile
from importlib.metadata import Distribution
from pathlib import Path

from meshd.host.adapters.atomic_file import replacing_file
from meshd.host.dependencies.shebangs import PLACEHOLDER, script_body

_LOCAL_FILES = ("INSTALLER", "REQUESTED", "RECORD", "direct_url.json", "uv_cache.json")
"""The files in a `.dist-info` folder that describe one installation, and not the package."""


def pack_wheel(dist_info: Path, cache: Path) -> Path:
    """Return the wheel of a distribution in a prefix, packing it unless `cache` already has it.

    Scripts get their `#!python` back, and those of entry points are left out, so that the node's
    installer treats them as in the original wheel.
    """
    dist_info = dist_info.resolve()
    distribution = Distribution.at(dist_info)
    scripts = dist_info.parents[3] / "bin"
    local = {dist_info / name for name in _LOCAL_FILES}
    for group in ("console_scripts", "gui_scripts"):
        local |= {scripts / point.name for point in distribution.entry_points.select(group=group)}
    paths = {Path(os.path.normpath(dist_info.parent / file)) for file in distribution.files or ()}
    members = sorted((_member_name(path, dist_info), path) for path in paths - local)
    # The hashes in a RECORD are the package's own claim, and may be missing.
    contents = [(name, file_digest(path)) for name, path in members]
    key = hashlib.sha256(repr(contents).encode()).hexdigest()[:32]
    wheel = cache / f"{dist_info.stem}.{key}.zip"
    if wheel.exists():
        return wheel
    # The lowest level is several times as quick as the default, and adds few bytes.
    with (
        replacing_file(wheel) as file,
        zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive,
    ):
        for name, source in members:
            body = script_body(source) if source.parent == scripts else None
            if body is None:
                _add_file(archive, name, source)
            else:
                with archive.open(name, "w") as packed:
                    packed.write(PLACEHOLDER + body)
        record = f"{dist_info.name}/RECORD"
        with archive.open(record, "w") as packed:
            for name in (*dict(members), record):
                packed.write('"{}",,\n'.format(name.replace('"', '""')).encode())
    return wheel


def _member_name(path: Path, dist_info: Path) -> str:
    """Return the name in a wheel of an installed file, as the wheel format (PEP 427) defines it."""
    if path.is_relative_to(dist_info.parent):
        return str(path.relative_to(dist_info.parent))
    inner = path.relative_to(dist_info.parents[3])
    if inner.parent == Path("bin") and path.stat().st_mode & 0o100:
        return f"{dist_info.stem}.data/scripts/{inner.name}"
    if inner.parts[:3] == ("include", "site", dist_info.parents[1].name):
        return "/".join((f"{dist_info.stem}.data/headers", *inner.parts[4:]))
    return f"{dist_info.stem}.data/data/{inner}"


def _add_file(archive: zipfile.ZipFile, name: str, source: Path) -> None:
    """Add a file with its executable bit, but without its time."""
    status = source.stat()
    is_large = status.st_size > 1 << 30
    with source.open("rb") as content, archive.open(name, "w", force_zip64=is_large) as packed:
        shutil.copyfileobj(content, packed)
    archive.getinfo(name).external_attr = (0o755 if status.st_mode & 0o100 else 0o644) << 16


def file_digest(path: Path) -> bytes:
    """Return the SHA-256 hash of a file's contents."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()
