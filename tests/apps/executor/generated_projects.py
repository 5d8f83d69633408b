"""Generates a project of several modules from a seed, and a script that changes them at random.

`python -m tests.apps.executor.generated_projects SEED` prints the files.
"""

import re
import sys
from random import Random

MODULES = ("alpha", "pack", "pack.beta", "gamma", "pack.delta")
"""The modules of a project. Each may import those before it."""

SOURCE = """
import collections, contextvars, dataclasses, enum, functools, threading, types
from pathlib import Path
import numpy as np
RATE = NUM
SCALE = RATE * 2
SPARE = "spare"
HERE = Path(__file__).parent
@dataclasses.dataclass
class Config:
    rate: int = NUM
    tags: list = dataclasses.field(default_factory=list)
class Model:
    weight = NUM
    seen = []
    def __init__(self): self.lock = threading.Lock(); self.bias = 0
    def fit(self, bias): self.bias = bias
    @classmethod
    def tune(cls, weight): cls.weight = weight
    @staticmethod
    def unit(size=1): return size
class Point:
    __slots__ = ("x",)
    def __init__(self, x): self.x = x
class Colour(enum.Enum):
    RED = 1
    BLUE = 2
FAST, SLOW = object(), object()
config, model, point = Config(), Model(), Point(NUM)
ROWS = [{"n": n} for n in range(70)]
ROW = ROWS[0]
TABLE = {"config": config, "mode": FAST, "nested": {"list": [NUM]}, "here": str(HERE)}
MODE, COLOUR = FAST, Colour.RED
NAMES, WORDS = [], {"one", "two", "three"}
GROUPS, RECENT = collections.defaultdict(list), collections.deque(maxlen=3)
WEIGHTS, SPACE, VIEW = np.zeros(5), types.SimpleNamespace(n=NUM), types.MappingProxyType(TABLE)
OPERATIONS = {"add": lambda x: x + RATE, "times": lambda x: x * RATE}
OPERATION, BOUND, PAIR = OPERATIONS["add"], model.fit, (config, NUM)
USER, LOCAL = contextvars.ContextVar("user", default=0), threading.local()
def doubled(function):
    @functools.wraps(function)
    def wrapper(*arguments): return 2 * function(*arguments)
    return wrapper
def counter():
    count = 0
    def step():
        nonlocal count
        count += 1
        return count
    return step
tick = counter()
def price(n, factor=1, *, offset=0): return n * RATE * factor + offset + getattr(price, "fee", 0)
@doubled
def remember(item=None, memory=[]):
    if item: memory.append(item)
    return tuple(memory)
@functools.singledispatch
def kind(value): return "any"
def set_rate(rate):
    global RATE
    RATE = rate
def report():
    return [
        RATE, SCALE, globals().get("SPARE"), globals().get("EXTRA"), config.rate, config.tags,
        model.bias, model.weight, model.lock.locked(), Model.seen, Model.unit(), point.x,
        [row["n"] for row in ROWS[:9]], ROW, [row is ROW for row in ROWS[:9]],
        TABLE["config"].rate, TABLE["config"] is config, TABLE["mode"] is FAST, VIEW["nested"],
        TABLE["here"] == str(HERE), Path(__file__).parent == HERE, MODE is SLOW, COLOUR.name,
        getattr(Colour.RED, "shade", 0), NAMES, sorted(WORDS), dict(GROUPS), list(RECENT),
        WEIGHTS.tolist(), vars(SPACE), OPERATION(3), [each(3) for each in OPERATIONS.values()],
        BOUND.__self__ is model, PAIR[0] is config, PAIR[1], USER.get(), vars(LOCAL), tick(),
        price(2), remember(), kind(1), kind(""), copies(),
    ]
"""
"""The source that all modules have."""

IMPORTS = (
    ("from OTHER import RATE as COPY_N", "COPY_N"),
    ("import OTHER\nCOPY_N = OTHER.RATE + OTHER.config.rate", "COPY_N"),
    ("import OTHER\nfrom OTHER import config as COPY_N", "COPY_N.rate, COPY_N is OTHER.config"),
    ("import OTHER\nfrom OTHER import NAMES as COPY_N", "COPY_N, COPY_N is OTHER.NAMES"),
    ("from OTHER import price as COPY_N", "COPY_N(1)"),
    ("import OTHER\nOTHER.NAMES.append(__name__)", "0"),
    ("import OTHER\nOTHER.GROUPS['plugins'].append(__name__)", "0"),
    ("import OTHER\nOTHER.TABLE['nested']['list'].append(NUM)", "0"),
    ("import OTHER\nOTHER.RATE = NUM", "0"),
    ("import OTHER\nOTHER.WEIGHTS[0] += 1", "0"),
)
"""The ways in which a module uses an earlier one, each with an expression that shows the result."""

