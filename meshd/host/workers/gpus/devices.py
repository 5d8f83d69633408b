"""The devices, libraries and variables with which a program uses some of a machine's GPUs."""

import os
import re
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

VISIBLE_VARIABLE = "CUDA_VISIBLE_DEVICES"
"""The environment variable that lists the GPUs which CUDA may use."""

LIBRARIES_VARIABLE = "LD_LIBRARY_PATH"
"""The environment variable with further folders in which programs find libraries."""

SHARED_DEVICES = ("nvidiactl", "nvidia-uvm*", "dxg", "nvhost*", "nvmap", "nvgpu")
"""Patterns for the names in /dev that every GPU needs. Only WSL and Jetson have the last four."""

MODULE_LOADER = "/usr/bin/nvidia-modprobe"
"""The setuid program with which the driver's libraries load its modules and create its devices."""

_DRIVER_SIGNS = (
    "/dev/nvidiactl",
    "/proc/driver/nvidia",
    MODULE_LOADER,
    "/usr/lib/wsl/lib/libcuda.so",
)
"""Paths of which at least one exists wherever NVIDIA's driver is installed."""

_DRIVER_LIBRARIES = ("libcuda.so*", "libnvidia-*.so*", "libnvcuvid.so*")
"""Patterns for the libraries that must match the kernel's driver, so that no image brings them."""


class Gpu(NamedTuple):
    """One GPU of this machine."""

    number: int
    """The GPU's index in NVML and `nvidia-smi`, which need not be the number in `device`."""
    uuid: str
    name: str
    memory_mb: int
    device: str
    """The name of its own device in /dev, or "" if it has none, as under WSL."""
    libraries: str
    """The folder with the libraries of its driver."""
    has_process_ids: bool
    """Whether NVML lists its processes by the ids that this process knows, unlike in Docker."""

    def is_named(self, name: str) -> bool:
        """Return whether `name` is the GPU's index, its UUID, or the start of its UUID."""
        return name == str(self.number) or (name.startswith("GPU-") and self.uuid.startswith(name))


def has_driver() -> bool:
    """Return whether this machine may have NVIDIA GPUs. This takes only a few system calls."""
    return any(os.access(path, os.F_OK) for path in _DRIVER_SIGNS)


def is_own_device(path: Path) -> bool:
    """Return whether a path is the device that belongs to one GPU, such as /dev/nvidia0."""
    return path.parent.name == "dev" and bool(re.fullmatch(r"nvidia\d+", path.name))


def choose_gpus(found: Sequence[Gpu], names: str | None) -> tuple[Gpu, ...]:
    """Return the GPUs that a list of names with commas selects, or all for None or "all"."""
    if names in (None, "all"):
        return tuple(found)
    wanted = [name.strip() for name in str(names).split(",")]
    return tuple(gpu for gpu in found if any(map(gpu.is_named, wanted)))


def visible_environment(gpus: Sequence[Gpu]) -> dict[str, str]:
    """Return the variable that hides all other GPUs from CUDA, on a machine that may have some."""
    if not (gpus or has_driver()):
        return {}
    return {VISIBLE_VARIABLE: ",".join(gpu.uuid for gpu in gpus)}


def driver_search_path() -> list[str]:
    """Return the folders in this process's LD_LIBRARY_PATH that hold libraries of the driver."""
    folders = filter(os.path.isabs, os.environ.get(LIBRARIES_VARIABLE, "").split(os.pathsep))
    return [folder for folder in folders if _libraries_in(folder)]


def driver_files(gpus: Sequence[Gpu]) -> tuple[bytes, ...]:
    """Return the driver's libraries and `nvidia-smi`, which a command in an image needs."""
    if not gpus:
        return ()
    folders = (gpus[0].libraries, *reversed(driver_search_path()))
    paths = [path for folder in folders for path in _libraries_in(folder)]
    paths += map(Path, filter(None, [shutil.which("nvidia-smi")]))
    return tuple({path.name: bytes(path) for path in paths if path.is_file()}.values())


def _libraries_in(folder: str) -> list[Path]:
    return [path for pattern in _DRIVER_LIBRARIES for path in Path(folder).glob(pattern)]
