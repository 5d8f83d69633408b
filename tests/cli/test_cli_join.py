"""Tests of joining a closed mesh with a token, and of changing a running mesh's operator."""

import json
import os
import signal
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from meshd.core.trust.invitations import format_token, parse_token
from meshd.host.adapters.certificate_authority import CertificateAuthority
from meshd.host.adapters.personal_operator import personal_folder
from tests import patience
from tests.cli.conftest import MESHD, WITHIN_S, meshd, up
from tests.patience import until

pytestmark = pytest.mark.long


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """Yield a folder with the operator acme, and stop the daemons a, b and c in it afterwards."""
    assert meshd("operator", "init", str(tmp_path / "acme")).code == 0
    yield tmp_path
    for name in "abc":
        meshd("down", home=tmp_path / name)


def sign(folder: Path, name: str, *words: str) -> None:
    out = ("--out", str(folder / name / "node.cert"))
    run = meshd("operator", "sign", *words, *out, MESHD_OPERATOR=str(folder / "acme"))
    assert run.code == 0, run.err


@contextmanager
def invitation(folder: Path, *flags: str) -> Iterator[tuple[str, subprocess.Popen[str]]]:
    """Run `meshd operator invite` at the daemon a, and yield its token and its process."""
    command = [*MESHD, "operator", "invite", "--operator", str(folder / "acme"), *flags]
    environment = {k: v for k, v in os.environ.items() if not k.startswith("MESHD_")}
    with subprocess.Popen(
        [*command, "--home", str(folder / "a")],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        assert process.stdout is not None
        try:
            yield process.stdout.readline().strip(), process
        finally:
            process.kill()


def start_first_node(folder: Path) -> None:
    sign(folder, "a", meshd("id", home=folder / "a").out)
    up(folder / "a", "--name", "a", "--trust", str(folder / "acme" / "operator.toml"))


def reachable(home: Path) -> list[str]:
    rows = meshd("nodes", "--json", home=home).json
    return [row["name"] for row in rows if row["reachable"] and row["state"] == "alive"]


def issued(folder: Path) -> list[str]:
    shown = meshd("operator", "show", "--json", "--operator", str(folder / "acme")).json
    return [row["node"] for row in shown["certificates"]]


@pytest.mark.extended
def test_a_token_admits_one_node_and_is_kept_nowhere(folder: Path) -> None:
    start_first_node(folder)
    with invitation(folder) as (token, first), invitation(folder) as (other_token, second):
        wrong = format_token(replace(parse_token(token), secret=bytes(32)))
        assert "[unknown-invitation]" in meshd("up", "-d", "--join", wrong, home=folder / "b").err
        assert "[home-in-use]" in meshd("up", "-d", "--join", token, home=folder / "a").err
        b = up(folder / "b", "--name", "b", "--join", token)
        assert not b["open"] and reachable(folder / "b") == ["a", "b"]
        assert first.wait(patience.HUNG_S) == 0
        assert "has been used" in meshd("up", "-d", "--join", token, home=folder / "c").err
        c = up(folder / "c", "--name", "c", MESHD_JOIN=other_token)
        assert second.wait(patience.HUNG_S) == 0
    assert issued(folder)[1:] == [b["id"], c["id"]]
    until(lambda: reachable(folder / "c") == ["a", "b", "c"], WITHIN_S)

    for facts in (b, c):
        process = psutil.Process(facts["pid"])
        assert "meshd-join-" not in json.dumps([process.cmdline(), process.environ()])
    secret = parse_token(token).secret
    forms = (b"meshd-join-", secret, secret.hex().encode(), b64encode(secret))
    for path in filter(Path.is_file, folder.rglob("*")):
        assert not any(form in path.read_bytes() for form in forms), path

    assert meshd("down", home=folder / "b").code == 0
    assert not up(folder / "b")["open"]
    until(lambda: reachable(folder / "b") == ["a", "b", "c"], WITHIN_S)


@pytest.mark.extended
def test_a_token_ends_with_its_command(folder: Path) -> None:
    start_first_node(folder)
    with invitation(folder, "--site", "London") as (token, process):
        assert "[site-mismatch]" in meshd("up", "-d", "--join", token, home=folder / "b").err
        assert process.poll() is None
        process.send_signal(signal.SIGINT)
        assert process.wait(patience.HUNG_S) == 130
    assert "[unknown-invitation]" in meshd("up", "-d", "--join", token, home=folder / "b").err
    with invitation(folder, "--lifetime", "0.6s") as (token, process):
        assert "[invitation-expired]" in process.communicate(timeout=patience.HUNG_S)[1]
    assert "[invitation-expired]" in meshd("up", "-d", "--join", token, home=folder / "b").err
    assert len(issued(folder)) == 1
    assert not (folder / "b" / "config.toml").exists()


@pytest.mark.extended
def test_a_running_mesh_changes_its_operator_without_being_split(folder: Path) -> None:
    """The steps are those of docs/guide/security.md. The mesh is the chain a - b - c."""
    homes = [folder / name for name in "abc"]
    facts = [up(home, "--name", home.name) for home in homes]
    for end in (homes[0], homes[2]):
        meshd("connect", facts[1]["addresses"][0], home=end)

    def restart(home: Path) -> None:
        run = meshd("restart", home=home)
        assert run.code == 0 and "will be refused" not in run.err, run.err
        until(lambda: all(reachable(each) == ["a", "b", "c"] for each in homes), WITHIN_S)
        assert meshd("ping", "c", "-c", "1", home=homes[0]).code == 0

    invite = meshd("operator", "invite", "--operator", str(folder / "acme"), home=homes[0])
    assert "[no-certificate]" in invite.err
    personal = str(personal_folder(homes[0]) / "operator.toml")
    acme = str(folder / "acme" / "operator.toml")
    for home in homes:
        assert meshd("config", "set", "trust", personal, acme, home=home).code == 0
        restart(home)
    for home in homes:
        sign(folder, home.name, *meshd("id", home=home).out.split())
        restart(home)
    for home in homes:
        assert meshd("config", "set", "trust", acme, home=home).code == 0
        restart(home)
    operators = {row["operator"] for row in meshd("nodes", "--json", home=homes[0]).json}
    assert operators == {CertificateAuthority.open(folder / "acme").id}
    assert not any(meshd("id", "--json", home=home).json["open"] for home in homes)


def test_a_start_script_keeps_its_token_and_no_command_drops_the_mesh(folder: Path) -> None:
    start_first_node(folder)
    home = folder / "c"
    seed = f"/ip4/127.0.0.1/tcp/1/p2p/{meshd('id', home=folder / 'unused').out.split()[0]}"
    with invitation(folder) as (token, _):
        script = ("up", "-d", "--name", "b", "--bootstrap", seed, "--join", token)
        assert meshd(*script, home=home).code == 0
    assert meshd("down", home=home).code == 0

    other = CertificateAuthority.init(folder / "other", "other", ("*",))
    card = other.folder / "operator.toml"
    foreign = replace(parse_token(token), trust=card.read_text(), addresses=(seed,))
    run = meshd("up", "-d", "--join", format_token(foreign), home=home)
    assert "[would-leave-mesh]" in run.err and " a;" in run.err
    run = meshd("up", "-d", "--join", format_token(foreign), "--leave-mesh", home=home)
    assert "[dial-refused]" in run.err
    assert "it refuses a unless" in meshd("up", "-d", "--trust", str(card), home=home).err
    run = meshd("operator", "invite", "--operator", str(other.folder), home=folder / "a")
    assert "restore it from a backup" in run.err and "operator sign" not in run.err

    home = home.rename(folder / "b")
    run = meshd(*script, home=home)
    assert run.code == 0 and "has joined before" not in run.err, run.err
    until(lambda: reachable(home) == ["a", "b"], WITHIN_S)
    assert meshd("down", home=home).code == 0
    spent = format_token(replace(parse_token(token), secret=bytes(32)))
    run = meshd("up", "-d", "--join", spent, home=home)
    assert run.code == 0 and "has joined before" in run.err, run.err
    assert len(issued(folder)) == 2


def test_an_invitation_reports_failed_joins_and_waits_for_another_try(folder: Path) -> None:
    start_first_node(folder)
    with invitation(folder, "--site", "London") as (token, process):
        assert process.stdout is not None and process.stderr is not None
        errors = process.stderr.fileno()
        os.set_blocking(errors, False)
        printed = bytearray()

        def has_printed(text: bytes) -> bool:
            with suppress(BlockingIOError):
                printed.extend(os.read(errors, 4096))
            return text in printed

        assert "[site-mismatch]" in meshd("up", "-d", "--join", token, home=folder / "b").err
        until(lambda: has_printed(b"with --site; still waiting"), WITHIN_S)
        assert not has_printed(b"the program that read the token")
        process.stdout.close()  # A `meshd up --join -` that fails does this to its pipe.
        until(lambda: has_printed(b"the program that read the token"), WITHIN_S)
        assert "[site-mismatch]" in meshd("up", "-d", "--join", token, home=folder / "b").err
        until(lambda: has_printed(b"") and printed.count(b"refused") == 2, WITHIN_S)
        assert printed.count(b"the program that read the token") == 1
