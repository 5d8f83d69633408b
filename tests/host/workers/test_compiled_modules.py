"""Tests that a node compiles a WebAssembly module once, outside the limits of its shards."""

from pathlib import Path

import pytest
import trio
from worker_harness import WorkerHarness

from meshd.host.workers import compiled_modules
from meshd.host.workers.compiled_modules import SMALL_MODULE_BYTES, CompiledModules
from meshd.host.workers.pool import WorkerPool
from protocols.cid import cid_of
from protocols.types import SECOND
from tests import patience
from tests.host.workers.wasm_programs import CAT, output_of, run

pytestmark = pytest.mark.long


def padded(module: bytes, filler: bytes = b"x") -> bytes:
    """Append a custom section of 32 KiB, which makes a module large enough to be cached."""
    assert SMALL_MODULE_BYTES < 1 << 15
    return module + b"\0\x80\x80\x02\0" + filler * ((1 << 15) - 1)


def wrap_compiler(monkeypatch: pytest.MonkeyPatch, folder: Path, before: str = "true") -> Path:
    """Run a shell command before each compilation, and return a file with a line for each."""
    log = folder / "compilations"
    log.touch()
    script = f"echo >> '{log}'; {before}; exec \"$@\""
    wrapped = ("/bin/sh", "-c", script, "sh")
    line = compiled_modules.worker_command
    monkeypatch.setattr(compiled_modules, "worker_command", lambda *how: [*wrapped, *line(*how)])
    return log


@pytest.mark.extended
async def test_a_slow_compilation_happens_once_and_outside_the_time_limit(
    tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = wrap_compiler(monkeypatch, tmp_path, "sleep 2")
    pool = WorkerPool(2, scratch=tmp_path)
    await nursery.start(pool.run)
    for _restart in range(2):
        harness = WorkerHarness(pool, tmp_path / "blobs")
        work = {"model": harness.blobs.put(padded(CAT)), "inputs": (harness.blobs.put(b"hi"),)}
        runs = [harness.order(kind="wasm", wall_ns=SECOND, **work) for _ in range(3)]
        assert [output_of(harness, await harness.answer(name)) for name in runs] == [b"hi"] * 3
    assert log.read_text() == "\n"


@pytest.mark.extended
async def test_damaged_and_foreign_code_is_compiled_again(
    harness: WorkerHarness, tmp_path: Path
) -> None:
    assert output_of(harness, await run(harness, padded(CAT), b"hi")) == b"hi"
    (path,) = (tmp_path / "compiled").iterdir()
    code = path.read_bytes()
    for name in (path, path.with_suffix(f".{cid_of(b'foreign')}")):
        await harness.pool._workers[0].kill()
        path.unlink()
        name.write_bytes(b"foreign")
        harness.workers.modules = CompiledModules(path.parent)
        assert output_of(harness, await run(harness, padded(CAT), b"hi")) == b"hi"
        assert [file.read_bytes() for file in path.parent.iterdir()] == [code]


@pytest.mark.extended
async def test_the_least_recently_used_code_is_evicted(tmp_path: Path) -> None:
    async def get(modules: CompiledModules, filler: bytes) -> Path:
        source = tmp_path / "source"
        source.write_bytes(padded(CAT, filler))
        path = await modules.get(cid_of(filler), [source], counted=False)
        assert path is not None
        return path

    first = await get(CompiledModules(tmp_path / "cache"), b"a")
    modules = CompiledModules(tmp_path / "cache", 2 * first.stat().st_size)
    *_, last = [await get(modules, filler) for filler in (b"b", b"a", b"c")]
    assert set(modules.folder.iterdir()) == {first, last}


async def test_a_compilation_that_fails_or_is_stopped_leaves_nothing(
    harness: WorkerHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    invalid = await run(harness, padded(CAT)[:-1])
    assert invalid.code == "bad-module" and "wasmtime cannot load it" in invalid.message
    log = wrap_compiler(monkeypatch, tmp_path, "exec sleep 60")
    name = harness.order(kind="wasm", model=harness.blobs.put(padded(CAT)))
    with patience.fail_after(20):
        while not log.read_text():  # noqa: ASYNC110 - a file has no event to wait for
            await trio.sleep(0.02)
    harness.workers.stop(name)
    assert (await harness.answer(name)).code == "stopped"
    monkeypatch.setattr(compiled_modules, "COMPILE_S_MAX", 0.1)
    assert "longer than the limit" in (await run(harness, padded(CAT))).message
    assert list((tmp_path / "compiled").iterdir()) == []


async def test_a_module_runs_even_if_the_cache_cannot_be_written(
    harness: WorkerHarness, tmp_path: Path
) -> None:
    (tmp_path / "compiled").touch()
    assert output_of(harness, await run(harness, padded(CAT), b"hi")) == b"hi"
