"""Differential tests: generated scripts print the same on the mesh as under a process pool.

`MESHD_SCRIPT_SEEDS=300` runs that many scripts.

CPython's own tests of `ProcessPoolExecutor` are not run here. They have passed on the mesh, apart
from those that read its private attributes or share a `multiprocessing` object, and four that
expect a failure in unpickling to break the pool.
"""

import multiprocessing
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.apps.executor import generated_scripts
from tests.apps.executor.generated_projects import project_of
from tests.apps.executor.generated_scripts import run_script, script_of
from tests.cli.conftest import meshd, up
from tests.patience import HUNG_S

pytestmark = pytest.mark.long

SEEDS = int(os.environ.get("MESHD_SCRIPT_SEEDS", "2"))
"""Number of scripts that run in CI."""

MORE_SEEDS = [pytest.param(SEEDS + each, marks=pytest.mark.extended) for each in range(102)]
"""The seeds of the scripts that run before a release."""


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("scripts") / "ann"
    try:
        up(folder, "--allow-command", "--slots", "4")
        yield folder
    finally:
        meshd("down", home=folder)


def printed(source: str, folder: Path, home: Path | None) -> list[str]:
    """Run a script in a new process, and return the lines of its output."""
    script = folder / "script.py"
    script.write_text(source)
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([generated_scripts.__name__, "meshd.client.executor"])
    process = context.Process(target=run_script, args=(script, folder / "output", home))
    process.start()
    process.join(HUNG_S)
    process.kill()
    return (folder / "output").read_text().splitlines()


@pytest.mark.parametrize("seed", [*range(SEEDS), *MORE_SEEDS])
def test_script_prints_the_same_as_under_a_process_pool(
    seed: int, home: Path, tmp_path: Path
) -> None:
    expected = printed(script_of(seed), tmp_path, None)
    assert expected and "Traceback (most recent call last):" not in expected
    assert printed(script_of(seed), tmp_path, home) == expected


@pytest.mark.parametrize("seed", [*range(SEEDS), *MORE_SEEDS])
def test_changed_modules_give_the_answers_of_a_process_pool(
    seed: int, home: Path, tmp_path: Path
) -> None:
    files = project_of(seed)
    (tmp_path / "pack").mkdir()
    for name, source in files.items():
        (tmp_path / name).write_text(source)
    expected = printed(files["script.py"], tmp_path, None)
    assert expected and "Traceback (most recent call last):" not in expected
    assert printed(files["script.py"], tmp_path, home) == expected


BEYOND_A_POOL = """
import sys, threading
class Model:
    lock = None
    def size(self): return SIZE
def load():
    Model.lock = threading.Lock()
def subclass():
    class Local(Model):
        def size(self): return super().size() + 1
    return Local()
def local_class():
    class Local:
        mark = 1
    return Local
def marked(cls):
    cls.mark = cls.extra = 2
    return cls()
def has_call_state(): return sys.modules["meshd_worker.state"].SCRIPT.has_call_state()
SIZE = 1
Local = local_class()
print(type(run_job(marked, [Local])[0]) is Local, Local.mark, hasattr(Local, "extra"))
with open_pool(load) as pool:
    print(type(pool.submit(Model).result()) is Model, Model.lock)
    made = pool.submit(subclass).result()
    print(isinstance(made, Model), made.size(), pool.submit(made.size).result())
    print(pool.submit(lambda n: lambda: n + SIZE, 5).result()())
    print(pool.submit(has_call_state).result())
    print(type(pool.submit(marked, Local).result()) is Local, Local.mark, hasattr(Local, "extra"))
    print(pool.submit(has_call_state).result())
    class Model: pass
    print(pool.submit(Model).exception())
"""
"""A script that uses local classes and lambdas, which a process pool cannot pickle."""


@pytest.mark.extended
def test_local_definitions_travel_and_change_nothing_in_the_caller(
    home: Path, tmp_path: Path
) -> None:
    assert printed(BEYOND_A_POOL, tmp_path, home) == [
        "True 1 False",
        "True None",
        "True 2 2",
        "6",
        "False",
        "True 1 False",
        "True",
        "the class Model was redefined after the initializer had used it; open a new executor",
    ]


