"""Tests that interpreted kernels give the bits of machine code, and when each tier is chosen."""

import ast
import inspect
import math
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshd.host.adapters import compiler
from meshd.orbits.contacts import build_plan, policy_for, policy_with
from meshd.orbits.kernels import Kernel, cache, interpreter
from meshd.orbits.kernels.earliest_arrival import ArrivalLabels
from meshd.orbits.kernels.graph import FAR
from meshd.orbits.kernels.interpreter import INTERPRETED, KernelInterpreter, interpret
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.search import Avoid, PathFinder
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.queries import warm_up
from meshd.queries.timeline import timeline_of
from meshd.routing.earliest_arrival import earliest_arrival, earliest_arrival_at
from meshd.routing.overlay import EMPTY, Overlay
from protocols.types import HOUR, MINUTE, SECOND
from tests.patience import until
from tests.routing.kernel_calls import reachable

CITIES = [find_city("London"), find_city("Sydney")]
"""The two ground stations of every constellation here."""

LATER = WALKER_EPOCH + 9_001 * HOUR + 123_456_789
"""An instant that is far from the epoch, so that angles are large, and is no whole second."""


def copied(value: Any) -> Any:
    """Copy the arrays in a value, which may be a nested tuple."""
    if isinstance(value, tuple):
        return getattr(type(value), "_make", tuple)(map(copied, value))
    return value.copy() if isinstance(value, np.ndarray) else value


def bits(value: Any) -> Any:
    """Return a value in a form that compares equal only if all types and bits are equal."""
    if isinstance(value, tuple):
        if isinstance(value, ArrivalLabels):  # only a state that a hop reaches has all its labels
            has_hop = (value.when < FAR) & (value.hops > 0)
            return bits((value.when, *(column[has_hop] for column in value)))
        return type(value), [bits(each) for each in value]
    if isinstance(value, np.ndarray) and value.dtype.names:  # padding is undefined
        return [bits(value[name]) for name in value.dtype.names]
    if isinstance(value, np.ndarray):
        return value.dtype, value.shape, value.tobytes()
    return type(value), repr(value)


def stop_at(number: int) -> Callable[[], None]:
    calls = iter(range(number, -1, -1))

    def check() -> None:
        if next(calls) == 0:
            raise TimeoutError

    return check


def use_plans() -> None:
    sky = sky_from_preset("iridium", CITIES)
    limited = replace(policy_for(sky), sun_exclusion_deg=20.0, slew_max_deg_s=1.0)
    overlay = Overlay(frozenset({7}), frozenset({(0, 1)}), {66: ((3, MINUTE),)})
    for policy, start in ((policy_for(sky), WALKER_EPOCH), (limited, LATER)):
        plan = build_plan(sky, policy, start, start + 12 * MINUTE)
        timeline_of(plan, (66, 67), (start, start + 2 * MINUTE))
        for source in range(0, 68, 11):
            at = start + source * 7 * SECOND
            earliest_arrival(plan, source, at, overlay, size_bytes=source * 10**7)
            earliest_arrival_at(plan, source, at, EMPTY, 67)
    warm_up.compile_for_demo()


