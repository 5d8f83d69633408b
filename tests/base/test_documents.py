"""Every TOML format reports all errors with their lines, and says where a misplaced key belongs."""

import json
import re
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest

from meshd.base.intake.documents import (
    FAULTS_MAX,
    DocumentError,
    edit_toml,
    format_toml,
    key_lines,
    parse_toml,
)
from meshd.host.adapters.access_files import read_access
from meshd.host.adapters.craft_files import read_craft
from meshd.host.adapters.trust_files import read_trust
from meshd.host.config import load_config
from meshd.host.dependencies.script_header import parse_header
from meshd.host.jobfiles.read import read_job
from protocols.errors import InputError
from sim.research.fleet.assumptions import parse_assumptions
from sim.scenario.files import read_scenario

READERS: dict[str, Callable[[Path], object]] = {
    "job": read_job,
    "scenario": read_scenario,
    "config": lambda path: load_config(path.parent, {}, {}),
    "trust": lambda path: read_trust((str(path),), None),
    "access": lambda path: read_access(str(path)),
    "craft": lambda path: read_craft(str(path)),
    "assumptions": lambda path: parse_assumptions(path.read_text(), str(path)),
    "script": lambda path: parse_header(path.read_text(), str(path)),
}

SCENARIO = 'name = "a"\nquestion = "q?"\nmethod = "m"\nexpectation = "e"\nmembers = ["a", "b"]\n'
JOB = 'command = ["true"]\n'

TRICKY = '''\
text = """
[fake]
key = \\""" # \u2028
"""" # it's = [
when = 1979-05-27 07:32:00.5Z
"\\U00000061" . 'b#' = [ # ]
  [1.5, "]"],

  { c.d = 'C:\\', e = [
    -inf ] },
]
[[row]]
[[ row ]]
[[row.cell]]
[row.cell.more]
1 = {}'''


def refusal(reader: str, text: str, folder: Path) -> str:
    path = folder / "config.toml"
    path.write_text(text)
    with pytest.raises(InputError) as caught:
        READERS[reader](path)
    return caught.value.message


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_each_key_and_item_has_its_line(newline: str) -> None:
    lines = parse_toml(TRICKY.replace("\n", newline)).lines
    expected = {"when": 5, "a.b#[0][1]": 7, "a.b#[1].c.d": 9, "a.b#[1].e[0]": 10, "row": 12}
    assert lines.items() >= (expected | {"row[1].cell[0].more.1": 16}).items()
    assert not {"fake", "key", "a.b#[2]"} & lines.keys()


def test_json_has_lines_too() -> None:
    text = json.dumps({"a": [1.5, {"\U0001f600": "#'"}]}, indent=1)
    assert key_lines(text, is_json=True) == {"a": 2, "a[0]": 3, "a[1]": 4, "a[1].\U0001f600": 5}


@pytest.mark.parametrize(
    ("reader", "text"),
    [
        ("job", 'command = [\n"a",\n1, #!\n]\nshard = 1 #!\n[limits]\ncores = 0 #!'),
        ("job", JOB + '[env]\nA = "a"\n"a b" = "a" #!\nB = [] #!'),
        (
            "scenario",
            SCENARIO + 'duration = "1s"\n'
            'timeline = [\n{do = "kil"}, #!\n{do = "kill", nodse = "a"}, #!\n]',
        ),
        ("scenario", SCENARIO + 'duration = "soon" #!\nepoch = "then" #!\n[node]\ncraft = "x" #!'),
        ("config", 'name = "a"\nslot = 1 #!\nsandbox = "on" #!\nmemory = "1" #!'),
        ("config", 'listen = [\n"nowhere", #!\n]\ncity = "Oslo" #!'),
        ("trust", '[[operator]] #!\nname = 1 #!\n[[operator]]\nid = "a"\nallow = [] #!'),
        ("trust", 'allow = [\n"a", #!\n]\n[[operator]]\nid = "b" #!'),
        ("access", 'floor_ms = 1\nlos = 0 #!\nedge_ms = "a" #!'),
        ("craft", 'array_w = 1\nbus_w = "a" #!\nshadow = "con" #!'),
        ("assumptions", "albedo = 0.1 #!\n[spacecraft]\nmass_kg = 0 #!"),
        ("script", "\n# /// script\n# dependencies = 1 #!\n# python = 3 #!\n# ///"),
    ],
)
def test_every_marked_line_is_reported_once(reader: str, text: str, tmp_path: Path) -> None:
    marked = [str(number) for number, line in enumerate(text.split("\n"), 1) if "#!" in line]
    assert re.findall(r"toml(?::|, line )(\d+): ", refusal(reader, text, tmp_path)) == marked


