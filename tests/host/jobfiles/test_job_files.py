"""Tests that valid job files become shards, and that all errors are reported with their lines."""

import json
import tracemalloc
from itertools import pairwise
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from wasmtime import wat2wasm

from meshd.examples import DIGITS
from meshd.host.jobfiles import validate
from meshd.host.jobfiles.build import build
from meshd.host.jobfiles.parser import parse_job_document
from meshd.host.jobfiles.read import read_job, topological_order
from meshd.host.jobfiles.schema import FLOP_PER_S, Job, Stage
from protocols.bounds import FILE_BYTES_MAX
from protocols.errors import InputError
from protocols.jobspec import JobSpec, ShardSpec

START = '(func (export "_start"))'
"""The WebAssembly text of an empty WASI entry point."""

PIPELINE = """\
name = "count"
deadline_s = 60
priority = 7

[stages.sum]
kind = "command"
command = ["sort", "-m"]
after = ["map"]
takes = "all"

[stages.map]
kind = "wasm"
model = "count.wasm"
input = "text.txt"
shards = 3
work_flop = 5e9
files = ["words"]
command = ["{shard}", "{shards}", "{other}"]

[stages.map.limits]
fuel = 1000
"""
"""A valid job file with two stages, listed in the reverse of their dependency order."""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "count.wasm").write_bytes(wat2wasm(f"(module {START})"))
    (tmp_path / "text.txt").write_text("".join(f"line {n}\n" for n in range(10)))
    (tmp_path / "words").mkdir()
    (tmp_path / "words" / "en").write_text("hello")
    return tmp_path


def write(folder: Path, text: str, name: str = "x.toml") -> Path:
    path = folder / name
    path.write_text(text)
    return path


def spec_of(path: Path, stored: dict[str, bytes] | None = None) -> JobSpec:
    blobs = {} if stored is None else stored
    built = build(read_job(path))
    blobs |= {cid: bytes(content) for cid, content in built.blobs.blobs.items()}
    spec = msgspec.convert(built.spec, JobSpec)
    assert validate.spec_faults(spec) == []
    return spec


def faults(path: Path) -> list[str]:
    with pytest.raises(InputError) as caught:
        read_job(path)
    where = f"{path}"
    return [
        line.removeprefix(where).removeprefix(", ") for line in caught.value.message.split("\n")
    ]


def test_stages_become_shards_after_those_they_take(folder: Path) -> None:
    blobs: dict[str, bytes] = {}
    spec = spec_of(write(folder, PIPELINE), blobs)
    assert [spec.stage_name(shard) for shard in spec.shards] == ["map"] * 3 + ["sum"]
    assert spec.shards[3] == ShardSpec(command=("sort", "-m"), stage=1, takes=(0, 1, 2))
    assert spec.shards[1].command == ("1", "3", "{other}")
    cut = [blobs[shard.input or ""] for shard in spec.shards[:3]]
    assert b"".join(cut) == (folder / "text.txt").read_bytes()
    assert (spec.kind, spec.limits.fuel, spec.stages[0].kind) == ("wasm", 1000, "command")
    assert spec.estimate_s == 5e9 / FLOP_PER_S
    assert [(file.path, blobs[file.cid]) for file in spec.files] == [("words/en", b"hello")]
    assert (spec.priority, spec.deadline_s) == (7, 60.0)


def test_toml_json_and_python_give_the_same_job(folder: Path) -> None:
    import tomllib

    from_toml = spec_of(write(folder, PIPELINE))
    text = json.dumps(tomllib.loads(PIPELINE), indent=1)
    assert spec_of(write(folder, text, "x.json")) == from_toml
    job = read_job(folder / "x.toml").job
    assert isinstance(job, Job) and isinstance(job.stages["map"], Stage)
    assert spec_of(write(folder, json.dumps(job.to_document()), "y.json")) == from_toml


