"""Tests `--help`, `--version`, and tab completion in real shells."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.base.distribution import installed_version
from meshd.cli import app
from meshd.client import Job, Mesh
from tests.cli.conftest import Homes, meshd, up
from tests.docs.reference_cli import visible_commands

pytestmark = pytest.mark.long

SCRIPTS = {
    "bash": """eval "$LOAD"; compopt() { echo FILES; }; COMP_WORDS=($LINE)
        COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); _meshd_completion meshd; echo "${COMPREPLY[@]}" """,
    "zsh": """compdef() :; compadd() { echo $completions }; _path_files() { echo FILES }
        eval "$LOAD"; words=(${=LINE}); CURRENT=$#words; _meshd_completion; true""",
    "fish": 'function __fish_complete_path; echo ./FILES; end; eval "$LOAD"; complete -C "$LINE"',
}
"""Scripts, by shell, that run $LOAD and print the completions of $LINE, or FILES for file names."""


def completed(shell: str, line: str, folder: Path, **variables: str) -> str:
    """Return what a real shell offers for a line, once it has loaded meshd's completion."""
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")
    load = f'eval "$(meshd completion {shell})"'
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "HOME": str(folder),
        "LOAD": "meshd completion fish | source" if shell == "fish" else load,
        "LINE": line,
    }
    command = [shell, "-c", SCRIPTS[shell]]
    return subprocess.check_output(command, env=environment | variables, text=True).strip()


def offered(*words: str) -> list[str]:
    typed = {"COMP_WORDS": " ".join(["meshd", *words]), "COMP_CWORD": str(len(words))}
    run = meshd(_MESHD_COMPLETE="bash_complete", **typed)
    assert (run.code, run.err) == (0, "")
    return re.findall(r"^plain,(.*)", run.out, re.MULTILINE)


def test_the_help_names_every_command_on_50_lines() -> None:
    text = meshd("--help", COLUMNS="80").out
    assert len(text.splitlines()) <= 50
    assert max(map(len, text.splitlines())) <= 80
    assert "\nRun a daemon:\n  up " in text
    described, _, named = text.partition("More commands")
    listed = re.findall(r"^  ([a-z]+)  ", described, re.MULTILINE)
    assert listed[:3] == ["demo", "local", "links"]
    listed += re.findall(r"[a-z]+", named.partition(":")[2].partition("Exit codes")[0])
    assert sorted(listed) == sorted(app.commands)
    assert meshd().err == meshd("-h").out


def test_the_help_command_describes_every_verb_and_explains_one() -> None:
    listed = re.findall(r"^  (\S.*?)  ", meshd("help").out, re.MULTILINE)
    assert sorted(f"meshd {name}" for name in listed) == sorted(
        name for name in visible_commands() if name.startswith("meshd ")
    )
    assert meshd("help", "job", "run") == meshd("job", "run", "--help")
    assert meshd("help", "jbo") == meshd("jbo")


def test_the_version_is_a_flag_too() -> None:
    assert meshd("--version").out == f"meshd {installed_version()}\n"


@pytest.mark.extended
@pytest.mark.parametrize("shell", SCRIPTS)
def test_a_shell_completes_the_name_of_a_node(shell: str, mesh: Homes, tmp_path: Path) -> None:
    assert completed(shell, "meshd ping car", tmp_path, MESHD_HOME=str(mesh["alice"])) == "carol"


@pytest.mark.parametrize("shell", SCRIPTS)
def test_a_shell_offers_files_for_a_text(shell: str, tmp_path: Path) -> None:
    assert completed(shell, "meshd links --catalog ./", tmp_path).endswith("FILES")


@pytest.mark.parametrize("shell", SCRIPTS)
def test_a_script_saved_from_an_earlier_release_gets_no_output(shell: str) -> None:
    """Such a script names the action first, and zsh's would evaluate whatever is printed."""
    run = meshd(_MESHD_COMPLETE=f"complete_{shell}", COMP_WORDS="meshd version", COMP_CWORD="2")
    assert (run.code, run.out, run.err) == (1, "", "")


def test_names_of_a_daemon_are_offered_as_plain_words(tmp_path: Path) -> None:
    home = ("--home", str(tmp_path))
    assert offered("ping", *home, "") == []
    up(tmp_path, "--name", "New York; $(id)", "--allow-command")
    try:
        Mesh(str(tmp_path)).submit(Job(kind="command", command=["true"]), id="first")
        assert offered("job", "show", *home, "f") == ["first"]
        assert offered("ping", *home, "") == ["new-york-id"]
        assert meshd("letter", "send", "new-york-id", "hello", home=tmp_path).code == 0
        cid = meshd("blob", "put", __file__, home=tmp_path).out.strip()
        assert offered("blob", "get", *home, cid[:12]) == [cid]
    finally:
        meshd("down", home=tmp_path)
