"""The default level, what is in force on lesser kernels, and the daemon's side of the sandbox."""

import multiprocessing
import os
import socket
from pathlib import Path
from urllib.error import URLError

import pytest

from meshd.apps.executor.worker import start_method
from meshd.apps.executor.worker.results import failure_of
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
"""A machine that has only Landlock."""

NO_LANDLOCK = KernelSupport("user", "", "no Landlock")
"""A machine that has only namespaces."""


def test_strict_is_the_default_in_new_and_old_homes(tmp_path: Path) -> None:
    assert load_config(tmp_path, {}, {}).sandbox == "strict"
    (tmp_path / "store.db").touch()
    assert load_config(tmp_path, {}, {}).sandbox == "strict"
    assert load_config(tmp_path, {"sandbox": "basic"}, {}).sandbox == "basic"


@pytest.mark.parametrize("level", ["on", "", "Strict", False])
def test_an_unknown_level_is_refused_with_the_choices(tmp_path: Path, level: object) -> None:
    with pytest.raises(InputError, match="'basic', 'strict', 'off'"):
        load_config(tmp_path, {"sandbox": level}, {})


@pytest.mark.parametrize(
    ("support", "level", "commands", "runtimes", "state"),
    [
        (NOTHING, "basic", "refused", "off", "failed"),
        (NOTHING, "strict", "refused", "off", "failed"),
        (NOTHING, "off", "off", "off", "warning"),
        (NO_NAMESPACES, "basic", "basic", "strict", "ok"),
        (NO_NAMESPACES, "strict", "strict", "strict", "ok"),
        (NO_LANDLOCK, "basic", "basic", "strict", "ok"),
        (NO_LANDLOCK, "strict", "strict", "strict", "ok"),
    ],
)
def test_a_lesser_kernel_is_reported(
    monkeypatch, support, level, commands, runtimes, state
) -> None:
    monkeypatch.setattr(policy, "kernel_support", lambda: support)
    report = expected_sandbox(level)
    assert (report["commands"], report["runtimes"]) == (commands, runtimes)
    assert judge_sandbox(report, allows_commands=True)[0] == state
    assert ("it is a Mac" in describe_sandbox(report)) == (state == "failed")
    kinds = runnable_kinds(Config(allow_command=True), Sandbox(level))
    assert ("command" in kinds) == (commands != "refused")


def test_without_any_mechanism_only_a_local_mesh_runs_commands(monkeypatch, tmp_path: Path) -> None:
    monkeypatch.setattr(policy, "kernel_support", lambda: NOTHING)
    with pytest.raises(MeshError, match=r"it is a Mac.*--sandbox off"):
        Sandbox("strict").for_command(tmp_path)
    assert Sandbox("strict", is_local=True).for_command(tmp_path) is None


@pytest.mark.parametrize(("default", "used"), [("forkserver", "fork"), ("spawn", "spawn")])
def test_python_workers_fork_in_place_of_a_fork_server(monkeypatch, default, used) -> None:
    context = multiprocessing.context._default_context
    monkeypatch.setattr(context, "_default_context", multiprocessing.get_context(default))
    monkeypatch.setattr(context, "_actual_context", None)
    start_method.fork_by_default()
    assert multiprocessing.get_start_method() == used


def test_the_exception_of_an_executors_call_names_the_option_that_may_help() -> None:
    wrapped = URLError("no address")
    wrapped.__context__ = socket.gaierror(socket.EAI_AGAIN, "no name resolution")
    assert "--sandbox basic" in failure_of(wrapped)[1]
    assert "--share" in failure_of(FileNotFoundError(2, "missing", "/data/scene"))[1]
    assert "sandbox" not in failure_of(FileNotFoundError(2, "missing", "scene"))[1]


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
