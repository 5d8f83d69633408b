"""A function sees its caller's variables, environment and files, or fails with the remedy."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.apps.executor import reachable_modules
from meshd.apps.executor.program import worker_program
from tests.cli.conftest import meshd, up
from tests.patience import HUNG_S

pytestmark = pytest.mark.long

SETTINGS = """
import os, sqlite3, threading, time
from os import environ
from pathlib import Path
import numpy as np
RATE = int(os.environ.get("RATE", "1"))
MODE = os.environ.get("MODE", "default")
FOLDER = Path(__file__).parent
LARGE = np.ones(9 << 20)
CHANGED = np.ones(9 << 20)
CHAIN = None
for _ in range(20_000): CHAIN = [CHAIN]
DATABASE, FILLED = sqlite3.connect(":memory:"), sqlite3.connect(":memory:")
PASSWORD = None
_CONNECTION = _CHOSEN = None
class Service:
    def __init__(self): self.rate, self.database = 1, sqlite3.connect(":memory:")
service = Service()
class Unhashable(type):
    def __eq__(cls, other): return cls is other
class Odd(metaclass=Unhashable): pass
class Proxy:
    def __call__(self): pass
    def __getattribute__(self, name): raise RuntimeError("outside a request")
ODD, PROXY = [Odd()], Proxy()
def connection():
    global _CONNECTION
    if _CONNECTION is None: _CONNECTION = sqlite3.connect(":memory:")
    return _CONNECTION
def chosen(name=":memory:"):
    global _CHOSEN
    if _CHOSEN is None: _CHOSEN = sqlite3.connect(name)
    return _CHOSEN
"""

SCRIPT = """
import configparser, glob, json, mimetypes, os, shutil, sqlite3, subprocess, sys, tempfile, textwrap
from pathlib import Path
from unittest import mock
import settings as s
from meshd.client import Job, Mesh

s.CHANGED[-1] = 2
s.FILLED.execute("create table t as select 1").execute("insert into t values (2)")
s.service.rate = 19
s.PASSWORD = "db://me:" + os.environ["DB_" + "pass".upper()]
s.connection(), s.chosen("")
setattr(textwrap, "dedent", lambda text: "patched")
OUTSIDE = os.environ["HOME"] + "/data"
one = lambda database: database.execute("select 1").fetchone()[0]

def save(path):
    Path(path).expanduser().parent.mkdir(parents=True, exist_ok=True)
    return Path(path).expanduser().write_text("42")

def read_or_default(path):
    try: return open(path).read()
    except OSError: return "default"

def scratch():
    with tempfile.TemporaryDirectory() as folder: save(folder + "/gone")
    save("/tmp/removed" if os.access("/tmp", os.W_OK) else "removed")
    for path in ("/tmp/removed", "removed"): Path(path).unlink(missing_ok=True)
    return save(tempfile.mkdtemp() + "/kept")

WORKS = {
    "switch": lambda: s.RATE,
    "given variable": lambda: s.MODE,
    "own folder": lambda: (s.FOLDER / "settings.py").is_file(),
    "large value": lambda: int(s.LARGE.sum()),
    "deep value": lambda: len(s.CHAIN),
    "connection": lambda: one(s.DATABASE),
    "changed owner of a connection": lambda: s.service.rate * one(s.service.database),
    "cache": lambda: one(s.connection()),
    "environ": lambda: s.environ is os.environ and "hunter-22" not in str(dict(os.environ)),
    "patched library": lambda: textwrap.dedent(""),
    "sent folder": lambda: sorted(glob.glob("sent/*.csv")),
    "absent everywhere": lambda: (os.path.exists("no"), glob.glob("/no/*"), os.getenv("NO")),
    "machine": lambda: (shutil.which("absent"), mimetypes.guess_type("a.txt")[0]),
    "scratch": scratch,
}
FAILS = {
    "changed large value": lambda: s.CHANGED.sum(),
    "changed connection": lambda: one(s.FILLED),
    "connection from arguments": lambda: one(s.chosen()),
    "secret in a variable": lambda: len(s.PASSWORD),
    "named variable": lambda: os.getenv("REGION", "default"),
    "computed name": lambda: os.getenv("region".upper() + "_2", "default"),
    "absolute glob": lambda: glob.glob(OUTSIDE + "/*.csv"),
    "relative glob": lambda: list(Path("tables").glob("*.csv")),
    "recursive glob": lambda: list(Path().rglob("deep.txt")),
    "walk": lambda: list(os.walk(OUTSIDE)),
    "home": lambda: Path("~/data/a.csv").expanduser().exists(),
    "beside the module": lambda: list(s.FOLDER.glob("tables/*.csv")),
    "parent": lambda: os.path.isdir("../data"),
    "default for a file": lambda: read_or_default(OUTSIDE + "/a.csv"),
    "configparser": lambda: configparser.ConfigParser().read(OUTSIDE + "/a.csv"),
    "saved at home": lambda: save("~/results/sum"),
    "saved in TMPDIR": lambda: save(tempfile.gettempdir() + "/sum"),
    "saved in /tmp": lambda: save("/tmp/results/sum"),
    "saved by a subprocess": lambda: subprocess.call("echo 42 >~/sum", shell=True),
}

