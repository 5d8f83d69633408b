"""A machine with imitated NVIDIA GPUs, whose device numbers differ from their indexes.

A daemon gets them with `ImitatedGpus.up`, and a test's own pool with `ImitatedGpus.patch`. See
`imitated_driver.c` for the imitation itself.
"""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

import pytest

from meshd.host.workers.gpus import devices
from meshd.host.workers.sandbox import policy
from tests import patience

MEMORY_MB = 16_384
"""The memory of each imitated GPU."""

HOLD = """
import ctypes, os, sys, time
cuda = ctypes.CDLL("libcuda.so.1")
if code := cuda.cuInit(0) or cuda.cuMemAlloc_v2(None, ctypes.c_size_t(int(sys.argv[1]) << 20)):
    sys.exit("no CUDA-capable device is detected" if code == 100 else f"CUDA error {code}")
print(os.environ["CUDA_VISIBLE_DEVICES"], flush=True)
print("holding", file=sys.stderr, flush=True)
time.sleep(float(sys.argv[2]))
"""
"""A program that takes some MiB of its first GPU, prints its GPUs, and sleeps for some seconds."""

_ENTER = """
for name in null zero full random urandom tty pts shm; do
    mount --rbind /dev/$name "$0/$name" || exit
done
mount --rbind "$0" /dev && exec "$@"
"""
"""A script that makes a folder the /dev of its mount namespace, and runs a command."""


def hold(memory_mb: int = MEMORY_MB, seconds: float = 0) -> tuple[str, ...]:
    """Return the command line of `HOLD`."""
    return (sys.executable, "-IS", "-c", HOLD, str(memory_mb), str(seconds))


class ImitatedGpus:
    """The devices and libraries of some GPUs in `folder`. A test without a C compiler is skipped.

    Args:
        minors: The number of each GPU's device, in the order of their indexes.
    """

    def __init__(self, folder: Path, minors: tuple[int, ...] = (3, 1)) -> None:
        if sys.platform != "linux" or not shutil.which("cc"):
            pytest.skip("imitated GPUs need Linux and a C compiler")
        self.folder = folder
        self.minors = minors
        self.uuids = [f"GPU-{minor:08}-0000-0000-0000-000000000000" for minor in minors]
        self.devices = [folder / f"dev/nvidia{minor}" for minor in minors]
        self.environment = {"LD_LIBRARY_PATH": str(folder / "driver")}
        for name in ("dev/pts", "dev/shm", "driver", "faults"):
            (folder / name).mkdir(parents=True)
        for name in ("null", "zero", "full", "random", "urandom", "tty", "nvidiactl", "nvidia-uvm"):
            (folder / "dev" / name).touch()
        for device in self.devices:
            device.touch()
        (folder / "dev/fd").symlink_to("/proc/self/fd")
        library = folder / "driver/libnvidia-ml.so.1"
        source = Path(__file__).with_name("imitated_driver.c")
        numbers = ",".join(map(str, minors))
        macros = [f'-DFOLDER="{folder}"', f"-DMINORS={numbers}", f"-DMEMORY_MB={MEMORY_MB}"]
        subprocess.run(["cc", "-shared", "-fPIC", *macros, "-o", library, source], check=True)
        (folder / "driver/libcuda.so.1").symlink_to(library.name)

    def patch(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Let this process find the GPUs, with their devices in `folder` instead of /dev."""
        monkeypatch.setattr(devices, "_DRIVER_SIGNS", (str(self.folder),))
        monkeypatch.setattr(policy, "DEVICE_FOLDER", self.folder / "dev")
        monkeypatch.setenv("LD_LIBRARY_PATH", self.environment["LD_LIBRARY_PATH"])
        monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)

    def run(self, *command: str | Path, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run a command with the devices in its /dev, or skip a test that may not make mounts."""
        if subprocess.run(["unshare", "-m", "true"], capture_output=True).returncode:
            pytest.skip("this user may not make mounts")
        inherited = {k: v for k, v in os.environ.items() if not k.startswith(("MESHD_", "CUDA_"))}
        return subprocess.run(
            ["unshare", "-m", "sh", "-c", _ENTER, self.folder / "dev", *command],
            env=inherited | self.environment | environment,
            capture_output=True,
            text=True,
            timeout=patience.HUNG_S,
        )

    def up(self, home: Path, *flags: str, **environment: str) -> dict[str, Any]:
        """Start a daemon that has the GPUs, and return its identity. Any client can reach it."""
        command = (sys.executable, "-m", "meshd.cli", "up", "-d", "--json", "--home", home, *flags)
        started = self.run(*command, **environment)
        assert started.returncode == 0, started
        return dict(json.loads(started.stdout))

    def set(
        self,
        index: int,
        fault: Literal["lost", "hung", "errors", "cuda", "mig", "anonymous"],
        value: int = 1,
    ) -> None:
        """Give a GPU a fault, or end that with 0.

        The value of "errors" counts uncorrected errors, and that of "cuda" is CUDA's error.
        An "anonymous" GPU does not list its processes.
        """
        (self.folder / f"faults/{fault}-{self.minors[index]}").write_text(str(value))

    def repair(self) -> None:
        """End all faults."""
        for file in (self.folder / "faults").iterdir():
            file.unlink()

    @contextmanager
    def held_by_stranger(self, index: int, memory_mb: int) -> Iterator[None]:
        """Have a child of this process hold some of a GPU's memory during the block."""
        with subprocess.Popen(
            hold(memory_mb, patience.HUNG_S),
            env=self.environment | {"CUDA_VISIBLE_DEVICES": self.uuids[index]},
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        ) as stranger:
            try:
                assert stranger.stdout and stranger.stdout.readline()
                yield
            finally:
                stranger.kill()