def test_every_fault_is_reported_with_its_line(folder: Path) -> None:
    text = """\
kindd = "wasm"
deadline_s = 0
priority = 10
verify = "vote:2"
[stages.a]
kind = "command"
after = ["b"]
[stages.b]
kind = "wasm"
model = "none.wasm"
after = ["a", "cc"]
files = ["/etc/passwd", "../x", "none"]
[stages.c]
kind = "onnx"
model = "count.wasm"
shards = "two"
input = "text.txt"
input_bytes = 3
[stages.c.limits]
wall_s = nan
fuel = 18446744073709551616
"""
    reported = faults(write(folder, text))
    lines = [int(line.split(":")[0].removeprefix("line ")) for line in reported]
    assert lines == sorted(lines)
    for line, message in (
        (1, "did you mean kind"),
        (2, "deadline_s"),
        (3, "priority"),
        (4, "verify"),
        (5, "needs 'command'"),
        (7, "a -> b -> a"),
        (10, "none.wasm"),
        (11, "'cc', which does not exist"),
        (12, "absolute"),
        (12, ".."),
        (12, "no 'none'"),
        (16, "shards"),
        (18, "not 3 as declared"),
        (20, "wall_s"),
        (21, "fuel"),
    ):
        assert any(fault.startswith(f"line {line}: ") and message in fault for fault in reported), (
            line,
            reported,
        )


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('kind = "command"\ncommand = ["x"]\ndeadline_s = 18446744073709551616', "deadline_s"),
        ('kind = "command"\ncommand = ["x"]\nrange = [5, 5]', "not after its start"),
        ('kind = "command"\ncommand = ["x"]\nrange = [0, 3]\nshards = 4', "4 shards for a range"),
        ('kind = "command"\ncommand = ["x"]\ninputs = ["text.txt"]\nshards = 2', "for 1 inputs"),
        ('kind = "command"\ncommand = ["x"]\ninput = "text.txt"\nrange = [0, 3]', "only one of"),
        ('kind = "command"\ncommand = ["x"]\nestimate_s = 1\nwork_flop = 1e9', "twice"),
        ('kind = "command"\ncommand = ["x"]\noutput_bytes = 99999999999', "output_mb"),
        ('kind = "command"\ncommand = ["x"]\nlimits = {fuel = 3}', "only to kind wasm"),
        ('kind = "onnx"\nmodel = "count.wasm"\nlimits = {checkpoint_s = 3}', "save a state"),
        (
            'kind = "command"\ncommand = ["x"]\nverify = "dup"\nlimits = {checkpoint_s = 3}',
            "cannot be combined with verify = 'dup'",
        ),
        ('kind = "command"\ncommand = ["x"]\n[placement.region]\nplace = "Atlantis"', "Atlantis"),
        ('kind = "command"\ncommand = ["x"]\n[placement.region]\nlatitude_deg = 3', "around"),
        ('kind = "wasm"\nmodel = "count.wasm"\nsplit = "rows"', "not for kind wasm"),
        ("stages = {}", "no stage"),
        ("stages = 3", "stages"),
        (
            'kind = "wasm"\nmodel = "count.wasm"\n[stages.a]\nkind = "command"\ncommand = ["x"]',
            "'kind' belongs to a stage",
        ),
        (
            '[stages.a]\nkind = "command"\ncommand = ["x"]\nshards = 2\n'
            '[stages.b]\nkind = "command"\ncommand = ["x"]\nshards = 3\nafter = ["a"]',
            "one by one",
        ),
    ],
)
def test_contradictory_settings_are_reported(folder: Path, text: str, message: str) -> None:
    reported = faults(write(folder, text))
    assert any(message in line for line in reported), reported


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            'kind = "wasmm"\nmodel = "count.wasm"',
            "line 1: kind: 'wasmm' is not one of 'onnx', 'wasm', 'command'; did you mean wasm?",
        ),
        (
            'kind = "wasm"\nmodel = "count.wasm"\nverify = "vote:4"',
            "line 3: verify: 'vote:4' is not 'none', 'dup', 'vote:3' (or 5, 7, 9) or 'spot:0.1' "
            "(a share of the shards)",
        ),
        ('[{"kind": "wasm"}]', "expected keys and values, got a list"),
    ],
)
def test_a_fault_is_reported_once_and_readably(folder: Path, text: str, message: str) -> None:
    assert [line.removeprefix(": ") for line in faults(write(folder, text))] == [message]


