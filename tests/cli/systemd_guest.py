"""Runs a script as root under real systemd with cgroup v2, whatever this machine has.

The guest is User-mode Linux, an ordinary process without a network. It sees this machine's files
read-only, and one writable folder as /mnt. Its kernel has no Landlock.
"""

import os
import shutil
import signal
import subprocess
import sysconfig
from contextlib import suppress
from pathlib import Path

import pytest

from tests.patience import HUNG_S

SYSTEMD = "/lib/systemd/systemd"

INIT = """#!/bin/sh
export PATH=/usr/bin:/usr/sbin:/bin
busybox mount -t proc proc /proc
busybox mount -t sysfs sysfs /sys
for folder in /run /var/tmp /etc/systemd/system; do busybox mount -t tmpfs tmpfs $folder; done
busybox mount -t hostfs -o '{folder}' hostfs /mnt
busybox ip link set lo up
cp /mnt/script.service /etc/systemd/system
exec {systemd} --unit=script.service
"""

UNIT = """[Unit]
DefaultDependencies=no
[Service]
OOMPolicy=continue
Environment=PATH={path} HOME=/var/tmp TMPDIR=/var/tmp PYTHONDONTWRITEBYTECODE=1
WorkingDirectory=/var/tmp
ExecStart=/bin/sh -c "bash /mnt/script >/mnt/output 2>&1; sync; busybox poweroff -f"
"""


def run_in_guest(folder: Path, script: str, memory_mb: int) -> str:
    """Boot a guest, and return what a bash script prints in it. Skip the test without the tools."""
    if not all(map(shutil.which, ("linux.uml", "busybox", SYSTEMD))):
        pytest.skip("it needs user-mode-linux, busybox and systemd")
    path = f"{sysconfig.get_path('scripts')}:/usr/bin:/usr/sbin:/bin"
    (folder / "script").write_text(script)
    (folder / "script.service").write_text(UNIT.format(path=path))
    (folder / "init").write_text(INIT.format(folder=folder, systemd=SYSTEMD))
    (folder / "init").chmod(0o755)
    command = ["linux.uml", f"mem={memory_mb}M", f"init={folder}/init", f"uml_dir={folder}"]
    command += ["rootfstype=hostfs", "rootflags=/", "ro", "con=null", "con0=null,fd:1"]
    with (folder / "console").open("wb") as console:
        guest = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=console,
            stderr=console,
            env=os.environ | {"TMPDIR": "/dev/shm"},  # This folder holds the guest's memory.
            start_new_session=True,
        )
    try:
        guest.wait(HUNG_S)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(guest.pid, signal.SIGKILL)
        guest.wait()
    if not (folder / "output").exists():
        pytest.skip(f"the guest did not boot: {(folder / 'console').read_text()[-200:]}")
    return (folder / "output").read_text()
