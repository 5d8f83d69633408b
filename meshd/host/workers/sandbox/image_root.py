"""Makes a container image the root of a command, without root and without a container runtime.

The command gets a user namespace and a mount namespace of its own. Its root is an overlay
(overlayfs) of the cached image and a folder that receives its changes. Its working directory is a
second overlay, whose changes go to the job's own folder. The worker therefore finds `out/` where it
does for any command, and a file can be renamed into it.

Every mount point is a real folder in the upper layer, made before the mount. It hides whatever the
image has at that path, so no symbolic link of the image can redirect a mount.

Nothing may be imported after `pivot_root`, because the module would come from the image.
"""

import os
import shutil
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from meshd.host.images.paths import resolve_inside
from meshd.host.workers.sandbox.mounts import (
    DEVICE_LINKS,
    DEVICES,
    TERMINAL,
    Mount,
    apply_mounts,
    bind,
    enter_namespace,
    mount_terminals,
)
from meshd.host.workers.sandbox.syscalls import call
from protocols.jobspec import SHM_MB

LASTING_FOLDER = "meshd-folder"
"""Name of the folder, in the root of an image, at which a resident program's folder is mounted."""

DRIVER_FOLDER = "meshd-driver"
"""Name of the read-only folder, in the root of an image, with the libraries of the GPUs' driver."""

_NETWORK_FILES = ("hosts", "resolv.conf")
"""The files in /etc that a command gets from the node, to resolve names such as localhost."""

_DETACH = 2
"""The `umount2` flag MNT_DETACH."""


class ImageRoot(msgspec.Struct, frozen=True):
    """An unpacked image, and where and as whom a command runs in it."""

    tree: bytes
    """The folder that holds the image's files."""
    working_dir: bytes = b"."
    """The working directory, relative to the image's root and free of symbolic links."""
    user: tuple[int, int] = (0, 0)
    """The uid and gid as which the daemon's user appears to the command."""
    shm_mb: int = SHM_MB
    """The size of /dev/shm, in mebibytes."""
    stop_signal: int = signal.SIGTERM.value
    """The signal that asks the command to end."""
    driver_files: tuple[bytes, ...] = ()
    """The node's files that the command finds in `DRIVER_FOLDER`."""

    @property
    def own_working_dir(self) -> Path:
        """The folder with the files that the image has in the working directory, if it has any."""
        return Path(os.fsdecode(self.tree), os.fsdecode(self.working_dir))

    def provided_names(self) -> set[str]:
        """Return the names in the working directory that the image or its mounts may provide."""
        return {
            "proc",
            "sys",
            "dev",
            "etc",
            DRIVER_FOLDER,
            *(path.name for path in self.own_working_dir.glob("*")),
        }


class ImageMounts:
    """The folders and mounts of one run of a command in an image.

    Args:
        image: The image.
        folder: The job's own folder. The other folders of the run are made beside it.
        lasting: The folder of a resident program, or empty for a job.
    """

    def __init__(self, image: ImageRoot, folder: Path, lasting: bytes = b"") -> None:
        self._lasting = os.fsdecode(lasting)
        self._driver_files = [Path(os.fsdecode(path)) for path in image.driver_files]
        self._user = image.user
        self._shm_mb = image.shm_mb
        self._tree = Path(os.fsdecode(image.tree))
        self._working_dir = Path(os.fsdecode(image.working_dir))
        self._folder = folder
        self._scratch = changes_folder(folder)
        self._upper = self._scratch / "upper" if self._working_dir.parts else folder

    def prepare(self) -> None:
        """Create the mount points and the other folders that `enter` needs, or raise OSError."""
        for name in ("root", "upper", "work-root", "work-job"):
            (self._scratch / name).mkdir(mode=0o755, parents=True)
        for path in (Path("proc"), Path("sys"), Path("dev"), self._working_dir):
            self._make_folder(path)
        self._make_folder(Path(resolve_inside(self._tree, "tmp"))).chmod(0o1777)
        if self._lasting:
            self._make_folder(Path(LASTING_FOLDER))
        if self._driver_files:
            self._make_folder(Path(DRIVER_FOLDER))
        settings = self._make_folder(Path(resolve_inside(self._tree, "etc")))
        for name in _NETWORK_FILES:
            with suppress(FileNotFoundError):
                shutil.copyfile(Path("/etc", name), settings / name)

    def enter(self, shares: Sequence[Mount], *, is_strict: bool) -> None:
        """Move this single-threaded process into the image, and to its working directory."""
        enter_namespace("user", self._user)
        root = self._scratch / "root"
        _overlay(self._tree, self._upper, self._scratch / "work-root", root)
        if self._working_dir.parts:
            lower = self._tree / self._working_dir
            _overlay(lower, self._folder, self._scratch / "work-job", root / self._working_dir)
        if self._lasting:
            bind(Path(self._lasting), root / LASTING_FOLDER, is_writable=True)
        if self._driver_files:
            _mount_files(self._driver_files, root / DRIVER_FOLDER)
        bind(Path("/proc"), root / "proc", is_writable=not is_strict)
        bind(Path("/sys"), root / "sys", is_writable=False)
        _mount_devices(root / "dev", self._shm_mb)
        os.chdir(root)
        apply_mounts(shares)
        call("pivot_root", b".", b".")  # This stacks the old root on the new (pivot_root(2)).
        call("umount2", b".", _DETACH)
        os.chdir("/" / self._working_dir)

    def _make_folder(self, path: Path) -> Path:
        """Create a folder and its parents in the upper layer, with the image's modes."""
        for each in (*reversed(path.parents), path):
            if not (self._upper / each).is_dir():
                (self._upper / each).mkdir()
                original = self._tree / each
                is_folder = not original.is_symlink() and original.is_dir()
                (self._upper / each).chmod(original.stat().st_mode | 0o700 if is_folder else 0o755)
        return self._upper / path