def test_the_contents_of_files_are_checked(folder: Path) -> None:
    """One report covers a text given as a model, an invalid module and mismatched arrays."""
    (folder / "digits.onnx").write_bytes((DIGITS / "digits.onnx").read_bytes())
    images = np.load(DIGITS / "images.npy")
    np.savez(folder / "named.npz", images=images, labels=np.arange(len(images)))
    np.savez(folder / "other.npz", pictures=images)
    np.save(folder / "double.npy", images.astype(np.float64))
    np.save(folder / "flat.npy", images.reshape(-1))
    stages = {
        "a": 'model = "text.txt"\ninput = "named.npz"',
        "b": 'kind = "wasm"\nmodel = "text.txt"',
        "c": 'model = "digits.onnx"\ninputs = ["named.npz", "other.npz", "double.npy", "flat.npy"]',
        "d": 'kind = "wasm"\nmodel = "count.wasm"\ninput = "text.txt"',
    }
    text = "\n".join(f"[stages.{name}]\n{body}" for name, body in stages.items())
    path = write(folder, text)
    reported = faults(path)
    expected = (
        *("onnxruntime cannot load", "not a WebAssembly module", "needs 'images' (uint8)"),
        *("is uint8, not float64", "has the shape N x 64, not"),
    )
    for line, message in zip(reported, expected, strict=True):
        assert message in line, reported


@pytest.mark.parametrize(
    ("wat", "message"),
    [
        ('(func (export "_started")) (memory (export "_start") 1)', 'exports no function "_start"'),
        (f'(import "env" "foo" (func)) {START}', "`env::foo` has not been defined; only WASI"),
        (f'(import "wasi_snapshot_preview1" "fd_read" (func)) {START}', "incompatible import type"),
    ],
)
def test_a_module_that_no_node_could_start_is_reported(
    folder: Path, wat: str, message: str
) -> None:
    (folder / "m.wasm").write_bytes(wat2wasm(f"(module {wat})"))
    (fault,) = faults(write(folder, 'kind = "wasm"\nmodel = "m.wasm"\n'))
    assert fault.startswith("line 2: ") and message in fault


def test_too_few_rows_for_the_shards_are_reported_with_other_faults(folder: Path) -> None:
    (folder / "digits.onnx").write_bytes((DIGITS / "digits.onnx").read_bytes())
    np.save(folder / "x.npy", np.zeros((1_797, 64)))
    for model, message in (
        ("digits.onnx", "uint8, not float64"),
        ("text.txt", "cannot load the model"),
    ):
        file = write(folder, f'shards = 5000\nmodel = "{model}"\ninput = "x.npy"\n')
        too_few_rows, type_fault = faults(file)
        assert too_few_rows == f"line 1: {folder}/x.npy has 1797 rows, too few for 5000 shards"
        assert message in type_fault


@pytest.mark.parametrize(("split", "count"), [("lines", 10), ("bytes", 70)])
def test_a_text_has_a_piece_for_each_shard(folder: Path, split: str, count: int) -> None:
    text = f'kind = "command"\ncommand = ["x"]\ninput = "text.txt"\nsplit = "{split}"\n'
    text += "shards = {}"
    too_few = f"{folder}/text.txt has {count} {split}, too few for {count + 1} shards"
    assert len(spec_of(write(folder, text.format(count))).shards) == count
    with pytest.raises(
        InputError, match=f": {too_few}"
    ):  # the count came from an argument, so the error has no line number
        read_job(folder / "x.toml", shards=count + 1)
    file = write(folder, text.format(count + 1))
    assert faults(file) == [f"line 5: {too_few}"]
    assert read_job(file, shards=count).job.shards == count


@pytest.mark.parametrize(("text", "name"), [("", "x.toml"), ("# a\n", "x.toml"), ("{}", "x.json")])
def test_an_empty_file_is_named_as_that(folder: Path, text: str, name: str) -> None:
    assert faults(write(folder, text, name))[0].startswith(": it is empty;")


def test_a_shard_beyond_the_largest_file_is_refused_before_it_is_read(folder: Path) -> None:
    with (folder / "huge").open("wb") as file:
        file.truncate(FILE_BYTES_MAX + 1)
    text = 'kind = "command"\ncommand = ["x"]\ninput = "huge"\nshards = {}\n'
    assert f"{FILE_BYTES_MAX + 1} bytes" in faults(write(folder, text.format(1)))[0]
    read_job(write(folder, text.format(16)))


@pytest.mark.long
def test_a_long_line_is_not_held_whole(folder: Path) -> None:
    with (folder / "huge").open("wb") as file:
        file.truncate(200 << 20)
    tracemalloc.start()
    found = faults(write(folder, 'command = ["x"]\ninput = "huge"\nshards = 2'))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert "too few for 2 shards" in found[0]
    assert peak < 20 << 20


