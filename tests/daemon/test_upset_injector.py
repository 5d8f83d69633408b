"""Tests that an injected upset flips one bit, and that jobs that verify results stay correct."""

from dataclasses import replace
from pathlib import Path
from random import Random
from threading import Event

import numpy as np
import pytest

from meshd.core import BlobStored, ShardFinished
from meshd.daemon.upset_injector import UpsetInjector, flip
from meshd.demo.digits_job import labels_of, load_digits
from meshd.host.config import Config
from meshd.host.workers.child import arrays
from meshd.host.workers.child.sketch import sketch_of
from meshd.host.workers.pool import ShardWorkers
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import HOUR, JobId
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_jobs import EXAMPLE, can_place_on, completed, submit


def differing_bits(before: bytes, after: bytes) -> int:
    assert len(before) == len(after)
    return sum((a ^ b).bit_count() for a, b in zip(before, after, strict=True))


@pytest.mark.parametrize("seed", range(20))
def test_one_number_of_arrays_differs_by_a_bit(tmp_path: Path, seed: int) -> None:
    before = {
        "scores": np.linspace(-1, 1, 12, dtype=np.float32).reshape(3, 4),
        "digit": np.array([3, 1, 4]),
        "names": np.array(["three", "one", "four"]),
        "none": np.zeros(0),
    }
    arrays.write(tmp_path / "out", before)
    flip(tmp_path / "out", Random(seed))
    after = arrays.read(tmp_path / "out")
    assert [(name, a.shape, a.dtype) for name, a in after.items()] == [
        (name, a.shape, a.dtype) for name, a in before.items()
    ]
    differences = {
        name: differing_bits(before[name].tobytes(), after[name].tobytes()) for name in before
    }
    assert sorted(differences.values()) == [0, 0, 0, 1]
    assert differences["names"] == 0


def test_any_other_file_differs_by_a_bit(tmp_path: Path) -> None:
    (tmp_path / "out").write_bytes(b"the pass is at 12:04")
    flip(tmp_path / "out", Random(1))
    assert differing_bits(b"the pass is at 12:04", (tmp_path / "out").read_bytes()) == 1
    (tmp_path / "out").write_bytes(b"")
    flip(tmp_path / "out", Random(1))
    assert (tmp_path / "out").read_bytes() == b""


@pytest.mark.long
def test_upsets_follow_the_configured_rate_and_the_local_strength(tmp_path: Path) -> None:
    """One upset an hour hits 9.5 % of six-minute runs, and ten an hour hit 63 %."""
    for strength, share in ((1.0, 0.0952), (10.0, 0.6321), (0.0, 0.0)):
        upsets = UpsetInjector(1.0, lambda strength=strength: strength, Random(7))
        struck = 0
        for _ in range(1_000):
            (tmp_path / "out").write_bytes(bytes(8))
            finished = ShardFinished("run", "ok", wall_ns=HOUR // 10)
            assert upsets(tmp_path / "out", finished) == finished
            struck += (tmp_path / "out").read_bytes() != bytes(8)
        assert struck / 1_000 == pytest.approx(share, abs=0.03)


def other_processor(output: Path, finished: ShardFinished) -> ShardFinished:
    """Change the last bit of every probability, as a processor that rounds differently would."""
    values = arrays.read(output)
    values["probability"] = np.nextafter(values["probability"], np.float32(9))
    arrays.write(output, values)
    return replace(finished, sketch=sketch_of(values))


@pytest.mark.long
@pytest.mark.extended
async def test_a_vote_is_right_despite_an_upset_and_different_rounding(
    group: DaemonGroup,
) -> None:
    """Three runs of each shard: one is wrong, two finish later and differ in their last digits."""
    a = await group.up("a", Config(name="a", slots=0))
    struck = await group.up("b", Config(name="b", upsets=1e15))
    others = [await group.up(name, Config(name=name)) for name in "cd"]
    for daemon in (struck, *others):
        group.join(daemon, a)
    executors = [d.workers for d in (struck, *others) if isinstance(d.workers, ShardWorkers)]
    upsets = executors[0].inject_upset
    hit = Event()
    assert isinstance(upsets, UpsetInjector)
    upsets.rng = Random(3)  # with some seeds the flipped bit would be harmless

    def strike(output: Path, finished: ShardFinished) -> ShardFinished:
        finished = upsets(output, finished)
        hit.set()
        return finished

    def finish_later(output: Path, finished: ShardFinished) -> ShardFinished:
        assert hit.wait(30)  # otherwise two matching runs would end the vote first
        return finished

    def finish_rounded(output: Path, finished: ShardFinished) -> ShardFinished:
        return other_processor(output, finish_later(output, finished))

    executors[0].inject_upset = strike
    executors[1].inject_upset = finish_later
    executors[2].inject_upset = finish_rounded
    await until(lambda: all(can_place_on(a, daemon) for daemon in (struck, *others)))
    digits = load_digits(EXAMPLE)
    blobs = [digits.model, *digits.inputs()[:3]]
    cids = [a.blobs.put(data) for data in blobs]
    for cid, data in zip(cids, blobs, strict=True):
        a.driver.post(BlobStored(cid, len(data)))
    shards = tuple(ShardSpec(cid) for cid in cids[1:])
    spec = JobSpec("all", "onnx", shards, model=cids[0], verify="vote:3", tolerance=1e-5)
    submit(a, "all", spec)
    await until(lambda: completed(a, "all"), 60)
    results = a.node.scheduler.sink.view()[JobId("all")]
    outputs = [a.blobs.get(results[index].output) for index in range(3)]
    labels = np.concatenate([labels_of(output) for output in outputs if output])
    assert labels.tolist() == digits.local()[: labels.size].tolist()
    assert upsets.rng.getstate() != Random(3).getstate()  # the injector did run
