"""Packs the distributions that uv has installed into wheels again.

uv has no command that only downloads wheels. Letting it install them, for the worker's platform,
keeps its cache, its credentials and its checks of hashes. A packed wheel has no timestamps and no
path of the caller's machine, so the same package always gets the same CID.
"""

from __future__ import annotations

import hashlib
import re
import shutil
import zipfile
from importlib.metadata import Distribution
from pathlib import Path

from meshd.adapters.atomic_file import replacing_file

_LOCAL_FILES = ("INSTALLER", "REQUESTED", "RECORD", "direct_url.json", "uv_cache.json")
"""The files in a `.dist-info` folder that describe one installation, and not the package."""

_SHEBANG = re.compile(rb"\A#!(?:/bin/sh\n'''exec' .*\n' '''|.*/python[^/\n]*)\n")
"""Pattern of the lines with which uv makes a script start the caller's Python."""

_RELOCATABLE = b"""#!/bin/sh\n'''exec' "$(dirname -- "$0")/python" "$0" "$@"\n' '''\n"""
"""The lines that make a script start the Python in its own folder."""


def pack_wheel(dist_info: Path, cache: Path) -> Path:
    """Return the wheel of an installed distribution, packing it unless `cache` already has it."""
    local = {f"{dist_info.name}/{name}" for name in _LOCAL_FILES}
    files = sorted({str(file) for file in Distribution.at(dist_info).files or ()} - local)
    # The hashes in a RECORD are the package's own claim, and may be missing.
    contents = [(name, _digest(dist_info.parent / name)) for name in files]
    key = hashlib.sha256(repr(contents).encode()).hexdigest()[:32]
    wheel = cache / f"{dist_info.stem}.{key}.zip"
    if wheel.exists():
        return wheel
    record = []
    with replacing_file(wheel) as file, zipfile.ZipFile(file, "w") as archive:
        for name in files:
            source = dist_info.parent / name
            if name.startswith("bin/") and name.count("/") == 1:
                member = _member(f"{dist_info.stem}.data/scripts/{source.name}", 0o755)
                archive.writestr(member, _SHEBANG.sub(_RELOCATABLE, source.read_bytes()))
                continue
            member = _member(name, 0o755 if source.stat().st_mode & 0o100 else 0o644)
            member.file_size = source.stat().st_size  # This decides whether ZIP64 is needed.
            with source.open("rb") as content, archive.open(member, "w") as packed:
                shutil.copyfileobj(content, packed)
            record.append('"{}",,\n'.format(name.replace('"', '""')))
        archive.writestr(_member(f"{dist_info.name}/RECORD", 0o644), "".join(record))
    return wheel


def _digest(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def _member(name: str, mode: int) -> zipfile.ZipInfo:
    member = zipfile.ZipInfo(name)
    member.compress_type = zipfile.ZIP_DEFLATED
    member.external_attr = mode << 16
    return member