def changes_folder(folder: Path) -> Path:
    """Return the folder, beside a job's own, that holds what the job changes in its image."""
    return folder.with_name("image")


def _overlay(lower: Path, upper: Path, work: Path, target: Path) -> None:
    """Show the files of both `upper` and `lower` at `target`, and send all writes to `upper`.

    Before Linux 5.11, and on some file systems, the kernel refuses an overlay. The files of `lower`
    are then read-only.
    """
    try:
        _mount_overlay(lower, upper, work, target)
    except OSError:
        bind(upper, target, is_writable=True)
        if lower.is_dir():
            _bind_entries(lower, target)


def _mount_overlay(lower: Path, upper: Path, work: Path, target: Path) -> None:
    # Descriptors spare the escaping of commas and colons. They are closed when the command starts.
    folders = tuple(os.open(path, os.O_PATH) for path in (lower, upper, work))
    options = b"lowerdir=/proc/self/fd/%d,upperdir=/proc/self/fd/%d,workdir=/proc/self/fd/%d"
    # Without `volatile`, the end of each command would flush the whole file system to disk.
    call(
        "mount", b"meshd", bytes(target), b"overlay", 0, options % folders + b",userxattr,volatile"
    )
    for name in ("work", "work/incompat", "work/incompat/volatile"):
        with suppress(OSError):  # The kernel leaves them without permissions, and so undeletable.
            (work / name).chmod(0o700)


def _bind_entries(source: Path, target: Path) -> None:
    """Show, read-only, everything below `source` that `target` does not have."""
    for entry in source.iterdir():
        place = target / entry.name
        if os.path.lexists(place):
            if place.is_dir() and not entry.is_symlink() and entry.is_dir():
                _bind_entries(entry, place)
        elif entry.is_symlink():
            place.symlink_to(entry.readlink())
        else:
            (place.mkdir if entry.is_dir() else place.touch)()
            bind(entry, place, is_writable=False)


def _mount_files(files: Sequence[Path], folder: Path) -> None:
    """Make a folder read-only, with nothing in it but `files`, whose links are followed."""
    call("mount", b"meshd", bytes(folder), b"tmpfs", 0, b"mode=755")
    for file in files:
        (folder / file.name).touch()
        bind(file, folder / file.name, is_writable=False)
    bind(folder, folder, is_writable=False)


def _mount_devices(folder: Path, shm_mb: int) -> None:
    """Mount a private /dev, whose space is that of /dev/shm."""
    call("mount", b"meshd", bytes(folder), b"tmpfs", 0, b"mode=755,size=%dm,nr_inodes=16k" % shm_mb)
    for device in filter(Path.exists, map(Path, (*DEVICES, TERMINAL))):
        (folder / device.name).touch()
        bind(device, folder / device.name, is_writable=False)  # Writing data still works.
    for link, target in DEVICE_LINKS.items():
        (folder / Path(link).name).symlink_to(target)
    (folder / "shm").mkdir()
    (folder / "shm").chmod(0o1777)
    mount_terminals(str(folder / "pts"))
