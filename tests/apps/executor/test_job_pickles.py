"""Equal functions and items give equal shard keys in any process, and different ones never do."""

import json
import os
import pickle
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any

import numpy as np
import pytest

from meshd.apps.executor import job_pickles
from meshd.apps.executor.job_pickles import JobPickles
from meshd.apps.executor.pickling import Reduced
from meshd.apps.executor.worker.batch import RESULTS_MAGIC, unpickle
from meshd.apps.executor.worker.definitions import make_class
from meshd.apps.executor.worker.pickler import CALLER_PACKAGE
from meshd.client import Job
from meshd.client.function_job import (
    REMEMBERED_JOBS_MAX,
    build_function_job,
    remember_definitions,
    values_in,
)
from meshd.host.jobfiles.named_files import expand_inputs
from tests.apps.executor import keyed_scripts
from tests.apps.executor.generated_scripts import script_of
from tests.apps.executor.keyed_scripts import keys_of

STUDY = """
import abc, dataclasses, enum, functools, typing
T = typing.TypeVar("T")
class Band(enum.Enum):
    RED = "r%d"
    GREEN = "g"
    BLUE = "b"
class Source(abc.ABC, typing.Generic[T]):
    @abc.abstractmethod
    def read(self): return %d
    @abc.abstractmethod
    def close(self): pass
for kind in (int, str, Band): Source.register(kind)
@dataclasses.dataclass(frozen=True)
class Settings:
    gain: int
    tags: frozenset = frozenset({"a", "b", "c%d"})
    scale: object = lambda x: x * %d
class Tags(set): pass
class Site:
    def __init__(self, name): self.near, self.name = set(), name
SITES = {Site(name) for name in ("x", "y", "z%d")}
for site in SITES: site.near |= SITES - {site}
MIXED = {None, 1.5, "s", ("t", %d), frozenset("uv"), frozenset("uw"), *Band, Settings(%d), Site}
TAGS = Tags(["d", "e", "f%d"])
def adding(step): return functools.cache(lambda x: x + step)
add = adding(%d)
def work(item, default=%d):
    return item in {"k", "l", "m%d"}, Source, SITES, MIXED, TAGS, add, USED
class Sample(typing.NamedTuple):
    names: set
class Other:
    def method(self): return super().method()
ITEMS = ["june", Settings(1), Sample({"p", "q", "r"}), Band.RED, adding(2)]
"""
"""A script whose function depends on every number that replaces a "%d"."""


def study(numbers: list[int], before: str = "USED = ()") -> str:
    return before + STUDY % tuple(numbers)


def keys_in_process(folder: Path, hash_seed: int, sources: list[str]) -> list[list[str]]:
    output = subprocess.check_output(
        [sys.executable, "-m", keyed_scripts.__name__],
        input=json.dumps(sources).encode(),
        cwd=folder,
        env=os.environ
        | {"PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": str(Path(__file__).parents[3])},
    )
    return list(json.loads(output))


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.extended) for n in (1, 2, 3))]
)
def test_keys_depend_on_code_and_values_but_not_on_the_process(seed: int, tmp_path: Path) -> None:
    rng = Random(seed)
    numbers = [rng.randrange(100, 999) for _ in range(STUDY.count("%d"))]
    script = study(numbers)
    edits = [study([*numbers[:at], n + 1, *numbers[at + 1 :]]) for at, n in enumerate(numbers)]
    edits.append("\n" + script)  # Tracebacks and `inspect` show line numbers.
    generated = script_of(seed).partition("def setup():")[0]
    generated += "USED = [v for k, v in list(globals().items()) if k[-1].isdigit() and callable(v)]"
    sources = [script + "ITEMS.insert(0, Other())", script, *edits, study(numbers, generated)]

    keys = keys_in_process(tmp_path, rng.randrange(1 << 32), sources)
    (tmp_path / "june").mkdir()
    assert keys_in_process(tmp_path, rng.randrange(1 << 32), sources[::-1])[::-1] == keys
    assert keys[0][1:] == keys[1]
    distinct = [key for job in keys[1:] for key in job]
    assert len(set(distinct)) == len(distinct)


