"""A script that changes its modules, and prints what it, an executor and a job see, as JSON."""

import decimal
import json
import os
import sys
import threading
from pathlib import Path

import numpy as np

from meshd.client import Job, Mesh

MODULES = {
    "tariff": """
import logging, random, threading
import numpy as np
RATE = 1
OWNED = 1
HOOK = None
CALLS = 0
LOADED = False
TABLE = np.zeros(300)
CONFIG = {"rate": 1, "lock": None}
NAMES = []
LOG = None
_LOCK = None
_LOCKS = {}
_GENERATOR = None
class Model:
    rate = 1
def price(n): return n * RATE
def hooked(): return HOOK is not None and HOOK()
def load():
    global LOADED, CALLS, LOG
    CALLS += 1
    if not LOADED:
        LOADED = True
        LOG = logging.getLogger("tariff")
        _fill()
def _fill(): TABLE[-1] = 7
def locks():
    global _LOCK
    if _LOCK is None:
        _LOCK = threading.Lock()
    return _LOCK.locked(), _LOCKS.setdefault("a", threading.Lock()).locked()
def draw():
    global _GENERATOR
    if _GENERATOR is None:
        _GENERATOR = random.Random()
    return _GENERATOR.random()
""",
    "early": "from tariff import RATE, CONFIG\n",
    "late": "from tariff import RATE\nDOUBLE = RATE * 2\n",
    "plugin": "import tariff\ntariff.NAMES.append('plugin')\n",
    "broken": "import tariff\nraise ImportError\n",
}
for name, source in MODULES.items():
    Path(f"{name}.py").write_text(source)
sys.path.insert(0, str(Path.cwd()))
sys.dont_write_bytecode = False  # Otherwise a changed constant of a new file counts as an edit.

__import__("early")
__import__("plugin")
import tariff  # noqa: E402 (the script has just written it)

tariff.RATE = 19
tariff.OWNED = 2
tariff.Model.rate = 3
tariff.HOOK = threading.Lock().locked
tariff.CONFIG.update(rate=4, lock=threading.Lock())
tariff.load()
tariff.locks()
tariff.draw()
decimal.getcontext().prec = 3
os.environ.update({"SWITCH": "on", "TOKEN": "secret-value"})
shared = np.memmap("table", "f8", "w+", shape=2)

__import__("late")  # It sees the new rate.


def attempt(task):
    try:
        return task()
    except (RuntimeError, ValueError, ImportError) as error:
        return str(error)


def look(_):
    attempt(lambda: __import__("broken"))
    price = sys.modules["tariff"].price(10)
    early, late, _, tariff = map(__import__, ("early", "late", "plugin", "tariff"))
    tariff.load()
    return {
        "same": {
            "price": price,
            "copies": (early.RATE, late.RATE, late.DOUBLE),
            "class": tariff.Model.rate,
            "dictionary": (early.CONFIG["rate"], early.CONFIG is tariff.CONFIG),
            "table": tariff.TABLE[-1],
            "registry": tariff.NAMES,
            "counter": tariff.CALLS,
            "logger": tariff.LOG.name,
            "caches": tariff.locks(),
            "decimal": str(decimal.Decimal(1) / 3),
            "switch": os.getenv("SWITCH"),
        },
        "tariff.HOOK": attempt(tariff.hooked),
        "tariff.CONFIG['lock']": attempt(lambda: tariff.CONFIG["lock"].locked()),
        "TOKEN": attempt(lambda: os.getenv("TOKEN")),
        "random": tariff.draw(),
    }


def own():
    tariff.OWNED = tariff.OWNED * 10


answers = {}
with Mesh().executor(1) as pool:
    answers["executor"] = pool.submit(look, 0).result()
with Mesh().executor(1, initializer=own) as pool:
    tariff.OWNED = 5
    tariff.Model.rate = 6
    answers["initializer"] = pool.submit(lambda: (tariff.OWNED, tariff.Model.rate)).result()
tariff.Model.rate = 3
(answers["job"],) = Mesh().run(Job(function=look, items=[0], guardians=1))
job = Job(function=lambda array: attempt(lambda: array.fill(1)), items=[shared], guardians=1)
(answers["memmap"],) = Mesh().run(job)
answers["script"] = look(0)
sys.stdout.write(json.dumps(answers))
