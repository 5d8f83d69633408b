"""A process that is kept between batches stays in its sandbox, with and without namespaces."""

import pytest

from tests.host.sandbox.pools import Start
from tests.host.workers.warm_batches import WarmBatches, until_kept

pytestmark = pytest.mark.long


async def test_later_batches_are_confined_like_the_first(start: Start, tmp_path) -> None:
    harness = await start()
    setup = "import multiprocessing; POOL = multiprocessing.get_context('fork').Pool(1)"
    job = WarmBatches(harness, setup)
    first = await job.load()
    second = await job.run("assert POOL.apply(abs, [-1]) == 1; open('out/x', 'w').close()")
    assert job.load_of(second) == first and second.out_files
    refused = await job.run(f"open({str(tmp_path / 'me/nodes/a/identity.key')!r}).read()")
    assert refused.code == "command-failed" and "identity.key" in refused.message
    await until_kept(0)
