"""Generates scripts from seeds, and runs them under a process pool that forks and on the mesh.

`python -m tests.apps.executor.generated_scripts SEED` prints a script.
"""

import multiprocessing
import os
import re
import sys
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import redirect_stdout
from pathlib import Path
from random import Random
from types import ModuleType
from typing import Any

from meshd.client import Job, Mesh
from tests.apps.executor.script_parts import PARTS, PRELUDE, Part

DECORATORS = ("wrapping", "adding(3)", "memoized", "functools.cache", "functools.singledispatch")
"""The decorators that a function may get."""

CHOICES = {
    "FLAGS": ("Flag", "IntFlag"),
    "MIXIN": ("int", "str", "float"),
    "ERROR": ("Exception", "KeyError", "OSError", "ValueError"),
}
"""The placeholders that have one value throughout a part, and their possible values."""

ROUTES = (
    "call(echo, {})",
    "call(echo, put({}))",
    "call(echo, put([put({})]))",
    "call(functools.partial(echo, {}))",
    "show(list(pool.map(echo, [{}] * 2)))",
)
"""The ways in which a value travels to a worker and back."""

CALLS = (
    "call({}, 2)",
    "call(operator.call, put({}), 3)",
    "call(echo, {})",
    "show(list(pool.map({}, range(3))))",
)
"""The ways in which a function is used."""


def script_of(seed: int) -> str:
    """Return a script that prints what its calls return, and then its own state."""
    rng = Random(seed)
    functions = ["abs"]
    parts = []
    for number, part in enumerate(rng.sample(list(PARTS.values()), rng.randint(5, len(PARTS)))):
        parts.append(_filled(part, number, functions, rng))
        if "def f_N" in part.source:
            functions.append(f"f_{number}")
    threads = [list(part.steps) for part in parts if part.steps]
    threads += [[rng.choice(ROUTES).format(value)] for part in parts for value in part.values]
    threads += [[rng.choice(CALLS).format(name)] for name in functions * 2]
    steps = []
    while threads:
        steps.append(rng.choice(threads).pop(0))
        threads = [thread for thread in threads if thread]
    setup = [part.setup for part in parts if part.setup and rng.random() < 0.7]
    values = ", ".join(value for part in parts for value in part.values)
    lines = [PRELUDE, *(part.source for part in parts)]
    lines += ["def setup():", *(f"    {line}" for line in (*setup, "pass"))]
    if rng.random() < 0.3:
        lines += [f"show(run_job({functions[-1]}, [1, 2]))", f"show(run_job(echo, [{values}]))"]
    lines += ["with open_pool(setup) as pool:", "    call(abs, 0)"]
    lines += [f"    {step}" for step in steps]
    lines += [f"show(({part.after}))" for part in parts]
    lines += [f"show({name}(1))" for name in functions]
    return "\n".join(lines) + "\n"


def _filled(part: Part, number: int, functions: list[str], rng: Random) -> Part:
    """Replace the placeholders of a part."""
    fixed = {name: rng.choice(values) for name, values in CHOICES.items()}
    fixed |= {"INNER": rng.choice(functions), "_N": f"_{number}"}

    def replacement(match: re.Match[str]) -> str:
        if match[1] is not None:
            chosen = rng.sample(DECORATORS, rng.randint(0, 2))
            return "".join(f"{match[1]}@{name}\n" for name in chosen)
        if match[0] == "FLAG":
            return rng.choice(("True", "False"))
        return str(rng.randint(1, 999)) if match[0] == "NUM" else fixed[match[0]]

    def fill(text: str) -> str:
        return re.sub(rf"( *)@DECORATOR\n|(?:{'|'.join(fixed)}|NUM|FLAG)\b", replacement, text)

    return Part(
        fill(part.source),
        tuple(map(fill, part.values)),
        fill(part.setup),
        tuple(map(fill, part.steps)),
        fill(part.after),
    )


def run_script(script: Path, output: Path, home: Path | None) -> None:
    """Run a script as `__main__`, on the mesh of a home or else under a process pool."""

    def open_pool(initializer: Callable[[], None] | None) -> Any:
        if home is None:
            return ProcessPoolExecutor(1, multiprocessing.get_context("fork"), initializer)
        return Mesh(home).executor(1, initializer=initializer)

    def run_job(function: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
        if home is None:
            with open_pool(None) as pool:
                return list(pool.map(function, items))
        mesh = Mesh(home)
        job = mesh.submit(Job(function=function, items=items, shards=1))
        mesh.wait(job)
        return mesh.values(job)

    os.chdir(script.parent)
    sys.path.insert(0, str(script.parent))
    sys.dont_write_bytecode = False  # Otherwise a changed constant of a new file counts as an edit.
    main = sys.modules["__main__"] = ModuleType("__main__")
    vars(main).update(open_pool=open_pool, run_job=run_job)
    with output.open("w", buffering=1) as file, redirect_stdout(file):
        try:
            exec(compile(script.read_text(), script, "exec", dont_inherit=True), vars(main))
        except Exception:  # noqa: BLE001 (the comparison shows it)
            traceback.print_exc(file=file)


if __name__ == "__main__":
    sys.stdout.write(script_of(int(sys.argv[1])))
