"""Tests the size of a daemon's memory, from cgroup files as Linux writes them, or as set."""

from __future__ import annotations

from pathlib import Path

import psutil
import pytest

from meshd.host.adapters.control_groups import (
    kernel_counts,
    memory_use,
    task_room,
    usable_memory_bytes,
)
from meshd.host.config import load_config
from protocols.errors import InputError

MACHINE = psutil.virtual_memory().total

V2 = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"

V1 = "41 32 0:36 /docker/a /sys/fs/cgroup/memory ro master:17 - cgroup cgroup rw,memory\n"

UNLIMITED_V1 = "9223372036854771712\n"


@pytest.mark.parametrize(
    ("groups", "mounts", "files", "expected"),
    [
        ("0::/\n", V2, {"memory.max": "1000\n"}, 1000),
        ("0::/\n", V2, {"memory.max": "max\n"}, MACHINE),
        ("0::/a/b\n", V2, {"a/memory.max": "700\n", "a/b/memory.max": "900\n"}, 700),
        ("0::/a/b\n", V2, {"a/b/memory.max": "900\n", "a/c/memory.max": "5\n"}, 900),
        ("0::/../b\n", V2, {"memory.max": "800\n", "../b/memory.max": "5\n"}, 800),
        ("4:memory:/docker/a\n", V1, {"memory/memory.limit_in_bytes": "600\n"}, 600),
        ("4:memory:/docker/a\n", V1, {"memory/memory.limit_in_bytes": UNLIMITED_V1}, MACHINE),
        (
            "5:cpu,cpuacct:/x\n4:memory:/docker/a/b\n0::/\n",
            V1 + V2,
            {"memory/memory.limit_in_bytes": "600\n", "memory/b/memory.limit_in_bytes": "300\n"},
            300,
        ),
        ("nonsense\n", "nonsense\n", {}, MACHINE),
    ],
)
def test_the_lowest_limit_of_a_group_and_its_parents_counts(
    tmp_path: Path, groups: str, mounts: str, files: dict[str, str], expected: int
) -> None:
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    texts |= {"proc/self/cgroup": groups, "proc/self/mountinfo": mounts}
    for name, text in texts.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text, "ascii")
    assert usable_memory_bytes(tmp_path) == expected


def test_a_system_without_proc_has_the_machine_s_memory(tmp_path: Path) -> None:
    assert usable_memory_bytes(tmp_path) == MACHINE


@pytest.mark.parametrize(("value", "size_mb"), [("256", 256), ('"1.5G"', 1_536), ('""', None)])
def test_the_setting_counts_mebibytes_or_has_a_unit(
    tmp_path: Path, value: str, size_mb: int | None
) -> None:
    (tmp_path / "config.toml").write_text(f"memory = {value}\n", "ascii")
    assert load_config(tmp_path, {}, {}).memory_mb == size_mb


@pytest.mark.parametrize("text", ["0", "15", "-1", "much", "8589934592", "65T"])
def test_a_setting_that_is_no_plausible_size_is_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(InputError, match="memory must be a size from 16M to 64T"):
        load_config(tmp_path, {"memory": text}, {})


def write_files(root: Path, groups: str, mounts: str, files: dict[str, str]) -> None:
    texts = files | {"proc/self/cgroup": groups, "proc/self/mountinfo": mounts}
    for name, text in texts.items():
        path = root / (name if name.startswith("proc/") else f"sys/fs/cgroup/{name}")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, "ascii")


VMSTAT = {"proc/vmstat": "pgfault 5\noom_kill 90\n"}


@pytest.mark.parametrize(
    ("groups", "mounts", "files", "expected"),
    [
        (
            "0::/a/b\n",
            V2,
            {
                "a/b/memory.events": "max 7\noom 3\noom_kill 2\noom_group_kill 0\n",
                "a/memory.events": "oom_kill 50\n",
                "a/b/pids.events": "max 4\n",
                "a/pids.events": "max 40\n",
            },
            (2, 4),
        ),
        # Linux 6.11 counts a refusal in the group whose limit was reached.
        (
            "0::/a/b\n",
            V2,
            {
                "a/memory.events": "oom_kill 5\n",
                "a/b/pids.events.local": "max 1\n",
                "a/pids.events.local": "max 2\n",
                "a/pids.events": "max 40\n",
            },
            (5, 3),
        ),
        (
            "4:memory:/docker/a\n",
            V1,
            {"memory/memory.oom_control": "oom_kill_disable 1\nunder_oom 0\noom_kill 6\n"},
            (6, 0),
        ),
        ("0::/\n", V2, {}, (90, 0)),
    ],
)
def test_the_counters_of_the_nearest_group_are_read(tmp_path, groups, mounts, files, expected):
    write_files(tmp_path, groups, mounts, files | VMSTAT)
    assert kernel_counts(tmp_path) == expected


def test_the_room_for_tasks_is_the_least_of_all_groups(tmp_path):
    limits = {"a/pids.max": "100\n", "a/pids.current": "95\n", "pids.max": "max\n"}
    limits |= {"a/b/pids.max": "60\n", "a/b/pids.current": "10\n"}
    write_files(tmp_path, "0::/a/b\n", V2, limits)
    assert task_room(tmp_path) == (60, 5)


def test_caches_are_not_counted_as_used_memory(tmp_path):
    statistics = f"anon {1500 << 20}\nfile {300 << 20}\nshmem {100 << 20}\n"
    files = {"memory.max": f"{2000 << 20}\n", "memory.stat": statistics}
    write_files(tmp_path, "0::/\n", V2, files)
    assert memory_use(tmp_path).free == 400 << 20
