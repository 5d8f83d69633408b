"""The PID namespace of commands, in real workers."""

import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests import patience
from tests.host.sandbox.pools import Start, succeeding

pytestmark = [
    pytest.mark.long,
    pytest.mark.linux("namespaces"),
    pytest.mark.parametrize("support", ["both", "namespaces"], indirect=True),
]

LATE_MOUNT = """
import os
from meshd.host.workers.sandbox import mounts, syscalls
from meshd.host.workers.sandbox.confinement import Confinement
from meshd.host.workers.sandbox.pid_namespace import PidNamespaces
mounts.enter_namespace("user")
namespaces, confinement = PidNamespaces(), Confinement("strict", "user", b"/")
first = namespaces.prepare(confinement)
assert namespaces.prepare(confinement) is first
syscalls.call("mount", b"late", os.getcwdb(), b"tmpfs", 0, None)
assert "late " in open(f"/proc/{namespaces.prepare(confinement).init_pid}/mounts").read()
"""
"""A worker on a machine that mounts a disk between two commands."""


def running(mark: str) -> list[psutil.Process]:
    """Return this test's descendants that have an argument."""
    found = psutil.Process().children(recursive=True)
    return [each for each in found if mark in each.as_dict(["cmdline"], ad_value=[])["cmdline"]]


async def test_a_command_sees_no_process_of_another_run(start: Start) -> None:
    node = await start()
    node.order(kind="command", command=("sh", "-c", "echo up >&2; sleep 60; :", "other-run"))
    await node.logs("up")
    own = "grep -q 'own-ru[n]' /proc/[0-9]*/cmdline; exit $? # own-run"
    denied = ("grep -q 'other-ru[n]' /proc/[0-9]*/cmdline", f"test -e /proc/{os.getpid()}")
    assert await succeeding(node, own, *denied, "ls /proc/1/root/", "cat /proc/1/environ") == [own]


async def test_a_command_is_not_init_and_so_obeys_signals(start: Start) -> None:
    assert "signal 15" in (await (await start()).command("sh", "-c", "kill $$; true")).message


async def test_an_orphan_ends_with_its_run(start: Start) -> None:
    node = await start()
    leave = "setsid sh -c ': >up; sleep 60; :' orphan & until test -e up; do :; done"
    assert await succeeding(node, leave) == [leave]
    assert running("orphan") == []
    assert await succeeding(node, "test ! -e /proc/$PPID") == ["test ! -e /proc/$PPID"]


def test_a_command_sees_what_was_mounted_after_the_previous_one(support, tmp_path: Path) -> None:
    command = [sys.executable, "-c", LATE_MOUNT]
    worker = subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True)
    assert patience.communicate(worker, 60)[1] == ""
