"""Tests of an executor's frames, pickles and options, which need no daemon."""

import itertools
import json
import pickle
import random
import subprocess
import sys
import threading
import weakref
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import numpy as np
import pytest

from meshd.apps.executor.errors import exception_of
from meshd.apps.executor.fetches import FetchSplitter
from meshd.apps.executor.pickling import FunctionCache, pack_value, pickled
from meshd.apps.executor.worker import batch
from meshd.apps.executor.worker.frames import FrameKind, FrameReader, raw_frame
from meshd.apps.executor.worker.results import failure_of
from meshd.apps.executor.worker.state import NAMESPACES_MAX, SWEEP_BYTES, ScriptState, StoredValues
from meshd.client import Limits, Placement, RemoteError
from meshd.client.executor_options import worker_job
from meshd.client.function_job import values_in
from protocols.cid import cid_of
from protocols.errors import InputError, ProtocolError
from protocols.jobspec import JobSpec

FACTOR = 2
"""A global that a test changes between two calls."""


@pytest.mark.parametrize("seed", range(10))
def test_frames_and_fetches_survive_any_cutting_of_the_stream(seed: int) -> None:
    rng = Random(seed)
    fetch = (FrameKind.FETCH, cid_of(b"value").encode())
    decoy = (FrameKind.BATCH, raw_frame(*fetch))
    frames = rng.choices(
        [fetch, decoy, (FrameKind.BATCH, b""), (FrameKind.SETUP, bytes(300))], k=30
    )
    data = b"".join(raw_frame(*each) for each in frames)
    cuts = [0, *sorted(rng.sample(range(1, len(data)), 100)), len(data)]
    chunks = [data[begin:end] for begin, end in itertools.pairwise(cuts)]

    splitter = FetchSplitter()
    pieces = [piece for chunk in chunks for piece in splitter.feed(chunk)]
    marked = b"".join(piece + (b"!" if cid else b"") for piece, cid in pieces)
    assert marked == b"".join(raw_frame(*each) + b"!" * (each == fetch) for each in frames)

    unread = iter(chunks)
    assert list(iter(FrameReader(lambda: next(unread, b"")).next_frame, None)) == frames


@pytest.mark.parametrize("payload", [b"../identity.key", b"\xff" * 59, bytes(1_000)])
def test_fetch_of_anything_but_a_cid_is_refused(payload: bytes) -> None:
    with pytest.raises(ProtocolError):
        FetchSplitter().feed(raw_frame(FrameKind.FETCH, payload))


@pytest.mark.long
def test_calls_do_not_replay_a_global_random_generator() -> None:
    from scipy.stats import norm

    def copies(function: Any) -> set[float]:
        data = pickled(lambda: function()).data
        return {pickle.loads(data)() for _ in range(5)}

    standard = (random.random, random.gauss)  # noqa: TID251 (as in a user's script)
    for function in (*standard, np.random.rand, norm.rvs, lambda: norm.rvs()):
        assert len(copies(function)) == 5
    assert copies(Random(1).random) == {Random(1).random()}


def test_a_job_keeps_each_result_of_a_function_that_reuses_its_buffer(tmp_path: Path) -> None:
    buffer = [0]

    def fill(item: int) -> list[int]:
        buffer[0] = item
        return buffer

    batch._write(tmp_path / "result", batch._apply(fill, [1, 2, 3]), [])
    assert values_in([(tmp_path / "result").read_bytes()]) == [[1], [2], [3]]