CHANGES = (
    *("M.RATE = NUM", "setattr(M, 'RATE', NUM)", "vars(M).update(SCALE=NUM)", "M.set_rate(NUM)"),
    *("mock.patch.object(M, 'RATE', NUM).start()", "vars(M).pop('SPARE', 0)", "M.EXTRA = [NUM]"),
    *("M.config.rate = NUM", "M.config.tags.append(NUM)", "M.config = M.Config(NUM)"),
    *("M.config = OTHER.config", "M.model.fit(NUM)", "M.Model.tune(NUM)", "M.point.x = NUM"),
    *("M.Model.seen.append(NUM)", "M.Model.unit.__defaults__ = (NUM,)", "M.BOUND(NUM)"),
    *("M.ROW = M.ROWS[NUM % 9]", "M.ROW['n'] = NUM", "M.ROWS[NUM % 9]['n'] = NUM"),
    *("M.ROW = {'n': NUM}", "M.ROWS.reverse()", "M.TABLE['mode'] = M.SLOW", "M.MODE = M.SLOW"),
    *("M.TABLE['nested']['list'].append(NUM)", "M.TABLE['config'] = M.Config(NUM)"),
    *("M.COLOUR = M.Colour.BLUE", "M.Colour.RED.shade = NUM", "M.NAMES.append(NUM)"),
    *("M.NAMES.clear()", "M.NAMES = [NUM]", "M.NAMES = OTHER.NAMES", "M.WORDS.add('wNUM')"),
    *("M.GROUPS['a'].append(NUM)", "M.RECENT.append(NUM)", "M.WEIGHTS[NUM % 5] = NUM"),
    *("M.WEIGHTS = OTHER.WEIGHTS", "M.SPACE.n = NUM", "M.OPERATION = M.OPERATIONS['times']"),
    *("M.OPERATIONS['mine'] = lambda x: x - NUM", "M.PAIR = (M.Config(), NUM)", "M.USER.set(NUM)"),
    *("M.LOCAL.n = NUM", "M.tick()", "M.price.fee = NUM", "M.price = M.doubled(M.price)"),
    *("M.price.__kwdefaults__ = {'offset': NUM}", "M.price = lambda n: n + NUM", "M.remember(NUM)"),
    *("M.kind.register(int, lambda _: NUM)", "M.kind(1)", "M.Model.unit = staticmethod(int)"),
)
"""The ways in which the script changes a module."""


def project_of(seed: int) -> dict[str, str]:
    """Return the files of a project by their paths. Its script prints what its modules hold."""
    rng = Random(seed)

    def fill(text: str, **names: str) -> str:
        for name, value in names.items():
            text = re.sub(rf"\b{name}\b", value, text)
        return re.sub("NUM", lambda _: str(rng.randint(2, 99)), text)

    files = {}
    for index, module in enumerate(MODULES):
        uses = rng.choices(IMPORTS, k=rng.randint(0, 2) if index else 0)
        others = [rng.choice(MODULES[:index]) for _ in uses]
        statements, shown = (
            [
                fill(use[column], OTHER=other, COPY_N=f"COPY_{number}")
                for number, (use, other) in enumerate(zip(uses, others, strict=True))
            ]
            for column in (0, 1)
        )
        path = "pack/__init__" if module == "pack" else module.replace(".", "/")
        copies = f"def copies(): return [{', '.join(shown)}]"
        files[f"{path}.py"] = "\n".join([*statements, fill(SOURCE), copies, ""])
    lines = ["import importlib", "from unittest import mock"]
    imported: list[str] = []
    for module in rng.sample(MODULES, len(MODULES)):
        lines.append(f"import {module}")
        imported.append(module)
        for change in rng.choices(CHANGES, k=rng.choice((0, 1, 3, 8))):
            lines.append(fill(change, M=rng.choice(imported), OTHER=rng.choice(imported)))
    order = rng.sample(MODULES, rng.randint(1, len(MODULES)))
    lines += [
        "def look(_):",
        "    reports = []",
        *(f"    import {module}; reports.append({module}.report)" for module in order),
        "    return [repr(report()) for report in reports]",
        "print(*run_job(look, [0])[0], sep='\\n')",
        "with open_pool(None) as pool:",
        "    future = pool.submit(look, 0)",
        f"    {order[0]}.NAMES.append('after the first call')",
        "    print(*future.result(), sep='\\n')",
    ]
    return files | {"script.py": "\n".join(lines) + "\n"}


if __name__ == "__main__":
    for name, text in project_of(int(sys.argv[1])).items():
        sys.stdout.write(f"# {name}\n{text}")
