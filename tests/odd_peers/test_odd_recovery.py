"""No altered answer ends a restored node that is waiting for exactly that answer."""

import pytest
from msgspec import inspect as types
from msgspec.msgpack import encode
from msgspec.structs import replace

from meshd.node.stored_rows import check_rows
from meshd.scheduler.jobs.replicated_rows import job_ends
from meshd.scheduler.jobs.states import job_rows, shard_rows
from meshd.scheduler.recovery.answers import find_jobs, read_record
from protocols.guard import Row
from protocols.recovery import FindJobs, ReadRecord
from protocols.types import SECOND
from sim.world_options import WorldOptions
from tests.odd_peers.alterations import plain
from tests.odd_peers.scene import alterations_in
from tests.scheduler.recovery.restored_worlds import restore, tell
from tests.sim.sample_worlds import cabled, submit

pytestmark = pytest.mark.long

DECODERS = {"end": job_ends, "shard/0": shard_rows, "job/0": job_rows}
"""The decoder of each row of the record that is altered."""


def altered_answers(world, job, part):
    """Yield the alterations of one of b's real answers, or of one row of its record."""

    def alter(message):
        changes = alterations_in(world).of(plain(message), types.type_info(type(message)))
        return [encode(value) for what, value in changes if not what.startswith(".spec.")]

    asked = (world.node("b").scheduler, world.host("a").id)
    page = read_record(*asked, ReadRecord(job, world.job(job).row.deadline, 0))
    if part == "found":
        answer = find_jobs(*asked, FindJobs((job,)))
        yield from alter(replace(answer, found=(replace(answer.found[0], attempt=f"{job}~2"),)))
    elif part == "page":
        yield from alter(page)
    else:
        rows = {row.key: row.value for row in page.rows}
        for value in alter(DECODERS[part].decode(rows[part])):
            changed = (rows | {part: value}).items()
            yield encode(replace(page, rows=tuple(Row(*each) for each in changed)))


@pytest.mark.parametrize(
    "part",
    [
        *("found", "page", "end"),
        *(pytest.param(row, marks=pytest.mark.extended) for row in ("shard/0", "job/0")),
    ],
)
def test_no_altered_answer_ends_a_restored_node(part):
    world = cabled("ab", "bc", "ac", physics=WorldOptions(check_invariants=False))
    world.run_for(5 * SECOND)
    job = submit(world, "a", "b", 1, 3.0)
    world.run_for(SECOND)
    backup = dict(world.host("a").rows)
    world.run_for(10 * SECOND)
    answers = list(altered_answers(world, job, part))
    world.kill("b")
    world.kill("c")
    outcomes = set()
    for answer in answers:
        restore(world, backup)
        world.run_for(SECOND // 10)
        tell(world, "b", answer)
        world.run_for(3 * SECOND)
        outcomes |= {
            (view.job, view.row.status) for view in world.node("a").scheduler.catalogue.jobs()
        }
        world.kill("a")
        assert check_rows(tuple(world.host("a").rows.items())).effects == []
        world.restart("a")
        world.run_for(SECOND // 10)
    assert outcomes > {(job, "unknown")}
