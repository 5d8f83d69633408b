"""The default level, what is in force on lesser kernels, and the daemon's side of the sandbox."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from meshd.host.adapters.home_age import mark_if_new

from meshd.cli.sandbox_report import describe_sandbox, expected_sandbox, judge_sandbox
from meshd.daemon.sandbox import runnable_kinds
from meshd.host.config import Config, load_config
from meshd.host.workers.sandbox import peers, policy
from meshd.host.workers.sandbox.beneath import open_beneath
from meshd.host.workers.sandbox.broker import FileBroker
from meshd.host.workers.sandbox.opened import DaemonFiles
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.host.workers.sandbox.support import KernelSupport
from protocols.errors import InputError, MeshError

NOTHING = KernelSupport(None, "it is a Mac", "it is a Mac")
"""A machine that can enforce no level."""

NO_NAMESPACES = KernelSupport(None, "no namespaces", "")
"""A machine that can enforce only `strict`."""

NO_LANDLOCK = KernelSupport("user", "", "no Landlock")
"""A machine that can enforce only `basic`."""


def test_a_new_home_stays_at_basic_once_it_has_been_used(tmp_path: Path) -> None:
    assert load_config(tmp_path, {}, {}).sandbox == "basic"
    mark_if_new(tmp_path)
    (tmp_path / "store.db").touch()
    assert load_config(tmp_path, {}, {}).sandbox == "basic"


def test_a_home_of_an_earlier_release_stays_off_until_a_level_is_chosen(tmp_path: Path) -> None:
    (tmp_path / "store.db").touch()
    mark_if_new(tmp_path)
    assert load_config(tmp_path, {}, {}).sandbox == "off"
    assert load_config(tmp_path, {"sandbox": "basic"}, {}).sandbox == "basic"
    assert load_config(tmp_path, {}, {"MESHD_SANDBOX": "strict"}).sandbox == "strict"


@pytest.mark.parametrize("level", ["on", "", "Strict", False])
def test_an_unknown_level_is_refused_with_the_choices(tmp_path: Path, level: object) -> None:
    with pytest.raises(InputError, match="'basic', 'strict', 'off'"):
        load_config(tmp_path, {"sandbox": level}, {})


@pytest.mark.parametrize(
    ("support", "level", "commands", "runtimes", "state"),
    [
        (NOTHING, "basic", "off", "off", "warning"),
        (NOTHING, "strict", "refused", "off", "failed"),
        (NO_NAMESPACES, "basic", "off", "strict", "warning"),
        (NO_NAMESPACES, "strict", "strict", "strict", "ok"),
        (NO_LANDLOCK, "basic", "basic", "basic", "warning"),
        (NO_LANDLOCK, "strict", "refused", "basic", "failed"),
    ],
)
def test_a_lesser_kernel_is_reported(
    monkeypatch, support, level, commands, runtimes, state
) -> None:
    monkeypatch.setattr(policy, "kernel_support", lambda: support)
    report = expected_sandbox(level)
    assert (report["commands"], report["runtimes"]) == (commands, runtimes)
    assert judge_sandbox(report, allows_commands=True)[0] == state
    obstacle = support.basic_obstacle or support.strict_obstacle
    assert (obstacle in describe_sandbox(report)) == (state != "ok")
    kinds = runnable_kinds(Config(allow_command=True), Sandbox(level))
    assert ("command" in kinds) == (commands != "refused")


def test_an_unenforceable_strict_runs_no_command(monkeypatch, tmp_path: Path) -> None:
    monkeypatch.setattr(policy, "kernel_support", lambda: NO_LANDLOCK)
    with pytest.raises(MeshError, match="no Landlock"):
        Sandbox("strict").for_command(tmp_path)


@pytest.mark.linux("sequenced-packet Unix sockets")
def test_the_broker_opens_only_the_files_of_the_current_run(tmp_path: Path) -> None:
    blob, other, output = (tmp_path / name for name in ("blob", "other", "output"))
    blob.write_text("input")
    other.write_text("secret")
    broker = FileBroker()
    with broker.connect() as connection:
        files = DaemonFiles(connection)
        broker.allow([str(blob)], [str(output)])
        with files.read(str(blob)) as source, files.write(str(output)) as target:
            target.write(source.read())
        with pytest.raises(PermissionError):
            files.read(str(other))
        with pytest.raises(PermissionError):
            files.write(str(blob))
        broker.allow()
        with pytest.raises(PermissionError):
            files.read(str(blob))
    assert output.read_text() == blob.read_text() == "input"


@pytest.mark.parametrize("name", ["link", "linked/secret", "pipe", "missing"])
def test_the_daemon_follows_no_link_in_a_jobs_folder(tmp_path: Path, name: str) -> None:
    job = tmp_path / "job"
    job.mkdir()
    (tmp_path / "secret").touch()
    (job / "link").symlink_to(tmp_path / "secret")
    (job / "linked").symlink_to(tmp_path)
    os.mkfifo(job / "pipe")
    with pytest.raises(OSError):
        open_beneath(job, job / name)


def test_a_client_with_too_many_ancestors_counts_as_a_job(monkeypatch) -> None:
    assert peers._has_ancestor(os.getpid(), {os.getppid()})
    assert not peers._has_ancestor(os.getpid(), {-1})
    monkeypatch.setattr(peers, "ANCESTORS_MAX", 0)
    assert peers._has_ancestor(os.getpid(), {-1})
