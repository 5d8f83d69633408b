"""A job with an initializer keeps its process between batches, for as long as that is safe."""

import io
import tarfile
from dataclasses import replace

import psutil
import pytest
import trio

from meshd.host.workers import warm_workers
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.warm_workers import IdleWorkers
from protocols.types import SECOND
from tests import patience
from tests.host.workers.warm_batches import OWNER, WarmBatches, kept_processes, until_kept
from tests.host.workers.worker_harness import MB, WorkerHarness

pytestmark = pytest.mark.long


def out_files(harness: WorkerHarness, finished) -> list[str]:
    data = [harness.blobs.get(cid) for cid in finished.out_files or ()]
    return [name for each in data for name in tarfile.open(fileobj=io.BytesIO(each)).getnames()]


async def test_each_batch_has_its_own_log_files_and_mark(harness: WorkerHarness) -> None:
    job = WarmBatches(harness, "print('loaded'); os.mkdir('out/masks'); open('cache', 'w').close()")
    first = await job.run(
        "print('a long line'); open('out/masks/1', 'w'); open('out/.urgent', 'w')"
    )
    with patience.fail_after(10):
        while kept_processes()[0].status() != psutil.STATUS_STOPPED:  # noqa: ASYNC110
            await trio.sleep(0.01)
    second = await job.run("print('two'); open('out/masks/2', 'w'); assert not sys.argv[1:]")
    assert job.load_of(first) == job.load_of(second)
    assert [harness.log_of(each.run) for each in (first, second)] == [
        "loaded\na long line\n",
        "two\n",
    ]
    assert "masks/1" in out_files(harness, first) and first.urgent is True
    assert "masks/1" not in out_files(harness, second) and second.urgent is not True
    assert "masks/2" in out_files(harness, second)

    unclosed = await job.run("FILE = open('out/log', 'w'); FILE.write('buffered')")
    assert b"buffered" in harness.blobs.get(unclosed.out_files[0])
    assert "out/log is still open" in harness.log_of(unclosed.run)
    after = await job.load()
    assert after != job.load_of(unclosed) == job.load_of(first)
    kept_processes()[0].kill()
    await until_kept(0)
    assert await job.load() != after


@pytest.mark.parametrize(
    ("statement", "code"),
    [
        ("1 / 0", "command-failed"),
        ("open('stray', 'w')", "command-failed"),
        ("MORE = b'x' * 150_000_000", "memory-limit"),
        ("time.sleep(60)", "wall-limit"),
    ],
)
async def test_a_later_batch_that_fails_ends_the_process(harness, statement, code) -> None:
    job = WarmBatches(harness, "MODEL = b'x' * 150_000_000" if code == "memory-limit" else "")
    await job.load()
    limit = {"wall_ns": SECOND // 5} if code == "wall-limit" else {}
    assert (await job.run(statement, **limit)).code == code
    assert not kept_processes()


async def test_a_failing_initializer_is_named_with_its_error(harness: WorkerHarness) -> None:
    finished = await WarmBatches(harness, "raise OSError('no weights')").run()
    assert finished.code == "command-failed"
    assert "OSError: no weights\nthe job's initializer failed" in finished.message


async def test_a_process_passes_to_no_other_job_or_user(harness: WorkerHarness) -> None:
    job = WarmBatches(harness)
    owners = (OWNER, replace(OWNER, user="ben"), replace(OWNER, user="ben", job="job/warm/other"))
    assert len({await job.load(warm=owner) for owner in owners}) == 3
    await until_kept(1)


@pytest.mark.extended
async def test_a_process_ends_with_its_job_a_stop_or_its_patience(harness, monkeypatch) -> None:
    job = WarmBatches(harness)
    first = await job.load()
    harness.workers.stop("job/warm/other")
    assert await job.load() == first
    harness.workers.stop(OWNER.job)
    await until_kept(0)
    await job.load()
    harness.workers.stop(run := job.order())  # It has taken the process, and is still queued.
    assert (await harness.answer(run)).code == "stopped"
    await until_kept(0)
    monkeypatch.setattr(warm_workers, "IDLE_S", 0.1)
    await job.load()
    await until_kept(0)


@pytest.mark.extended
async def test_other_work_ends_a_process_only_for_its_slot_or_memory(tmp_path, nursery) -> None:
    pool = WorkerPool(4, scratch=tmp_path)
    await nursery.start(pool.run)
    idle = IdleWorkers(slots=2, memory_mb=1_000)
    harness = WorkerHarness(pool, tmp_path / "blobs", allow_commands=True, idle=idle)
    job = WarmBatches(harness)
    for large in ({"cores": 2}, {"memory_bytes": 900 * MB}):
        first = await job.load()
        await harness.command("true")
        assert await job.load() == first
        await harness.command("true", **large)
        await until_kept(0)
