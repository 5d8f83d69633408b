"""Tests the monitoring of a daemon: events, metrics, `meshd doctor` and systemd notifications."""

import getpass
import json
import os
import shutil
import signal
import socket
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from meshd.client import Mesh
from meshd.daemon.api.socket_path import find_socket
from protocols.errors import MeshError
from tests import patience
from tests.cli.conftest import MESHD, WITHIN_S, Homes, meshd
from tests.cli.refused_commands import assert_refused
from tests.free_ports import free_port


def api_client(home: Path) -> httpx.Client:
    transport = httpx.HTTPTransport(uds=str(find_socket(home)))
    return httpx.Client(transport=transport, base_url="http://meshd", timeout=patience.HUNG_S)


# --- events ---------------------------------------------------------------------------------------


def test_events_list_links_and_letters(mesh: Homes) -> None:
    Mesh(mesh["alice"]).send("bob", b"x", port="events")
    rows = [
        json.loads(line) for line in meshd("events", "--json", home=mesh["bob"]).out.splitlines()
    ]
    kinds = {row["event"] for row in rows}
    assert {"link-up", "letter-arrived"} <= kinds
    assert all(row["at"].endswith("Z") for row in rows)
    up = next(row for row in rows if row["event"] == "link-up")
    assert up["node"] in ("alice", "carol", mesh.id("alice"), mesh.id("carol"))
    lines = meshd("events", "--only", "link-up", home=mesh["bob"]).out.splitlines()
    assert lines and all("  link-up " in line for line in lines)


