"""`sim.Simulation` in a real Jupyter kernel, and over a thousand episodes."""

import pytest

from sim import results
from tests.bench.episodes import resident_mb
from tests.docs.blocks import FENCE, ROOT

pytestmark = [pytest.mark.long, pytest.mark.extended]

OPEN_MODELS = """
import asyncio, os, signal, threading
long = scenario | {"duration": "1d"}
both = [Simulation(long) for _ in range(2)]
for each in both:
    each.run_for(2)
    each.do("serve-model", source="a", on=["b"])
    each.do("infer", source="a", count=20_000, at=5)
"""

STEP_MODELS = """
for each in both:
    await asyncio.sleep(0)
    each.run_for(5)
assert both[0].work() == both[1].work()
"""

INTERRUPT = """
threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGINT)).start()
try:
    both[0].finish()
except KeyboardInterrupt:
    print("interrupted")
both[0].close()
both[1].run_for(1)
both[1].close()
"""


def test_the_manuals_page_and_two_served_models_run_in_a_kernel(tmp_path, monkeypatch):
    from nbclient import NotebookClient
    from nbformat.v4 import new_code_cell, new_notebook

    for variable in ("IPYTHONDIR", "JUPYTER_DATA_DIR", "JUPYTER_RUNTIME_DIR"):
        monkeypatch.setenv(variable, str(tmp_path / "jupyter"))
    page = (ROOT / "docs/simulation/notebooks.md").read_text("utf-8")
    sources = [block["text"] for block in FENCE.finditer(page)]
    cells = map(new_code_cell, (*sources, OPEN_MODELS, STEP_MODELS, INTERRUPT))
    notebook = new_notebook(cells=list(cells))
    NotebookClient(notebook, timeout=300).execute(cwd=str(tmp_path))

    printed = ["".join(each.get("text", "") for each in cell.outputs) for cell in notebook.cells]
    assert printed == ["2.02 s\n2.02 s\n", "True 1.0\n", "", "", "", "interrupted\n"]
    (shown,) = [each.data for cell in notebook.cells for each in cell.outputs if "data" in each]
    assert shown["text/html"].startswith("<iframe") and "svg" in shown["text/html"]
    assert len(results.load(tmp_path / "runs/from-python").packets) == 1


def test_a_thousand_episodes_do_not_grow_the_process():
    sizes = resident_mb(1_000)
    assert max(sizes[300:]) - max(sizes[:300]) < 5, sizes[::100]