DEFERRED_ANNOTATIONS = """
import abc, dataclasses, functools, inspect, typing
if typing.TYPE_CHECKING:
    import absent
class Shape(abc.ABC):
    sides: int = 3
    @functools.cache
    def area(self, scale: int) -> float: return 1.5 * scale
@dataclasses.dataclass
class Row:
    table: absent.Table
    next: Row | None = None
class Pair(typing.NamedTuple):
    left: Shape
class Options(typing.TypedDict):
    size: int
def work(row: absent.Row, *, step: int = 1) -> Row:
    kinds = (Shape, Shape.area, Pair, Options)
    hints = [sorted(typing.get_type_hints(each)) for each in kinds]
    return Row((hints, Shape().area(2), list(inspect.signature(Shape.area).parameters)), row)
with open_pool(None) as pool:
    print(pool.submit(work, Row(1)).result())
print(run_job(work, [Row(2)]))
"""
"""A script with annotations that only Python 3.14 accepts, since it evaluates them on demand."""


def test_deferred_annotations_travel(home: Path, tmp_path: Path) -> None:
    expected = printed(DEFERRED_ANNOTATIONS, tmp_path, None)
    assert len(expected) == 2
    assert printed(DEFERRED_ANNOTATIONS, tmp_path, home) == expected


NEWER_PYTHON = """
import concurrent.futures, msgspec, typing
from collections.abc import Callable
type Vector = list[float]
type Tree[T: (int, str), *Ts, **P] = T | list[Tree[T, *Ts, P]] | Callable[P, tuple[*Ts]]
type Sized[T: Vector = Vector] = dict[str, T]
type Unknown = absent.Table
class Shape(msgspec.Struct, tag=True, rename="camel", frozen=True, order=True):
    side_count: int
    corners: Vector = []
    def __post_init__(self):
        if self.side_count < 0: raise ValueError("too few")
    def area(self): return self.side_count * SIDE
class Solid(Shape, kw_only=True, omit_defaults=True):
    inner: Solid | None = None
    mass: float
class Box[T](msgspec.Struct, array_like=True):
    item: T
SIDE = 2
def square(number): return number * number
def apply[**P, *Ts](function: Callable[P, int], tree: Tree, sized: Sized, _: Unknown): return 1
def work(solid: Solid) -> Vector:
    with concurrent.futures.ProcessPoolExecutor(2, *CONTEXT) as pool:
        total = sum(pool.map(square, range(10)))
    text = msgspec.json.encode([solid, Box(solid)])
    try:
        msgspec.convert({"sideCount": -1, "mass": 1}, Solid)
    except msgspec.ValidationError as error:
        text += str(error).encode()
    decoded = msgspec.json.decode(msgspec.json.encode(solid), type=Shape | Solid)
    first = Tree.__type_params__[0]
    aliases = [Tree.__value__, first.__constraints__, first in typing.get_args(Tree.__value__)]
    aliases += [Sized.__type_params__[0].__bound__, Sized.__type_params__[0].__default__]
    aliases += [apply(0, 0, 0, 0)]
    return total, text, decoded, decoded.area(), str(aliases), Shape(1) < Shape(2)
solid = Solid(3, [1.5], inner=Solid(4, mass=1.0), mass=2.0)
with open_pool(None) as pool:
    result = pool.submit(work, solid).result()
    print(result, type(result[2]) is Solid)
print(run_job(work, [solid]))
"""
"""A script with type aliases, structs, and a process pool inside a call."""


def test_aliases_structs_and_inner_pools_work(home: Path, tmp_path: Path) -> None:
    forks = "import multiprocessing\nCONTEXT = [multiprocessing.get_context('fork')]"
    expected = printed(forks + NEWER_PYTHON, tmp_path, None)
    assert len(expected) == 2 and "285" in expected[0] and "too few" in expected[0]
    assert printed("CONTEXT = []" + NEWER_PYTHON, tmp_path, home) == expected