def test_cached_pickle_follows_every_change_that_a_function_can_see(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cache = FunctionCache()
    offset = 1
    items = [0]

    def helper() -> int:
        return FACTOR

    def function() -> int:
        return helper() + offset

    def result_of(called: Any) -> Any:
        return pickle.loads(cache.pickled(called)[0].data)()

    def last() -> int:
        return items[-1]

    assert cache.pickled(function)[0] is cache.pickled(function)[0]
    assert [result_of(function), result_of(last)] == [3, 0]
    offset = 10
    assert result_of(function) == 12
    monkeypatch.setitem(globals(), "FACTOR", 5)
    items.append(7)
    assert [result_of(function), result_of(last)] == [15, 7]
    assert [result_of(lambda n=n: n) for n in (1, True, 1.0)] == [1, True, 1.0]


def test_function_that_assigns_its_closure_is_not_reused() -> None:
    count = 0

    def counter() -> int:
        nonlocal count
        count += 1
        return count

    assert not FunctionCache().pickled(counter)[1]


@pytest.mark.long
def test_every_run_of_a_script_pickles_its_function_alike() -> None:
    """A job is idempotent only if its second submission has the same content."""
    script = (
        "from meshd.apps.executor.job_pickles import JobPickles\n"
        "def double(n): return 2 * n\n"
        "def work(n): return double(n)\n"
        "print(JobPickles().of_function(work).data.hex())"
    )
    first, second = (subprocess.check_output([sys.executable, "-c", script]) for _ in range(2))
    assert first == second


def test_worker_forgets_the_oldest_namespace_but_none_of_the_initializer() -> None:
    script = ScriptState()
    script.is_installed = True
    initialized, oldest, newest = ({"x": 0} for _ in range(3))
    script.keep(initialized)
    script.own_all()
    for holder in (oldest, *({} for _ in range(NAMESPACES_MAX - 1)), newest):
        script.keep(holder)
    for holder in (initialized, oldest, newest):
        holder["x"] = 1
        script.assign(holder, {"x": 2})
    assert [initialized["x"], oldest["x"], newest["x"]] == [1, 2, 1]


def test_worker_releases_large_definitions_unless_a_call_has_changed_them() -> None:
    script = ScriptState()
    script.is_installed = True
    large = pickle.dumps(bytes(SWEEP_BYTES))
    functions = []
    for number in range(4):

        def function() -> None: ...

        script.keep(function)
        script.loads(large)
        if number == 0:
            vars(function)["calls"] = 1
        functions.append(weakref.ref(function))
    assert [each() is not None for each in functions] == [True, False, False, True]


def test_stored_arrays_come_back_equal_aligned_and_read_only() -> None:
    matrix = np.arange(35.0).reshape(5, 7)
    value = [np.arange(3, dtype="u1"), matrix, matrix.T, matrix[::2, ::3], np.empty(0)]
    values = StoredValues()
    values.add("cid", bytearray(b"".join(pack_value(value)[0])))
    loaded = values.get("cid")
    assert all(np.array_equal(*pair) for pair in zip(loaded, value, strict=True))
    assert loaded[1].flags.aligned and not loaded[1].flags.writeable


class TwoPartError(Exception):
    """An exception that default pickling cannot restore."""

    def __init__(self, what: str, where: str) -> None:
        super().__init__(f"{what} in {where}")
        self.where = where


class PrefixedError(Exception):
    """An exception whose message default pickling garbles."""

    def __init__(self, what: str) -> None:
        super().__init__(f"bad {what}")


class OptionalError(Exception):
    """An exception that default pickling restores with the wrong `args`, but the right message."""

    __slots__ = ("code",)

    def __init__(self, text: str, code: int = 0) -> None:
        super().__init__(code, text)
        self.code = code

    def __str__(self) -> str:
        return "refused"


class DiskError(OSError):
    """An exception with built-in fields and a constructor of its own."""

    def __init__(self, path: str) -> None:
        super().__init__(28, "full", path)


@dataclass(frozen=True)
class FrozenError(Exception):
    """An exception whose attributes cannot be assigned."""

    code: int


class NumberedErrors(ExceptionGroup):
    """A group with a constructor of its own."""

    def __new__(cls, errors: list[Exception], code: int) -> Any:
        group = super().__new__(cls, f"exit code {code}", errors)
        group.code = code
        return group


class MisreducedError(TwoPartError):
    """An exception whose own pickle cannot be loaded."""

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), ()


def fields_of(error: BaseException) -> list[object]:
    names = ("args", "code", "errno", "filename", "name", "lineno", "pos", "start", "value", "cmd")
    inner = [fields_of(each) for each in getattr(error, "exceptions", ())]
    fields = [repr(getattr(error, name, None)) for name in names]
    return [type(error), str(error), vars(error), *fields, *inner]


