"""Tests a command's stop signal, the end of its output, and its share of the network."""

import os
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from worker_harness import WorkerHarness

from meshd.core import RunShard
from meshd.host.workers import shard_run
from meshd.host.workers.child.process_tree import parents_first
from meshd.host.workers.host_network import HostNetwork, NetworkUser
from meshd.host.workers.image_options import parse_signal
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.host.workers.sandbox.support import kernel_support
from meshd.scheduler.jobs.coordinator.job_log import LOG_CHARS_MAX, JobLog
from protocols.jobspec import RunOptions
from protocols.types import SECOND, NodeId

CLEANS_UP = (
    "trap 'sleep 0.2; echo cleaned >&2; exit 0' TERM; echo half; echo ready >&2; sleep 50 & wait"
)
"""A script that takes a while to handle SIGTERM, and then exits with 0."""


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        ("sh", "-c", CLEANS_UP),
        pytest.param(("sh", "-c", 'sh -c "$0"; :', CLEANS_UP), marks=pytest.mark.linux("orphans")),
    ],
    ids=["first process", "below a shell"],
)
async def test_a_stopped_command_may_clean_up_but_does_not_succeed(
    harness: WorkerHarness, command: tuple[str, ...]
) -> None:
    run = harness.order(kind="command", command=command)
    await harness.logs("ready")
    harness.workers.stop(run)
    finished = await harness.answer(run)
    assert (finished.code, finished.output, finished.data) == ("stopped", None, None)
    assert "cleaned" in harness.log_of(run)


def test_a_shell_is_signalled_before_its_child() -> None:
    script = "sleep 50 & echo $!; wait"
    with subprocess.Popen(("sh", "-c", script), stdout=subprocess.PIPE) as shell:
        child = int(shell.stdout.readline())
        order = parents_first([child, os.getpid(), shell.pid])
        os.kill(child, signal.SIGKILL)
    assert order == [os.getpid(), shell.pid, child]


@pytest.mark.long
async def test_an_exit_with_0_after_the_time_limit_is_a_failure(harness: WorkerHarness) -> None:
    finished = await harness.command("sh", "-c", CLEANS_UP, wall_ns=SECOND)
    assert (finished.code, finished.output) == ("wall-limit", None)
    assert harness.log_of(finished.run).endswith(
        "cleaned\n[the end of its standard output]\nhalf\n"
    )


@pytest.mark.long
async def test_a_command_that_ignores_the_signal_is_killed_after_the_grace_period(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shard_run, "STOP_GRACE_S", 0.3)
    run = harness.order(
        kind="command", command=("sh", "-c", "trap '' TERM; echo ready >&2; sleep 500")
    )
    await harness.logs("ready")
    harness.workers.stop(run)
    assert (await harness.answer(run)).code == "stopped"


def test_signals_are_read_as_docker_reads_them() -> None:
    assert [parse_signal(text) for text in ("SIGQUIT", "quit", "3")] == [3, 3, 3]
    assert [parse_signal(text) for text in ("0", "99", "SIG", "SIG_IGN", "-3")] == [None] * 5
    if sys.platform == "linux":
        assert parse_signal("SIGRTMIN+3") == signal.SIGRTMIN + 3


@pytest.mark.long
async def test_a_failed_command_keeps_the_ends_of_its_streams(harness: WorkerHarness) -> None:
    quiet = await harness.command("sh", "-c", "seq 30000; exit 1")
    assert quiet.message.endswith("its output ends with: 29996\n29997\n29998\n29999\n30000")
    loud = await harness.command("sh", "-c", "seq 30000; seq 20000 >&2; exit 1")
    assert "19999\n20000\n[the end of its standard output]" in harness.log_of(loud.run)
    assert harness.log_of(loud.run).endswith("29999\n30000\n")
    binary = await harness.command("sh", "-c", "head -c 99 /dev/zero; exit 1")
    assert (binary.message, harness.log_of(binary.run)) == (
        "the command ended with exit code 1",
        "",
    )


def test_a_log_does_not_drop_the_start_of_live_output_for_standard_error() -> None:
    log = JobLog()
    log.add(0, 0, NodeId("a"), "o" * LOG_CHARS_MAX, 0)
    for text in ("h" * LOG_CHARS_MAX, "x", "e" * LOG_CHARS_MAX):
        log.add(0, 0, NodeId("a"), text)
    assert [line.text[0] for line in log.since(0)] == ["o", "h", "e"]


def test_a_server_and_its_twin_are_warned_once_if_they_share_the_network() -> None:
    warned: list[str] = []

    def user(name: str, program: str, network: str = "host") -> NetworkUser:
        shard = RunShard(name, "command", None, (), (program,), 1, 1, 1, 1)
        shard = replace(shard, given_options=RunOptions(network=network))
        return NetworkUser(shard, lambda _text: warned.append(name))

    network = HostNetwork()
    server = user("server", "httpd")
    with network.joined(server), network.joined(user("apart", "httpd", "none")):
        network.on_listening(server, "80")
        assert warned == []
        with network.joined(user("other", "sort")), network.joined(user("twin", "httpd")):
            assert warned == ["server", "twin"]


SERVER = """import socket, sys, time
server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
socket.create_connection(server.getsockname()).close()
print("listening", file=sys.stderr, flush=True)
time.sleep(float(sys.argv[2]))
"""
"""A program that listens on a port of localhost for some seconds, and connects to itself."""


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.linux("network namespaces")
@pytest.mark.parametrize("level", ["basic", "off"])
async def test_servers_beside_each_other_are_warned_or_kept_apart(
    tmp_path: Path, nursery: trio.Nursery, level: str
) -> None:
    if obstacle := kernel_support().namespace_obstacle:
        pytest.skip(obstacle)
    pool = WorkerPool(2, scratch=tmp_path, sandbox=Sandbox(level))
    await nursery.start(pool.run)
    node = WorkerHarness(pool, tmp_path / "blobs", allow_commands=True)
    program = (sys.executable, "-S", "-c", SERVER)
    apart = RunOptions(network="none")
    first = node.order(kind="command", command=(*program, "8000", "50"), given_options=apart)
    await node.logs("listening")
    assert (await node.command(*program, "8000", "0", given_options=apart)).code == "ok"
    node.workers.stop(first)
    for _ in range(2):
        node.order(kind="command", command=(*program, "0", "50"))
    await node.logs("--network none")
    assert "warning" not in node.log_of(first)


@pytest.mark.long
async def test_a_pause_does_not_count_towards_the_time_limit(harness: WorkerHarness) -> None:
    script = "echo ready >&2; for n in 1 2 3 4 5 6 7 8 9 10; do sleep 0.1; done"
    run = harness.order(kind="command", command=("sh", "-c", script), wall_ns=3 * SECOND)
    await harness.logs("ready")
    harness.workers.set_paused(paused=True)
    await trio.sleep(3.5)
    harness.workers.set_paused(paused=False)
    assert (await harness.answer(run)).code == "ok"
