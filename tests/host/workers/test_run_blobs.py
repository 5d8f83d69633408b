"""Checks that no run reads a damaged blob, and that a loaded program is not verified again."""

import errno
from pathlib import Path

import numpy as np
import pytest

from meshd.host.adapters import blob_store
from meshd.host.workers import environments
from meshd.host.workers.child import arrays
from meshd.host.workers.environments import EnvironmentCache, Reserve
from tests.host.adapters.damaged_blobs import flip
from tests.host.workers.small_models import NEGATE, npy
from tests.host.workers.worker_harness import WorkerHarness


@pytest.mark.long
@pytest.mark.parametrize("size", [100, 300_000])
@pytest.mark.parametrize("role", ["inputs", "files", "state"])
async def test_a_command_never_reads_a_bit_that_flips_between_its_runs(
    harness: WorkerHarness, role: str, size: int
) -> None:
    cid = harness.blobs.put(bytes(size))
    given = {role: {"inputs": (cid,), "files": (("table", cid),), "state": cid}[role]}
    assert (await harness.command("true", **given)).code == "ok"
    flip(harness.blobs, cid, size // 2)
    for _ in range(2):
        finished = await harness.command("true", **given)
        assert (finished.code, finished.message) == ("blob-damaged", f"blob {cid}")
    assert harness.blobs.ledger.damaged_count == 1


@pytest.mark.long
async def test_an_unreadable_blob_fails_one_run_and_stays(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_descriptor(path: Path, *others: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    inputs = (harness.blobs.put(b"input"),)
    with monkeypatch.context() as patch:
        patch.setattr(blob_store, "read_checked", no_descriptor)
        assert (await harness.command("cat", inputs=inputs)).code == "store-failed"
    assert (await harness.command("cat", inputs=inputs)).data == b"input"


@pytest.mark.long
async def test_a_model_is_verified_whenever_a_worker_loads_it(harness: WorkerHarness) -> None:
    model = harness.blobs.put(NEGATE)
    work = {"model": model, "inputs": (harness.blobs.put(npy(np.float32([1]))),)}
    right = (await harness.outcome(**work)).output
    flip(harness.blobs, model, len(NEGATE) // 2)
    assert (await harness.outcome(**work)).output == right  # The worker has it in memory.
    (worker,) = (each for each in harness.pool._workers if each.programs)
    expected = list(worker.programs)
    await worker.kill()
    await worker.start()
    worker.programs.extend(expected)  # The pool is wrong about what the worker has.
    assert (await harness.outcome(**work)).code == "blob-damaged"


async def test_a_damaged_environment_is_built_anew_from_verified_blobs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(environments, "SCRUB_SHARE", 1.0)
    cache = EnvironmentCache(tmp_path / "environments")
    steps = []

    async def verify() -> None:
        steps.append("verify")

    async def build(entry: Path, reserve: Reserve) -> int:
        steps.append("build")
        (entry / "lib").mkdir(parents=True)
        (entry / "lib" / "module.py").write_text("GAIN = 2")
        return 1

    for content in ("GAIN = 2", "GAIN = 3", "GAIN = 2"):
        async with cache.holding("test", ["one"], build, verify) as entry:
            assert (entry / "lib" / "module.py").read_text() == "GAIN = 2"
            (entry / "lib" / "module.py").write_text(content)
    assert steps == ["verify", "build"] * 2


def test_an_input_that_cannot_be_opened_at_present_is_not_called_bad(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_descriptor(*arguments: object) -> None:
        raise OSError(errno.ENFILE, "Too many open files in system")

    with monkeypatch.context() as patch, pytest.raises(OSError, match="Too many"):
        patch.setattr(Path, "open", no_descriptor)
        arrays.read(tmp_path / "input.npy")