@pytest.mark.parametrize(
    "error",
    [
        TwoPartError("a", "b"),
        PrefixedError("row"),
        FileNotFoundError(2, "gone", "f"),
        SystemExit(3),
        OptionalError("no", code=7),
        DiskError("f"),
        FrozenError(code=4),
        MisreducedError("a", "b"),
        NumberedErrors([PrefixedError("row"), ExceptionGroup("inner", [DiskError("g")])], 2),
        NameError("no x", name="x"),
        AttributeError("no x", name="x", obj=threading.Lock()),
        ImportError("no x", name="x"),
        SyntaxError("bad", ("f.py", 3, 1, "x x")),
        StopIteration(5),
        UnicodeDecodeError("utf-8", b"a\xff", 1, 2, "bad"),
        json.JSONDecodeError("bad", "{x", 1),
        subprocess.CalledProcessError(returncode=1, cmd="ls", output=b"text"),
    ],
)
def test_exception_keeps_its_type_message_and_attributes(error: BaseException) -> None:
    vars(error)["__notes__"] = ["a note"]
    copy = exception_of(failure_of(error), "bob")
    assert fields_of(copy) == fields_of(error)
    assert "on node bob" in str(copy.__cause__)


def test_exception_keeps_its_chain_even_if_that_is_a_cycle() -> None:
    error = ValueError("outer")
    error.__cause__ = cause = TwoPartError("a", "b")
    error.__context__ = cause.__context__ = context = DiskError("f")
    context.__context__ = error
    copy: Any = exception_of(failure_of(error), "bob")
    assert fields_of(copy.__cause__.__cause__) == fields_of(cause)
    assert fields_of(copy.__context__) == fields_of(context)
    assert copy.__cause__.__cause__.__context__ is copy.__context__
    assert copy.__context__.__context__ is copy and not copy.__context__.__suppress_context__


def test_cause_that_cannot_be_pickled_remains_in_the_text_of_the_traceback() -> None:
    error = KeyError("outer")
    error.__cause__ = ValueError("held", threading.Lock())
    copy = exception_of(failure_of(error), "bob")
    assert type(copy) is KeyError and "ValueError: ('held'" in str(copy.__cause__)


def test_exception_that_cannot_be_pickled_keeps_its_text() -> None:
    copy = exception_of(failure_of(ValueError("held", threading.Lock())), "bob")
    assert isinstance(copy, RemoteError) and "ValueError: ('held'" in str(copy)


def test_options_become_the_keys_of_a_job() -> None:
    options: Any = {
        "labels": "gpu",
        "region": {"latitude_deg": 51.5, "longitude_deg": 0},
        "placement": Placement(sunlit=True),
        "limits": Limits(wall_s=90),
        "memory_mb": 300,
        "env": {"OMP_NUM_THREADS": "4"},
    }
    spec = msgspec.convert(worker_job(options).spec, JobSpec)
    assert (spec.placement.labels, spec.placement.sunlit) == (("gpu",), True)
    assert spec.placement.region is not None and spec.placement.region.latitude_deg == 51.5
    assert (spec.limits.wall_s, spec.limits.memory_mb) == (90, 300)
    assert spec.env and spec.env["OMP_NUM_THREADS"] == "4"
    assert spec.python and spec.piped


@pytest.mark.parametrize(
    ("options", "kind", "text"),
    [
        ({"memory": 3}, TypeError, "did you mean memory_mb"),
        ({"memory_mb": 3}, InputError, "memory_mb"),
        ({"wall_s": "long"}, InputError, "wall_s"),
        ({"spread": "nodes"}, InputError, "spread"),
        ({"limits": Limits(checkpoint_s=5)}, InputError, "checkpoint_s"),
    ],
)
def test_wrong_option_is_named(options: Any, kind: type[Exception], text: str) -> None:
    with pytest.raises(kind, match=text):
        worker_job(options)
