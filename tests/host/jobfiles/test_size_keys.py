"""Tests the keys for a shard's size, long runs, published outputs and backup copies."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from meshd.base.intake.documents import ParsedDocument
from meshd.client import Job, Limits, Stage
from meshd.client.executor_options import worker_job
from meshd.client.function_job import build_function_job
from meshd.host.jobfiles import build as building
from meshd.host.jobfiles.read import check_job
from meshd.host.jobfiles.validate import spec_faults
from meshd.scheduler.jobs.states import JobRow, decode_job_row, encode_job_row
from protocols.appended import shortened
from protocols.bounds import INPUTS_MAX
from protocols.cid import cid_of
from protocols.errors import InputError
from protocols.jobspec import JobSpec, ShardSpec
from protocols.reservations import offered_limits

DAY_S = 86_400

TRUE = {"command": ["true"]}


def spec_of(keys: dict[str, Any], folder: Path = Path()) -> JobSpec:
    job = building.build(check_job(ParsedDocument(keys), folder, "the job", "job"))
    return msgspec.convert(job.spec, JobSpec)


@pytest.mark.parametrize(
    ("keys", "size"),
    [
        ({}, (1, 0)),
        ({"limits": {"memory_mb": 512}}, (1, 512)),
        ({"limits": {"memory_mb": 64, "cores": 1}}, (1, 64)),
        ({"limits": {"memory_mb": 900, "reserved_mb": 100}}, (1, 100)),
        ({"limits": {"cores": 3}}, (3, 0)),
    ],
)
def test_keys_give_a_size(keys: dict[str, Any], size: tuple[int, int]) -> None:
    assert spec_of(TRUE | keys).limits.size == size


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"publish_copies": 1}, "'publish_copies' needs a prefix in 'publish'"),
        ({"publish": "a", "publish_copies": 3}, "publish_copies: "),
        ({"publish": ""}, "not a valid prefix"),
        ({"publish": "../a"}, "not a valid prefix"),
        ({"publish": "tiles/*"}, "wildcards"),
        ({"speculate": True, "verify": "dup"}, "cannot be combined with verify"),
        ({"limits": {"cores": 0}}, "limits.cores: "),
        ({"limits": {"cores": 1.5}}, "limits.cores: "),
        ({"limits": {"reserved_mb": 513}}, "cannot exceed limits.memory_mb"),
        ({"limits": {"wall_s": 30 * DAY_S + 1}}, "limits.wall_s: "),
        ({"deadline_s": 90 * DAY_S + 1}, "deadline_s: "),
    ],
)
def test_a_key_that_cannot_work_is_refused(keys: dict[str, Any], message: str) -> None:
    with pytest.raises(InputError, match=message):
        spec_of(TRUE | keys)


def test_a_daemon_refuses_what_no_job_file_can_say() -> None:
    first = ShardSpec(command=("true",))
    spec = JobSpec("job", "command", (first,))
    full = replace(first, takes=(0,), more_inputs=(cid_of(b""),) * (INPUTS_MAX - 1))
    assert spec_faults(replace(spec, shards=(first, full))) == []
    over = replace(full, more_inputs=(cid_of(b""),) * INPUTS_MAX)
    for changes, message in (
        ({"shards": (first, over)}, f"has {INPUTS_MAX + 1} inputs"),
        ({"shards": (replace(first, expected_bytes=(16 << 20) + 1),)}, "'expected_bytes' above"),
        ({"piped": True, "speculate": True}, "a piped shard cannot have a backup"),
        ({"piped": True, "publish": "a"}, "no output to publish"),
        ({"publish_copies": 2}, "needs a prefix"),
    ):
        (fault,) = spec_faults(replace(spec, **changes))
        assert message in fault


def test_default_limits_of_a_job_in_python_are_not_declared() -> None:
    stages = {
        "a": Stage(command=("true",), limits=Limits(wall_s=5)),
        "b": Stage(command=("true",), limits=Limits(memory_mb=700, cores=2)),
    }
    spec = spec_of(Job(stages=stages).to_document())
    assert [work.limits.size for work in spec.works] == [(1, 0), (2, 700)]


@pytest.mark.parametrize(("declared", "reserved_mb"), [({}, 0), ({"memory_mb": 512}, 512)])
def test_the_raised_limit_of_a_large_model_reserves_nothing_more(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, declared: dict[str, int], reserved_mb: int
) -> None:
    monkeypatch.setattr(building, "LARGE_MODEL_BYTES", 0)
    monkeypatch.setattr(building, "MEMORY_BY_MODEL_SIZE", 1 << 20)
    (tmp_path / "a.wasm").write_bytes(b"\0asm\1\0\0\0")
    job = check_job(ParsedDocument(TRUE | {"limits": declared}), tmp_path, "the job", "job")
    parsed = type(job)(replace(job.job, kind="wasm", model="a.wasm"), tmp_path)
    limits = msgspec.convert(building.build(parsed).spec, JobSpec).limits
    assert (limits.memory_mb, limits.reservation_mb) == (512 + 8, reserved_mb)


@pytest.mark.parametrize(
    ("options", "memory_mb", "size"),
    [
        ({}, 2_048, (1, 0)),
        ({"memory_mb": 2_048}, 2_048, (1, 2_048)),
        ({"memory_mb": 512, "cores": 4}, 512, (4, 512)),
        ({"limits": Limits(cores=2)}, 2_048, (2, 0)),
    ],
)
def test_a_worker_reserves_only_declared_memory_and_has_a_thread_for_each_core(
    options: Any, memory_mb: int, size: tuple[int, int]
) -> None:
    spec = msgspec.convert(worker_job(options).spec, JobSpec)
    assert (spec.limits.memory_mb, spec.limits.size) == (memory_mb, size)
    assert spec.env and spec.env["OMP_NUM_THREADS"] == str(size[0])


def test_a_worker_s_deadline_allows_its_long_time_limit() -> None:
    assert worker_job({"wall_s": 20 * DAY_S}).spec["deadline_s"] == 20 * DAY_S


@pytest.mark.long
@pytest.mark.parametrize(("limits", "cores"), [(Limits(), 1), (Limits(cores=3), 3)])
def test_a_function_s_default_memory_is_only_a_limit(limits: Limits, cores: int) -> None:
    built = build_function_job(Job(function=abs, items=[1], limits=limits), Path())
    spec = msgspec.convert(built.spec, JobSpec)
    assert (spec.limits.memory_mb, spec.limits.size) == (2_048, (cores, 0))
    assert spec.env and spec.env["MKL_NUM_THREADS"] == str(cores)


def test_reservations_survive_a_job_s_row_without_the_key_that_0_4_0_rejects() -> None:
    tables = ({"memory_mb": 512}, {"memory_mb": 2_048, "reserved_mb": 0}, {"memory_mb": 64}, {})
    stages = {f"s{n}": TRUE | {"limits": limits} for n, limits in enumerate(tables)}
    row = JobRow(spec_of({"stages": stages}), 0)
    assert [work.limits.reservation_mb for work in row.spec.works] == [512, 0, 64, 0]
    assert b"reserved_mb" not in encode_job_row(row)
    assert decode_job_row(encode_job_row(row)) == row


def test_a_row_of_0_4_0_reserves_nothing() -> None:
    row = JobRow(spec_of(TRUE | {"limits": {"memory_mb": 2_048}}), 0)
    limits = decode_job_row(msgspec.msgpack.encode(shortened(row))).spec.limits
    assert (limits.memory_mb, limits.reservation_mb) == (2_048, 0)


def test_an_offer_names_its_reservation() -> None:
    declared = Limits(memory_mb=64)
    assert offered_limits(declared).reserved_mb == 64
    assert offered_limits(replace(declared, reserved_mb=32)).reserved_mb == 32
    assert offered_limits(replace(declared, reserved_mb=0)) == declared


def test_a_function_cannot_publish_its_results(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="'function' cannot have 'publish'"):
        build_function_job(Job(function=abs, items=[1], publish="p"), tmp_path)