@pytest.mark.parametrize("name", ["words/link", "away/en", "words"])
def test_a_symbolic_link_may_not_lead_out_of_the_folder(
    folder: Path, name: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    outside = tmp_path_factory.mktemp("outside")
    (outside / "en").touch()
    (folder / "words" / "link").symlink_to(outside / "en")
    (folder / "away").symlink_to(outside)
    text = f'kind = "command"\ncommand = ["x"]\nfiles = ["{name}"]\n'
    assert "symbolic link" in faults(write(folder, text))[0]


def test_ranges_are_cut_without_gap_or_overlap(folder: Path) -> None:
    text = 'kind = "command"\ncommand = ["{begin}", "{end}"]\nrange = [-3, 100]\nshards = 7\n'
    pairs = [tuple(map(int, shard.command)) for shard in spec_of(write(folder, text)).shards]
    assert [n for begin, end in pairs for n in range(begin, end)] == list(range(-3, 100))


def test_a_region_is_named_by_its_city(folder: Path) -> None:
    text = 'kind = "command"\ncommand = ["x"]\n'
    region = '[placement]\nsunlit = true\n[placement.region]\nplace = "London"\n'
    spec = spec_of(write(folder, text + region))
    assert spec.placement.region is not None
    assert round(spec.placement.region.latitude_deg) == 52  # London's 51.5 degrees north
    moving = "latitude_deg = 1\nlongitude_deg = 2\nsky = true\nspeed_km_h = 30\n"
    reported = faults(write(folder, text + "[placement.region]\n" + moving))
    assert "does not move" in reported[0]


def test_the_digits_example_is_a_job() -> None:
    assert len(spec_of(DIGITS / "digits.job.toml").shards) == 24


NAMES = st.sampled_from("abcdef")
"""A strategy for stage names."""


@pytest.mark.long
@given(st.dictionaries(NAMES, st.lists(NAMES, max_size=3, unique=True), max_size=6))
def test_stages_are_in_topological_order_or_a_cycle_is_named(
    graph: dict[str, list[str]],
) -> None:
    stages = {name: Stage(after=tuple(after)) for name, after in graph.items()}
    order, cycle = topological_order(stages)
    if cycle:
        assert cycle[0] == cycle[-1]
        assert all(b in stages[a].after for a, b in pairwise(cycle))
        return
    assert sorted(order) == sorted(stages)
    known = [set(order[:index]) for index in range(len(order))]
    assert all(set(graph[n]) & set(graph) <= known[i] for i, n in enumerate(order))


@pytest.mark.long
@given(
    st.recursive(
        st.none() | st.integers(-9, 9) | st.text('ab\n"{}[]:,\\', max_size=4),
        lambda inner: (
            st.lists(inner, max_size=3)
            | st.dictionaries(st.text("xyz", max_size=2), inner, max_size=3)
        ),
        max_leaves=12,
    )
)
def test_lines_of_json_are_those_of_its_keys(value: Any) -> None:
    """Python's json.dumps puts each key on a line of its own."""
    text = json.dumps({"top": value}, indent=1)
    document = parse_job_document(text, "x")
    lines = text.split("\n")
    starts: dict[str, list[str]] = {}  # Keys with dots can make two paths read alike.
    pending = [("top", '"top":', value)]
    for path, start, item in pending:
        starts.setdefault(path, []).append(start)
        if isinstance(item, dict):
            pending += [(f"{path}.{key}", json.dumps(key) + ":", item[key]) for key in item]
        elif isinstance(item, list):
            pending += [(f"{path}[{n}]", json.dumps(each)[0], each) for n, each in enumerate(item)]
    assert document.lines.keys() == starts.keys()
    for path, line in document.lines.items():
        assert lines[line - 1].lstrip().startswith(tuple(starts[path]))


@pytest.mark.parametrize(
    ("settings", "weights"),
    [
        ('inputs = ["a", "b"]', [0.5, 1.5]),  # by the length of its file
        ('inputs = ["a", "b"]\nestimate_s = [3, 1]', [1.5, 0.5]),
        ('input = "a"\nshards = 2', [1, 1]),
    ],
)
def test_each_shard_has_its_share_of_the_work(
    tmp_path: Path, settings: str, weights: list[float]
) -> None:
    (tmp_path / "a").write_text("a\n" * 50)
    (tmp_path / "b").write_text("b\n" * 150)
    (tmp_path / "job.toml").write_text(f'kind = "command"\ncommand = ["wc"]\n{settings}')
    spec = msgspec.convert(build(read_job(tmp_path / "job.toml")).spec, JobSpec)
    assert [shard.weight for shard in spec.shards] == weights
    assert spec.estimate_s == (2 if "estimate_s" in settings else 1)
