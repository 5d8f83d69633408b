"""Tests that compiled kernels are cached across processes, and that any change invalidates them."""

import ast
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import meshd
from meshd.host.adapters import compiler
from meshd.orbits import kernels
from meshd.orbits.contacts import build_plan, policy_with
from meshd.orbits.kernels import all_kernels, cache, entry_points, kernel
from meshd.orbits.sky import find_city, sky_from_preset
from meshd.queries.warm_up import WINDOW
from tests.routing.kernel_calls import reachable

ROOT = Path(meshd.__file__).parents[1]
"""Root of the repository, from which subprocesses import meshd."""


def run_python(folder: Path, code: str) -> str:
    done = subprocess.run(
        [sys.executable, "-c", code],
        env={**os.environ, "PYTHONPATH": str(folder)},
        capture_output=True,
        text=True,
        check=True,
        cwd=folder,
    )
    return done.stdout.strip()


@pytest.fixture
def sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Provide the kernel folder of a fresh installation, whose user has an empty home directory."""
    monkeypatch.setattr(kernels, "_KERNELS", all_kernels().copy())
    kernels._KERNELS.clear()
    monkeypatch.setattr(cache, "_SOURCES", tmp_path)
    monkeypatch.setattr(cache._config, "CACHE_DIR", "")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("XDG_CACHE_HOME", raising=False)
    (tmp_path / "visibility.py").write_text("# a thought\n")
    cache.cache_folder.cache_clear()
    yield tmp_path
    cache.cache_folder.cache_clear()


def double(number: float) -> float:
    return 2 * number


def is_compiled_anew(number: float = 21) -> bool:
    """Return whether a new process would have to compile `double`, and check that it works."""
    cache.cache_folder.cache_clear()
    compiled: Any = kernel(double)
    assert compiled(number) == 2 * number
    return bool(compiled.dispatcher.stats.cache_misses)


def test_a_change_in_any_kernel_invalidates_the_cache(sources: Path) -> None:
    """A kernel is inlined into its callers, which may be in any other file."""
    assert is_compiled_anew() and not cache.is_warm()
    cache.mark_warm()
    assert not is_compiled_anew() and cache.is_warm()
    (sources / "visibility.py").write_text("# another thought\n")
    assert is_compiled_anew() and not cache.is_warm()


def test_processors_share_a_cache_unless_one_could_not_run_its_code(
    sources: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def folder_of(name: str, features: set[str]) -> Path | None:
        monkeypatch.setattr(cache.binding, "get_host_cpu_name", lambda: name)
        monkeypatch.setattr(cache, "_host_features", lambda: ",".join(features))
        cache.cache_folder.cache_clear()
        return cache.cache_folder()

    modern = folder_of("haswell", cache._X86_64_V3)
    assert folder_of("znver4", cache._X86_64_V3 | {"+avx512f"}) == modern
    assert folder_of("ivybridge", cache._X86_64_V3 - {"+avx2"} | {"-avx2"}) != modern
    assert cache.target_processor() == ("generic", "")
    assert folder_of("nehalem", {"+sse4.2"}) == folder_of("unknown", set())


@pytest.mark.long
def test_machine_code_is_for_the_target_and_not_for_the_host(tmp_path: Path) -> None:
    """The vectors of this loop would be 256 or 512 bits wide on most x86 hosts."""
    code = (
        "import os; os.environ['NUMBA_CACHE_DIR'] = '.'\n"
        "import numpy, meshd.orbits.kernels.cache as cache\n"
        "cache._host_features = str\n"
        "from meshd.orbits.kernels import kernel\n"
        "add = kernel(lambda a: a + a); add(numpy.ones(99))\n"
        "print(*add.dispatcher.inspect_asm().values())"
    )
    assembly = run_python(tmp_path, code)
    assert "add" in assembly and "%ymm" not in assembly and "%zmm" not in assembly


def test_on_demand_only_a_called_kernel_is_compiled_and_reported(
    sources: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kernels.Kernel, "first_tier", None)
    monkeypatch.setattr(compiler, "_start_in_background", lambda *_, **__: pytest.fail("started"))
    lines: list[str] = []
    compiler.compile_on_demand(lines.append)
    compiler.prepare_kernels(lines.append)
    assert [is_compiled_anew(), is_compiled_anew()] == [True, False]
    assert lines == ["compiling the kernel test_kernel_cache.double, only once"]
    assert cache.cached_kernels() == {"test_kernel_cache.double"} and not cache.is_warm()


@pytest.mark.long
def test_each_signature_has_its_code_and_a_damaged_one_is_replaced(sources: Path) -> None:
    assert [is_compiled_anew(number) for number in (1, 0.25, 1, 0.25)] == [True, True, False, False]
    for file in sources.rglob("*.code"):
        file.write_bytes(file.read_bytes()[:-9])
    assert [is_compiled_anew(), is_compiled_anew()] == [True, False]


def test_a_read_only_cache_is_used(sources: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert is_compiled_anew()
    cache.mark_warm()
    monkeypatch.setattr(cache, "_can_write", lambda folder: False)  # root ignores file modes
    assert not is_compiled_anew()


def test_the_users_cache_stands_in_for_that_of_the_installation(sources: Path) -> None:
    (sources / "__pycache__").touch()
    assert [is_compiled_anew(), is_compiled_anew()] == [True, False]
    assert len(list((sources / "home").rglob("*.code"))) == 1


def test_without_any_cache_kernels_work_and_a_warning_says_what_to_do(
    sources: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (sources / "__pycache__").touch()
    (sources / "home").touch()
    monkeypatch.setattr(compiler.warm_up, "compile_all", is_compiled_anew)
    lines: list[str] = []
    compiler.compile_kernels(lines.append)
    assert lines[0].startswith("warning: ") and "NUMBA_CACHE_DIR" in lines[0]
    assert is_compiled_anew() and not cache.is_warm()


def test_the_warm_up_leaves_no_kernel_out() -> None:
    """A kernel that the warm-up missed would be compiled while a daemon's clock runs."""
    compiler.compile_kernels(lambda line: None)
    assert cache.is_warm() and entry_points() <= cache.cached_kernels()


