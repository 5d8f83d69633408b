"""Tests that one job cannot take its daemon with it, under real systemd and cgroup v2."""

import pytest

from tests.cli.systemd_guest import run_in_guest

pytestmark = [pytest.mark.long, pytest.mark.extended, pytest.mark.linux("boots User-mode Linux")]

GUEST_MB = 768

TRIAL = r"""
say() { echo "@$1 ${*:2}"; }
pid() { meshd id --json | grep -oE '"pid": *[0-9]+' | grep -oE '[0-9]+'; }
trial() {
    local before=$(pid)
    meshd job run --deadline 3m --memory 2G -- sh -c \
        "dd if=/dev/zero bs=$1M count=1 of=/dev/null | wc -c" >/dev/null 2>err
    say hog $? $(grep -o memory-limit err | head -n 1)
    cat err
    say small $(meshd job run --deadline 2m -- sh -c 'dd if=/dev/zero bs=40M count=1 | wc -c')
    say same-daemon $([ "$before" = "$(pid)" ] && [ -n "$before" ] && echo yes)
    say daemon-group $(cut -d: -f3 /proc/$before/cgroup)
    say job-group $(meshd job run -- cut -d: -f3 /proc/self/cgroup)
    say kernel-kills $(sed -n 's/^oom_kill //p' /proc/vmstat)
}
"""
"""Shell functions that run a job of some megabytes and then a small one, and report the facts."""

SURVIVAL = {"hog": "6 memory-limit", "small": str(40 << 20), "same-daemon": "yes"}

SCOPE = "systemd-run --quiet --scope --unit=node {} meshd up --allow-command --detach"

CONTAINER = """
group=/sys/fs/cgroup/pod
mkdir $group; echo 400M >$group/memory.max; echo 1 >$group/memory.oom.group
(echo 0 >$group/cgroup.procs; exec meshd up --allow-command --detach)
"""

UNIT = """
meshd config set allow_command true
mkdir -p {folder}/meshd.service.d
meshd unit {option} >{folder}/meshd.service
cat >{folder}/meshd.service.d/guest.conf <<END
[Unit]
DefaultDependencies=no
[Service]
UnsetEnvironment=MESHD_WAIT_FOR_CLOCK
Environment=HOME=/var/tmp TMPDIR=/var/tmp
ReadWritePaths=/var/tmp
MemoryHigh=400M
END
{systemctl} daemon-reload
{systemctl} start --job-mode=ignore-dependencies meshd
"""

SYSTEM_UNIT = UNIT.format(folder="/etc/systemd/system", option="--system", systemctl="systemctl")

USER_UNIT = """
export XDG_RUNTIME_DIR=/run/user/0
mkdir -p $XDG_RUNTIME_DIR
systemd-run --quiet -p Delegate=yes -p DefaultDependencies=no -p Type=notify -E XDG_RUNTIME_DIR \
    /lib/systemd/systemd --user
""" + UNIT.format(folder="/run/user/0/systemd/user", option="", systemctl="systemctl --user")


def facts_of(tmp_path, start, hog_mb):
    output = run_in_guest(tmp_path, f"{TRIAL}\n{start}\ntrial {hog_mb}", GUEST_MB)
    lines = (line[1:].partition(" ") for line in output.splitlines() if line.startswith("@"))
    facts = {name: value for name, _, value in lines}
    assert facts.items() >= SURVIVAL.items(), output
    return facts


@pytest.mark.parametrize(
    ("start", "hog_mb"),
    [
        pytest.param(SCOPE.format(""), GUEST_MB - 68, id="terminal"),
        pytest.param(SCOPE.format("-p MemoryMax=400M"), 450, id="MemoryMax"),
        pytest.param(SCOPE.format("-p MemoryHigh=400M"), 450, id="MemoryHigh"),
        pytest.param(CONTAINER, 450, id="oom.group"),
    ],
)
def test_a_run_that_shares_the_daemons_group_is_ended_before_the_limit(tmp_path, start, hog_mb):
    facts = facts_of(tmp_path, start, hog_mb)
    assert facts["job-group"] == facts["daemon-group"]
    assert facts["kernel-kills"] == "0"


@pytest.mark.parametrize(
    "start",
    [
        pytest.param(SYSTEM_UNIT + "systemctl restart meshd", id="system"),
        pytest.param(USER_UNIT + "meshd restart", id="user"),
        pytest.param(SCOPE.format("-p Delegate=yes -p MemoryHigh=400M"), id="scope"),
    ],
)
def test_the_workers_get_a_lower_limit_of_their_own_in_a_delegated_group(tmp_path, start):
    facts = facts_of(tmp_path, start, 450)
    unit, _, leaf = facts["daemon-group"].rpartition("/")
    assert (leaf, facts["job-group"]) == ("meshd-daemon", f"{unit}/meshd-workers")
    assert unit.endswith((".service", ".scope"))
    assert facts["kernel-kills"] != "0"
