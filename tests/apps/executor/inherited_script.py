"""A script that changes what a forked process inherits, and prints what its calls see as JSON.

Its first argument is "mesh" for an executor, or "fork" for a process pool.
"""

import os

os.environ["SET_BEFORE_IMPORT"] = "secret-value"
os.environ["PASSED"] = "passed"

import atexit
import contextlib
import csv
import decimal
import functools
import gc
import json
import locale
import logging
import multiprocessing
import random
import resource
import signal
import socket
import sys
import textwrap
import threading
import time
import warnings
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import shared_memory
from pathlib import Path

import numpy as np
import pandas as pd
import pydantic

Path("own").mkdir()
Path("own/tuning.py").write_text(
    "import contextvars\nRATE = 1\nSAME = 1\nFILLED = []\nFILLED.append(1)\n"
    "USER = contextvars.ContextVar('user')\n"
)
sys.path.append(str(Path("own").absolute()))
import tuning  # noqa: E402 (the script has just written it)


@pydantic.validate_call
def doubled(number: int) -> int:
    return number * FACTOR


@contextlib.contextmanager
def managed():
    yield FACTOR


@np.errstate(divide="ignore")
def quiet():
    return np.geterr()["divide"]


def on_alarm(number, frame):
    raise TimeoutError("the script's handler")


def raised(task):
    try:
        return task()
    except Exception as error:  # noqa: BLE001 (it is the answer)
        return f"{type(error).__name__}: {error}"


FACTOR = 2
QUESTIONS = {
    "hash seed": lambda: hash("word"),
    "time zone": lambda: time.ctime(72_000),
    "decimal context": lambda: str(round(decimal.Decimal("2.665"), 2)),
    "umask": lambda: os.umask(0o027),
    "locale": lambda: locale.setlocale(locale.LC_COLLATE),
    "warning filters": lambda: warnings.warn("late", pd.errors.PerformanceWarning, stacklevel=1),
    "recursion limit": sys.getrecursionlimit,
    "digits": lambda: len(str(10**5_000)),
    "csv": csv.field_size_limit,
    "socket timeout": socket.getdefaulttimeout,
    "garbage collection": gc.isenabled,
    "logging": lambda: logging.getLogger("part").getEffectiveLevel(),
    "random": lambda: random.getstate() == random.Random(1).getstate(),
    "numpy errors": lambda: float(np.float64(1) / 0),
    "numpy printing": lambda: str(np.array([1 / 3])),
    "pandas options": lambda: pd.get_option("display.max_rows"),
    "argv": lambda: sys.argv[2:],
    "path": lambda: tuning.SAME,
    "optimization": lambda: sys.flags.optimize,
    "signal handlers": lambda: signal.raise_signal(signal.SIGALRM),
    "resource limits": lambda: resource.getrlimit(resource.RLIMIT_FSIZE)[0],
    "decorators": lambda: (doubled("3"), managed().__enter__(), quiet()),
    "passed variable": lambda: os.environ["PASSED"],
    "working directory": lambda: Path("own/saved").write_text("saved"),
    "module variables": lambda: (tuning.RATE, tuning.USER.get(), tuning.FILLED),
    "patches": lambda: (textwrap.fill("a\nb"), textwrap.shorten("a  b", 9)),
    "switch": lambda: os.environ.get("SWITCH"),
    "threads": lambda: "the script's" in [each.name for each in threading.enumerate()],
    "atexit": lambda: bool(atexit.register(print, "a worker's exit")),
}


def ask(name):
    return raised(QUESTIONS[name])


def change_settings():
    os.environ["TZ"] = "AAA-9:15"
    time.tzset()
    decimal.getcontext().rounding = decimal.ROUND_HALF_UP
    os.umask(0o027)
    with contextlib.suppress(locale.Error):
        locale.setlocale(locale.LC_COLLATE, "C.UTF-8")
    warnings.simplefilter("error", pd.errors.PerformanceWarning)
    sys.setrecursionlimit(4_321)
    sys.set_int_max_str_digits(6_000)
    csv.field_size_limit(1_234_567)
    socket.setdefaulttimeout(321)
    gc.disable()
    logging.getLogger("part").setLevel(15)
    random.seed(1)
    np.random.seed(1)
    np.seterr(divide="raise")
    np.set_printoptions(precision=2)
    pd.set_option("display.max_rows", 7)
    signal.signal(signal.SIGALRM, on_alarm)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 30, resource.RLIM_INFINITY))
    threading.Thread(target=time.sleep, args=(600,), name="the script's", daemon=True).start()
    tuning.RATE = 5
    tuning.USER.set("ann")
    textwrap.fill = lambda text: text
    shorten = textwrap.shorten
    textwrap.shorten = functools.wraps(shorten)(lambda *words: shorten(*words).upper())
    os.environ["SWITCH"] = "1"


def refusals(pool):
    """Return the error of a call that gets each object that only one machine can share."""
    with contextlib.ExitStack() as stack:
        memory = shared_memory.SharedMemory(create=True, size=8)
        memory.unlink()  # To a worker it is now as absent as on another machine.
        shared = {
            "open file": stack.enter_context(Path("log").open("w")),
            "socket": stack.enter_context(socket.socket()),
            "Pipe": multiprocessing.Pipe()[0],
            "Value": multiprocessing.Value("i"),
            "RawArray": multiprocessing.RawArray("i", 2),
            "Lock": multiprocessing.Lock(),
            "Queue": multiprocessing.Queue(),
            "Manager": stack.enter_context(multiprocessing.get_context("fork").Manager()).list(),
            "SharedMemory": memory,
            "context variable": tuning.USER,
        }
        return {name: str(pool.submit(id, each).exception()) for name, each in shared.items()}


if sys.argv[1] == "mesh":
    from meshd.client import Mesh

    pool = Mesh().executor(1, env={"PASSED": "passed"})
else:
    pool = ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
with pool:
    change_settings()
    answers = {name: pool.submit(ask, name).result() for name in QUESTIONS}
    answers["working directory"] = Path("own/saved").read_text()
    if sys.argv[1] == "mesh":
        answers |= refusals(pool)
        read = pool.submit(os.getenv, "SET_BEFORE_IMPORT")
        answers["environment variable"] = str(read.exception())
        answers["environment"] = pool.submit(lambda: dict(os.environ)).result()
sys.stdout.write(json.dumps(answers))