def attempt(task):
    try: return task()
    except Exception as error: return f"{type(error).__name__}: {error}"

options = {"env": {"MODE": "given"}, "files": ["sent"]}
mesh = Mesh()
if sys.argv[1] == "executor":
    with mesh.executor(1, **options) as pool:
        answers = {k: attempt(pool.submit(task).result) for k, task in (WORKS | FAILS).items()}
else:
    FAILS["saved beside out"] = lambda: save("results/sum")
    WORKS["saved in out"] = lambda: save("out/deep/sum")
    def submit(tasks):
        call = lambda task: (s.RATE, task())[1]
        return mesh.submit(Job(function=call, items=tasks, shards=1, retries=0, **options))
    jobs = {name: submit([task]) for name, task in FAILS.items() if name in sys.argv}
    answers = {name: attempt(lambda: mesh.values(job)) for name, job in jobs.items()}
    answers |= zip(WORKS, mesh.values(submit(list(WORKS.values()))))
print(json.dumps(answers))
"""

WORKS = {
    "switch": 19,
    "given variable": "given",
    "own folder": True,
    "large value": 9 << 20,
    "deep value": 1,
    "connection": 1,
    "changed owner of a connection": 19,
    "cache": 1,
    "environ": True,
    "patched library": "patched",
    "sent folder": ["sent/a.csv"],
    "absent everywhere": [False, [], None],
    "machine": [None, "text/plain"],
    "scratch": 2,
}
"""The answers of the functions that must work."""

FAILS = {
    "changed large value": "settings.CHANGED has another value",
    "changed connection": "settings.FILLED has another value",
    "connection from arguments": "settings._CHOSEN has another value",
    "secret in a variable": "env={'DB_PASS'",
    "named variable": "env={'REGION'",
    "computed name": "env={'REGION_2'",
    "absolute glob": "--share: '{home}/data/a.csv'",
    "relative glob": "`files`: 'tables/a.csv'",
    "recursive glob": "`files`: 'tables/more/deep.txt'",
    "walk": "{home}/data/a.csv",
    "home": "'~/data/a.csv'",
    "beside the module": "tables/a.csv",
    "parent": "'../data'",
    "default for a file": "{home}/data/a.csv",
    "configparser": "{home}/data/a.csv",
    "saved at home": "saved ~/results/sum",
    "saved in TMPDIR": "saved $TMPDIR/sum",
    "saved in /tmp": "/tmp/results",
    "saved by a subprocess": "saved ~/sum",
}
"""The words that name the cause, for each function that must fail."""

JOB_FAILS = FAILS | {"saved beside out": "saved results/sum"}
"""The same for jobs."""

JOBS_IN_CI = ("computed name", "relative glob", "saved beside out")
"""The failures of jobs that CI tries. Each takes a job of its own."""


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    folder = tmp_path_factory.mktemp("world") / "ann"
    try:
        up(folder, "--allow-command", "--slots", "2")
        yield folder
    finally:
        meshd("down", home=folder)


def run(home, folder, files, *arguments):
    """Write a project, run its script in the user's home `folder`, and return what it prints."""
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    shell = {"RATE": "19", "REGION": "north", "REGION_2": "south", "DB_PASS": "hunter-22"}
    ended = subprocess.run(
        [sys.executable, "main.py", *arguments],
        cwd=folder / "work",
        env=os.environ | shell | {"MESHD_HOME": str(home), "HOME": str(folder)},
        capture_output=True,
        text=True,
        timeout=HUNG_S,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    assert "hunter-22" not in ended.stdout + ended.stderr
    return json.loads(ended.stdout)


@pytest.mark.parametrize(
    ("way", "failing"),
    [
        ("executor", list(FAILS)),
        ("job", JOBS_IN_CI),
        pytest.param("job", list(JOB_FAILS), marks=pytest.mark.extended),
    ],
)
def test_function_sees_its_callers_world_or_fails(home, tmp_path, way, failing):
    data = ("data/a.csv", "work/tables/a.csv", "work/tables/more/deep.txt", "work/sent/a.csv")
    files = {"work/main.py": SCRIPT, "work/settings.py": SETTINGS} | dict.fromkeys(data, "1\n")
    answers = run(home, tmp_path, files, way, *failing)
    assert {name: answers[name] for name in WORKS} == WORKS
    causes = {name: JOB_FAILS[name].replace("{home}", str(tmp_path)) for name in failing}
    assert {k: answers[k] for k, cause in causes.items() if cause not in str(answers[k])} == {}


INITIALIZED = """
import json, os, sys
from meshd.client import Mesh
import early

def initialize():
    import late
    early.OWNED.append("worker")
    late.TABLE["loaded"] = True
    open(os.path.expanduser("~/model"), "w").close()

def look():
    import late
    return early.OWNED, list(early.LATER), early.ALIAS is early.OWNED, late.TABLE, late.RATE

def import_tables():
    import tables

early.OWNED.append("script")
with Mesh().executor(1, initializer=initialize) as pool:
    import late
    late.RATE = 19
    early.LATER[0] = 2
    answers = [pool.submit(look).result()]
    answers += [str(pool.submit(import_tables).exception()) for _ in range(2)]
print(json.dumps(answers))
"""


def test_changes_of_initializer_and_script_add_up_and_a_wrong_import_fails_every_call(
    home, tmp_path
):
    files = {
        "work/main.py": INITIALIZED,
        "work/early.py": "OWNED = ALIAS = []\nLATER = bytearray(1)\n",
        "work/late.py": "TABLE = {}\nRATE = 1\n",
        "work/tables.py": "import glob\nFOUND = glob.glob('*.csv')\n",
        "work/a.csv": "",
    }
    seen, *errors = run(home, tmp_path, files)
    assert seen == [["script", "worker"], [2], True, {"loaded": True}, 19]
    assert ["'a.csv'" in error for error in errors] == [True, True]


LARGE_PROJECT = """
import importlib, json, sys
from meshd.client import Job, Mesh
for number in range({count}): importlib.import_module(f"pack.m{{number}}").RATE = number
import pack.m0
def rates(_):
    import pack.m0
    try: unnamed = importlib.import_module("pack.m" + str(len("seventy"))).RATE
    except RuntimeError as error: unnamed = str(error)
    return pack.m0.used(), unnamed
with Mesh().executor(1) as pool:
    print(json.dumps([pool.submit(rates, 0).result(), *Mesh().run(Job(function=rates, items=[0]))]))
"""


def test_large_project_is_compared_as_far_as_the_function_reaches(home, tmp_path):
    count = reachable_modules.SMALL_PROJECT_MODULES + 1
    files = {f"work/pack/m{number}.py": "RATE = -1\n" for number in range(count)}
    files["work/pack/m0.py"] += "def used():\n    from . import m5\n    return m5.RATE\n"
    files["work/main.py"] = LARGE_PROJECT.format(count=count)
    call, job = run(home, tmp_path, files)
    assert call == [5, 7]
    assert job[0] == 5 and "lacks the variables of pack.m7" in job[1]


LAZY = """
lazy import json, xml.dom.minidom, only_on_workers
lazy from os.path import join
import io, subprocess, sys
from meshd_worker.pickler import ScriptPickler
def work():
    text = xml.dom.minidom.parseString("<a/>").toxml()
    return json.dumps(join("a", "b")), text, only_on_workers.N
ScriptPickler(file := io.BytesIO(), "meshd_worker", globals()).dump(work)
load = "import pickle, sys; print(*pickle.load(sys.stdin.buffer)())"
subprocess.run([sys.executable, "-c", load], input=file.getvalue(), cwd="node")
"""


@pytest.mark.skipif(not shutil.which("python3.15"), reason="lazy imports need Python 3.15")
def test_lazy_imports_travel(tmp_path):
    (tmp_path / "worker.pyz").write_bytes(worker_program())
    (tmp_path / "node").mkdir()
    Path(tmp_path, "node", "only_on_workers.py").write_text("N = 7")
    environment = os.environ | {"PYTHONPATH": str(tmp_path / "worker.pyz")}
    output = subprocess.check_output(
        ["python3.15", "-c", LAZY], cwd=tmp_path, env=environment, timeout=HUNG_S
    )
    assert output == b'"a/b" <?xml version="1.0" ?><a/> 7\n'
