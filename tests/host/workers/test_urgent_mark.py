"""A program marks its result as urgent by creating `out/.urgent`."""

from pathlib import Path

import pytest
from worker_harness import WorkerHarness

pytestmark = pytest.mark.long


async def test_only_the_run_that_creates_the_mark_is_urgent(
    harness: WorkerHarness, tmp_path: Path
) -> None:
    marked = await harness.command("sh", "-c", "echo fire; touch out/.urgent")
    assert (marked.code, marked.urgent, marked.out_files) == ("ok", True, ())
    assert not (await harness.command("echo", "clouds")).urgent
    elsewhere = tmp_path / ".urgent"
    elsewhere.touch()
    linked = await harness.command("sh", "-c", f"rmdir out; ln -s {tmp_path} out")
    assert not linked.urgent and elsewhere.exists()
