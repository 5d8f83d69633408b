"""Both units pass systemd's verifier, and start their daemon in a namespace like their sandbox."""

import os
import shlex
import shutil
import socket
import subprocess
from collections import defaultdict
from pathlib import Path

import pytest

from meshd.examples import DIGITS
from tests import patience
from tests.cli.conftest import meshd
from tests.namespaces.network import NEEDS_NAMESPACES

pytestmark = NEEDS_NAMESPACES


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
@pytest.mark.parametrize("scope", ["--user", pytest.param("--system", marks=pytest.mark.extended)])
def test_a_unit_starts_on_a_fresh_read_only_machine(scope: str, tmp_path: Path) -> None:
    home, file = tmp_path / "my 100% $home", tmp_path / "meshd.service"
    file.write_text(meshd("unit", *{scope} - {"--user"}, home=home, MESHD_NAME="the gate").out)
    home.rmdir()
    verify = ["systemd-analyze", scope, "verify", file]
    environment = os.environ | {"XDG_RUNTIME_DIR": str(tmp_path)}
    verdict = subprocess.run(verify, env=environment, capture_output=True, text=True)
    assert (verdict.returncode, "meshd" in verdict.stderr) == (0, False), verdict.stderr

    unit = defaultdict[str, list[str]](list)
    for key, _, value in (line.partition("=") for line in file.read_text().splitlines()):
        unit[key] += shlex.split(value.lstrip("+").replace("%%", "%").replace("$$", "$"))
    subprocess.run(unit["ExecStartPre"], check=True)
    # The kernel of a test machine may never be synchronised: test_machine_watch.py has that wait.
    unit["Environment"].remove("MESHD_WAIT_FOR_CLOCK=1")
    unit["Environment"].append("MESHD_ALLOW_COMMAND=1")
    notify = f"meshd-test-{os.getpid()}"
    sandbox = [
        *(["mount", "--bind", path, path] for path in unit["ReadWritePaths"]),
        ["mount", "-o", "remount,bind,ro", "/"],
        ["exec", "env", "-i", f"NOTIFY_SOCKET=@{notify}", *unit["Environment"], *unit["ExecStart"]],
    ]
    command = ["unshare", "--mount", "sh", "-ec", "\n".join(map(shlex.join, sandbox))]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{notify}")
        systemd.settimeout(patience.HUNG_S)
        daemon = subprocess.Popen(command, cwd="/")
        try:
            assert systemd.recv(100) == b"READY=1"  # and no word of compiling before it
            assert meshd("id", "--json", home=home).json["name"] == "the gate"
            assert meshd("job", "submit", str(DIGITS / "digits.job.toml"), home=home).code == 0
            look = ("sh", "-c", 'touch own && ls . "$0" | grep -e own$ -e key$', str(home))
            assert meshd("job", "run", "--", *look, MESHD_HOME=str(home)).out == "own\n"
        finally:
            daemon.terminate()
            patience.communicate(daemon, 30)
    assert daemon.returncode == 0