@pytest.fixture(autouse=True)
def loadable_here(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshd.apps.executor.pickling.PACKAGE", CALLER_PACKAGE)


def batch(*items: object) -> bytes:
    return JobPickles().of_batch(list(items)).data


def test_values_that_a_function_can_tell_apart_stay_different() -> None:
    values = [(1,), (1.0,), (True,), (0.0,), (-0.0,), "a", b"a", {1}, {1.0}, frozenset({1}), set()]
    values += [{"a": 1, "b": 2}, {"b": 2, "a": 1}]
    assert repr(unpickle(batch(*values))) == repr(values)
    shared = {1}
    assert batch(shared, shared) != batch({1}, {1})


def test_identity_of_equal_constants_changes_no_pickle() -> None:
    rows = [tuple(row) for row in json.loads('[["june", 1], ["june", 1]]')]
    assert batch(*rows, rows[1][0]) == batch(rows[0], rows[0], rows[0][0])


@pytest.mark.parametrize("kind", [set, frozenset])
def test_set_that_its_member_refers_to_stays_one_object(kind: type) -> None:
    member = type("Member", (), {})()
    member.group = kind([member, "other"])
    (group,) = unpickle(batch(member.group))
    (loaded,) = group - {"other"}
    assert loaded.group is group


@pytest.mark.parametrize(
    ("members", "picklers"),
    [
        ({divmod(n, 7) for n in range(-50, 50)}, 0),
        ({(n / 3, str(n), None) for n in range(-50, 50)}, 0),
        ({n / 3 for n in range(-50, 50)}, 0),
        ({(n % 3 or None, ("a", "b"), (n,) * (n % 4)) for n in range(50)}, 1),
    ],
)
def test_sets_keep_their_order_without_a_pickler_for_each_member(members, picklers) -> None:
    order = job_pickles._SetOrder()
    expected = sorted(members, key=lambda each: job_pickles._SetOrder().key(2, each))
    assert order.members(members) == expected
    assert len(order._visitors) == picklers


@pytest.mark.parametrize("kind", [set, frozenset])
def test_large_set_of_tuples_is_pickled_reproducibly_by_columns(kind: type, monkeypatch) -> None:
    monkeypatch.setattr(job_pickles, "COLUMNAR_MEMBERS_MIN", 100)
    rows = [(n, n / 3, "land") for n in range(100)]
    data = batch(*[kind(rows)] * 2)
    assert b"zip" in data
    assert data == batch(*[kind(map(tuple, json.loads(json.dumps(rows[::-1]))))] * 2)
    first, second = unpickle(data)
    assert first is second and type(first) is kind and repr(sorted(first)) == repr(rows)
    assert unpickle(batch(kind([*rows, (1,)]))) == [{*rows, (1,)}]


def test_instances_return_with_the_callers_own_classes_even_if_those_look_alike() -> None:
    classes = [type("Row", (), {"gain": gain}) for gain in (1, 1, 2)]
    job = JobPickles()
    pickles = [job.of_batch(cls()).data for cls in classes[:2]]
    pickles.append(JobPickles().of_batch(classes[2]()).data)
    assert [type(unpickle(data)) for data in pickles] == classes


@pytest.mark.long
def test_jobs_with_equal_classes_each_return_their_own_until_forgotten(monkeypatch) -> None:
    # Otherwise each job would parse and carry the whole package of tests.
    monkeypatch.setattr("meshd.client.function_job._modules_of", lambda *_: {})
    classes = {id: type("Row", (), {}) for id in ("first", "second")}
    for id, cls in classes.items():
        built = build_function_job(Job(function=type, items=[cls()]), Path())
        remember_definitions(id, built)
    ((token, _),) = built.definitions
    output = RESULTS_MAGIC + b"\n" + pickle.dumps([Reduced((make_class, (token, "")))])
    assert {id: values_in([output], id)[0] for id in classes} == classes
    for _ in range(REMEMBERED_JOBS_MAX):
        remember_definitions("second", built)
    assert values_in([output], "first") == [classes["second"]]


def test_restart_of_a_notebooks_kernel_changes_no_pickle() -> None:
    cells = [compile("lambda: 1", f"/tmp/ipykernel_{pid}/77.py", "eval") for pid in (10, 11)]
    assert batch(eval(cells[0], {})) == batch(eval(cells[1], {}))


def test_address_of_a_memmap_changes_no_pickle(tmp_path: Path) -> None:
    arrays: list[Any] = [np.memmap(tmp_path / name, mode="w+", shape=4) for name in "ab"]
    assert batch(arrays[0]) == batch(arrays[1])


@pytest.mark.long
def test_hash_seed_that_a_job_inherits_is_in_its_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", "7")
    first = keys_of(hash, ["a"])
    monkeypatch.setenv("PYTHONHASHSEED", "8")
    assert keys_of(hash, ["a"]) != first
    assert keys_of(hash, ["a"], env={"PYTHONHASHSEED": "7"}) == first


@pytest.mark.long
@pytest.mark.parametrize("name", ["lib", "*", "lib/*", "**"])
def test_cached_bytecode_changes_no_key_unless_it_is_named(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("lib").mkdir()
    Path("lib/tool.py").touch()
    before = keys_of(abs, [1], files=[name])
    for cache in (Path("__pycache__"), Path("lib/__pycache__")):
        cache.mkdir()
        (cache / "tool.cpython-311.pyc").touch()
    assert keys_of(abs, [1], files=[name]) == before
    assert expand_inputs(tmp_path, (name,)) == ("lib/tool.py",)
    assert keys_of(abs, [1], files=[name, "lib/__pycache__"]) != before


@pytest.mark.long
def test_a_new_first_item_leaves_most_batches_of_a_thousand_items_unchanged() -> None:
    def batches(items, **keys) -> set[str]:
        built = build_function_job(Job(function=abs, items=items, **keys), Path())
        return {shard["input"] for shard in built.spec["shards"]}

    before = batches(range(1_000))
    assert len(before) == 32 and len(before & batches(range(-1, 1_000), reuse="first")) >= 28
    assert before != batches(range(1_000), shards=32)
    assert len(batches(range(33))) == 32
    assert batches([7] * 128) == batches([7] * 4, shards=1)