@pytest.mark.parametrize(
    ("reader", "text", "hint"),
    [
        ("job", JOB + "cores = 2", "it belongs in [limits]"),
        ("job", JOB + "memory = 200", "did you mean memory_mb in [limits]?"),
        ("job", JOB + "radius_km = 2", "it belongs in [placement.region]"),
        ("job", JOB + "[limits]\nshards = 2", "it belongs at the top level"),
        ("job", f"[stages.map]\n{JOB}cores = 2", "it belongs in [stages.map.limits]"),
        ("job", f"[stages.map]\n{JOB}[stages.map.limits]\nshards = 2", "belongs in [stages.map]"),
        ("scenario", SCENARIO + "slots = 2", "[node]"),
        ("scenario", SCENARIO + '[link]\nduration = "1s"', "it belongs at the top level"),
        ("config", "[meshd]\nslots = 2", "the keys of this table belong at the top level"),
        ("trust", 'id = "a"', "it belongs in [[operator]]"),
    ],
)
def test_a_misplaced_key_is_sent_home(reader: str, text: str, hint: str, tmp_path: Path) -> None:
    assert hint in refusal(reader, text, tmp_path)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("b = \u201cx\u201d", "straight"),
        ('b = "C:\\Users"', "single quotes"),
        ("b = 90s", "in quotes"),
        ("b = 0,5", "decimal point"),
        ("b = True", "lower case"),
        ("```toml", "Markdown fence"),
        ("b: 1", "KEY = VALUE"),
        ("a = 2", "only once"),
        ("b = [1,", "end of document"),
    ],
)
def test_a_syntax_error_has_its_line_and_advice(line: str, advice: str) -> None:
    with pytest.raises(DocumentError, match=f"^f, line 2: it is not TOML: .*{advice}"):
        parse_toml(f"a = 1\n{line}\n", "f")


@pytest.mark.parametrize("value", ["[" * 5_000, "9" * 5_000], ids=["deep", "long"])
def test_a_value_beyond_the_parser_s_limits_is_an_ordinary_error(value: str) -> None:
    with pytest.raises(DocumentError):
        parse_toml(f"a = {value}")


def test_a_value_with_wrong_quoting_gets_advice(tmp_path: Path) -> None:
    first, second = refusal("job", JOB + 'shards = "2"\nname = 2026-01-01', tmp_path).splitlines()
    assert first.endswith("remove the quotes")
    assert second.endswith("put the value in quotes")


def test_the_list_of_errors_is_bounded(tmp_path: Path) -> None:
    text = JOB + "[env]\n" + "".join(f"A{n} = []\nB{n} = 1\nC{n} = 1\n" for n in range(FAULTS_MAX))
    lines = refusal("job", text, tmp_path).splitlines()
    assert "length <= 64" in lines[0]
    assert lines[FAULTS_MAX:] == ["and 1 more"]


def test_what_is_written_is_read_back() -> None:
    odd = "".join(map(chr, range(160))) + "\U0001f600"
    values = {"table": {"a.b": float("inf")}, "rows": [{"a": {"b": 1}, "c": 1e-9}], "odd": odd}
    text = format_toml(values, [odd])
    assert tomllib.loads(text) == values
    assert tomllib.loads(edit_toml(text, {"new": odd, "absent": None})) == values | {"new": odd}
