"""Tests the keys `user`, `entrypoint`, `shm_mb` and `network`, from options to a shard's offer."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from meshd.base.intake.documents import ParsedDocument
from meshd.client.options.program import ContainerOptions, job_keys
from meshd.host.jobfiles.build import build
from meshd.host.jobfiles.read import check_job
from meshd.host.jobfiles.validate import spec_faults
from meshd.scheduler.jobs.coordinator.offers import options_of
from protocols.errors import InputError
from protocols.features import (
    needs_network,
)
from protocols.jobspec import JobSpec, ShardSpec
from tests.host.images.image_builder import Image, file, layer, write_archive


def spec_of(folder: Path, **keys: Any) -> JobSpec:
    write_archive(folder / "app.tar", Image([layer(file("a"))], {}))
    job = build(check_job(ParsedDocument(keys), folder, "the job", "job"))
    return msgspec.convert(job.spec, JobSpec)


def test_each_stage_s_keys_reach_its_shards(tmp_path: Path) -> None:
    first = {"image": "app.tar", "user": 0, "entrypoint": "", "command": ["id"]}
    second = {"image": "app.tar", "entrypoint": "id", "shm_mb": 256, "network": "none"}
    spec = spec_of(tmp_path, stages={"a": first, "b": second})
    options = [options_of(spec, shard, ()) for shard in spec.shards]
    assert [(each.user, each.entrypoint, each.shm_mb, each.network) for each in options] == [
        ("0", (), None, "host"),
        (None, ("id",), 256, "none"),
    ]


def test_a_job_without_the_options_needs_no_network(tmp_path: Path) -> None:
    keys = job_keys(ContainerOptions())
    assert not needs_network(spec_of(tmp_path, command=["true"], **keys))


def test_a_job_on_the_host_network_says_so(tmp_path: Path) -> None:
    assert needs_network(spec_of(tmp_path, command=["true"], network="host"))


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"command": ["id"], "user": 0}, "'user' applies only inside a container image"),
        ({"command": ["id"], "shm_mb": 9}, "'shm_mb' applies only inside a container image"),
        ({"image": "app.tar", "entrypoint": []}, "give a command"),
        ({"image": "app.tar", "entrypoint": "a\0"}, "NUL"),
        ({"image": "app.tar", "user": "a:b:c"}, "is not USER or USER:GROUP"),
        ({"command": ["id"], "network": "bridge"}, "not one of 'host', 'none'"),
        ({"wasm": "app.tar", "network": "none"}, "applies only to kind command"),
    ],
)
def test_a_key_that_cannot_take_effect_is_refused(tmp_path: Path, keys: dict, message: str) -> None:
    with pytest.raises(InputError, match=message):
        spec_of(tmp_path, **keys)


def test_a_daemon_refuses_a_user_without_an_image() -> None:
    spec = JobSpec("job", "command", (ShardSpec(command=("id",)),), user="app")
    (fault,) = spec_faults(spec)
    assert fault.startswith("'user' applies only inside a container image")


@pytest.mark.parametrize("size", ["256m", "256MB", "0.25g", "256", "268435456"])
def test_the_size_of_shared_memory_is_read_in_docker_s_forms_too(size: str) -> None:
    assert job_keys(ContainerOptions("app.tar", None, None, size, "host"))["shm_mb"] == 256