@pytest.mark.long
def test_followed_events_come_as_they_happen(mesh: Homes) -> None:
    command = [*MESHD, "events", "-f", "--json", "--only", "letter-kept"]
    with subprocess.Popen(
        [*command, "--home", str(mesh["alice"])], stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        try:
            name = Mesh(mesh["alice"]).send("bob", b"y", port="events")
            for line in process.stdout:
                if json.loads(line)["letter"] == name:
                    break
        finally:
            process.send_signal(signal.SIGINT)
    assert process.returncode == 130


def test_a_browser_gets_server_sent_events(mesh: Homes) -> None:
    with api_client(mesh["bob"]) as client:
        answer = client.get("/v1/events", headers={"accept": "text/event-stream"})
    assert answer.headers["content-type"].startswith("text/event-stream")
    events = answer.text.split("\n\n")
    assert events[-1] == "" and all(e.startswith("data: {") for e in events[:-1])
    with api_client(mesh["bob"]) as client:
        assert client.get("/v1/events?follow=maybe").status_code == 400


# --- metrics --------------------------------------------------------------------------------------


def samples(text: str) -> dict[tuple[str, str], float]:
    """Parse Prometheus metrics into values keyed by metric name and joined label values.

    The label values are joined with commas, in the alphabetical order of the label names.
    """
    return {
        (sample.name, ",".join(value for _, value in sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def test_metrics_are_those_of_the_daemon(mesh: Homes) -> None:
    Mesh(mesh["alice"]).send("bob", b"z", port="metrics")
    with api_client(mesh["bob"]) as client:
        answer = client.get("/metrics")
        status = client.get("/v1/status").json()
    assert answer.headers["content-type"].startswith("text/plain; version=0.0.4")
    metrics = samples(answer.text)
    assert metrics["meshd_info", f"{status['id']},bob,"] == 1
    assert metrics["meshd_links_ready", ""] == status["peers"] == 2
    assert metrics["meshd_letters_unread", "metrics"] == 1
    assert metrics["meshd_told_total", "letter-arrived"] >= 1
    assert metrics["meshd_link_frames_total", "in,alice"] > 0
    assert metrics["meshd_events_handled_total", ""] <= status["events_handled"]
    assert metrics["process_resident_memory_bytes", ""] > 10e6


@contextmanager
def running(home: Path, *flags: str, **variables: str) -> Iterator[subprocess.Popen[str]]:
    """Run a daemon in the foreground, and terminate it when the block exits."""
    process = subprocess.Popen(
        [*MESHD, "up", "--home", str(home), *flags],
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, **variables},
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.terminate()  # A second SIGTERM would kill it.
        patience.communicate(process, WITHIN_S)


@pytest.mark.long
def test_the_tcp_port_for_metrics_serves_nothing_else(tmp_path: Path) -> None:
    port = free_port()
    run = meshd("up", "-d", "--metrics", f"127.0.0.1:{port}", home=tmp_path)
    assert run.code == 0, run
    try:
        url = f"http://127.0.0.1:{port}/metrics?module=meshd"  # scrapers may add parameters
        with urllib.request.urlopen(url, timeout=patience.HUNG_S) as answer:
            assert ("meshd_members", "") in samples(answer.read().decode())
        with pytest.raises(urllib.error.HTTPError) as caught:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/v1/status", timeout=patience.HUNG_S)
        assert caught.value.code == 404
    finally:
        meshd("down", home=tmp_path)


def test_promtool_accepts_the_metrics(mesh: Homes) -> None:
    promtool = shutil.which("promtool")
    if promtool is None:
        pytest.skip("promtool is not installed (Debian, Ubuntu: prometheus)")
    with api_client(mesh["alice"]) as client:
        metrics = client.get("/metrics").content
    process = subprocess.run([promtool, "check", "metrics"], input=metrics, capture_output=True)
    assert process.returncode == 0, process.stderr


@pytest.mark.long
def test_a_bad_or_busy_address_for_metrics_is_refused(tmp_path: Path) -> None:
    assert_refused(meshd("up", "--metrics", "9469", home=tmp_path), 2, "bad-config")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        assert_refused(meshd("up", "--metrics", address, home=tmp_path), 1, "cannot-listen")


# --- the doctor -----------------------------------------------------------------------------------


def test_the_doctor_of_a_sound_daemon(mesh: Homes) -> None:
    run = meshd("doctor", "--json", home=mesh["bob"])
    assert run.code == 0
    assert {row["state"] for row in run.json} <= {"ok", "warning"}
    assert {"home", "key", "store", "disk", "daemon", "links"} <= {row["what"] for row in run.json}


@pytest.mark.long
def test_the_doctor_finds_faults_and_suggests_repairs(tmp_path: Path) -> None:
    home = tmp_path / "home"
    assert meshd("up", "-d", home=home).code == 0
    assert meshd("down", home=home).code == 0
    home.chmod(0o755)
    (home / "identity.key").chmod(0o644)
    (home / "store.db").write_bytes(b"no database at all" * 1_000)
    (home / "config.toml").write_text("slotss = 3\n")
    run = meshd("doctor", home=home)
    assert run.code == 1
    failed = [line for line in run.out.splitlines() if line.startswith("FAIL")]
    assert [line.split()[1].rstrip(":") for line in failed] == [
        "home",
        "key",
        "configuration",
        "store",
    ]
    assert "chmod 700" in failed[0] and "did you mean slots" in failed[2]
    assert "no daemon is running" in run.out


# --- systemd --------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.extended
def test_systemd_is_notified_when_a_daemon_is_ready_and_when_it_stops(tmp_path: Path) -> None:
    path = tmp_path / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as watcher:
        watcher.bind(str(path))
        watcher.settimeout(patience.HUNG_S)
        with running(tmp_path / "home", NOTIFY_SOCKET=str(path)) as daemon:
            assert watcher.recv(100) == b"READY=1"
            assert Mesh(tmp_path / "home").status()["pid"] == daemon.pid
            daemon.send_signal(signal.SIGTERM)
            assert watcher.recv(100) == b"STOPPING=1"
            patience.communicate(daemon, WITHIN_S)
    assert daemon.returncode == 0
    with pytest.raises(MeshError, match="no daemon is running"):
        Mesh(tmp_path / "home").status()


@pytest.mark.linux("systemd")
def test_the_unit_starts_this_program_for_this_home(tmp_path: Path) -> None:
    user_unit = meshd("unit", home=tmp_path).out
    assert f"-m meshd.cli up --home {tmp_path}\n" in user_unit
    assert "Type=notify\n" in user_unit and f"ReadWritePaths={tmp_path}\n" in user_unit
    assert "\nOOMPolicy=continue\nDelegate=yes\n" in user_unit
    system_unit = meshd("unit", "--system", home=tmp_path).out
    assert "WantedBy=multi-user.target" in system_unit
    assert f"\nUser={getpass.getuser()}\n" in system_unit and "User=" not in user_unit


def test_the_log_records_links(daemons: Homes) -> None:
    lines = (daemons["alice"] / "daemon.log").read_text().splitlines()
    bob = daemons.facts["bob"]["id"]  # its name was unknown when the link came up
    assert any(f" link-up node={bob} " in line for line in lines)
