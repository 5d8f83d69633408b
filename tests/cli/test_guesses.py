"""Tests the commands, options and values that people try because other tools have them."""

import re
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

import sim.cli
from meshd.cli import GUESSED_COMMANDS, OUTPUT_OPTIONS, build_app
from meshd.cli.event_kinds import EVENT_KINDS, LISTED_PREFIXES, check_event_kind
from meshd.examples import DIGITS
from meshd.orbits.contacts.plan_file import NAME
from protocols.errors import InputError, MeshError
from tests.cli.conftest import Homes, meshd
from tests.docs.blocks import BLOCKS, ROOT
from tests.docs.reference_cli import visible_commands
from tests.docs.reference_errors import MESH_CODES, WORK_CODES

PROGRAM = build_app()
COMMANDS = visible_commands()


def run_here(*words: str) -> None:
    PROGRAM.main(list(words), "meshd", standalone_mode=False)


@pytest.mark.parametrize("guess", GUESSED_COMMANDS)
def test_a_guessed_command_names_one_that_exists(guess: str) -> None:
    with pytest.raises(InputError) as refusal:
        run_here(*guess.split()[1:], "x")
    named = re.findall(r"`(.+?)(?: ID)?`", refusal.value.message)
    assert named and set(named) <= COMMANDS.keys()
    assert guess not in COMMANDS


def required_words(command: Any) -> list[str]:
    return [
        getattr(each.type, "choices", ["1"])[0]
        if each.param_type_name == "argument"
        else f"{each.opts[0]}=1"
        for each in command.params
        if each.required
    ]


@pytest.mark.parametrize("path", ["missing/", "missing/."])
def test_only_an_output_that_may_be_a_folder_takes_the_name_of_one(path: str) -> None:
    refused = set()
    for name, command in COMMANDS.items():
        for option in (each for each in command.params if each.opts[0] in OUTPUT_OPTIONS):
            program, *_, last = name.split()
            parent = click.Context(PROGRAM)
            if name == "meshd job result":
                parent = click.Context(PROGRAM.commands["job"], parent)
            words = [*required_words(command), option.opts[0], path]
            if option.help.startswith("Folder") or name in ("meshd job result", "meshd export"):
                command.make_context(last, words, parent)
                continue
            with pytest.raises(MeshError, match="it names a folder"):
                command.make_context(last, words, parent)
            refused.add(program)
    assert refused == {"meshd", "meshsim"}


def test_an_export_to_a_missing_folder_creates_no_file(tmp_path: Path) -> None:
    sky = ("--constellation", "D:550:53:1/1/0", "--stations", "London", "--for", "1m")
    with pytest.raises(InputError, match="it names a folder"):
        run_here("export", "ion", *sky, "-o", f"{tmp_path}/missing/")
    assert not list(tmp_path.iterdir())


def test_every_output_option_offers_stdout_or_refuses_a_dash() -> None:
    for name, command in COMMANDS.items():
        for option in command.params:
            if option.opts[0] not in OUTPUT_OPTIONS or "- for stdout" in option.help:
                continue
            words = required_words(command)
            command.make_context(name, [*words, option.opts[0], "./-"])
            with pytest.raises(click.BadParameter, match="cannot go to stdout"):
                command.make_context(name, [*words, option.opts[0], "-"])


@pytest.mark.long
def test_a_detached_job_has_its_result_on_stdout(mesh: Homes) -> None:
    home = mesh["bob"]
    start = ("job", "run", "--home", str(home), "--id", "detached")
    assert meshd(*start, "-d", "--timeout", "5m", "--", "echo", "42").out == "detached\n"
    assert meshd(*start, "--deadline", "5m", "--", "echo", "42").out == "42\n"  # The same job.
    assert meshd("job", "result", "detached", "-o", "-", home=home).out == "42\n"
    assert meshd("job", "result", "detached", "-o-", "--json", home=home).code == 2


@pytest.mark.long
@pytest.mark.parametrize("option", ["-d", "--timeout=5s"])
def test_an_option_after_the_program_is_not_taken_from_it(option: str, tmp_path: Path) -> None:
    run = meshd("job", "run", "wget", option, home=tmp_path)
    assert run.code == 2 and "meshd job run -- wget" in run.err


@pytest.mark.long
def test_a_dash_is_stdout_unless_it_is_a_path(daemons: Homes, tmp_path, monkeypatch, capfd) -> None:
    monkeypatch.chdir(tmp_path)
    cid = meshd("blob", "put", __file__, home=daemons["dave"]).out.strip()
    run_here("operator", "init", "acme")
    get = ("blob", "get", cid, "--home", str(daemons["dave"]))
    for words in (get, ("operator", "sign", daemons.id("dave"), "--operator", "acme")):
        capfd.readouterr()
        run_here(*words, "-o", "-")
        printed = capfd.readouterr().out
        assert not Path("-").exists()
        run_here(*words, "-o", "./-")
        assert printed[:8] == Path("-").read_text()[:8]
        Path("-").unlink()