def use_lattice() -> None:
    sky = sky_from_preset("starlink-1", CITIES)
    lattice = Lattice.from_sky(sky, policy_with(sky, {"isl": "lattice"}))
    finder = PathFinder(lattice)
    london = lattice.n_satellites
    for at in (WALKER_EPOCH, LATER):
        lattice.peers_of(700, at)
        path = finder.find(london, london + 1, at).sites
        alive = np.full(london // 8, 0b11101111, np.uint8)
        finder.find(5, 900, at, Avoid(path[2:3], [path[3:5]], alive))


@pytest.mark.long
@pytest.mark.extended
def test_every_interpreted_kernel_gives_the_bits_of_its_machine_code(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Results and written arguments are compared, also after a stop and a restart."""
    compared: Counter[Kernel] = Counter()

    def compare(kernel: Kernel, *arguments: Any) -> Any:
        if kernel.name not in INTERPRETED:
            return kernel.dispatcher(*arguments)
        plain = copied(arguments)
        stopped = copied(arguments)
        result = kernel.dispatcher(*arguments)
        expected = bits((result, arguments))
        assert bits((interpret(kernel, plain, {}, lambda: None), plain)) == expected, kernel.name
        with suppress(TimeoutError):
            interpret(kernel, stopped, {}, stop_at(3 + 7 * compared[kernel]))
        assert bits((kernel.dispatcher(*stopped), stopped)) == expected, kernel.name
        compared[kernel] += 1
        return result

    monkeypatch.setattr(Kernel, "first_tier", compare)
    use_plans()
    use_lattice()
    assert sorted(kernel.name for kernel in compared) == sorted(INTERPRETED)
    for kernel in dict.fromkeys(callee for each in compared for callee in reachable(each)):
        nodes = ast.walk(ast.parse(inspect.getsource(kernel.function)))
        assert not any(isinstance(node, ast.Pow) for node in nodes), f"** in {kernel.name}"


def square_first(numbers: Any) -> Any:
    return numbers[0] * numbers[0]


@pytest.fixture
def square(monkeypatch: pytest.MonkeyPatch) -> Kernel:
    """Provide a kernel that may be interpreted, with a fake for its machine code."""
    made = Kernel(square_first, {})
    made.dispatcher = lambda numbers: "machine code"
    monkeypatch.setattr(interpreter, "INTERPRETED", (made.name,))
    monkeypatch.setattr(interpreter, "cached_kernels", lambda package: {"another"})
    return made


def test_a_small_call_is_interpreted_until_its_kernel_is_cached(
    square: Kernel, monkeypatch: pytest.MonkeyPatch
) -> None:
    compiled: list[Kernel] = []
    run = KernelInterpreter(math.inf, compiled.append, lambda: 0.0)
    assert bits(run(square, np.array([3]))) == bits(9) and not compiled
    monkeypatch.setattr(interpreter, "cached_kernels", lambda package: {square.name})
    assert [run(square, np.array([3])) for _ in range(2)] == ["machine code"] * 2
    assert compiled == [square]


@pytest.mark.parametrize(
    ("numbers", "budget_s"),
    [(np.ones(400_001), 9.0), (np.array([1 << 20], np.int32), 9.0), (np.ones(1), 0.0)],
    ids=["large", "overflow", "no budget"],
)
def test_other_calls_wait_for_machine_code(square: Kernel, numbers: Any, budget_s: float) -> None:
    assert (
        KernelInterpreter(budget_s, lambda kernel: None, lambda: 0.0)(square, numbers)
        == "machine code"
    )


def test_a_kernel_that_is_not_listed_is_never_interpreted(square: Kernel) -> None:
    square.name = "unlisted"
    assert (
        KernelInterpreter(9.0, lambda kernel: None, lambda: 0.0)(square, np.ones(1))
        == "machine code"
    )


def test_a_call_that_outlasts_the_budget_is_stopped() -> None:
    check = interpreter._alarm(0.0, lambda: 0.1)
    with pytest.raises(TimeoutError):
        for _ in range(1000):
            check()


FIRST_COMMAND = """
import sys
from meshd.orbits.kernels import cache
cache.cache_roots = lambda: [cache.Path(sys.argv[1])]
from meshd.host.adapters import compiler
from meshd.orbits.kernels import all_kernels
from meshd.queries.warm_up import compile_for_demo
compiler._PRELUDE = "import meshd.queries.warm_up as w; w.DEMO_PARTS = [__import__('signal').pause]"
for _ in range(2):
    compiler.prepare_kernels(print, budget_s=1e9)
compile_for_demo()
print(sum(len(each.signatures) for each in all_kernels().values()), "compiled")
"""
"""A script that routes with an empty cache. Its background compiler only waits to be stopped."""


@pytest.mark.long
@pytest.mark.extended
def test_a_first_command_compiles_nothing_and_leaves_one_compiler_that_can_be_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = [sys.executable, "-c", FIRST_COMMAND, str(tmp_path)]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    lines = subprocess.check_output(command, env=environment, text=True).splitlines()
    (path,) = tmp_path.glob("*/compiling")
    monkeypatch.setattr(compiler, "cache_folder", lambda package: path.parent)
    with path.open("rb") as lock:
        was_running = not compiler._try_lock(lock)
        with compiler._in_foreground(None, lines.append):
            assert not compiler._start_in_background(None)
        until(lambda: compiler._try_lock(lock), within_s=30)
    assert was_running
    assert len(lines) == 2 and "background" in lines[0] and lines[1] == "0 compiled"


def test_a_second_process_waits_for_the_first_and_starts_no_compiler(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    complete = tmp_path / "complete"
    monkeypatch.setattr(cache, "cache_folder", lambda package=None: tmp_path)
    monkeypatch.setattr(compiler, "cache_folder", cache.cache_folder)
    monkeypatch.setattr(compiler, "_children", lambda shares: pytest.fail("compiled twice"))
    monkeypatch.setattr(compiler, "_complete", lambda package: None)
    with ExitStack() as first:
        first.enter_context(compiler._in_foreground(None, pytest.fail))

        def finish_the_first(line: str) -> None:
            if line.startswith("waiting for another process"):
                complete.touch()
                first.close()

        compiler.compile_kernels(finish_the_first)
    assert complete.exists()
