"""Packs the distributions that uv has installed into wheels again.

uv has no command that only downloads wheels. Letting it install them, for the worker's platform,
keeps its cache, its credentials and its checks of hashes. A packed wheel has no timestamps and no
path of the caller's machine, so the same package always gets the same CID. Its files are not
compressed, which would hide how little the next version differs.
"""

import hashlib
import os
import zipfile
from collections import deque
from collections.abc import Callable, Iterator
from importlib.metadata import Distribution
from pathlib import Path
from typing import NamedTuple

from meshd.host.adapters.atomic_file import fsync_path, replacing_file
from meshd.host.dependencies.shebangs import PLACEHOLDER, script_body
from meshd.host.jobfiles.content import Content
from protocols.bounds import BLOB_BYTES_MAX

WHEEL_BYTES = BLOB_BYTES_MAX * 15 // 16
"""Size of the files after which a package continues in another wheel, so that each fits a blob."""

_ZSTD_LEVEL = -1
"""Level of Zstandard for files that fit a blob only if they are compressed."""

_LOCAL_FILES = ("INSTALLER", "REQUESTED", "RECORD", "direct_url.json", "uv_cache.json")
"""The files in a `.dist-info` folder that describe one installation, and not the package."""


class _Member(NamedTuple):
    """One file of a wheel."""

    name: str
    content: Content
    mode: int


class InstalledPackage(NamedTuple):
    """A distribution in a prefix, with its files as its wheel has them.

    Scripts get their `#!python` back, and those of entry points are left out, so that the node's
    installer treats them as in the original wheel.
    """

    stem: str
    """The name and version, as in "torch-2.9.0"."""
    members: list[_Member]

    @classmethod
    def from_folder(cls, dist_info: Path) -> InstalledPackage:
        dist_info = dist_info.resolve()
        distribution = Distribution.at(dist_info)
        scripts = dist_info.parents[3] / "bin"
        local = {dist_info / name for name in _LOCAL_FILES}
        for group in ("console_scripts", "gui_scripts"):
            local |= {scripts / each.name for each in distribution.entry_points.select(group=group)}
        files = distribution.files or ()
        members = []
        paths = {Path(os.path.normpath(dist_info.parent / file)) for file in files}
        for path in sorted(paths - local, key=str):
            body = script_body(path) if path.parent == scripts else None
            content = Content.of(path if body is None else PLACEHOLDER + body)
            mode = 0o755 if path.stat().st_mode & 0o100 else 0o644
            members.append(_Member(_member_name(path, dist_info), content, mode))
        return cls(dist_info.stem, sorted(members, key=lambda member: member.name))

    @property
    def size(self) -> int:
        return sum(member.content.size for member in self.members)

    def key(self, *, is_cached_by_uv: bool) -> str:
        """Return a name that changes whenever the package's files do.

        The hashes in a RECORD are only the package's own claim. A hard link into uv's cache is
        therefore known by its inode and time, which spares reading it, and any other by its hash.
        """
        identities: list[object] = []
        for name, content, mode in self.members:
            source = content.extents[0].source
            if not isinstance(source, Path):
                identity: object = source
            elif is_cached_by_uv and (status := source.stat()).st_nlink > 1:
                identity = status.st_ino, status.st_size, status.st_mtime_ns
            else:
                identity = file_digest(source)
            identities.append((name, mode, identity))
        return f"{self.stem}.{hashlib.sha256(repr(identities).encode()).hexdigest()[:32]}"

    def pack(self, prefix: Path, on_packed: Callable[[int], None]) -> Iterator[Path]:
        """Write the package's wheels, and yield their paths, which start with `prefix`.

        A very large package takes several. Each further one is a distribution of its own, such as
        "torch_part2", whose files an installer puts into the same folders.

        Args:
            on_packed: Receives the size of each chunk that has been packed.
        """
        name, _, version = self.stem.partition("-")
        # Each wheel's `.data` folder bears its own name, so those files stay with the metadata.
        own = (f"{self.stem}.dist-info/", f"{self.stem}.data/")
        first = [member for member in self.members if member.name.startswith(own)]
        rest = deque(member for member in self.members if not member.name.startswith(own))
        is_first_large = sum(member.content.size for member in first) > WHEEL_BYTES
        number = 1
        while number == 1 or rest:
            title = name if number == 1 else f"{name}_part{number}"
            wheel = Path(f"{prefix}.{number}.zip")
            with replacing_file(wheel) as file, zipfile.ZipFile(file, "w") as archive:
                for member in first if number == 1 else _metadata(title, version):
                    _add(archive, member, on_packed, must_shrink=is_first_large)
                room = WHEEL_BYTES if number == 1 else float("inf")
                while rest and file.tell() + rest[0].content.size <= room:
                    _add(archive, rest.popleft(), on_packed)
                    room = WHEEL_BYTES
                record = f"{title}-{version}.dist-info/RECORD"
                names = (each.replace('"', '""') for each in (*archive.namelist(), record))
                _add(archive, _text(record, "".join(f'"{each}",,\n' for each in names)))
            fsync_path(wheel)
            yield wheel
            number += 1


def _metadata(name: str, version: str) -> list[_Member]:
    """Return the files that make an archive the wheel of a distribution."""
    folder = f"{name}-{version}.dist-info"
    return [
        _text(f"{folder}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"),
        _text(f"{folder}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"),
    ]


def _text(name: str, text: str) -> _Member:
    return _Member(name, Content.of(text.encode()), 0o644)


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


def _add(
    archive: zipfile.ZipFile,
    member: _Member,
    on_packed: Callable[[int], None] = lambda size: None,
    *,
    must_shrink: bool = False,
) -> None:
    """Add a file with its executable bit, but without its time. Compress it only if necessary."""
    info = zipfile.ZipInfo(member.name)
    if must_shrink or member.content.size > WHEEL_BYTES:
        info.compress_type = zipfile.ZIP_ZSTANDARD
        info.compress_level = _ZSTD_LEVEL
    with archive.open(info, "w", force_zip64=member.content.size > 1 << 30) as packed:
        for chunk in member.content.chunks():
            on_packed(packed.write(chunk))
    info.external_attr = member.mode << 16


def file_digest(path: Path) -> bytes:
    """Return the SHA-256 hash of a file's contents."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()