@pytest.mark.long
@pytest.mark.extended
def test_plans_and_figures_reach_stdout_alone(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    invoke = CliRunner().invoke
    plan = invoke(build_app(), "topology --constellation iridium --for 1m -o -")
    assert plan.stdout_bytes.startswith(NAME) and "satellites" in plan.stderr
    assert invoke(sim.cli.app, "run quickstart -o run").exit_code == 0
    for line in ("plot run --figure latency -o -", "figure run -o -"):
        assert re.fullmatch(r"(?s)<\?xml.*</svg>\n", invoke(sim.cli.app, line).stdout)
    assert [path.name for path in tmp_path.iterdir()] == ["run"]


def test_faults_name_options_and_keep_the_users_words(tmp_path: Path) -> None:
    options = "--shards 0 --memory 1 --timeout 0s --partial -e 1=2 -f image"
    with pytest.raises(InputError) as refusal:
        run_here("job", "run", "--home", str(tmp_path), *options.split(), "--", "true")
    named = sorted(re.findall(r"--[a-z]+", refusal.value.message))
    assert named == ["--deadline", "--env", "--memory", "--partial", "--published", "--shards"]
    assert "'image'" in refusal.value.message


@pytest.mark.long
def test_a_daemons_advice_names_options(mesh: Homes) -> None:
    assert "lower --cores" in meshd("job", "run", "--cores", "60", "true", home=mesh["bob"]).err


@pytest.mark.long
@pytest.mark.parametrize("line", ["events --only", "job ls --status", "file ls --on"])
def test_a_filter_refuses_an_unknown_value(line: str, daemons: Homes) -> None:
    run = meshd(*line.split(), "nonsense", home=daemons["dave"])
    assert run.code in (2, 4) and "nonsense" in run.err


@pytest.mark.parametrize(
    "kind", ["linkdown", "link_down", "LINK-DOWN", "link-dwon", "link-downward"]
)
def test_a_misspelt_kind_of_event_is_corrected(kind: str) -> None:
    with pytest.raises(InputError, match="did you mean link-down"):
        check_event_kind(kind, ())


def test_a_possible_error_code_gets_a_warning_until_the_daemon_reports_it(capfd) -> None:
    check_event_kind("bad-piece", ["bad-piece"])
    assert not capfd.readouterr().err
    check_event_kind("bad-piece", ())
    assert "bad-piece" in capfd.readouterr().err


@pytest.mark.long
def test_no_event_of_a_daemon_is_taken_for_a_typo() -> None:
    files = [path for name in ("meshd", "protocols") for path in (ROOT / name).rglob("*.py")]
    source = "".join(path.read_text(encoding="utf-8") for path in files)
    assert set(re.findall(r'(?:Note|stamped)\(\s*"([a-z-]+)"', source)) <= EVENT_KINDS
    codes = {
        code for section in (MESH_CODES | WORK_CODES).values() for code in section if "-" in code
    }
    codes = {code for code in codes if not code.startswith(LISTED_PREFIXES)}  # These are replies.
    for code in sorted(codes.union(re.findall(r'(?:ProtocolError|Problem)\(\s*"(.+?)"', source))):
        check_event_kind(code, ())


def test_the_manual_finds_its_example_files_without_a_checkout(capfd) -> None:
    typed = "\n".join(step.typed for each in BLOCKS if not each.not_run for step in each.steps)
    assert not re.findall(r" (?:meshd|sim|tests|docs)/\S+", typed)
    for name in re.findall(r"meshd example path ([\w.-]+)", typed):
        run_here("example", "path", name)
    assert str(DIGITS / "digits.job.toml") in capfd.readouterr().out.splitlines()


@pytest.mark.parametrize("option", ["-d", "-id", "--detach", "--timeout 5", "--timeout=5"])
def test_an_option_after_a_script_is_not_taken_from_it(option: str) -> None:
    with pytest.raises(InputError, match=r"write: meshd run \./x\.py -- "):
        run_here("run", "./x.py", *option.split())
    for line in (f"--memory 99 {option} x.py", f"x.py -- {option}", f"x.py {option} -- a"):
        with pytest.raises(InputError) as refusal:
            run_here("run", *line.split())
        assert refusal.value.code != "usage"  # The script is missing.


@pytest.mark.parametrize("command", ["run", "job run"])
def test_two_time_limits_are_refused(command: str) -> None:
    with pytest.raises(click.BadParameter, match="give only one"):
        run_here(*command.split(), "--timeout", "5s", "--deadline=9s", "x.py")


@pytest.mark.parametrize("kind", ["peer-lost", "utf-8"])
def test_an_invented_kind_of_event_is_refused(kind: str) -> None:
    with pytest.raises(InputError, match="not a known kind"):
        check_event_kind(kind, ())


@pytest.mark.long
def test_a_user_without_jobs_is_explained(mesh: Homes, capfd) -> None:
    run_here("job", "ls", "--user", "NOBODY", "--json", "--home", str(mesh["bob"]))
    printed = capfd.readouterr()
    assert printed.out == "[]\n" and "belongs to 'NOBODY'" in printed.err


@pytest.mark.long
@pytest.mark.parametrize(
    "line",
    [
        "standing run s --published x --on bob --memory 1",
        "standing run s --published x --on bob --time-limit 0s",
        "service run s --region London --estimate-s -1",
        "service run s --region London --kind odd",
    ],
)
def test_standing_jobs_and_services_name_their_own_options(line: str, mesh: Homes) -> None:
    with pytest.raises(InputError) as refusal:
        run_here(*line.split(), "--home", str(mesh["bob"]), "--", "true")
    assert line.split()[-2] in refusal.value.message