@pytest.mark.long
def test_an_inner_kernel_is_linked_into_a_cached_one_and_never_called_from_python() -> None:
    """The cache holds no machine code for such a call, so it would wait for the compiler."""
    reached = (each for name in entry_points() for each in reachable(kernels._KERNELS[name]))
    assert {each.name for each in reached} == all_kernels().keys()
    inner = {name.partition(".")[2] for name in all_kernels().keys() - entry_points()}
    misused = []
    for file in (*ROOT.glob("meshd/**/*.py"), *ROOT.glob("sim/**/*.py")):
        text = file.read_text()
        if "orbits.kernels" in text and file.parent.name != "kernels":
            imports = (node for node in ast.walk(ast.parse(text)) if type(node) is ast.ImportFrom)
            aliases = (a for node in imports if "kernels" in str(node.module) for a in node.names)
            misused += [alias.name for alias in aliases if alias.name in inner]
    assert misused == []


def test_limits_in_whole_numbers_need_no_other_machine_code() -> None:
    sky = sky_from_preset("iridium", [find_city("London")])
    counts = []
    for number in (float, int):
        limits = {"isl_range_max_km": 5_000, "isl_range_min_km": 10, "ground_range_max_km": 2_000}
        rules = {"isl": "fitted"} | {name: number(km) for name, km in limits.items()}
        build_plan(sky, policy_with(sky, rules), *WINDOW)
        counts.append({name: len(each.signatures) for name, each in all_kernels().items()})
    assert counts[0] == counts[1]


FIRST_ROUTES = """
import sys
from meshd.cluster.cluster import Cluster
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import Router
from meshd.queries.warm_up import load_compiled
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.core import StatementAccepted, LinkReady, PlanLoaded
from meshd.orbits.contacts import build_plan, policy_for
from protocols.record import Presence
from protocols.types import MINUTE, LinkId, NodeId

def read():
    from meshd.orbits.kernels import all_kernels
    return sum(len(each.signatures) for each in all_kernels().values())

load_compiled()
sky = sky_from_preset("iridium", [find_city("London"), find_city("Sydney")])
plan = build_plan(sky, policy_for(sky), WALKER_EPOCH, WALKER_EPOCH + MINUTE)
before, router = read(), PlanRouter(Cluster(NodeId("a")))
for event in (
    PlanLoaded(plan),
    *(StatementAccepted(NodeId(n), Presence(n, n, ()), WALKER_EPOCH) for n in plan.names),
    StatementAccepted(NodeId("a"), Presence("a", "", ()), WALKER_EPOCH),
    LinkReady(LinkId(1), NodeId("London"), False, 5_000_000),
):
    router.handle(event, WALKER_EPOCH)
assert router.next_hop(NodeId("Sydney"), WALKER_EPOCH)
assert router.predict(NodeId("London"), NodeId("Sydney"), WALKER_EPOCH)
assert router.delays_from(NodeId("London"), WALKER_EPOCH)
print(before > 0, read() - before)
"""
"""A script that counts the kernels that a router's first routes load after `load_compiled`."""


@pytest.mark.long
def test_the_first_routes_of_a_daemon_load_no_machine_code() -> None:
    """Loading machine code at the first route would block the event loop for 0.7 s."""
    assert run_python(ROOT, FIRST_ROUTES) == "True 0"


WITHOUT_A_SKY = """
import random, sys
import meshd.daemon.up
from meshd.routing.earliest_arrival import earliest_arrival
from meshd.routing.overlay import Overlay

def paths():
    draw = random.Random(1).randrange
    links = {a: tuple((draw(40), draw(1, 4)) for _ in range(3)) for a in range(40)}
    overlay = Overlay(frozenset({7}), frozenset({(0, links[0][0][0])}), links)
    return [earliest_arrival(None, a, b, overlay).path(b) for a in range(40) for b in range(40)]

plain = paths()
print("numba" in sys.modules)
import meshd.orbits.kernels.jit
print(plain == paths(), sum(map(bool, plain)) > 1000)
"""
"""A script that searches a mesh of standing links without Numba, and then with it."""


@pytest.mark.long
@pytest.mark.extended
def test_standing_links_are_searched_without_numba_and_as_by_the_kernel() -> None:
    assert run_python(ROOT, WITHOUT_A_SKY).split() == ["False", "True", "True"]
