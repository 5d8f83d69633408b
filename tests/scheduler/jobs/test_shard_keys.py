"""The keys by which shards are reused, and how a job's `reuse` is stored."""

import msgspec
import pytest
from msgspec.structs import replace

from meshd.core import RecallOutput
from meshd.core.files import LISTING_HEAD
from meshd.network.blobs.recall import recall_output
from meshd.scheduler.jobs.shard_keys import ShardKeys
from meshd.scheduler.jobs.states import JobRow, decode_job_row, encode_job_row
from protocols.cid import cid_of
from protocols.jobspec import File, JobSpec, Limits, PlacementSpec, PlatformImage, Recall, ShardSpec
from sim.engine.blob_store import MemoryBlobStore

ONE = cid_of(b"1")
TWO = cid_of(b"2")
SHARD = ShardSpec(ONE, ("wc",))
JOB = JobSpec("job", "command", (SHARD,))


def key(shard=0, names=None, outputs=None, **changes):
    return ShardKeys(JobRow(replace(JOB, **changes), 0, input_names=names)).of(shard, outputs or {})


def test_everything_that_a_program_can_see_changes_its_key():
    changes = {
        "kind": "wasm",
        "model": ONE,
        "files": (File("a", ONE),),
        "env": {"A": "1"},
        "image": {"linux/amd64": PlatformImage(ONE, ())},
        "environments": {"any": (ONE,)},
        "python": "3.12",
        "entrypoint": (),
        "user": "root",
        "network": "none",
        "accelerator": "cuda",
        "limits": Limits(cores=2),
        "placement": PlacementSpec(labels=("gpu",)),
        "publish": "p",
        "names": ("a.txt",),
    }
    keys = [key(), *(key(**{name: value}) for name, value in changes.items())]
    for change in ({"input": TWO}, {"command": ("wc", "-l")}, {"more_inputs": (TWO,)}):
        keys.append(key(shards=(replace(SHARD, **change),)))
    for limits in (Limits(gpus=1), Limits(gpus=2), Limits(gpu_memory_mb=1)):
        keys.append(key(limits=limits))
    assert len(set(keys)) == len(keys)


def test_scheduling_limits_and_the_number_of_a_shard_do_not_change_its_key():
    assert key() == key(name="other", priority=9, retries=0, limits=Limits(wall_s=5), reuse="old")
    assert key() == key(1, shards=(ShardSpec(TWO), SHARD))
    assert key(env={"A": "1", "B": "2"}) == key(env={"B": "2", "A": "1"})


def test_identical_shards_do_not_share_a_result():
    assert key(0, shards=(SHARD, SHARD)) != key(1, shards=(SHARD, SHARD))


def test_a_key_has_the_order_of_taken_outputs_and_the_folders_of_their_files():
    def taking(takes, outputs):
        return key(2, outputs=outputs, shards=(SHARD, SHARD, ShardSpec(takes=takes)))

    both = {0: (ONE, ()), 1: (TWO, ())}
    assert taking((0, 1), both) != taking((1, 0), both)
    assert taking((0, 1), {0: (ONE, ())}) is None
    assert taking((0,), {0: (ONE, ())}) == taking((1,), {1: (ONE, ())})
    assert taking((0,), {0: (ONE, (TWO,))}) != taking((1,), {1: (ONE, (TWO,))})
    assert taking((0,), {0: (ONE, (TWO,))}) != taking((0,), {0: (ONE, (ONE,))})


def test_reuse_is_stored_beside_the_job_where_earlier_releases_ignore_it():
    spec = replace(JOB, reuse="old")
    data = encode_job_row(JobRow(spec, 0))
    assert "reuse" not in msgspec.msgpack.decode(data)[0]
    assert decode_job_row(data).spec.reuse == "old"


@pytest.mark.parametrize(
    ("line", "is_sound"),
    [
        (f"old/a\t1\t{ONE}", True),
        (f"old/a\t2\t{ONE}", False),
        (f"old/a\t1\t{TWO}", False),
        (f"other/a\t1\t{ONE}", False),
        (f"old/../a\t1\t{ONE}", False),
        ("old/a", False),
    ],
)
def test_only_a_sound_listing_whose_files_are_stored_is_recalled(line, is_sound):
    store = MemoryBlobStore()
    store.put(b"1")
    listing = store.put(LISTING_HEAD + f"{line}\n".encode())
    finished = recall_output(RecallOutput("j/0/1", Recall(listing, (), "old"), "new"), store)
    assert (finished.code == "ok") == is_sound
    assert [file.name for file in finished.to_publish or ()] == ["new/a"] * is_sound
