"""Tests the size of a daemon's memory, from cgroup files as Linux writes them, or as set."""

import os
from pathlib import Path

import psutil
import pytest

from meshd.host.adapters.control_groups import (
    DELEGATED_VARIABLE,
    MemoryLimit,
    daemon_limits,
    delegate_workers_group,
    kernel_counts,
    limit_workers,
    memory_use,
    spare_memory_bytes,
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
        ("0::/a\n", V2, {"a/memory.max": "900\n", "a/memory.high": "850\n"}, 850),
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


MEMINFO = {
    "proc/meminfo": "MemTotal:        1048576 kB\nMemFree:            1024 kB\n"
    "MemAvailable:     204800 kB\nSwapFree:         102400 kB\n"
}
"""A machine of 1,024 MB, of which 200 MB are available, with 100 MB of free swap."""


def test_a_container_whose_limit_is_hidden_has_the_size_that_meminfo_shows(tmp_path):
    write_files(tmp_path, "0::/\n", V2, {"memory.max": "max\n"} | MEMINFO)
    assert usable_memory_bytes(tmp_path) == 1024 << 20


@pytest.mark.parametrize(
    ("group", "files", "spare_mb"),
    [
        ("docker", {"memory.max": 400 << 20}, None),
        ("docker", {"memory.high": 400 << 20}, 400 - 300 - 50),
        ("docker", {"memory.max": 320 << 20, "memory.oom.group": 1}, 320 - 300 - 40),
        ("terminal.scope", {"memory.max": 400 << 20}, 400 - 300 - 50),
        ("terminal.scope", {}, 200 + 100 - 128),
    ],
)
def test_a_reserve_is_kept_only_below_limits_that_would_strike_the_daemon(
    tmp_path, group, files, spare_mb
):
    files = files | {"memory.stat": f"anon {300 << 20}\nfile {20 << 20}"}
    texts = {f"{group}/{name}": f"{text}\n" for name, text in files.items()}
    write_files(tmp_path, f"0::/{group}\n", V2, texts | MEMINFO)
    limits = daemon_limits(tmp_path)
    assert (spare_memory_bytes(limits, tmp_path) >> 20 if limits else None) == spare_mb


@pytest.mark.parametrize(
    ("variable", "others", "is_divided"),
    [("1", "", True), ("", "", False), ("1", "4194305\n", False)],
)
def test_only_a_delegated_group_without_strangers_is_divided(
    tmp_path, monkeypatch, variable, others, is_divided
):
    monkeypatch.setenv(DELEGATED_VARIABLE, variable)
    write_files(tmp_path, "0::/a\n", V2, {"a/cgroup.procs": f"{os.getpid()}\n{others}"})
    delegate_workers_group(tmp_path)
    made = {path.name for path in (tmp_path / "sys/fs/cgroup/a").glob("meshd-*")}
    assert made == ({"meshd-daemon", "meshd-workers"} if is_divided else set())


def test_a_restarted_daemon_finds_its_workers_group_and_reads_its_counters(tmp_path, monkeypatch):
    monkeypatch.setenv(DELEGATED_VARIABLE, "1")
    files = {"a/meshd-daemon/memory.events": "oom_kill 0\n", "a/memory.events": "oom_kill 9\n"}
    files["a/meshd-workers/memory.events"] = "oom_kill 3\n"
    write_files(tmp_path, "0::/a/meshd-daemon\n", V2, files)
    assert delegate_workers_group(tmp_path) == tmp_path / "sys/fs/cgroup/a/meshd-workers"
    assert not list(tmp_path.glob("**/meshd-daemon/meshd-*"))
    assert kernel_counts(tmp_path).kills == 3


@pytest.mark.parametrize(("spare", "limit"), [(50, "150"), (-30, "70"), (-200, "0")])
def test_the_workers_may_have_what_they_hold_and_what_is_spare(tmp_path, spare, limit):
    (tmp_path / "memory.stat").write_text("anon 100\nfile 900\n", "ascii")
    limit_workers(tmp_path, lambda: spare)
    assert (tmp_path / "memory.max").read_text("ascii") == limit


def test_a_failed_reading_is_not_taken_for_a_lack_of_memory(tmp_path):
    with pytest.raises(FileNotFoundError):
        spare_memory_bytes([MemoryLimit(MACHINE, None)], tmp_path)
    with pytest.raises(FileNotFoundError):
        limit_workers(tmp_path, lambda: 0)
