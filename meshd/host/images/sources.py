"""Finds the files of an image in a folder, in an archive, or in a registry through skopeo."""

import os
import posixpath
import re
import shutil
import subprocess
import tempfile
import weakref
from collections.abc import Callable, Iterable
from pathlib import Path, PosixPath
from tarfile import TarInfo

from meshd.host.images.layers import IMAGE_BYTES_MAX, ImageBudget
from meshd.host.images.paths import SYMLINKS_MAX, normalised
from meshd.host.images.tar_stream import (
    decompressed,
    is_compressed,
    read_data,
    read_entries,
    reporting_damage,
)
from meshd.host.jobfiles.content import READ_BYTES, Content
from protocols.errors import InputError

ARCHIVE_ENTRIES_MAX = 20_000
"""Maximum number of entries in the archive of an image, not counting those inside its layers."""

FETCHED_ARCHITECTURES = ("amd64", "arm64")
"""The architectures that are fetched from a registry, which are those that meshd runs on."""

_REGISTRY_REFERENCE = re.compile(r"(docker://)?(?P<name>[a-zA-Z0-9\[][\w.:/@\[\]-]*)", re.ASCII)
"""Pattern of a text that may name an image in a registry. skopeo checks the details."""

_ARCHIVE_NAME = re.compile(r"\.(tar|tgz|gz|zst|oci)(:|$)", re.IGNORECASE)
"""Pattern of a mistyped or missing archive's name, which must not be sent to a registry."""

FindFile = Callable[[str], Content | None]
"""Returns the file at a relative path in an image's folder or archive, or None if it is missing."""


def open_source(reference: str, folder: Path) -> tuple[FindFile, str | None]:
    """Open `PATH`, `PATH:TAG` or a registry reference, and return its files and the tag.

    The tag is "" if none is given, and None for a registry, which has selected the image already.
    """
    ends = [len(reference), *(colon.start() for colon in re.finditer(":(?!//)", reference))]
    for end in ends:
        path = (folder / os.path.expanduser(reference[:end])).absolute()  # noqa: PTH111
        if _is_file(path):
            return _open_archive(path), reference[end + 1 :]
        # A folder of source code that is named `python` must not hide the image `python:3.12`.
        if any(_is_file(path / name) for name in ("index.json", "manifest.json")):
            return _open_folder(path), reference[end + 1 :]
    match = _REGISTRY_REFERENCE.fullmatch(reference)
    if not match or _ARCHIVE_NAME.search(reference) or os.access(folder / reference, os.F_OK):
        message = f"there is no image archive, and no folder with an index.json, at {reference!r}"
        raise InputError("missing-file", message)
    return _fetch(match["name"]), None


class _Scratch:
    """A temporary folder that is removed when no path from `keeping` is in use any more."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="meshd-image-"))
        weakref.finalize(self, _remove_own, self.folder, os.getpid())

    def keeping(self, path: Path) -> Path:
        kept = _ScratchPath(path)
        kept.scratch = self
        return kept

    def write(self, name: str, chunks: Iterable[bytes]) -> Content:
        with (self.folder / name).open("wb") as file:
            file.writelines(chunks)
        return Content.of(self.keeping(self.folder / name))


class _ScratchPath(PosixPath):
    """A path that keeps its temporary folder in existence."""

    scratch: _Scratch


def _remove_own(folder: Path, process: int) -> None:
    if os.getpid() == process:  # A forked child must leave its parent's files.
        shutil.rmtree(folder, ignore_errors=True)


def _open_folder(folder: Path, keeping: Callable[[Path], Path] = Path) -> FindFile:
    def find(name: str) -> Content | None:
        path = folder / normalised(name)
        return Content.of(keeping(path)) if _is_file(path) else None

    return find


def _open_archive(path: Path) -> FindFile:
    """List an archive. Its files stay where they are, unless it must be decompressed."""
    whole = Content.of(path)
    files: dict[str, Content] = {}
    links: dict[str, str] = {}
    budget = ImageBudget(IMAGE_BYTES_MAX)
    scratch = _Scratch() if is_compressed(whole) else None
    try:
        with (
            reporting_damage(f"{path} is not a tar archive, or"),
            decompressed(whole) if scratch else path.open("rb") as file,
        ):
            for count, entry in enumerate(read_entries(file.read), 1):
                budget.spend(entry.size)
                if count > ARCHIVE_ENTRIES_MAX:
                    message = f"{path} has more than the limit of {ARCHIVE_ENTRIES_MAX:,} entries"
                    raise InputError("image-too-large", message)
                if scratch:
                    content = scratch.write(str(count), read_data(file.read, entry.size))
                else:
                    content = whole.between(file.tell(), file.tell() + entry.size)
                    if content.size < entry.size:
                        raise EOFError("it ends in the middle of a file")
                    file.seek(entry.size, os.SEEK_CUR)
                if entry.isreg():
                    files[normalised(entry.name)] = content
                elif entry.linkname:
                    links[normalised(entry.name)] = _link_target(entry)
            file.read(READ_BYTES)  # A decompressor verifies its checksum at the end.
    except OSError as error:
        raise InputError("unreadable-file", f"cannot unpack {path}: {error.strerror}") from None

    def find(name: str) -> Content | None:
        name = normalised(name)
        for _ in range(SYMLINKS_MAX):  # `docker save` stores a repeated layer as a link.
            name = links.get(name, name)
        return files.get(name)

    return find


def _is_file(path: Path) -> bool:
    return os.path.isfile(path)  # noqa: PTH113 (`Path.is_file` raises if a name is too long)


def _link_target(entry: TarInfo) -> str:
    start = posixpath.dirname(entry.name) if entry.issym() else ""
    return normalised(posixpath.join(start, entry.linkname))


def _fetch(name: str) -> FindFile:
    """Have skopeo copy an image into a temporary OCI layout, once for each architecture."""
    advice = f"save it with `docker save -o image.tar {name}` or `podman save`, and give that file"
    skopeo = shutil.which("skopeo")
    if skopeo is None:
        message = f"{name} is not a file, and a registry needs skopeo; install skopeo, or {advice}"
        raise InputError("image-unavailable", message)
    scratch = _Scratch()
    lacking = 0
    for architecture in FETCHED_ARCHITECTURES:
        platform = ["--override-os", "linux", "--override-arch", architecture]
        places = [f"docker://{name}", f"oci:{scratch.folder}:{architecture}"]
        command = [skopeo, *platform, "copy", "--quiet", "--", *places]
        try:
            run = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True)
        except OSError as error:
            raise InputError("image-unavailable", f"cannot run {skopeo}: {error}") from None
        reason = " ".join(run.stderr.decode(errors="replace").split())[-500:]
        is_lacking = run.returncode != 0 and "no image found in" in reason
        lacking += is_lacking
        if run.returncode and (not is_lacking or lacking == len(FETCHED_ARCHITECTURES)):
            message = f"skopeo cannot fetch {name}: {reason}; if the image is local, {advice}"
            raise InputError("image-unavailable", message)
    return _open_folder(scratch.folder, scratch.keeping)
